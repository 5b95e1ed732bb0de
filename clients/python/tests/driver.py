"""Runs the conformance scenarios' commands; see docs/reference/clients.md for the protocol."""

import asyncio
import math
import os
import sys
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any

import conclave
from conclave import aio
from conclave.tasks import App
from conclave.testing import adrain


class Crash(BaseException):
    pass


class Garbled(Exception):
    def __str__(self) -> str:
        raise RuntimeError("this error has no text")


class Driver:
    def __init__(self, client: aio.Client) -> None:
        self.client = client
        self.blocking = asyncio.Lock()
        self.grants: dict[str, aio.Grant | aio.Leadership] = {}
        self.commands: dict[str, asyncio.Task[None]] = {}
        self.workers: dict[str, tuple[asyncio.Event, asyncio.Task[None]]] = {}
        self.hung: set[str] = set()
        self.pins: dict[int, AbstractAsyncContextManager[int]] = {}

    async def reply(self, command: str, *words: str) -> None:
        try:
            reply = f"ok {await self.run(command, list(words))}"
        except asyncio.CancelledError:
            reply = "error ABORTED"
        except conclave.Error as error:
            is_unavailable = isinstance(error, conclave.Unavailable)
            reply = f"error {'UNAVAILABLE' if is_unavailable else error.reason or 'UNKNOWN'}"
            if words[0] in ("result", "wait") and isinstance(error, conclave.WaitTimeout):
                reply = "error WAIT_TIMEOUT"
            if words[0] in ("try", "fill") or error.reason == "RESULT_DROPPED":
                reply = " ".join([reply, *str(error).split()])
        print(command, reply, flush=True)

    async def run(self, command: str, words: list[str]) -> object:
        match words:
            case ["lock", name]:
                self.grants[command] = await self.client.lock(name).acquire()
                # The scenarios put too few jobs to get a connection for direct calls otherwise.
                self.client._engine.post(self.client._engine.direct._start_keeping)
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
                return await self.put(name, body)
            case ["put", name, body, lock, token]:
                return await self.put(name, body, aio.Guard(lock, int(token)))
            case ["work", source, target, millis, *gates]:
                await self.work(source, target, int(millis) / 1000, gates)
            case ["serve", name, concurrency]:
                await self.serve(command, name, int(concurrency))
            case ["stop", worker, millis]:
                await self.stop(worker, int(millis) / 1000)
            case ["try", name, millis]:
                return await self.try_lock(name, int(millis) / 1000)
            case ["fill", name, size]:
                return await self.put(name, bytes(int(size)))
            case ["result", name, number, millis]:
                queue = self.client.queue(name)
                return (await queue.result(int(number), wait=int(millis) / 1000)).decode()
            case ["wait", name, number, millis]:
                await self.client.queue(name).job(int(number)).wait(int(millis) / 1000)
            case ["cancel-job", name, number]:
                return str(await self.client.queue(name).cancel(int(number))).lower()
            case ["schedule", name, schedule]:
                await self.client.queue(name).schedule(schedule, "", every=3600)
            case ["unschedule", name, schedule]:
                await self.client.queue(name).unschedule(schedule)
            case ["put-with", name, body, *options]:
                job = await self.client.queue(name).submit(body, **dict(map(option, options)))
                return f"{job.number} {'duplicate' if job.duplicate else 'new'}"
            case ["within", lock, name]:
                return await self.within(lock, self.client.queue(name))
            case ["drain-test", name, *allow]:
                await drain(self.client.queue(name), bool(allow))
            case ["damaged", name]:
                await enqueue_infinity(name)
            case ["cancel", name, text]:
                return counts(await self.client.queue(name).cancel_matching(body_contains=text))
            case ["redrive", name, text]:
                return counts(await self.client.queue(name).redrive_matching(body_contains=text))
            case ["lead", name]:
                await self.client.election(name).lead(self.term)
            case ["preside", name, value, priority, *preempt]:
                after = int(preempt[0]) / 1000 if preempt else None
                await self.client.election(name).lead(
                    partial(self.own, value), value, priority=int(priority), preempt_after=after
                )
            case ["slots", name, count, value]:
                await self.client.slots(name, int(count)).serve(partial(self.own, value), value)
            case ["transfer", name, value, millis]:
                return (await self.client.election(name).transfer(value, int(millis) / 1000)).term
            case ["move", name, count, index, value]:
                return (await self.client.slots(name, int(count)).transfer(int(index), value)).term
            case ["drain", name, count, value]:
                await self.client.slots(name, int(count)).drain(value)
            case ["resume", name, count, value]:
                await self.client.slots(name, int(count)).resume(value)
            case ["hold", name, millis]:
                async with self.client.lock(name, at_least=int(millis) / 1000) as held:
                    return held.token
            case ["nest", outer, inner, counter]:
                async with self.client.lock(outer):
                    await self.client.counter(counter).add()
                    await self.client.counter(counter).wait(2)
                    async with self.client.lock(inner):
                        pass
            case ["timestamps", callers, calls]:
                each = [self.timestamps(int(calls)) for _ in range(int(callers))]
                distinct = set[int]().union(*await asyncio.gather(*each))
                return f"{len(distinct)} {max(distinct)}"
            case ["pin", name]:
                pin = self.client.safe_point(name).pin()
                self.pins[timestamp := await pin.__aenter__()] = pin
                return timestamp
            case ["check-pin", name, start]:
                await self.client.safe_point(name).check(int(start))
            case ["unpin", start]:
                await self.pins.pop(int(start)).__aexit__(None, None, None)
            case ["hold-at", name, hold, at, millis]:
                await self.client.safe_point(name).hold(hold, at=int(at), ttl=int(millis) / 1000)
            case ["unhold", name, hold]:
                return str(await self.client.safe_point(name).release(hold)).lower()
            case ["advance", name, millis]:
                return await self.client.safe_point(name).advance(keep=int(millis) / 1000)
            case ["abort", other]:
                self.commands[other].cancel()
            case _:
                raise ValueError(f"unknown command {words}")
        return ""

    async def put(self, name: str, body: str | bytes, guard: aio.Guard | None = None) -> int:
        """One at a time uses the blocking API, which has a path of its own for a lone caller."""
        if self.blocking.locked():
            return await self.client.queue(name).put(body, guard=guard)
        async with self.blocking:
            queue = conclave.Client(self.client).queue(name)
            return await asyncio.to_thread(queue.put, body, guard=guard)

    async def work(self, source: str, target: str, duration: float, gates: list[str]) -> None:
        async def handle(job: aio.Job) -> None:
            await asyncio.sleep(duration)
            for gate in gates:
                await self.client.counter(gate).wait(1)
            await job.complete(then=[aio.NewJob(target, job.body + b" python")])

        await self.client.queue(source).work(handle, concurrency=8)

    async def serve(self, command: str, name: str, concurrency: int) -> None:
        stop = asyncio.Event()
        work = self.client.queue(name).work(self.handle, concurrency=concurrency, stop=stop)
        worker = asyncio.create_task(work)
        self.workers[command] = stop, worker
        try:
            await worker
        except asyncio.CancelledError:
            if not stop.is_set():
                raise

    async def stop(self, command: str, timeout: float) -> None:
        stop, worker = self.workers[command]
        stop.set()
        # `stop_timeout` would have to be known at the start. Cancelling twice also sets a limit.
        for limit in (timeout, 0.01, None):
            await asyncio.wait([worker], timeout=limit)
            worker.cancel()

    async def handle(self, job: aio.Job) -> str | None:
        match job.body.split():
            case [b"sleep", millis]:
                try:
                    await asyncio.sleep(int(millis) / 1000)
                    return "done"
                except asyncio.CancelledError:
                    if not job.cancelled:
                        raise
                await self.count(f"{job.queue}-ended")
            case [b"linger", millis]:
                with suppress(asyncio.CancelledError):
                    await asyncio.shield(self.count(f"{job.queue}-started"))
                    await asyncio.Event().wait()
                await asyncio.sleep(int(millis) / 1000)
                await self.count(f"{job.queue}-ended")
                return "done"
            case [b"lock", name]:
                # A thread, since it cannot be cancelled.
                await asyncio.to_thread(self.count_locked, name.decode(), f"{job.queue}-locked")
            case [b"crash"]:
                raise Crash
            case [b"exit"]:
                await asyncio.sleep(0.3)
                os._exit(1)
            case [b"wrap"]:
                try:
                    raise ValueError("inner")
                except ValueError as cause:
                    raise RuntimeError("outer") from cause
            case [b"garble"]:
                raise Garbled
            case [b"hang"]:
                await hang()
            case _:
                raise ValueError("the job failed")
        return None

    def count_locked(self, lock: str, counter: str) -> None:
        client = conclave.Client(self.client)
        with client.lock(lock):
            client.counter(counter).add()

    async def within(self, lock: str, queue: aio.Queue) -> str:
        outcome = "applied"
        with suppress(conclave.LockLost):
            async with self.client.lock(lock):
                with suppress(asyncio.CancelledError):
                    await self.client.counter(f"{lock}-entered").add()
                    await asyncio.Event().wait()
                await asyncio.sleep(0.5)
                try:
                    await queue.put("stale")
                except conclave.LockLost:
                    outcome = "refused"
                with aio.despite_loss():
                    await queue.put("recorded")
        return outcome

    async def timestamps(self, calls: int) -> list[int]:
        received = [await self.client.timestamp() for _ in range(calls)]
        if received != sorted(set(received)):
            raise conclave.Error("a caller's timestamps did not increase", "NOT_INCREASING")
        return received

    async def try_lock(self, name: str, timeout: float) -> int:
        with aio.deadline(timeout):
            while True:
                with suppress(conclave.SessionLost):
                    async with self.client.lock(name, wait=0) as grant:
                        return grant.token

    async def term(self, leadership: aio.Leadership) -> None:
        await self.count(leadership.name)
        await leadership.wait_lost()

    async def own(self, value: str, grant: aio.Leadership) -> None:
        # A cancellation must not cost a count.
        started = asyncio.shield(self.count(f"{value}-started"))
        if value.startswith("fail"):
            await started
            raise ValueError("the work failed")
        if value.startswith("hang") and grant.name.endswith("/0") and value not in self.hung:
            self.hung.add(value)
            await hang()
        try:
            await started
            await grant.wait_stepping_down()
        finally:
            await asyncio.shield(self.count(f"{value}-ended"))
            if value.startswith("throw") and grant.stepping_down:
                raise ValueError("the work failed while it was stepping down")

    async def count(self, name: str) -> None:
        while True:
            with aio.despite_loss(), suppress(conclave.SessionLost, conclave.Unavailable):
                await self.client.counter(name).add()
                return


