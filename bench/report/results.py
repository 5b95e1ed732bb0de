"""Reads what a part of `bench/run tables` has measured.

Each line is `SYSTEM CASE VALUE`, where the system is `conclave` or `peer`. A case has one line for
each system and round, in the order of the rounds. A line `# SETUP` names the build and the machine.
"""

import math
import re
import statistics
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from .ratio import Ratio

System = Literal["conclave", "peer"]
SYSTEMS: tuple[System, System] = ("conclave", "peer")
# The latency of a failed call is infinite.
FIGURE = re.compile(r"(conclave|peer) (\S+) (\d+(?:\.\d+)?(?:e[-+]?\d+)?|inf)")


class InputError(Exception):
    """The results or the page cannot be used. The message is for the user."""


@dataclass
class Results:
    path: Path
    setup: str = ""
    # The value of each round, by case and system.
    cases: dict[str, dict[str, list[float]]] = field(default_factory=dict)

    @classmethod
    def read(cls, path: Path) -> "Results":
        results = cls(path)
        for number, line in enumerate(read_text(path).splitlines(), 1):
            if line.startswith("# "):
                results.setup = line[2:].strip()
            elif figure := FIGURE.fullmatch(line):
                system, case, value = figure.groups()
                results.cases.setdefault(case, {}).setdefault(system, []).append(float(value))
            else:
                raise InputError(f"{path}:{number}: expected `SYSTEM CASE VALUE`, not {line!r}")
        if not results.cases:
            raise InputError(f"{path} has no figures")
        return results

    def rounds(self, system: System, case: str) -> list[float]:
        systems = self.cases.get(case, {})
        if system not in systems:
            raise InputError(f"{self.path} has no line `{system} {case} VALUE`")
        if len({len(values) for values in systems.values()}) > 1:
            raise InputError(f"{self.path}: the systems have unequal numbers of rounds of {case}")
        return systems[system]

    def median(self, system: System, case: str) -> float:
        return statistics.median(self.rounds(system, case))

    def has_ratio(self, case: str) -> bool:
        systems = self.cases.get(case, {})
        values = [value for rounds in systems.values() for value in rounds]
        return len(systems) == len(SYSTEMS) and all(0 < it < math.inf for it in values)

    def ratio(self, case: str) -> Ratio:
        ours, theirs = (self.rounds(system, case) for system in SYSTEMS)
        if not self.has_ratio(case):
            raise InputError(f"{self.path}: {case} has no ratio, since a round is 0 or infinite")
        return Ratio.of(ours, theirs)


def read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8")
    except (OSError, UnicodeError) as error:
        raise InputError(f"cannot read {path}: {error}") from error
