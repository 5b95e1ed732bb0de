"""Formats numbers with no more digits than the measurements support."""

import math
from decimal import Decimal

# What an infinite latency means.
FAILED = "failed"


def significant(value: float, digits: int = 2) -> str:
    """Keeps trailing zeros, and separates thousands: 4.0 and 1,100."""
    if math.isinf(value):
        return FAILED
    return f"{Decimal(f'{value:.{digits - 1}e}'):,f}" if value else "0"


def whole(value: float) -> str:
    return FAILED if math.isinf(value) else f"{round(value):,}"


def rate(per_second: float) -> str:
    """Three digits, but no fraction, which the programs do not measure."""
    return whole(per_second) if per_second < 100 else significant(per_second, 3)


def bandwidth(mbit: float) -> str:
    return significant(mbit) if mbit < 10 else whole(mbit)


def us_as_ms(us: float) -> str:
    return significant(us / 1000)


def duration(ms: float) -> str:
    """With the unit that suits it."""
    return f"{significant(ms)} ms" if ms < 995 else f"{significant(ms / 1000)} s"


def duration_of_us(us: float) -> str:
    return duration(us / 1000)
