"""The loop that claims jobs and runs a handler for each."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from ._jobs import Job
from ._tasks import Tasks, log
from ._wire import invalid
from .errors import ClaimLost, Error, SessionLost, Unavailable

# Events of other threads and processes cannot be awaited.
STOP_POLL = 0.05
RETRY_PAUSE = 1.0
TRANSIENT = ("TOO_MANY_WAITS", "TOO_MANY_JOBS", "NO_SPACE", "UPGRADE_UNFINISHED", "CANCELLED")


class Stop(Protocol):
    """An event of `threading`, `multiprocessing` or `asyncio`."""

    def is_set(self) -> bool: ...


class Worker:
    """Runs on any event loop. Only `interruptible` handlers are cancelled with their job."""

    def __init__(
        self,
        take: Callable[[int], Awaitable[list[Job]]],
        handler: Callable[[Job], Awaitable[object]],
        concurrency: int,
        *,
        interruptible: bool,
    ) -> None:
        if not 1 <= concurrency <= 1000:
            raise invalid("the concurrency must be between 1 and 1,000")
        self._take, self._handler = take, handler
        self._concurrency, self._interruptible = concurrency, interruptible
        self._jobs = Tasks()

    async def run(self, should_stop: Callable[[], bool]) -> None:
        """Returns after the running jobs, once told to stop or refused by the cluster."""
        if should_stop():
            return
        claiming = asyncio.create_task(self._claim(should_stop))
        try:
            while not claiming.done() and not should_stop():
                await asyncio.wait([claiming], timeout=STOP_POLL)
            claiming.cancel()
            await asyncio.wait([claiming])
            await self._jobs.join()
        except asyncio.CancelledError:
            claiming.cancel()
            # Lets jobs that were just claimed start, so that they are given back.
            await asyncio.wait([claiming])
            self._jobs.cancel()
            await self._jobs.join()
            raise
        if not claiming.cancelled():
            claiming.result()

    async def _claim(self, should_stop: Callable[[], bool]) -> None:
        while not should_stop():
            if not (free := self._concurrency - len(self._jobs.running)):
                await asyncio.wait(self._jobs.running, return_when=asyncio.FIRST_COMPLETED)
                continue
            try:
                for job in await self._take(free):
                    self._jobs.spawn(self._process(job))
            except Error as error:
                if (
                    not isinstance(error, Unavailable | SessionLost)
                    and error.reason not in TRANSIENT
                ):
                    raise
                log.warning("failed to claim jobs; retrying: %s", error)
                await asyncio.sleep(RETRY_PAUSE)

    async def _process(self, job: Job) -> None:
        handling = asyncio.create_task(self._handle(job))
        watching = Tasks()
        if self._interruptible:
            watching.spawn(_interrupt(job, handling))
        try:
            await handling
        except asyncio.CancelledError:
            task = asyncio.current_task()
            is_stopping = task is not None and task.cancelling()
            # A thread cannot be stopped, so its job must not be given to another worker.
            if self._interruptible and not job.cancelled:
                with suppress(Error):
                    if await job._is_reported():
                        return
                    await (job.snooze() if is_stopping else job.fail("the handler was cancelled"))
        except (ClaimLost, SessionLost) as error:
            log.warning("the outcome of job %d was discarded: %s", job.number, error)
        except Error as error:
            log.error("failed to report the outcome of job %d: %s", job.number, error)
            with suppress(Error):
                await job._abandon_session(error)
        finally:
            watching.cancel()

    async def _handle(self, job: Job) -> None:
        try:
            result = await self._handler(job)
            if not job._reports:
                await job.complete(result if isinstance(result, bytes | str) else b"")
        except Exception as error:
            if job.cancelled:
                log.warning("job %d was cancelled, or its claim was lost", job.number)
                return
            log.warning("job %d failed in attempt %d", job.number, job.attempt, exc_info=error)
            if not job._reports:
                await job.fail(f"{type(error).__name__}: {error}")


async def _interrupt(job: Job, handling: asyncio.Task[None]) -> None:
    # The pause spares short jobs a call to the engine.
    await asyncio.sleep(STOP_POLL)
    # The call fails if the client is closed, which also ends the claim.
    with suppress(Error):
        await job.wait_cancelled()
    handling.cancel()
