"""FastAPI begins and ends a dependency's `with` block in any thread of its pool."""

import asyncio
import os
from collections.abc import Iterator
from typing import Annotated

from fastapi import Depends, FastAPI
from fastapi.responses import PlainTextResponse

import conclave

name, app = os.environ["NAME"], FastAPI(default_response_class=PlainTextResponse)
permits, client = conclave.connect().lock(name + "s", limit=2), conclave.aio.connect()
lock, counter = client.lock(name), client.counter(name)


def permit() -> Iterator[conclave.Grant]:
    with permits as grant:
        yield grant


@app.get("/add")
async def add(grant: Annotated[conclave.Grant, Depends(permit)]) -> str:
    async with lock:
        await counter.set(await counter.get() + 1)
    await asyncio.sleep(0.02 * (grant.token % 3))
    grant.check()
    return "done"
