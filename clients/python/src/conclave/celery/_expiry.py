"""Leases that all processes share for the keys that expire at about the same time."""

import math
import time
import zlib
from collections.abc import Callable
from contextlib import suppress

from .._engine import Engine
from .._keys import read
from .._wire import Json, encode
from ..errors import Error

# Keys live this much longer at most. With users, each write visits all keys of its lease.
STEP_MAX = 10


async def write(
    engine: Engine, prefix: str, ttl: float | None, txn: Callable[[int], Json], patience: float
) -> Json:
    """Runs an idempotent transaction, given a lease that lasts for at least `ttl` seconds."""
    call = engine.transport.call
    if not ttl:
        return await call("/v3/kv/txn", txn(0), patience=patience)
    while True:
        step = min(math.ceil(ttl), STEP_MAX)
        end = math.ceil((time.time() + ttl) / step) * step
        # Every process derives the same ID, so none has to look it up.
        lease = (zlib.crc32(prefix.encode()) >> 3 << 34) + end
        try:
            return await call("/v3/kv/txn", txn(lease), patience=patience)
        except Error as error:
            if "lease not found" not in str(error):
                raise
        try:
            grant = {"ID": lease, "TTL": math.ceil(end - time.time())}
            await call("/v3/lease/grant", grant, patience=patience)
        except Error as error:
            if "lease already exists" not in str(error):
                raise
        put = {"key": encode(_index(prefix, end)), "lease": lease}
        with suppress(Error):
            await call("/v3/kv/put", put)
            await _revoke_overdue(engine, prefix)


async def _revoke_overdue(engine: Engine, prefix: str) -> None:
    """Each new leader restarts all leases, so long ones might otherwise never end."""
    # The cluster's time, since one wrong clock must not delete the results of all.
    timestamp = int((await engine.transport.call("/v1/oracle/get", {"count": 1}))["first"])
    overdue = {"key": encode(_index(prefix, 0))}
    overdue["range_end"] = encode(_index(prefix, (timestamp >> 18) // 1000 - STEP_MAX))
    # Only a few, since a task waits. That still outpaces the new leases.
    for key in (await read(engine.transport, overdue))[0][:16]:
        await engine.transport.call("/v3/lease/revoke", {"ID": key.lease})


def _index(prefix: str, end: int) -> str:
    return f"{prefix}leases/{end:011}"
