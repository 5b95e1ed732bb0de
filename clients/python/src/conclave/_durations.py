"""Warns of durations that were probably meant as milliseconds, or as a Unix time.

A bare number is read as seconds. Its size says little, since delays of days are common. So a
number is suspected if it is round as milliseconds but not as seconds, such as 30,000. The options
that say how long a dead process blocks others are suspected from 1,000 on.
"""

from ._tasks import log

MINUTE, HOUR, DAY = 60, 3600, 86_400
_SHORT = {"connect: ttl", "register: ttl", "lock: lock_delay"}

_warned: dict[str, object] = {}


def check_unit(option: str, value: object) -> None:
    """Logs at most one warning per process for an `option`, which is `METHOD: NAME`."""
    if not (isinstance(value, int | float) and value >= 1000 and _is_suspect(option, value)):
        return
    # Atomic, so that one of several threads logs.
    if _warned.setdefault(option, mine := object()) is mine:
        message = "%s=%s is read as seconds (%s), not %s; a timedelta avoids this warning"
        meant = "a Unix time" if _is_unix_time(option, value) else "milliseconds"
        log.warning(message, option, value, _in_larger_unit(value), meant)


def _is_unix_time(option: str, value: float) -> bool:
    """From 2017 to 2065. In other options, such a number may stand for no limit."""
    return option.endswith(": delay") and 1.5e9 < value < 3e9


def _is_suspect(option: str, value: float) -> bool:
    if option in _SHORT or value % (1000 * DAY) == 0 or _is_unix_time(option, value):
        return True
    return value % 1000 == 0 and value % (HOUR / 2 if value <= DAY else DAY / 2) != 0


def _in_larger_unit(value: float) -> str:
    if value >= 2 * DAY:
        return f"{value / DAY:,.1f} days"
    return f"{value / HOUR:.1f} hours" if value >= HOUR else f"{value / MINUTE:.0f} minutes"
