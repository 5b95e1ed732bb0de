"""The Markdown of one table, with its caption.

The page is the only record of earlier runs. So comments in the block keep the setup of each part,
from which the caption is written again when only some rows are replaced.
"""

import itertools
import re
from dataclasses import dataclass

from .layout import Table
from .ratio import DASH
from .results import InputError, Results

SETUP = re.compile(r"^<!-- part (\S+): (.+) -->$", re.MULTILINE)


@dataclass
class Block:
    table: Table
    rows: list[list[str]]
    # By part.
    setups: dict[str, str]
    note: str = ""

    @classmethod
    def parse(cls, table: Table, text: str) -> "Block":
        """Reads the rows and setups, but not the note."""
        lines = [line.strip() for line in text.splitlines() if line.startswith("|")]
        rows = [[cell.strip() for cell in line[1:-1].split("|")] for line in lines[2:]]
        setups = dict(SETUP.findall(text))
        if len(rows) != len(table.rows) or not all(
            row.fits(texts) and row.part in setups
            for row, texts in zip(table.rows, rows, strict=True)
        ):
            raise InputError(
                f"the page's table `{table.name}` does not have the rows and parts of tables.py; "
                f"correct it, or write it from the results of {' '.join(table.parts)} together"
            )
        return cls(table, rows, setups)

    @classmethod
    def updated(cls, table: Table, text: str, measured: dict[str, Results]) -> "Block":
        """Takes the rows of the measured parts from their results, and the others from `text`."""
        if measured.keys() >= set(table.parts):
            block = cls(table, [[] for _ in table.rows], {})
        else:
            block = cls.parse(table, text)
        for place, row in enumerate(table.rows):
            if results := measured.get(row.part):
                block.rows[place] = row.fill(results)
                block.setups[row.part] = results.setup
        if table.note:
            (part,) = table.parts
            block.note = table.note(measured[part])
        return block

    def text(self) -> str:
        header = self.table.header
        setups = [f"<!-- part {part}: {self.setups[part]} -->" for part in self.table.parts]
        lines = [line_of(header), "|" + "---|" * len(header), *map(line_of, self.rows)]
        paragraphs = ["\n".join(setups), "\n".join(lines), f"*{self.caption()}*", self.note]
        return "".join(f"{paragraph}\n\n" for paragraph in paragraphs if paragraph)

    def caption(self) -> str:
        spans: dict[str, list[list[int]]] = {}
        numbered = enumerate(self.table.rows, 1)
        for setup, rows in itertools.groupby(numbered, lambda it: self.setups[it[1].part]):
            spans.setdefault(setup, []).append([number for number, _ in rows])
        if len(spans) == 1:
            sentences = [f"Measured with {setup}." for setup in spans]
        else:
            sentences = [f"{name_of(rows)}: {setup}." for setup, rows in spans.items()]
        if self.table.runs_once:
            sentences.append("Each case runs once, so it has no spread.")
        return " ".join(sentences)


def line_of(cells: list[str]) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)


def name_of(spans: list[list[int]]) -> str:
    """Names runs of consecutive rows."""
    ranges = [f"{it[0]}{DASH}{it[-1]}" if len(it) > 1 else str(it[0]) for it in spans]
    return f"{'Rows' if sum(map(len, spans)) > 1 else 'Row'} {', '.join(ranges)}"
