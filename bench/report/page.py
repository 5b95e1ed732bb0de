"""Replaces the rows of the page that some parts of `bench/run tables` have measured.

Usage: python3 -m bench.report.page PAGE RESULTS...; each file of results is named after its part.
"""

import re
import sys
from pathlib import Path

from .block import Block
from .layout import Table
from .results import InputError, Results, read_text
from .tables import TABLES

BEGIN = "<!-- table {}, written by bench/run tables -->\n"
END = "<!-- end of table {} -->"


def split(page: str, table: Table) -> tuple[str, str, str]:
    """The text before a table's block, the block without its markers, and the text after it."""
    begin, end = BEGIN.format(table.name), END.format(table.name)
    match = re.search(f"{re.escape(begin)}(.*){re.escape(end)}", page, re.DOTALL)
    if not match or page.count(begin) > 1 or page.count(end) > 1:
        raise InputError(f"the page must have `{begin.strip()}` and then `{end}`, once each")
    return page[: match.start(1)], match[1], page[match.end(1) :]


def updated(page: str, measured: dict[str, Results]) -> str:
    for table in TABLES:
        if measured.keys() & table.parts:
            before, block, after = split(page, table)
            page = before + Block.updated(table, block, measured).text() + after
    return page


def write(page: Path, files: list[Path]) -> None:
    """Changes nothing if it raises `InputError`."""
    measured = {file.name: Results.read(file) for file in files}
    for part, results in measured.items():
        if not results.setup:
            raise InputError(f"{results.path} has no line `# SETUP` for the caption")
        if not any(part in table.parts for table in TABLES):
            print(f"no table has figures of the part {part}")
    page.write_text(updated(read_text(page), measured), encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    try:
        write(Path(sys.argv[1]), [Path(it) for it in sys.argv[2:]])
    except InputError as error:
        sys.exit(f"{error}\nThe page is unchanged.")
