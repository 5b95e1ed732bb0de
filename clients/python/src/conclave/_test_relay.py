"""Does the work of PostgreSQL's relay for a drain, through a connection of the test.

A real relay sees only committed rows, but many tests commit nothing: Django's `TestCase` rolls its
transaction back. So a drain takes the rows that the test's own connection sees, and puts their
jobs. It leaves an open transaction open, and commits only one that it has begun.
"""

import json
from collections.abc import Callable
from typing import Any

from . import _drivers, _outbox, _spans
from ._caller_thread import CallerThread
from ._engine import Remote, remote
from ._queues import Queue, put_jobs
from ._wire import Json

_TAKE = """WITH taken AS (DELETE FROM conclave.outbox RETURNING id, uuid, queue, body, options)
SELECT CAST(coalesce(json_agg(taken ORDER BY id), '[]') AS text) AS value FROM taken"""


async def on_django_thread(call: Callable[[], object], caller: CallerThread | None) -> object:
    """Django's connections belong to the test's thread, and allow no query on an event loop."""
    if caller:
        return await caller.call(call)
    from asgiref.sync import sync_to_async

    return await sync_to_async(call)()


class TestRelay(Remote):
    """`queue` is any queue of the client. An async test has no `caller`."""

    def __init__(self, connection: Any, queue: Queue, caller: CallerThread | None) -> None:
        super().__init__(queue._source)
        self._connection = connection
        self._is_async = _drivers.is_async(connection)
        self._caller = caller
        # A handler that rolls the test's transaction back restores deleted rows.
        self._moved: set[str] = set()

    async def move(self) -> None:
        """Puts the jobs of all rows, in their order."""
        rows: list[Json] = json.loads(await self._take())
        for row in rows:
            if row["uuid"] not in self._moved:
                await self._put(_outbox.job_of(row))
                self._moved.add(row["uuid"])

    @remote
    async def _put(self, job: Json) -> None:
        await put_jobs(self._engine, _spans.Put([job], trace=None), guard=None)

    async def _take(self) -> Any:
        if self._caller:
            return await self._caller.call(self._take_blocking)
        if self._is_async:
            return await self._take_async()
        if hasattr(self._connection, "in_atomic_block"):
            return await on_django_thread(self._take_blocking, None)
        return self._take_blocking()

    def _take_blocking(self) -> Any:
        needs_commit = _drivers.needs_commit(self._connection)
        rows = _drivers.fetch(self._connection, _TAKE)
        if needs_commit:
            self._connection.commit()
        return rows

    async def _take_async(self) -> Any:
        needs_commit = _drivers.needs_commit(self._connection)
        rows = await _drivers.afetch(self._connection, _TAKE)
        if needs_commit:
            await self._connection.commit()
        return rows
