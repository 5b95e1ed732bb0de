"""Claims jobs from several queues, although one call can wait for only one."""

import asyncio
from collections import deque
from collections.abc import Iterable

from ._clock import sleep
from ._jobs import Job
from ._queues import Queue
from ._tasks import Tasks
from .errors import Error

# How long a job that arrives while its consumer is busy is kept from other workers.
HOLD = 0.25


class Takes:
    """For one consumer, on the engine's loop. Queues with ready jobs take turns.

    An empty queue has one waiting call, which outlasts `take`, so it costs nothing while idle.
    """

    def __init__(self, queues: Iterable[Queue]) -> None:
        self._queues = list(queues)
        # The queues without a waiting call.
        self._turns = deque(self._queues)
        self._waits = Tasks()
        self._arrived: deque[Job] = deque()
        self._error: Error | None = None
        self._wait_ended = asyncio.Event()

    async def take(self, count: int) -> list[Job]:
        """Waits for at least one job, and at most `count`. Cancelling loses none."""
        if len(self._queues) == 1:
            return await self._queues[0].take(count)
        while not self._arrived:
            if error := self._error:
                self._error = None
                raise error
            if not self._turns:
                self._wait_ended.clear()
                await self._wait_ended.wait()
                continue
            queue = self._next()
            if jobs := await queue.take(count, wait=0):
                return jobs
            self._turns.remove(queue)
            self._waits.spawn(self._wait(queue))
        return [self._arrived.popleft() for _ in range(min(count, len(self._arrived)))]

    async def take_ready(self, count: int) -> list[Job]:
        """Like `take`, but returns nothing if no queue has a ready job. Do not mix the two."""
        for _ in self._queues:
            if jobs := await self._next().take(count, wait=0):
                return jobs
        return []

    def close(self) -> None:
        """Ends the waiting calls, and gives back what they have claimed."""
        self._waits.cancel()

    def _next(self) -> Queue:
        self._turns.rotate(-1)
        return self._turns[-1]

    async def _wait(self, queue: Queue) -> None:
        try:
            [job] = await queue.take()
        except Error as error:
            self._error = error
            return
        finally:
            self._turns.append(queue)
            self._wait_ended.set()
        self._arrived.append(job)
        try:
            await sleep(HOLD)
        finally:
            if job in self._arrived:
                self._arrived.remove(job)
                job._abandon()
