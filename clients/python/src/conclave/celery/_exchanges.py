"""Routes messages to queues and listeners, by bindings that are stored as keys.

A listener is a queue that ends with its consumer, as those of remote control and events do. It is
a watch on its exchange's key instead of a job queue. That key keeps the latest messages until the
exchange is deleted. The pieces of a large message pass through the next key.
"""

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote

from kombu.utils import json

from .. import aio
from .._batches import Batches
from .._clock import sleep
from .._engine import Remote
from .._jobs import JobOptions, NewJob
from .._keys import Event, follow, key_range
from .._requests import Request
from .._tasks import log
from .._wire import Data, Json, encode, revision_of
from ..errors import Error
from ._pieces import WHOLE_MAX, Assembler, frames
from ._prefetch import REFUSAL_PAUSE

BINDINGS, BROADCASTS = "celery/bindings/", "celery/broadcasts/"
PUBLISH_ID = "conclave_publish_id"
# kombu publishes again when the session is lost, and this much is left for it to reconnect.
REPUBLISH_GRACE = 30


class Binding(NamedTuple):
    exchange: str
    type: str
    routing_key: str
    queue: str
    listener: str = ""
    """Unique for a listener, and empty for a job queue."""

    def matches(self, message: Json) -> bool:
        key = message["properties"]["delivery_info"]["routing_key"] or ""
        if self.type != "topic":
            return self.type == "fanout" or key == self.routing_key
        wildcards = {"*": r"\.[^.]*", "#": r"(\..*)?"}
        words = (wildcards.get(it, re.escape(f".{it}")) for it in self.routing_key.split("."))
        return bool(re.fullmatch("".join(words), f".{key}"))


