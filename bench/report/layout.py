"""What a table consists of."""

from collections.abc import Callable
from dataclasses import dataclass

from .results import SYSTEMS, Results, System

Format = Callable[[float], str]
Measured = Callable[[Results], str]
# A label, or a figure.
Cell = str | Measured


@dataclass(frozen=True)
class Row:
    # The part of `bench/run tables` that measures it.
    part: str
    cells: list[Cell]

    def fill(self, results: Results) -> list[str]:
        return [cell if isinstance(cell, str) else cell(results) for cell in self.cells]

    def fits(self, texts: list[str]) -> bool:
        """Whether a row of the page has these labels."""
        return len(texts) == len(self.cells) and all(
            callable(cell) or cell == text for cell, text in zip(self.cells, texts, strict=True)
        )


@dataclass(frozen=True)
class Table:
    # Its name in the page's markers.
    name: str
    header: list[str]
    rows: list[Row]
    runs_once: bool = False
    # A sentence below the table, for a table that one part measures.
    note: Measured | None = None

    @property
    def parts(self) -> list[str]:
        return list(dict.fromkeys(row.part for row in self.rows))


@dataclass(frozen=True)
class RatioOf:
    """The cell with the ratio of a case. The chart finds it by comparison."""

    case: str

    def __call__(self, results: Results) -> str:
        return results.ratio(self.case).text()


def median(system: System, case: str, form: Format) -> Measured:
    return lambda results: form(results.median(system, case))


def both(case: str, form: Format) -> list[Cell]:
    """A cell for each system."""
    return [median(system, case, form) for system in SYSTEMS]


def pair(case: str, form: Format) -> Measured:
    """Both systems in one cell."""
    return lambda results: " / ".join(form(results.median(it, case)) for it in SYSTEMS)
