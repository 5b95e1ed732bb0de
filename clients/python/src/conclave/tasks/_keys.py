"""Keeps the unique keys of different tasks apart.

A key is unique in its queue, and the cluster knows nothing of tasks. So it would drop the call of
one task as a duplicate of another task's job, or overwrite that job.
"""

from contextlib import suppress

from .._engine import Remote, brief
from .._job_refs import BODY_START, JobRef
from .._queues import Queue
from .._searches import Search
from .._task_format import may_call
from .._wire import Json, invalid
from ..errors import PermissionDenied


class TaskKey(Remote):
    """The checks pass for a job that is gone, has kept no body, or may not be read."""

    def __init__(self, queue: Queue, task: str, key: str) -> None:
        super().__init__(queue._source)
        self._queue, self._task, self._key = queue, task, key

    @brief
    async def check_before_replace(self) -> None:
        search = Search(self._engine.transport, self._queue.name, {"key": self._key})
        with suppress(PermissionDenied):
            for holder in filter(self._is_other, await search.scan(body_bytes_max=BODY_START)):
                raise self._error(int(holder["number"]))

    @brief
    async def check_duplicate(self, number: int) -> None:
        if await JobRef(self._queue, number, self._is_other)._show():
            raise self._error(number)

    def _is_other(self, info: Json) -> bool:
        return not may_call(self._task, info)

    def _error(self, number: int) -> Exception:
        task, key = self._task, self._key
        cause = f"the key {key!r} belongs to job {number}, which is no call of this task"
        advice = f"give each task its own keys, such as {f'{task}/{key}'!r}"
        return invalid(f"task {task!r}: {cause}; {advice}")
