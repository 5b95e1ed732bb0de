"""Draws the chart from the tables of the page.

Usage: python3 -m bench.report.chart PAGE SVG
"""

import sys
from pathlib import Path

from matplotlib import rcParams
from matplotlib.figure import Figure

from .bars import bars
from .ratio import Ratio
from .results import InputError, read_text
from .rounding import significant


def draw(ratios: dict[str, Ratio]) -> Figure:
    figure = Figure(figsize=(7.5, 3.2), layout="constrained")
    axes = figure.subplots()
    axes.barh(list(ratios), [it.value for it in ratios.values()], color="#6f9bcb")
    for place, ratio in enumerate(ratios.values()):
        low, high = ratio.spread or (ratio.value, ratio.value)
        if ratio.spread:
            whiskers = [[ratio.value - low], [high - ratio.value]]
            axes.errorbar(ratio.value, place, xerr=whiskers, color="black", capsize=3, linewidth=1)
        axes.annotate(
            significant(ratio.value),
            (high, place),
            xytext=(4, 0),
            textcoords="offset points",
            verticalalignment="center",
            bbox={"color": "white", "pad": 0},
        )
    axes.axvline(1, color="black", linestyle="--", linewidth=0.8)
    axes.invert_yaxis()
    axes.spines[["top", "right"]].set_visible(False)
    axes.set_xlabel("Conclave's throughput as a multiple of the other's")
    return figure


def write(page: Path, svg: Path) -> None:
    # Text stays text, and the same page gives the same file.
    rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "conclave"})
    draw(bars(read_text(page))).savefig(svg, metadata={"Date": None})


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        write(Path(sys.argv[1]), Path(sys.argv[2]))
    except InputError as error:
        sys.exit(f"{error}\nThe chart is unchanged.")
