"""Makes the result backend's calls, and repeats a worker's in an outage or at a full quota."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from celery.exceptions import BackendError, OperationalError

from .._clock import now, sleep
from .._tasks import RETRY_PAUSE, log
from ..errors import Error, Unavailable
from . import _main_loop

T = TypeVar("T")


class BackendUnavailable(BackendError, OperationalError, Unavailable):
    """Celery's error for a backend. It is also the broker's, so that one handler covers both."""


async def persist(call: Callable[[], Awaitable[T]], outage: float, space: float = 0) -> T:
    """Tries for `outage` or `space` seconds. A stopping worker makes no further call.

    It suits `Direct.run` if `call` does, since a call that fails has moved to the engine.
    """
    start, is_logged = now(), False
    while True:
        try:
            return await call()
        except Error as error:
            is_full = is_out_of_space(error)
            limit = space if is_full else outage if isinstance(error, Unavailable) else 0
            if now() >= start + limit or _main_loop.is_stopping():
                if isinstance(error, Unavailable):
                    raise BackendUnavailable(
                        str(error), error.reason, error.may_have_applied, error.metadata
                    ) from error
                raise
        if is_full and not is_logged:
            log.warning("the cluster is out of space; waiting to store a result")
            is_logged = True
        await sleep(RETRY_PAUSE)


def is_out_of_space(error: Error) -> bool:
    return "database space exceeded" in str(error)
