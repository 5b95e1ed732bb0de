"""The service registry, in the format of etcd's Go package `naming/endpoints`."""

import asyncio
import ipaddress
import json
import math
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self
from urllib.parse import urlsplit

from ._clock import sleep
from ._engine import Engine, Link, Remote, Resource, brief, remote, writing
from ._keys import Event, follow, has_revision, key_range, read
from ._session import Session
from ._streams import Emit, Stream
from ._tasks import log
from ._wire import Seconds, encode, invalid, revision_of, seconds
from .errors import Error, Loss, Unavailable

REPAIR_INTERVAL = 1.0
RELIST_INTERVAL = 30.0


@dataclass(frozen=True)
class Instance:
    """A registered server. `metadata` is any JSON value."""

    address: str
    metadata: Any = None


class Registration(Resource):
    """Keeps an instance registered, also after its key or lease is lost."""

    def __init__(self, engine: Engine, key: str, value: bytes, ttl: float) -> None:
        super().__init__(engine)
        self._key, self._value, self._ttl = key, value, ttl
        self._session: Session | None = None
        # It yields only to later writes, so two processes with one address do not take turns.
        self._written = math.inf
        self._repairs: asyncio.Task[None] | None = None

    @remote
    async def deregister(self) -> None:
        """Deletes the key, unless a later registration owns it."""
        await asyncio.shield(self._engine.cleanups.spawn(self._delete()))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self._is_inherited:
            await self.deregister()

    def _abandon(self) -> None:
        self._engine.cleanups.spawn(self._delete())

    async def _start(self) -> None:
        self._engine.on_close.add(self._delete)
        try:
            await self._repair()
        except (Error, asyncio.CancelledError):
            self._abandon()
            raise
        self._repairs = self._engine.background.spawn(self._keep())

    async def _keep(self) -> None:
        while True:
            await sleep(REPAIR_INTERVAL)
            try:
                await self._repair()
            except Error as error:
                log.warning("failed to check the registration %s: %s", self._key, error)

    async def _repair(self) -> None:
        transport = self._engine.transport
        if self._session is None or self._session.loss:
            self._session = await Session.open(transport, self._engine.cleanups, self._ttl)
        lease = self._session.id
        put = {"key": encode(self._key), "value": encode(self._value), "lease": lease}
        while True:
            found, _ = await read(transport, key_range(self._key, prefix=False))
            for kv in found:
                if (kv.lease, kv.value) == (lease, self._value):
                    self._written = kv.revision
                    return
                if kv.lease not in (0, lease) and kv.revision > self._written:
                    return
            unchanged = has_revision(self._key, found[0].revision if found else 0)
            txn = {"compare": [unchanged], "success": [{"request_put": put}]}
            if (response := await transport.call("/v3/kv/txn", txn)).get("succeeded"):
                self._written = revision_of(response)
                return

    async def _delete(self) -> None:
        if self._repairs:
            self._repairs.cancel()
        if self._session:
            # The lease is left to expire: by it, clients tell a deregistration from an expiry.
            self._session.was_closed_here = True
            self._session.end(Loss("session_closed"))
            key = {"key": encode(self._key)}
            is_own = key | {"target": "LEASE", "result": "EQUAL", "lease": self._session.id}
            txn = {"compare": [is_own], "success": [{"request_delete_range": key}]}
            await self._engine.transport.call("/v3/kv/txn", txn)
        self._engine.on_close.discard(self._delete)


class Service(Remote):
    """The instances of a service, which are the keys `NAME/ADDRESS`."""

    def __init__(self, link: Link, name: str) -> None:
        super().__init__(link)
        if not name or name.endswith("/"):
            raise invalid("a service's name must not be empty or end with a slash", "INVALID_NAME")
        self.name = name
        self._keys = key_range(f"{name}/", prefix=True)

    @remote
    @writing
    async def register(
        self, address: str, metadata: object = None, *, ttl: Seconds = 10
    ) -> Registration:
        """Registers `HOST:PORT` or a URL until it is deregistered or the client is closed.

        If the process dies, the instance expires after `ttl` seconds.
        """
        _check_address(address)
        record = {"Op": 0, "Addr": address, "Metadata": metadata}
        value = json.dumps(record, separators=(",", ":"), allow_nan=False).encode()
        registration = Registration(
            self._engine, f"{self.name}/{address}", value, seconds(ttl, "register: ttl")
        )
        await registration._start()
        return registration

    @brief
    async def instances(self) -> list[Instance]:
        """The registered instances, sorted by key. Linearizable."""
        found, _ = await read(self._engine.transport, self._keys)
        return self._decode({kv.key: kv.value for kv in found})

    @remote
    async def watch(self) -> Stream[list[Instance]]:
        """Streams the instances: first the current list, then the list after each change."""
        return Stream(self._engine, self._produce)

    async def _produce(self, emit: Emit[list[Instance]]) -> None:
        values: dict[bytes, bytes] = {}
        shown: list[Instance] | None = None

        async def apply(events: list[Event]) -> None:
            nonlocal shown
            for event in events:
                if event.value is None:
                    values.pop(event.key, None)
                else:
                    values[event.key] = event.value
            if (instances := self._decode(values)) != shown:
                await emit([list(instances)])
                shown = instances

        while True:
            try:
                found, revision = await read(self._engine.transport, self._keys)
                values = {kv.key: kv.value for kv in found}
                await apply([])
                # Reading again corrects the list if the cluster was restored or recreated.
                with suppress(TimeoutError):
                    async with asyncio.timeout(RELIST_INTERVAL):
                        await follow(self._engine.transport, self._keys, revision, apply)
            except Error as error:
                if not isinstance(error, Unavailable) and error.reason != "REVISION_COMPACTED":
                    raise

    def _decode(self, values: dict[bytes, bytes]) -> list[Instance]:
        instances = []
        for key, value in sorted(values.items()):
            suffix = key.removeprefix(f"{self.name}/".encode())
            instance = _instance(value)
            # Deeper keys belong to other services, unless the address is a URL.
            if instance and (b"/" not in suffix or suffix == instance.address.encode()):
                instances.append(instance)
            elif b"/" not in suffix:
                log.warning("skipping %r, whose value has no address", key)
        return instances


def _instance(value: bytes) -> Instance | None:
    """Like Go's resolver, this ignores unknown fields and the case of field names."""
    with suppress(ValueError, AttributeError):
        fields = {name.lower(): field for name, field in json.loads(value).items()}
        if isinstance(address := fields.get("addr"), str) and address:
            return Instance(address, fields.get("metadata"))
    return None


def _check_address(address: str) -> None:
    is_url, is_valid = "://" in address, False
    with suppress(ValueError):
        parts = urlsplit(address if is_url else f"//{address}")
        has_port = parts.port != 0 if is_url else parts.port and parts.netloc == address
        is_valid = bool(parts.hostname and has_port) and address.split() == [address]
        is_valid &= not ipaddress.ip_address(parts.hostname or "").is_unspecified
    if not is_valid:
        message = f"{address!r} is not a reachable HOST:PORT or URL"
        raise invalid(message, "INVALID_ADDRESS")
