"""Notices durations that were probably meant as milliseconds.

A bare number is read as seconds. Its size says little, since delays of days are common. So a
number is suspected if it is round as milliseconds but not as seconds, such as 30,000. The options
that say how long a dead process blocks others are suspected from 1,000 on.

A suspected TTL, lock-delay or minimum hold is rejected, since nothing would show the mistake until
others wait for hours. Any other gets a warning.
"""

from ._tasks import log
from .errors import InvalidArgument

MINUTE, HOUR, DAY = 60, 3600, 86_400
_SHORT = {"connect: ttl", "register: ttl", "lock: lock_delay"}
_REJECTED = _SHORT | {"lock: at_least", "keys.put: ttl", "hold: ttl"}

_warned: dict[str, object] = {}


def check_unit(option: str, value: object) -> None:
    """`option` is `METHOD: NAME`. Logs at most one warning for each per process."""
    if not (isinstance(value, int | float) and value >= 1000 and _is_suspect(option, value)):
        return
    reading = f"{option}={value} is read as seconds ({_in_larger_unit(value)}), not milliseconds"
    if option in _REJECTED:
        advice = f"write {value / 1000:g}, or timedelta(seconds={value}) if you mean that long"
        raise InvalidArgument(f"{reading}; {advice}", "INVALID_ARGUMENT")
    # Atomic, so that one of several threads logs.
    if _warned.setdefault(option, mine := object()) is mine:
        log.warning("%s; a timedelta avoids this warning", reading)


def _is_suspect(option: str, value: float) -> bool:
    if option in _SHORT or value % (1000 * DAY) == 0:
        return True
    return value % 1000 == 0 and value % (HOUR / 2 if value <= DAY else DAY / 2) != 0


def _in_larger_unit(value: float) -> str:
    if value >= 2 * DAY:
        return f"{value / DAY:,.1f} days"
    return f"{value / HOUR:.1f} hours" if value >= HOUR else f"{value / MINUTE:.0f} minutes"
