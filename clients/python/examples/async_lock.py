"""The lock example under asyncio."""

import asyncio

import conclave


async def main() -> None:
    async with conclave.aio.connect() as client, client.lock("deploy") as lock:
        print("deploying with token", lock.token)


asyncio.run(main())
