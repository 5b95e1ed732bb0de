"""Measures the latency of single calls, for `bench/run network`.

Usage: network.py proxy RTT_MS | network.py conclave|etcd RTT_MS ENDPOINTS | network.py report

The first two print JSON lines, which `report` reads. Calls use HTTP and JSON, since the native
clients would move to the leader.
"""

import asyncio
import base64
import http.client
import json
import random
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import delay

SAMPLES = 21
IDLE_SAMPLES = 3
# Longer than a reservation of timestamps.
IDLE_SECONDS = 3.5

Json = dict[str, Any]
# The name of a case, and its latency in seconds.
Sample = tuple[str, float]


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Client:
    """One connection to one member."""

    def __init__(self, endpoint: str) -> None:
        self.connection = http.client.HTTPConnection(endpoint, timeout=20)
        self.began = self.ended = 0.0

    def call(self, path: str, **request: object) -> Json:
        self.began = time.monotonic()
        self.connection.request("POST", path, json.dumps(request).encode())
        response = self.connection.getresponse()
        body = response.read()
        self.ended = time.monotonic()
        if response.status != 200:
            raise RuntimeError(f"{path}: {body.decode()}")
        decoded: Json = json.loads(body)
        return decoded

    @property
    def took(self) -> float:
        return self.ended - self.began


class Bench:
    """The cases. `first` makes the calls, and `second` waits for a lock or job."""

    def __init__(self, first: str, second: str, rtt_ms: float) -> None:
        self.first, self.second = Client(first), Client(second)
        self.rtt = rtt_ms / 1000
        self.pool = ThreadPoolExecutor(1)

    def wake(self, wait: Callable[[], Json], cause: Callable[[], Json]) -> tuple[Json, float]:
        """Returns the result of `wait`, and the time from the start of `cause` until then."""
        waiting = self.pool.submit(wait)
        # Lets the wait begin. etcd needs two requests, and up to 100 ms to start a watch.
        time.sleep(5 * self.rtt + random.uniform(0.12, 0.14))
        if waiting.done():
            raise RuntimeError(f"the call did not wait: {waiting.result()}")
        cause()
        return waiting.result(), self.second.ended - self.first.began

    def locks(self) -> Iterator[Sample]:
        first, second = self.first, self.second
        sessions = {
            client: client.call("/v1/session/open", ttl_ms=600_000)["session_id"]
            for client in (first, second)
        }
        tokens = {}

        def acquire(client: Client) -> Json:
            grant = client.call("/v1/lock/acquire", name="native", session_id=sessions[client])
            tokens[client] = grant["token"]
            return grant

        def release(client: Client) -> Json:
            return client.call(
                "/v1/lock/release", name="native", session_id=sessions[client], token=tokens[client]
            )

        for _ in range(SAMPLES):
            acquire(first)
            yield "acquire", first.took
            yield "handoff", self.wake(lambda: acquire(second), lambda: release(first))[1]
            release(second)
            yield "release", second.took

    def jobs(self) -> Iterator[Sample]:
        job = {"queue": "jobs", "body": encoded("x" * 100)}
        for _ in range(SAMPLES):
            taken, took = self.wake(
                lambda: self.second.call("/v1/queue/take", queue="jobs"),
                lambda: self.first.call("/v1/queue/put", jobs=[job]),
            )
            yield "job: put", self.first.took
            yield "job: put to worker", took
            claim = {field: taken["jobs"][0][field] for field in ("number", "token")}
            self.second.call("/v1/queue/finish", acks=[claim])
            yield "job: ack", self.second.took

    def timestamps(self) -> Iterator[Sample]:
        for _ in range(SAMPLES):
            self.first.call("/v1/oracle/get")
            yield "timestamp", self.first.took
        for _ in range(IDLE_SAMPLES):
            time.sleep(IDLE_SECONDS)
            self.first.call("/v1/oracle/get")
            yield "timestamp after idling", self.first.took

    def keys(self) -> Iterator[Sample]:
        for _ in range(SAMPLES):
            self.first.call("/v3/kv/put", key=encoded("key"), value=encoded("x" * 100))
            yield "etcd API: put", self.first.took
            self.first.call("/v3/kv/range", key=encoded("key"))
            yield "etcd API: read", self.first.took

    def etcd_locks(self) -> Iterator[Sample]:
        first, second = self.first, self.second
        leases = {it: it.call("/v3/lease/grant", TTL=600)["ID"] for it in (first, second)}
        keys = {}

        def lock(client: Client) -> Json:
            grant = client.call("/v3/lock/lock", name=encoded("etcd"), lease=leases[client])
            keys[client] = grant["key"]
            return grant

        def unlock(client: Client) -> Json:
            return client.call("/v3/lock/unlock", key=keys[client])

        for _ in range(SAMPLES):
            lock(first)
            yield "etcd API: lock", first.took
            yield "etcd API: handoff", self.wake(lambda: lock(second), lambda: unlock(first))[1]
            unlock(second)


