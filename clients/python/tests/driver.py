"""Runs the conformance scenarios' commands; see docs/reference/clients.md for the protocol."""

import asyncio
import os
import sys

import conclave
from conclave import aio


class Driver:
    def __init__(self, client: aio.Client) -> None:
        self.client = client
        self.grants: dict[str, aio.Grant | aio.Leadership] = {}
        self.commands: dict[str, asyncio.Task[None]] = {}

    async def reply(self, command: str, *words: str) -> None:
        try:
            reply = f"ok {await self.run(command, list(words))}"
        except asyncio.CancelledError:
            reply = "error ABORTED"
        except conclave.Error as error:
            reply = f"error {error.reason}"
        print(command, reply, flush=True)

    async def run(self, command: str, words: list[str]) -> object:
        match words:
            case ["lock", name]:
                self.grants[command] = await self.client.lock(name).acquire()
                return self.grants[command].token
            case ["campaign", name]:
                self.grants[command] = await self.client.election(name).campaign().acquire()
                return self.grants[command].token
            case ["release", grant]:
                await self.grants.pop(grant).release()
            case ["status", grant]:
                return describe(self.grants[grant].lost)
            case ["lost", grant]:
                return describe(await self.grants[grant].wait_lost())
            case ["add", name]:
                return await self.client.counter(name).add()
            case ["put", name, body]:
                return await self.client.queue(name).put(body)
            case ["put", name, body, lock, token]:
                return await self.client.queue(name).put(body, guard=aio.Guard(lock, int(token)))
            case ["work", source, target, millis, *gates]:
                await self.work(source, target, int(millis) / 1000, gates)
            case ["abort", other]:
                self.commands[other].cancel()
            case _:
                raise ValueError(f"unknown command {words}")
        return ""

    async def work(self, source: str, target: str, duration: float, gates: list[str]) -> None:
        async def handle(job: aio.Job) -> None:
            await asyncio.sleep(duration)
            for gate in gates:
                await self.client.counter(gate).wait(1)
            await job.complete(then=[aio.NewJob(target, job.body + b" python")])

        await self.client.queue(source).work(handle, concurrency=8)


def describe(loss: conclave.Loss | None) -> str:
    return f"{loss.reason.upper()} {loss.detail}".strip() if loss else "HELD"


async def main() -> None:
    async with aio.connect(ttl=int(os.environ["DRIVER_TTL_MS"]) / 1000) as client:
        driver = Driver(client)
        while words := (await asyncio.to_thread(sys.stdin.readline)).split():
            driver.commands[words[0]] = asyncio.create_task(driver.reply(*words))


if __name__ == "__main__":
    asyncio.run(main())
