"""The chart's bars. Their ratios come from the page, so the two agree after a run of any parts."""

from .block import Block
from .layout import RatioOf
from .page import split
from .ratio import Ratio
from .results import InputError
from .tables import TABLES

# The label, the part of `bench/run tables`, and the case.
BARS = [
    ("Puts, against etcd", "etcd:plaintext", "plaintext-put-at-all"),
    ("Linearizable reads, against etcd", "etcd:plaintext", "plaintext-get-at-all"),
    ("Locks, against etcd", "etcd:plaintext", "plaintext-lock-at-all"),
    ("Java's locks, against Curator on ZooKeeper", "clients:java", "java-locks"),
    ("Jobs in turn, against JetStream with syncs", "queue", "jetstream-sync"),
    ("Jobs in turn, against JetStream without syncs", "queue", "jetstream-no-sync"),
    ("Jobs to a worker, against RabbitMQ", "queue:workers", "rabbitmq-quorum"),
    ("TypeScript's jobs, against BullMQ on Redis", "clients:typescript", "typescript-end-to-end"),
    ("Python's tasks, against Celery on Redis", "clients:python", "tasks-end-to-end"),
]


def ratio_on(page: str, part: str, case: str) -> Ratio:
    for table in TABLES:
        for place, row in enumerate(table.rows):
            if row.part == part and RatioOf(case) in row.cells:
                texts = Block.parse(table, split(page, table)[1]).rows[place]
                if ratio := Ratio.parse(texts[row.cells.index(RatioOf(case))]):
                    return ratio
    raise InputError(f"the page has no ratio for the case {case} of {part}")


def bars(page: str) -> dict[str, Ratio]:
    return {label: ratio_on(page, part, case) for label, part, case in BARS}
