"""Claims jobs from several lists of queues, although one call can wait for only one list."""

import asyncio
import math
from collections import deque
from functools import partial

from ._clock import now
from ._jobs import Job
from ._queue_lists import QueueList
from ._tasks import Tasks
from .errors import Error

# How long the waiting calls, and the jobs that they claim, outlast `take`. Also how long an empty
# list misses its turns while others have jobs.
LINGER = 0.25


class Rotation:
    """For one consumer, on the engine's loop. Lists with ready jobs take turns.

    Once all are empty, each gets one waiting call, which a consumer of short jobs need not repeat.
    """

    def __init__(self, lists: list[QueueList]) -> None:
        self._lists = lists
        # The lists without a waiting call.
        self._rotation = deque(lists)
        self._found_empty: dict[QueueList, float] = {}
        self._waits = Tasks()
        self._arrived: deque[Job] = deque()
        self._error: Error | None = None
        self._wait_ended = asyncio.Event()
        self._lingering: asyncio.TimerHandle | None = None

    async def take(self, count: int) -> list[Job]:
        """Waits for at least one job, and at most `count`. Cancelling loses none."""
        if len(self._lists) == 1:
            return await self._lists[0].take(count)
        if self._lingering:
            self._lingering.cancel()
        try:
            return await self._take_round_robin(count)
        finally:
            # A busy consumer must leave jobs, and a queue's rate, to others.
            self._lingering = asyncio.get_running_loop().call_later(LINGER, self.close)

    async def take_remaining(self, count: int) -> list[Job]:
        """Like `take`, but returns nothing once no job is ready or claimed. Do not mix the two."""
        while True:
            for _ in self._lists:
                if jobs := await self._next().take(count, wait=0):
                    return jobs
            # A limit may withhold ready jobs, and running ones may enqueue others.
            for _ in self._lists:
                if await (queues := self._next()).is_active():
                    break
            else:
                return []
            if jobs := await queues.take(count, wait=LINGER):
                return jobs

    def close(self) -> None:
        """Ends the waiting calls, and gives back what they have claimed, until the next `take`."""
        self._waits.cancel()
        while self._arrived:
            self._arrived.pop()._abandon()

    async def _take_round_robin(self, count: int) -> list[Job]:
        recently = now() - LINGER
        while not self._arrived:
            if error := self._error:
                self._error = None
                raise error
            for queues in self._rotation:
                if self._found_empty.get(queues, -math.inf) < recently:
                    break
            else:
                await self._wait_for_any()
                continue
            self._rotation.remove(queues)
            self._rotation.append(queues)
            if jobs := await queues.take(count, wait=0):
                return jobs
            self._found_empty[queues] = now()
        return [self._arrived.popleft() for _ in range(min(count, len(self._arrived)))]

    def _next(self) -> QueueList:
        self._rotation.rotate(-1)
        return self._rotation[-1]

    async def _wait_for_any(self) -> None:
        while self._rotation:
            queues = self._rotation.popleft()
            self._waits.spawn(self._wait(queues)).add_done_callback(partial(self._return, queues))
        self._wait_ended.clear()
        await self._wait_ended.wait()

    async def _wait(self, queues: QueueList) -> None:
        try:
            self._arrived.extend(await queues.take())
        except Error as error:
            self._error = error

    def _return(self, queues: QueueList, _: object) -> None:
        self._rotation.append(queues)
        self._found_empty.pop(queues, None)
        self._wait_ended.set()
