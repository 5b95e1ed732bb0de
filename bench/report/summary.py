"""Prints the medians of every case in a file of results, and their ratio with its spread.

Usage: python3 -m bench.report.summary RESULTS
"""

import sys
from pathlib import Path

from .results import SYSTEMS, InputError, Results


def summary(results: Results) -> str:
    width = max(map(len, ["median", *results.cases]))
    lines = [f"{'median':{width}} {'Conclave':>10} {'peer':>10}  ratio (spread)"]
    for case, systems in results.cases.items():
        ours, theirs = (
            f"{results.median(it, case):,.1f}".removesuffix(".0") if it in systems else ""
            for it in SYSTEMS
        )
        # A third digit shows the few percent between two builds.
        ratio = results.ratio(case).text(digits=3) if results.has_ratio(case) else ""
        lines.append(f"{case:{width}} {ours:>10} {theirs:>10}  {ratio}".rstrip())
    return "\n".join(lines)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        print(summary(Results.read(Path(sys.argv[1]))))
    except InputError as error:
        sys.exit(str(error))
