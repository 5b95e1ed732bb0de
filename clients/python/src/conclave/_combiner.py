"""Combines the puts of concurrent threads into direct calls.

On the engine, each put needs a task, and each request passes through aiohttp. Together those cost
several times as much as a thread that only collects jobs and writes them to a blocking socket.
As for a lone caller, the engine repeats an attempt that fails, with the same request ID.
"""

import _thread
import asyncio
import json
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

from . import _direct
from ._batches import ITEMS_MAX, may_split
from ._clock import now
from ._requests import Request
from ._session import Session
from ._tasks import SIGNAL_POLL, log
from ._threads import NativeThread
from ._transport import PUT
from ._wire import Json
from .errors import Error

if TYPE_CHECKING:
    from ._engine import Engine

# The thread ends after this long without a job, and so makes way for that of another queue.
IDLE_MAX = 0.1
# The longest that a request waits for the callers of the previous one to resume.
RESUME_MAX = 0.02


class Combiners:
    """Serves one queue at a time, since queues would wait for each other on the one connection."""

    def __init__(self, engine: "Engine") -> None:
        self._engine = engine
        self._current: _Combiner | None = None

    def submit(self, job: Json) -> tuple[Json, int] | None:
        """`Batches.submit` for a caller's thread. None if the job is left to the engine."""
        if self._engine.direct.line() is None:
            return None
        combiner = self._current
        if combiner is None or combiner.has_ended:
            # If two threads get here, the combiner that is replaced ends as idle.
            combiner = _Combiner(self._engine, job["queue"])
            try:
                NativeThread("conclave-combiner", combiner.run).start()
            except RuntimeError:
                return None
            self._current = combiner
        return combiner.submit(job) if combiner.queue == job["queue"] else None


class _Put:
    """Has only plain locks, since Ctrl-C can corrupt an `Event`."""

    def __init__(self, job: Json) -> None:
        self.job = job
        self.place: tuple[_Batch, int] | None = None
        self.ended, self.resumed = _thread.allocate_lock(), _thread.allocate_lock()
        self.ended.acquire()
        self.resumed.acquire()
        self._claim = _thread.allocate_lock()

    def claim(self) -> bool:
        """Succeeds once: for the combiner that sends the job, or the caller that withdraws it."""
        return self._claim.acquire(blocking=False)


class _Batch:
    _repetition: asyncio.Task[Json]

    def __init__(self, engine: "Engine", session: Session, jobs: list[Json]) -> None:
        self._engine, self._session, self._body = engine, session, {"jobs": jobs}
        self._request = Request()
        self._response: Json | None = None

    def send(self, line: _direct.Line) -> bool:
        """Makes the first attempt, on the combiner's thread. Returns False if nothing was sent."""
        session, request, is_sent = self._session, self._request, False
        session.requests.begin(request)
        try:
            data = json.dumps(self._body | session.id_fields(request.number)).encode()
            if is_sent := line.reserve():
                self._response = line.attempt(PUT, data, request)
        except Exception as error:
            # The engine raises it again, and only for the job that it concerns.
            log.debug("failed to send jobs directly: %s", error)
        if is_sent and not self._response:
            # Not left to the callers, which may all have been interrupted.
            self._engine.post(self._start_repeating)
        else:
            del session.requests.unfinished[request]
        return is_sent

    def response(self) -> Json | None:
        """Runs on a caller's thread. None if its job was not enqueued, and may be sent again."""
        try:
            return self._response or self._engine.block(self._await_repetition())
        except Error as error:
            # The client may have been closed before the repetition began.
            error.may_have_applied |= self._request.may_have_applied
            raise

    def _start_repeating(self) -> None:
        repetition = self._session.execute(PUT, self._body, self._request)
        self._repetition = self._engine.background.spawn(repetition)

    async def _await_repetition(self) -> Json | None:
        try:
            return await asyncio.shield(self._repetition)
        except Error as error:
            if len(self._body["jobs"]) == 1 or not may_split(error):
                raise
            return None


class _Combiner:
    """Has its own thread, so that no caller's deadline or interrupt affects the jobs of others."""

    def __init__(self, engine: "Engine", queue: str) -> None:
        self.queue, self.has_ended = queue, False
        self._engine = engine
        self._puts: SimpleQueue[_Put] = SimpleQueue()

    def submit(self, job: Json) -> tuple[Json, int] | None:
        put = _Put(job)
        try:
            self._puts.put(put)
            # With its own attempt, a put takes at most the time that `Direct.line` allows for.
            give_up = now() + (0 if self.has_ended else _direct.PATIENCE)
            while not put.ended.acquire(timeout=min(max(give_up - now(), 0), SIGNAL_POLL)):
                if now() >= give_up:
                    if put.claim():
                        return None
                    give_up = now() + SIGNAL_POLL
        except BaseException:
            put.claim()
            raise
        finally:
            put.resumed.release()
        if put.place is None:
            return None
        batch, index = put.place
        return (response, index) if (response := batch.response()) else None

    def run(self) -> None:
        try:
            with suppress(Empty):
                while True:
                    self._deliver(self._gather())
        finally:
            self.has_ended = True
            while not self._puts.empty():
                self._puts.get().ended.release()

    def _gather(self) -> list[_Put]:
        puts = [self._puts.get(timeout=IDLE_MAX)]
        while len(puts) < ITEMS_MAX and not self._puts.empty():
            puts.append(self._puts.get())
        return [put for put in puts if put.claim()]

    def _deliver(self, puts: list[_Put]) -> None:
        try:
            session = self._engine.live_session()
            if puts and session and (line := self._engine.direct.line()):
                batch = _Batch(self._engine, session, [put.job for put in puts])
                if batch.send(line):
                    for index, put in enumerate(puts):
                        put.place = batch, index
        finally:
            for put in puts:
                put.ended.release()
        # The callers take turns at the interpreter's lock, and a busy one often keeps it until its
        # next put. Going last gathers more jobs, without waiting for any that may not come.
        end = now() + RESUME_MAX
        for put in reversed(puts):
            put.resumed.acquire(timeout=max(end - now(), 0))