async def hang() -> None:
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


async def drain(queue: aio.Queue, allow_real_cluster: bool) -> None:
    try:
        await adrain(queue, lambda _: asyncio.sleep(0), allow_real_cluster=allow_real_cluster)
    except RuntimeError as error:
        raise conclave.Error(str(error), "REFUSED") from error


async def enqueue_infinity(queue: str) -> None:
    def cap(limits: list[float | None]) -> None: ...

    try:
        await App(queue=queue).task(cap).aenqueue([math.inf])
    except TypeError as error:
        raise conclave.Error(str(error), "INVALID_ARGUMENT") from error


def option(word: str) -> tuple[str, Any]:
    name, has_value, value = word.partition("=")
    return name, value if has_value else True


def counts(matches: aio.Matches) -> str:
    return f"{len(matches.changed)} {len(matches.skipped)}"


def describe(loss: conclave.Loss | None) -> str:
    return f"{loss.reason.upper()} {loss.detail}".strip() if loss else "HELD"


async def main() -> None:
    async with aio.connect(ttl=int(os.environ["DRIVER_TTL_MS"]) / 1000) as client:
        driver, lines = Driver(client), asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(lines)
        await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
        while words := (await lines.readline()).decode().split():
            driver.commands[words[0]] = asyncio.create_task(driver.reply(*words))
    # `asyncio.run` would wait for the handlers that hang.
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
