"""Claims jobs for a consumer of several queues.

One take can name up to 100 queues, and then costs no more than a take for one. But the cluster
refuses it as a whole if one of the queues is forbidden.

So after a refusal, the consumer makes one take for each queue. Its first take after a minute tries
the lists again. A refusal has claimed nothing, so switching is safe. An outage or a rejected login
is no refusal, since it would fail any take.
"""

import math
from collections.abc import Awaitable, Callable

from ._clock import now
from ._engine import Engine
from ._jobs import Job
from ._queue_lists import QUEUES_MAX, QueueList
from ._rotation import Rotation
from ._tasks import log
from ._wire import Unrouted
from .errors import ClaimLost, Error, LockLost, SessionLost, Unauthenticated, Unavailable

RETRY_LISTS_AFTER = 60.0


class Takes:
    """For one consumer, on the engine's loop. Queues with ready jobs take turns.

    With `in_order`, earlier queues go first instead. That needs a single list, so a refusal is
    raised. `single` makes the list for a queue that gets takes of its own.
    """

    def __init__(
        self,
        engine: Engine,
        names: list[str],
        *,
        in_order: bool = False,
        single: type[QueueList] = QueueList,
    ) -> None:
        lists = [names[start : start + QUEUES_MAX] for start in range(0, len(names), QUEUES_MAX)]
        self._engine, self._in_order = engine, in_order
        self._together = Rotation([QueueList(engine, it, in_order) for it in lists])
        self._separately = Rotation([single(engine, [name]) for name in names])
        self._separately_until = math.inf if len(names) == 1 else -math.inf

    async def take(self, count: int) -> list[Job]:
        """Waits for at least one job, and at most `count`. Cancelling loses none."""
        return await self._falling_back(Rotation.take, count)

    async def take_remaining(self, count: int) -> list[Job]:
        """Like `take`, but returns nothing once no job is ready or claimed. Do not mix the two."""
        return await self._falling_back(Rotation.take_remaining, count)

    def close(self) -> None:
        """Ends the waiting calls, and gives back what they have claimed, until the next `take`."""
        self._together.close()
        self._separately.close()

    async def _falling_back(
        self, take: Callable[[Rotation, int], Awaitable[list[Job]]], count: int
    ) -> list[Job]:
        if now() >= self._separately_until:
            self._separately.close()
            try:
                return await take(self._together, count)
            except Error as error:
                self._fall_back_or_raise(error)
        return await take(self._separately, count)

    def _fall_back_or_raise(self, error: Error) -> None:
        fails_any_take = isinstance(error, Unavailable | Unrouted | SessionLost | Unauthenticated)
        # The consumer itself may run under a lost lock, or in a handler that was told to stop.
        fails_any_take |= isinstance(error, LockLost | ClaimLost)
        if fails_any_take or self._engine.is_closed or self._in_order:
            raise error
        self._together.close()
        self._separately_until = now() + RETRY_LISTS_AFTER
        log.info("asking each queue by itself, since a take for several was refused: %s", error)
