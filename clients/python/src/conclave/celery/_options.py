"""The transport options that are not the client's."""

import functools
from collections.abc import Mapping
from typing import Any

from celery.exceptions import ImproperlyConfigured

from .._settings import Options
from .._tasks import log

KEY_PREFIX = "global_keyprefix"
BACKEND_OPTIONS = frozenset([*Options.__annotations__, KEY_PREFIX])
# kombu reads these itself, and adds those of a retry policy.
BROKER_OPTIONS = BACKEND_OPTIONS | {
    "callback",
    "connect_retries_timeout",
    "errback",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
    "on_revive",
    "retry_errors",
}


def key_prefix(options: Mapping[str, Any]) -> str:
    """Ends in a separator, by Celery's rule for results, so that one permission covers both."""
    if not isinstance(prefix := options.get(KEY_PREFIX), str | None):
        raise ImproperlyConfigured(f"{KEY_PREFIX} must be a str, not {type(prefix).__name__}")
    return f"{prefix}_" if prefix and prefix[-1] not in ":_-." else prefix or ""


def warn_of_unknown(setting: str, options: Mapping[str, Any], known: frozenset[str]) -> None:
    for name in options.keys() - known:
        _warn_once(f"the option {name!r} in {setting} has no effect on Conclave")


def reject_lone_prefix(broker: Mapping[str, Any], backend: Mapping[str, Any]) -> None:
    """A process that lacks its workers' prefix for results would wait for them in vain."""
    if broker.get(KEY_PREFIX) and backend.get(KEY_PREFIX) is None:
        raise ImproperlyConfigured(
            f"the broker's {KEY_PREFIX} does not apply to results: set it in "
            'result_backend_transport_options too, or set it to "" there for results without one'
        )


@functools.cache
def _warn_once(message: str) -> None:
    log.warning(message)
