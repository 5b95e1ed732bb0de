"""Looks up one job of a queue by its number.

Numbers are unique in the whole cluster, and they often come from a URL. A route for the queue
`exports` must not show or cancel job 7 if that belongs to `billing`.

So each call first reads the job, and treats one of another queue as gone. There is no race, since
a job never changes its queue.
"""

import math
import operator
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ._clock import now
from ._engine import Remote, brief, remote, writing
from ._groups import GroupInfo
from ._job_state import no_result, state_of
from ._transport import SILENCE_MAX
from ._wire import Json, Seconds, decode, millis, seconds
from .errors import Error, PermissionDenied, WaitTimeout

if TYPE_CHECKING:
    from ._queues import Queue

BODY_START = 1024


@dataclass(frozen=True, kw_only=True)
class JobStatus:
    """What has become of a job. Times are in UTC, and None if unknown or still to come."""

    number: int
    status: str
    """`ready`, `delayed`, `blocked`, `claimed`, `retrying`, `dead`, `done` or `cancelled`."""
    attempts: int
    """How often it was claimed, apart from snoozes and releases."""
    snoozes: int
    """How often it was snoozed with a delay."""
    error: str
    """That of the last failed attempt."""
    group: str
    """Like `key`, it is empty for a finished job that was kept before 0.1.7, or without space."""
    key: str
    progress: Any
    """The last saved value of `Job.set_progress`, or None. A done or cancelled job has none."""
    enqueued_at: datetime | None
    started_at: datetime | None
    """The start of the latest attempt."""
    finished_at: datetime | None
    """When it became done, cancelled or dead."""
    group_info: GroupInfo | None = None
    """Set for a waiting job while its group is paused or at its rate."""


class JobRef(Remote):
    """A job of one queue. Any other job, and one that the user may not read, counts as gone.

    A job that is done or cancelled is gone at once, unless it has `keep_result`.
    """

    def __init__(
        self, queue: "Queue", number: int, may_be_own: Callable[[Json], bool] | None = None
    ) -> None:
        """`may_be_own` further restricts the jobs, by their info with the start of the body."""
        super().__init__(queue._source)
        self._queue, self._may_be_own = queue, may_be_own
        self.number = operator.index(number)
        self._is_own = False

    @brief
    async def status(self) -> JobStatus | None:
        """The job's status, or None if it is gone. Linearizable."""
        info = await self._show()
        return JobStatus(**state_of(info)) if info else None

    @remote
    async def result(self, wait: Seconds | None = None) -> bytes:
        """Waits for the result of a job with `keep_result`.

        Raises `JobFailed` if it has none or is gone, and `WaitTimeout` after `wait` seconds.
        """
        done = await self._wait(wait, "result: wait or timeout")
        if done.get("result_not_kept"):
            advice = "put it with keep_result=SECONDS, or call job.wait() if you need no result"
            raise no_result(self.number, "RESULT_DROPPED", f"not kept; {advice}")
        if done["result_dropped"]:
            raise no_result(self.number, "RESULT_DROPPED")
        return decode(done["result"])

    @remote
    async def wait(self, wait: Seconds | None = None) -> None:
        """Waits until the job is done. Fails like `result`, except that it needs no result."""
        await self._wait(wait, "job.wait: wait")

    @brief
    async def cancel(self) -> bool:
        """Deletes the job, and tells its worker if it has one. Returns whether it was unfinished.

        A job that is done keeps its key and its result.
        """
        return await self._cancel()

    def __repr__(self) -> str:
        return f"<JobRef {self.number} of {self._queue.name!r}>"

    @writing
    async def _cancel(self) -> bool:
        if await self._show() is None:
            return False
        body = {"numbers": [self.number]}
        response = await self._engine.transport.call("/v1/queue/cancel", body, idempotent=False)
        return bool(response["numbers"])

    async def _wait(self, wait: Seconds | None, option: str) -> Json:
        """The cluster's response once the job is done."""
        millis(wait, option)
        job = await self._engine.waits.run(
            self._call_wait, seconds(wait), subject=f"job {self.number}"
        )
        if job["outcome"] != "DONE":
            raise no_result(self.number, job["outcome"], job["error"])
        return job

    async def _call_wait(self, wait: float | None) -> Json:
        transport, end = self._engine.transport, now() + (math.inf if wait is None else wait)

        def request() -> Json:
            left = min(max(end - now(), 0), SILENCE_MAX - 5)
            return {"number": self.number, "wait_ms": millis(left)}

        while True:
            retry_timeout = max(end - now(), 0) + transport.settings.timeout
            # The lookup takes its turn with the wait, so that thousands keep their deadlines.
            self._is_own = self._is_own or bool(await self._show(retry_timeout))
            if not self._is_own:
                raise no_result(self.number, "NOT_FOUND")
            path = "/v1/queue/wait"
            job = await transport.call(path, request, waits=wait != 0, retry_timeout=retry_timeout)
            if job["outcome"] != "PENDING":
                return job
            if now() >= end:
                raise WaitTimeout(f"job {self.number} is not finished", "WAIT_TIMED_OUT")

    async def _show(self, retry_timeout: float | None = None) -> Json | None:
        # Zero would ask for a list of jobs.
        if not 0 < self.number < 2**64:
            return None
        body = {"number": str(self.number), "body_bytes_max": BODY_START if self._may_be_own else 1}
        try:
            response = await self._engine.call("/v1/queue/show", body, retry_timeout)
        except Error as error:
            if isinstance(error, PermissionDenied) or error.reason == "NOT_FOUND":
                return None
            raise
        own = (it for it in response["jobs"] if it["job"]["queue"] == self._queue.name)
        return next(filter(self._may_be_own, own), None)
