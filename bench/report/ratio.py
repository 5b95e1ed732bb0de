"""A ratio between two systems, with its spread."""

import re
from dataclasses import dataclass
from statistics import median

from .rounding import significant

DASH = "\N{EN DASH}"
NUMBER = r"(\d[\d,]*(?:\.\d+)?)"


@dataclass(frozen=True)
class Ratio:
    # The ratio of the medians, which always lies within the spread.
    value: float
    # The lowest and highest ratio among the paired rounds, if there were several.
    spread: tuple[float, float] | None = None

    @classmethod
    def of(cls, ours: list[float], theirs: list[float]) -> "Ratio":
        paired = [our / their for our, their in zip(ours, theirs, strict=True)]
        spread = (min(paired), max(paired)) if len(paired) > 1 else None
        return cls(median(ours) / median(theirs), spread)

    @classmethod
    def parse(cls, text: str) -> "Ratio | None":
        """The inverse of `text`, but for its rounding."""
        if not (match := re.fullmatch(rf"{NUMBER}(?: \({NUMBER}{DASH}{NUMBER}\))?", text)):
            return None
        value, *ends = (float(it.replace(",", "")) for it in match.groups() if it)
        return cls(value, (ends[0], ends[1]) if ends else None)

    def text(self, digits: int = 2) -> str:
        value = significant(self.value, digits)
        if self.spread is None:
            return value
        low, high = (significant(it, digits) for it in self.spread)
        return f"{value} ({low}{DASH}{high})"
