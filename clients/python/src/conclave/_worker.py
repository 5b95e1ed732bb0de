"""The loop that claims jobs, has a handler run for each, and reports how it ended."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from ._clock import now, sleep
from ._deadlines import no_deadline
from ._engine import CLEANUP_TIMEOUT, Engine, waker
from ._error_text import describe
from ._handlers import CANCELLED, Handlers, Outcome
from ._jobs import Job
from ._tasks import RETRY_PAUSE, SIGNAL_POLL, STOP_POLL, Stop, Tasks, log, wait_for
from ._wire import invalid, millis
from .errors import ClaimLost, Error, SessionLost, Unavailable

# How long a handler has to end after its job was cancelled.
GRACE = 1.0
# How many handlers may run beyond that without counting towards the concurrency.
STRAGGLERS_MAX = 64


class Worker:
    """Runs on the engine's loop, so that nothing that happens to its caller skips a report."""

    def __init__(
        self,
        engine: Engine,
        take: Callable[[int], Awaitable[list[Job]]],
        handlers: Handlers,
        concurrency: int,
        stop: Stop | None,
        stop_timeout: float | None,
        end_takes: Callable[[], None] = lambda: None,
    ) -> None:
        """`end_takes` gives back the jobs that `take` has claimed ahead."""
        if not 1 <= concurrency <= 1000:
            raise invalid("the concurrency must be between 1 and 1,000")
        millis(stop_timeout)
        self._engine, self._handlers = engine, handlers
        self._take, self._end_takes = take, end_takes
        self._concurrency, self._stop, self._stop_timeout = concurrency, stop, stop_timeout
        # May be set from any thread.
        self.is_stopping = False
        self.is_interrupted: Callable[[], object] = lambda: False
        self.is_hurried: Callable[[], bool] = lambda: False
        # Stops once `take` returns nothing while no job is running.
        self.stops_when_idle = False
        self.failures = 0
        # The jobs that were still running at the stop's deadline.
        self.overdue: list[Job] = []
        self._tasks = Tasks()
        self._unreported: dict[Job, asyncio.Future[Outcome]] = {}
        self._stragglers: set[asyncio.Future[Outcome]] = set()
        self._has_room = asyncio.Event()
        self._deadline = math.inf
        self._is_overdue = False
        self._failure: RuntimeError | None = None

    async def run(self) -> None:
        """Returns after the running jobs, once told to stop or refused by the cluster."""
        claiming = asyncio.create_task(self._claim())

        async def give_back() -> None:
            await self._stop_claiming(claiming)
            await self._engine.settle(timeout=2 * GRACE)

        self._engine.before_close.add(give_back)
        try:
            await self._run(claiming)
        finally:
            self._engine.before_close.discard(give_back)

    async def run_for_task(self, on_cancel: Callable[[], object]) -> None:
        """Awaits `run` from a task of another loop, whose cancellation is raised afterwards."""
        done, woken = asyncio.Event(), asyncio.Event()
        if caller := asyncio.current_task():
            # Known before the caller runs again, if it is cancelled along with its handlers.
            earlier = caller.cancelling()
            self.is_interrupted = lambda: caller.cancelling() > earlier
        with no_deadline():
            running = self._engine.start(self._run_waking(woken, waker(woken)), waker(done))
        cancellation = None
        while not done.is_set():
            try:
                await done.wait()
            except asyncio.CancelledError as error:
                cancellation = error
                self._engine.post(on_cancel)
        if cancellation:
            raise cancellation
        running.result()

    def interrupt(self) -> None:
        """Stops, and cancels the handlers. When repeated, it also limits the wait for them."""
        if self.is_stopping:
            self._deadline = min(self._deadline, now() + CLEANUP_TIMEOUT)
        self.is_stopping = True
        for job in self._running:
            self._handlers.interrupt(job)

    @property
    def has_abandoned(self) -> bool:
        """Whether handlers, or threads that they have started, may outlive `run`."""
        return bool(self.overdue or self._stragglers)

    async def release_overdue(self) -> None:
        """For a process that is about to end its handlers: their jobs keep their attempt."""
        for job in self.overdue:
            self._engine.cleanups.spawn(_release(job))
        await self._engine.settle(timeout=GRACE)

    async def _run(self, claiming: asyncio.Task[None]) -> None:
        try:
            while not claiming.done() and not self._should_stop():
                await asyncio.wait([claiming], timeout=STOP_POLL)
        finally:
            await self._stop_claiming(claiming)
            self._handlers.close()
        await self._finish()
        if not claiming.cancelled():
            claiming.result()
        elif self._engine.is_closed and not self._should_stop():
            raise Error("the client is closed", "CLIENT_CLOSED")
        if self._failure:
            raise self._failure

    async def _run_waking(self, woken: asyncio.Event, wake: Callable[[], None]) -> None:
        """Keeps the caller from sleeping through a signal; its timers follow patched clocks."""

        async def wake_regularly() -> None:
            while True:
                woken.clear()
                wake()
                await sleep(SIGNAL_POLL)
                # Unread wake-ups would fill the pipe through which a blocked loop gets signals.
                while not woken.is_set():
                    await sleep(SIGNAL_POLL)

        waking = asyncio.create_task(wake_regularly())
        try:
            await self.run()
        finally:
            waking.cancel()

    def _should_stop(self) -> bool:
        return self.is_stopping or (self._stop is not None and self._stop.is_set())

    async def _stop_claiming(self, claiming: asyncio.Task[None]) -> None:
        """Starts giving back the jobs of a take that is in flight."""
        claiming.cancel()
        await asyncio.wait([claiming])
        self._end_takes()

    async def _finish(self) -> None:
        if self._stop_timeout is not None:
            self._deadline = min(self._deadline, now() + self._stop_timeout)
        while self._tasks.running and now() < self._deadline:
            await self._tasks.join(STOP_POLL)
            if self.is_hurried():
                self._deadline = min(self._deadline, now())
        self._is_overdue, self.overdue = True, self._running
        for job in self.overdue:
            job._cancel("shutdown")
        end = min(self._deadline + 2 * GRACE, now() + CLEANUP_TIMEOUT)
        await self._tasks.join(end - now())
        await self._engine.settle(timeout=end - now())

    async def _claim(self) -> None:
        while not self._should_stop():
            excess = max(len(self._stragglers) - STRAGGLERS_MAX, 0)
            if (free := self._concurrency - len(self._tasks.running) - excess) <= 0:
                self._has_room.clear()
                await self._has_room.wait()
                continue
            was_idle = not self._tasks.running
            self._has_room.clear()
            try:
                jobs = await self._take(free)
            except Error as error:
                is_outage = self.stops_when_idle and isinstance(error, Unavailable)
                if is_outage or not self._engine.is_transient(error):
                    raise
                log.warning("failed to claim jobs; retrying: %s", error)
                await sleep(RETRY_PAUSE)
                continue
            if self.stops_when_idle and not jobs:
                if was_idle:
                    return
                # A running job may have made another ready in a queue that was already checked.
                await wait_for(self._has_room, RETRY_PAUSE)
            start = Job._abandon if self._should_stop() or self._engine.is_closed else self._start
            while jobs:
                start(jobs.pop(0))

    def _start(self, job: Job) -> None:
        outcome: asyncio.Future[Outcome] = self._engine.loop.create_future()
        job._is_stopping = self._should_stop
        try:
            if self.is_interrupted():
                job._abandon()
                return
            self._handlers.start(job, lambda it: self._engine.post(outcome.set_result, it))
        except RuntimeError as error:
            self._failure, self.is_stopping = error, True
            job._abandon()
            return
        self._unreported[job] = outcome
        task = self._tasks.spawn(self._process(job, outcome))
        task.add_done_callback(lambda _: self._made_room(self._unreported.pop(job)))

    @property
    def _running(self) -> list[Job]:
        return [job for job, outcome in self._unreported.items() if not outcome.done()]

    def _made_room(self, _: object) -> None:
        self._has_room.set()

    async def _process(self, job: Job, outcome: asyncio.Future[Outcome]) -> None:
        ends: list[asyncio.Future[Any]] = [outcome, job._ended]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not outcome.done():
            self._handlers.interrupt(job)
            await asyncio.wait([outcome], timeout=GRACE)
        if not outcome.done():
            self._leave_behind(job, outcome)
            return
        try:
            await self._report(job, outcome.result())
        except (ClaimLost, SessionLost) as error:
            log.warning("the outcome of %s was discarded: %s", repr(job), str(error))
        except Error as error:
            log.error("failed to report the outcome of %s: %s", repr(job), str(error))
            job._session.abandon(error)

    def _leave_behind(self, job: Job, outcome: asyncio.Future[Outcome]) -> None:
        self._stragglers.add(outcome)
        outcome.add_done_callback(self._stragglers.discard)
        outcome.add_done_callback(self._made_room)
        # Not earlier, since neither the job nor its successor must start while it runs here.
        outcome.add_done_callback(lambda _: self._engine.cleanups.spawn(_release(job)))
        log.warning("the handler of %s still runs, although it %s", repr(job), _why_stopped(job))
        if len(self._stragglers) > STRAGGLERS_MAX:
            log.error("%d such handlers run, so the worker takes fewer jobs", len(self._stragglers))

    async def _report(self, job: Job, outcome: Outcome) -> None:
        if await job._is_reported():
            self.failures += job._failure is not None
            return
        if job.cancelled and self._is_overdue:
            # Even a handler that returned may have skipped work, since it saw `cancelled`.
            with suppress(ClaimLost):
                await job._release()
        elif job.cancelled:
            self.failures += 1
            log.warning("%s %s", repr(job), _why_stopped(job))
            await job._confirm_stop()
        elif job.stop_reason or (outcome is CANCELLED and self.is_interrupted()):
            # The handler may have caught its cancellation, and skipped work.
            await job._release()
        elif outcome.error is not None:
            if outcome is CANCELLED:
                log.warning("%s failed: %s", repr(job), outcome.error)
            self.failures += 1
            await job.fail(outcome.error, delay=outcome.retry_delay, dead=outcome.is_permanent)
        elif outcome.snooze is not None:
            await job._snooze(outcome.snooze, outcome.snoozes_group)
        else:
            await _complete(job, outcome.result)


def _why_stopped(job: Job) -> str:
    if job.stop_reason == "timed_out":
        return "has timed out"
    return "has lost its claim" if job.stop_reason == "lost" else "was cancelled"


async def _release(job: Job) -> None:
    if not await job._is_reported():
        await job._release()


async def _complete(job: Job, result: bytes | None) -> None:
    try:
        await job._complete(result)
    except (ClaimLost, SessionLost):
        raise
    except Error as error:
        log.warning("failed to complete %s: %s", repr(job), str(error))
        await job.fail(describe(error))
