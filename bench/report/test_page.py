"""Tests the generator on a copy of the page."""

import tempfile
import unittest
from pathlib import Path

from . import rounding
from .bars import BARS, bars
from .block import Block
from .page import split, write
from .ratio import DASH, Ratio
from .results import InputError, Results, System
from .summary import summary
from .tables import CLIENTS, ISOLATION, QUEUES, TABLES, disruptions

PAGE = (Path(__file__).parents[2] / "docs/reference/benchmarks.md").read_text(encoding="utf-8")
WORKERS = """\
# build B
conclave jetstream-no-sync 25549
conclave rabbitmq-quorum 25549
peer jetstream-no-sync 10000
peer rabbitmq-quorum 5000
conclave jetstream-no-sync 30000
conclave rabbitmq-quorum 30000
peer jetstream-no-sync 20000
peer rabbitmq-quorum 6543
conclave jetstream-no-sync 20000
conclave rabbitmq-quorum 20000
peer jetstream-no-sync 5000
peer rabbitmq-quorum 8000
"""


class Constant(Results):
    """Has every case: 30 for Conclave and 10 for the peer, unless `cases` has another value."""

    def rounds(self, system: System, case: str) -> list[float]:
        return self.cases.get(case, {}).get(system, [30 if system == "conclave" else 10])

    def has_ratio(self, case: str) -> bool:
        return True


def page_of(setup: str) -> str:
    """The page with figures that do not depend on the last real run."""
    page = PAGE
    for table in TABLES:
        before, _, after = split(page, table)
        measured: dict[str, Results] = dict.fromkeys(table.parts, Constant(Path(), setup))
        page = before + Block.updated(table, "", measured).text() + after
    return page


class PageTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.page = self.directory / "page.md"
        self.page.write_text(page_of("build A"), encoding="utf-8")

    def text(self) -> str:
        return self.page.read_text(encoding="utf-8")

    def file(self, part: str, results: str) -> Path:
        (self.directory / part).write_text(results)
        return self.directory / part

    def assert_refused(self, message: str, *files: Path) -> None:
        before = self.text()
        with self.assertRaisesRegex(InputError, message):
            write(self.page, list(files))
        self.assertEqual(self.text(), before)

    def test_the_committed_page_has_the_labels_and_captions_of_the_generator(self) -> None:
        for table in TABLES:
            block = split(PAGE, table)[1]
            expected = Block.parse(table, block).text()
            self.assertEqual(block[: len(expected)], expected)
        self.assertEqual(PAGE.count("\n|---"), len(TABLES))
        self.assertEqual(len(bars(PAGE)), len(BARS))

    def test_a_part_replaces_only_its_rows(self) -> None:
        before, old, after = split(self.text(), QUEUES)
        write(self.page, [self.file("queue:workers", WORKERS)])
        self.assertEqual(split(self.text(), QUEUES)[::2], (before, after))
        new = Block.parse(QUEUES, split(self.text(), QUEUES)[1])
        self.assertEqual(new.rows[:2], Block.parse(QUEUES, old).rows[:2])
        self.assertEqual(new.rows[2][2:], ["25,500", "10,000", f"2.6 (1.5{DASH}4.0)"])
        self.assertEqual(new.rows[3][2:], ["as above", "6,540", f"3.9 (2.5{DASH}5.1)"])
        self.assertIn(f"\n*Rows 1{DASH}2: build A. Rows 3{DASH}4: build B.*\n", self.text())

    def test_parts_of_one_setup_share_a_caption(self) -> None:
        write(self.page, [self.file("queue:workers", WORKERS)])
        in_turn = WORKERS.replace("rabbitmq-quorum", "jetstream-sync")
        write(self.page, [self.file("queue", in_turn)])
        self.assertIn("\n*Measured with build B.*\n", split(self.text(), QUEUES)[1])

    def test_one_round_has_no_spread(self) -> None:
        results = "# B\nconclave typescript-end-to-end 7310\npeer typescript-end-to-end 3980\n"
        write(self.page, [self.file("clients:typescript", results)])
        block = split(self.text(), CLIENTS)[1]
        self.assertIn("| 7,310 | 3,980 | 1.8 |\n", block)
        self.assertIn(f"*Rows 1{DASH}4, 6{DASH}11: build A. Row 5: B.*", block)
        self.assertIn("runs once, so it has no spread", split(self.text(), ISOLATION)[1])

    def test_the_chart_has_new_spreads_and_old_ratios(self) -> None:
        write(self.page, [self.file("queue:workers", WORKERS)])
        ratios = bars(self.text())
        self.assertEqual(ratios["Jobs to a worker, against RabbitMQ"], Ratio(3.9, (2.5, 5.1)))
        self.assertEqual(ratios["Puts, against etcd"], Ratio(3.0))

    def test_bad_results_change_nothing(self) -> None:
        good = self.file("queue", WORKERS.replace("rabbitmq-quorum", "jetstream-sync"))
        self.assert_refused("cannot read .*isolation", good, self.directory / "isolation")
        for message, results in [
            ("has no figures", ""),
            ("no line `# SETUP`", WORKERS.removeprefix("# build B\n")),
            ("no line `peer rabbitmq-quorum", WORKERS.replace("peer rabbitmq", "peer other")),
            ("unequal numbers of rounds", WORKERS + "peer rabbitmq-quorum 1\n"),
            ("has no ratio", WORKERS.replace("8000", "0")),
            ("has no ratio", WORKERS.replace("8000", "inf")),
            *((":13: expected", WORKERS.replace("8000", it)) for it in ("", "nan", "-1", "8 0")),
        ]:
            with self.subTest(results):
                self.assert_refused(message, good, self.file("queue:workers", results))

    def test_a_damaged_page_is_refused(self) -> None:
        page, results = self.text(), self.file("queue:workers", WORKERS)
        for message, damaged in [
            ("once each", page.replace("<!-- end of table queues -->", "")),
            ("once each", page + page),
            ("does not have the rows", page.replace("| 64 clients, each", "| 32 clients, each")),
            ("does not have the rows", page.replace("<!-- part queue: build A -->", "")),
        ]:
            self.page.write_text(damaged, encoding="utf-8")
            self.assert_refused(message, results)

    def test_the_summary_has_cases_without_a_ratio(self) -> None:
        results = Results.read(self.file("any", "conclave a 3\npeer a 2\nconclave b 0\npeer b 5\n"))
        rows = [line.split() for line in summary(results).splitlines()[1:]]
        self.assertEqual(rows, [["a", "3", "2", "1.50"], ["b", "0", "5"]])

    def test_disruptions_are_named(self) -> None:
        results = Constant(Path())
        for link in ("20mbit", "100mbit", "1000mbit", "30ms", "unshaped"):
            for case in ("elections", "lost-leases"):
                results.cases[f"{link}-{case}"] = {"conclave": [0], "peer": [0]}
        self.assertEqual(disruptions(results), "No case had an election or lost a lease.")
        results.cases["20mbit-elections"]["conclave"] = [2]
        self.assertEqual(disruptions(results), "Conclave had an election (20 Mbit/s).")

    def test_rounding(self) -> None:
        rates = map(rounding.rate, [22, 868, 999.6, 15949, 1_404_000])
        self.assertEqual(list(rates), ["22", "868", "1,000", "15,900", "1,400,000"])
        ratios = map(rounding.significant, [0, 0.776, 0.999, 4, 9.96, 146])
        self.assertEqual(list(ratios), ["0", "0.78", "1.0", "4.0", "10", "150"])
        durations = map(rounding.duration, [3.84, 74, 999, 21_400])
        self.assertEqual(list(durations), ["3.8 ms", "74 ms", "1.0 s", "21 s"])
        self.assertEqual(rounding.whole(float("inf")), "failed")