class Exchanges(Remote):
    """Its coroutines run on the engine's loop."""

    def __init__(self, client: aio.Client, prefix: str) -> None:
        super().__init__(client._link)
        self._client, self._prefix = client, prefix
        self._batches = Batches(self._route)

    def job(self, message: Json) -> tuple[str, JobOptions]:
        """The body and the options of a message's job."""
        headers, properties = message["headers"], dict(message["properties"])
        options = JobOptions(
            priority=int(properties.get("priority") or 0),
            headers={name: str(headers[name]) for name in ("task", "id") if name in headers},
            # Not in the body, since a consumer may forward the message with its properties.
            key=properties.pop(PUBLISH_ID),
            keep_key=self._engine.settings.ttl + REPUBLISH_GRACE,
        )
        if (eta := headers.get("eta")) and (due := _due(eta)):
            options["due"] = due
        return json.dumps(message | {"properties": properties}), options

    async def bind(self, binding: Binding) -> int:
        """Stores a binding. A listener's ends with the session, and this returns its revision."""
        key, value = self._key(binding), json.dumps(list(binding))
        put: Json = {"key": encode(key), "value": encode(value)}
        if binding.listener:
            put["lease"] = (await self._engine.session()).id
        elif (old := await self._client.keys.get(key)) and old.value == value.encode():
            return old.revision
        return revision_of(await self._engine.transport.call("/v3/kv/put", put))

    async def unbind(self, binding: Binding) -> None:
        await self._delete(key_range(self._key(binding), False))

    async def unbind_queue(self, queue: str) -> None:
        for binding in await self._bindings():
            if binding.queue == queue:
                await self.unbind(binding)

    async def delete(self, exchange: str) -> None:
        await self._delete(key_range(self._bindings_key(exchange, ""), True))
        await self._delete(self._broadcasts_range(exchange))

    def unbind_soon(self, binding: Binding) -> None:
        self._engine.cleanups.spawn(self.unbind(binding))

    async def publish(self, exchange: str, message: Json) -> None:
        """Concurrent messages share their requests, and keep their order."""
        await self._batches.submit(exchange, message)

    def publish_soon(self, exchange: str, message: Json) -> None:
        """Drops the message if the cluster stays unavailable. An exiting process sends it first."""

        async def publish() -> None:
            try:
                await self.publish(exchange, message)
            except Error as error:
                log.warning("dropped a message to %r: %s", exchange, error)

        self._engine.on_close.add(self._engine.cleanups.join)
        self._engine.cleanups.spawn(publish())

    async def listen(self, bindings: dict[Binding, int], emit: Callable[[Json], None]) -> None:
        """Emits the matching messages after the bindings' revisions, until it is cancelled.

        A binding with the revision 0 is stored first.
        """
        try:
            async with asyncio.TaskGroup() as group:
                for exchange in {it.exchange for it in bindings}:
                    own = {it: after for it, after in bindings.items() if it.exchange == exchange}
                    group.create_task(self._listen(list(own), min(own.values()), emit))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _listen(
        self, bindings: list[Binding], after: int, emit: Callable[[Json], None]
    ) -> None:
        assembler = Assembler()

        async def on_events(events: list[Event]) -> None:
            for event in events:
                value = event.value
                if value and event.key.endswith(b"\0"):
                    value = assembler.add(value)
                for message in json.loads(value or b"[]"):
                    if any(it.matches(message) for it in bindings):
                        emit(message)

        keys = self._broadcasts_range(bindings[0].exchange)
        while True:
            try:
                after = after or min([await self.bind(it) for it in bindings])
                await follow(self._engine.transport, keys, after, on_events)
            except Error as error:
                log.warning("%r may miss messages: %s", bindings[0].queue, error)
                if error.reason != "REVISION_COMPACTED":
                    await sleep(REFUSAL_PAUSE)
                after = 0

    async def _bindings(self, *start: str) -> list[Binding]:
        stored = await self._client.keys.scan(self._bindings_key(*start, ""))
        return [Binding(*json.loads(it.value)) for it in stored]

    async def _route(self, messages: list[Json], request: Request) -> Json:
        # This takes several requests, so a message cannot be withdrawn from here on.
        request.may_have_applied = True
        exchange = messages[0]["properties"]["delivery_info"]["exchange"]
        bindings = await self._bindings(exchange)
        jobs, broadcasts = list[NewJob](), list[str]()
        for message in messages:
            matches = [it for it in bindings if it.matches(message)]
            for queue in {it.queue for it in matches if not it.listener}:
                body, options = self.job(message)
                jobs.append(NewJob(self._prefix + queue, body, **options))
            # Otherwise the heartbeats of idle workers would fill the history.
            if any(it.listener for it in matches):
                broadcasts.append(self.job(message)[0])
            if not matches and (task := message["headers"].get("task")):
                log.warning("dropped the task %r: no queue of %r matches", task, exchange)
        if jobs:
            await self._client.put_jobs(jobs)
        if broadcasts:
            await self._broadcast(exchange, f"[{','.join(broadcasts)}]".encode())
        return {}

    async def _broadcast(self, exchange: str, messages: bytes) -> None:
        key = self._prefix + BROADCASTS + exchange
        if len(messages) <= WHOLE_MAX:
            await self._put(key, messages)
            return
        for frame in frames(messages):
            await self._put(f"{key}\0", frame)

    async def _put(self, key: str, value: Data) -> None:
        put = {"key": encode(key), "value": encode(value)}
        await self._engine.transport.call("/v3/kv/put", put)

    async def _delete(self, keys: Json) -> None:
        await self._engine.transport.call("/v3/kv/deleterange", keys)

    def _key(self, binding: Binding) -> str:
        exchange, _, routing_key, queue, listener = binding
        return self._bindings_key(exchange, queue, routing_key, listener)

    def _bindings_key(self, *parts: str) -> str:
        return self._prefix + BINDINGS + "/".join(quote(part, safe="") for part in parts)

    def _broadcasts_range(self, exchange: str) -> Json:
        key = self._prefix + BROADCASTS + exchange
        return {"key": encode(key), "range_end": encode(f"{key}\0\0")}


def _due(eta: str) -> datetime | None:
    # The worker rejects an invalid time.
    with suppress(TypeError, ValueError):
        time = datetime.fromisoformat(eta)
        # For the worker, a naive time is UTC whatever the application's zone.
        due = time if time.tzinfo else time.replace(tzinfo=UTC)
        if due.timestamp() > 0:
            return due
    return None