def roles(endpoints: list[str]) -> list[str]:
    """Sorts the endpoints so that the leader is first."""

    def follows(endpoint: str) -> bool:
        status = Client(endpoint).call("/v3/maintenance/status")
        return bool(status["leader"] != status["header"]["member_id"])

    return sorted(endpoints, key=follows)


def emit(system: str, case: str, place: str, rtt_ms: float, seconds: list[float]) -> None:
    print(json.dumps([system, case, place, rtt_ms, 1000 * statistics.median(seconds)]))


def measure(system: str, rtt_ms: float, endpoints: list[str]) -> None:
    leader, follower, other = before = roles(endpoints)
    places = {
        "leader": (leader, leader),
        "follower": (follower, follower),
        "two followers": (follower, other),
    }
    for place, (first, second) in places.items():
        print(f"{system}, {rtt_ms:g} ms, {place}", file=sys.stderr)
        bench = Bench(first, second, rtt_ms)
        runs = [bench.locks, bench.jobs] if system == "conclave" else []
        if first == second:
            runs += [bench.timestamps, bench.keys] if system == "conclave" else [bench.keys]
        samples = defaultdict(list)
        for run in [*runs, bench.etcd_locks]:
            for case, seconds in run():
                samples[case].append(seconds)
        for case, all_seconds in samples.items():
            if first == second or case.endswith(("handoff", "to worker")):
                emit(system, case, place, rtt_ms, all_seconds)
    if roles(endpoints) != before:
        raise RuntimeError("the leader changed")


async def measure_proxy(rtt_ms: float) -> None:
    """Times small writes in quick succession, which Nagle's algorithm or queuing would delay."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1024):
            writer.write(data)

    server = await asyncio.start_server(echo, delay.HOST, 0)
    proxy = await delay.listen(0, server.sockets[0].getsockname()[1], rtt_ms)
    reader, writer = await asyncio.open_connection(*proxy.sockets[0].getsockname())

    async def send() -> None:
        for _ in range(500):
            writer.write(b"%f\n" % time.monotonic())
            await asyncio.sleep(0.0007)

    sending = asyncio.create_task(send())
    seconds = []
    for _ in range(500):
        sent = float(await reader.readline())
        seconds.append(time.monotonic() - sent)
    await sending
    writer.close()
    # Lets the proxy see the end of the connection.
    await asyncio.sleep(rtt_ms / 1000 + 0.05)
    emit("proxy", "echo", "", rtt_ms, seconds)
    emit("proxy", "echo, slowest tenth", "", rtt_ms, sorted(seconds)[-50:])


def report() -> None:
    """The number of round trips is the slope, which leaves out syncs and processing."""
    rows: dict[tuple[str, str, str], dict[float, float]] = defaultdict(dict)
    for system, case, place, rtt_ms, ms in map(json.loads, sys.stdin):
        rows[system, case, place][rtt_ms] = ms
    near, far = next(iter(rows.values()))
    print(f"{'median latency in ms':48} {f'at {near:g} ms':>9} {f'at {far:g} ms':>9} round trips")
    cases = list(dict.fromkeys(case for _, case, _ in rows))
    for (system, case, place), ms in sorted(rows.items(), key=lambda row: cases.index(row[0][1])):
        trips = (ms[far] - ms[near]) / (far - near)
        print(f"{case:24} {system:9} {place:13} {ms[near]:9.1f} {ms[far]:9.1f} {trips:11.2f}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["proxy", rtt_ms]:
            with asyncio.Runner(loop_factory=delay.precise_loop) as runner:
                runner.run(measure_proxy(float(rtt_ms)))
        case ["conclave" | "etcd" as system, rtt_ms, endpoints]:
            measure(system, float(rtt_ms), endpoints.split(","))
        case ["report"]:
            report()
        case _:
            sys.exit(__doc__)
