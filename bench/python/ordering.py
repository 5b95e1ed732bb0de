"""Measures ordered queues at scale, for `bench/run queue`. Needs the endpoints of a new cluster.

It uses plain HTTP, so that each probe stays at its member.
"""

import itertools
import json
import multiprocessing
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from multiprocessing.synchronize import Event
from typing import Any

Json = dict[str, Any]
MILLION = 1_000_000
WAITERS = 100_000
JOBS_PER_PUT = 1_000


class Member:
    def __init__(self, endpoint: str) -> None:
        self.connection = HTTPConnection(endpoint, timeout=60)

    def call(self, path: str, **request: object) -> Json:
        headers = {"content-type": "application/json"}
        self.connection.request("POST", path, json.dumps(request), headers)
        response = self.connection.getresponse()
        body: Json = json.load(response)
        if response.status != 200:
            raise RuntimeError(f"{path}: {body}")
        return body

    def make_fair(self, queue: str) -> None:
        settings = {"jobs_max": 2 * MILLION}
        self.call("/v1/queue/set_policy", queue=queue, ordering={"fair": True}, settings=settings)

    def put(self, jobs: Iterable[Json]) -> None:
        jobs = iter(jobs)
        while some := list(itertools.islice(jobs, JOBS_PER_PUT)):
            self.call("/v1/queue/put", jobs=some)

    def complete(self, queue: str, count: int, per_call: int) -> list[str]:
        """Claims and acknowledges jobs, and returns their groups."""
        groups: list[str] = []
        while left := min(per_call, count - len(groups)):
            jobs = self.call("/v1/queue/take", queue=queue, max=left)["jobs"]
            acks = [{"number": job["number"], "token": job["token"]} for job in jobs]
            self.call("/v1/queue/finish", acks=acks)
            groups += (job["job"]["group"] for job in jobs)
        return groups

    def cpu_seconds(self) -> float:
        self.connection.request("GET", "/metrics")
        lines = self.connection.getresponse().read().decode().splitlines()
        return next(float(it.split()[1]) for it in lines if it.startswith("process_cpu_seconds"))


def probe(endpoints: list[str], stop: Event, label: str) -> None:
    """Prints the longest local read, which waits for the thread that applies the log."""
    longest = 0.0
    for member in itertools.cycle([Member(endpoint) for endpoint in endpoints]):
        began = time.monotonic()
        member.call("/v3/kv/range", key="eA==", serializable=True)
        longest = max(longest, time.monotonic() - began)
        if stop.wait(0.001):
            break
    print(f"longest read at a member while {label}: {longest * 1e3:.0f} ms", flush=True)


@contextmanager
def probing(endpoints: list[str], label: str) -> Iterator[None]:
    stop = multiprocessing.Event()
    process = multiprocessing.Process(target=probe, args=(endpoints, stop, label))
    process.start()
    try:
        yield
    finally:
        stop.set()
        process.join()


def claim_cost(member: Member, other: Member, groups: int) -> None:
    """Measures at the `other` member, since JSON takes most of the first one's time."""
    queue, jobs = f"groups-{groups}", 100_000
    member.make_fair(queue)
    member.put({"queue": queue, "group": str(n % groups)} for n in range(2 * jobs))
    before = other.cpu_seconds()
    member.complete(queue, jobs, per_call=100)
    micros = (other.cpu_seconds() - before) / jobs * 1e6
    print(f"a member's CPU time per claim and ack with {groups} groups: {micros:.1f} µs")
    member.complete(queue, jobs, per_call=JOBS_PER_PUT)


def fan_in(member: Member, endpoints: list[str]) -> None:
    with probing(endpoints, "a batch of a million jobs and its waiters are enqueued"):
        member.put(itertools.repeat({"queue": "members", "batch": "b"}, MILLION))
        member.put(itertools.repeat({"queue": "waiters", "after": ["b"]}, WAITERS))
    with probing(endpoints, "the batch is processed"):
        member.complete("members", MILLION - 1, per_call=JOBS_PER_PUT)
    with probing(endpoints, f"{WAITERS} waiters are released and processed"):
        member.complete("members", 1, per_call=1)
        member.complete("waiters", WAITERS, per_call=JOBS_PER_PUT)


def fairness(member: Member) -> None:
    member.make_fair("tenants")
    member.put(itertools.repeat({"queue": "tenants", "group": "large"}, MILLION))
    member.complete("tenants", 10, per_call=1)
    member.put([{"queue": "tenants", "group": "small"}])
    position = member.complete("tenants", 10, per_call=1).index("small") + 1
    print(f"position of another group's job behind a million: {position}")


def main() -> None:
    endpoints = sys.argv[1].split(",")
    member = Member(endpoints[0])
    for groups in (1_000, 100_000):
        claim_cost(member, Member(endpoints[1]), groups)
    fan_in(member, endpoints)
    fairness(member)


if __name__ == "__main__":
    main()
