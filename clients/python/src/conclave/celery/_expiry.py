"""Leases that all processes share for the keys that expire at about the same time."""

import math
import zlib
from collections.abc import Callable
from contextlib import suppress
from weakref import WeakKeyDictionary

from .._clock import now
from .._engine import Engine
from .._keys import read
from .._wire import Json, encode
from ..errors import Error

# Keys live this much longer at most.
STEP_MAX = 10

# The cluster's time minus `now()`, rounded up. A wrong local clock must not shorten any lease.
_offsets: WeakKeyDictionary[Engine, float] = WeakKeyDictionary()


async def write(engine: Engine, prefix: str, ttl: float | None, txn: Callable[[int], Json]) -> Json:
    """Runs an idempotent transaction, given a lease that lasts for at least `ttl` seconds."""
    call = engine.transport.call
    if not ttl:
        return await call("/v3/kv/txn", txn(0))
    if engine not in _offsets:
        await _cluster_time(engine)
    while True:
        step = min(math.ceil(ttl), STEP_MAX)
        end = math.ceil((now() + _offsets[engine] + ttl) / step) * step
        # Every process derives the same ID, so none has to look it up.
        lease = (zlib.crc32(prefix.encode()) >> 3 << 34) + end
        try:
            return await call("/v3/kv/txn", txn(lease))
        except Error as error:
            if "lease not found" not in str(error):
                raise
        time = await _cluster_time(engine)
        try:
            await call("/v3/lease/grant", {"ID": lease, "TTL": max(math.ceil(end - time), 1)})
        except Error as error:
            if "lease already exists" not in str(error):
                raise
        put = {"key": encode(_index(prefix, end)), "lease": lease}
        with suppress(Error):
            await call("/v3/kv/put", put)
            await _revoke_overdue(engine, prefix, time)


async def _cluster_time(engine: Engine) -> float:
    sent = now()
    response = await engine.transport.call("/v1/oracle/get", {"count": 1})
    time = (int(response["first"]) >> 18) / 1000
    _offsets[engine] = time - sent
    return time


async def _revoke_overdue(engine: Engine, prefix: str, time: float) -> None:
    """Each new leader restarts all leases, so long ones might otherwise never end."""
    overdue = {"key": encode(_index(prefix, 0))}
    overdue["range_end"] = encode(_index(prefix, int(time) - STEP_MAX))
    # Only a few, since a task waits. That still outpaces the new leases.
    for key in (await read(engine.transport, overdue))[0][:16]:
        await engine.transport.call("/v3/lease/revoke", {"ID": key.lease})


def _index(prefix: str, end: int) -> str:
    return f"{prefix}leases/{end:011}"
