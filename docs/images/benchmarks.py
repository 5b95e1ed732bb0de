"""Draws benchmarks.svg from the results of .ci/bench, in the directory given as the argument."""

import sys
from pathlib import Path

from matplotlib import rcParams
from matplotlib.figure import Figure

# The label, the part of .ci/bench, and how the line starts whose first two numbers are the rates.
BARS = [
    ("Puts, against etcd", "etcd:plaintext", "put at all"),
    ("Linearizable reads, against etcd", "etcd:plaintext", "get at all"),
    ("Locks, against etcd", "etcd:plaintext", "lock at all"),
    ("Java's locks, against Curator on ZooKeeper", "clients:java", "java-locks"),
    ("Jobs in turn, against JetStream with syncs", "queue", "jetstream-sync"),
    ("Jobs in turn, against JetStream without syncs", "queue", "jetstream-no-sync"),
    ("Jobs to a worker, against RabbitMQ", "queue:workers", "rabbitmq-quorum"),
    ("TypeScript's jobs, against BullMQ on Redis", "clients:typescript", "typescript-end-to-end"),
    ("Python's tasks, against Celery on Redis", "clients:python", "tasks-end-to-end"),
]


def ratio(results: Path, case: str) -> float:
    start = case.split()
    for words in map(str.split, results.read_text().splitlines()):
        if words[: len(start)] == start:
            return float(words[len(start)]) / float(words[len(start) + 1])
    raise SystemExit(f"{results} has no case {case}")


def draw(results: Path) -> Figure:
    figure = Figure(figsize=(7.5, 3.2), layout="constrained")
    axes = figure.subplots()
    ratios = [ratio(results / part, case) for _, part, case in BARS]
    bars = axes.barh([label for label, _, _ in BARS], ratios, color="#3b6ea5")
    axes.bar_label(bars, fmt="%.1f", padding=3, bbox={"color": "white", "pad": 0})
    axes.axvline(1, color="black", linestyle="--", linewidth=0.8)
    axes.invert_yaxis()
    axes.spines[["top", "right"]].set_visible(False)
    axes.set_xlabel("Conclave's throughput as a multiple of the other's")
    return figure


def main(results: Path) -> None:
    if missing := sorted({part for _, part, _ in BARS if not (results / part).exists()}):
        print("the chart is unchanged, since it also needs", *missing)
        return
    # Text stays text, and the same results give the same file.
    rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "conclave"})
    draw(results).savefig(Path(__file__).with_suffix(".svg"), metadata={"Date": None})


if __name__ == "__main__":
    main(Path(sys.argv[1]))
