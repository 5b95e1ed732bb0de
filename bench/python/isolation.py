"""Times small calls while producers saturate the leader's link, for `bench/run isolation`.

Usage: isolation.py conclave|etcd LABEL LEADER FOLLOWER

Prints lines of the form `LABEL-CASE VALUE`: the producers' rate, the elections and lost leases, and
the 99th percentile of each small call, idle and under load. Half of those calls go to a follower.
"""

import base64
import contextlib
import http.client
import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

from network import Client, encoded

PRODUCERS = 64
JOB_BYTES = 100_000
IDLE_SECONDS = 3
LOAD_SECONDS = 10
TTL_SECONDS = 5
FAILURES = (OSError, RuntimeError, http.client.HTTPException)

Probe = Callable[[], object]


def produce(system: str, endpoint: str, until: float) -> int:
    """Returns how many large values were acknowledged in time."""
    value = base64.b64encode(os.urandom(JOB_BYTES)).decode()
    path, request = {
        "conclave": ("/v1/queue/put", {"jobs": [{"queue": "bulk", "body": value}]}),
        "etcd": ("/v3/kv/put", {"key": encoded("bulk"), "value": value}),
    }[system]
    body = json.dumps(request).encode()

    def repeat(_: int) -> int:
        connection, done = http.client.HTTPConnection(endpoint, timeout=20), 0
        with contextlib.suppress(*FAILURES):
            while time.monotonic() < until:
                connection.request("POST", path, body)
                response = connection.getresponse()
                response.read()
                done += response.status == 200 and time.monotonic() < until
        return done

    with ThreadPoolExecutor(PRODUCERS) as pool:
        return sum(pool.map(repeat, range(PRODUCERS)))


def probes(system: str, endpoint: str) -> dict[str, Probe]:
    """A lock pair, a timestamp or else a linearizable read, and a small put."""
    locks, reads, puts = (Client(endpoint) for _ in range(3))
    name = f"lock-{endpoint}"
    if system == "etcd":
        lease = locks.call("/v3/lease/grant", TTL=3600)["ID"]

        def etcd_pair() -> None:
            held = locks.call("/v3/lock/lock", name=encoded(name), lease=lease)
            locks.call("/v3/lock/unlock", key=held["key"])

        return {
            "lock": etcd_pair,
            "timestamp": lambda: reads.call("/v3/kv/range", key=encoded("small")),
            "put": lambda: puts.call("/v3/kv/put", key=encoded("small")),
        }
    session = locks.call("/v1/session/open", ttl_ms=3_600_000)["session_id"]

    def pair() -> None:
        held = locks.call("/v1/lock/acquire", name=name, session_id=session)
        locks.call("/v1/lock/release", name=name, session_id=session, token=held["token"])

    return {
        "lock": pair,
        "timestamp": lambda: reads.call("/v1/oracle/get"),
        "put": lambda: puts.call("/v1/queue/put", jobs=[{"queue": "small"}]),
    }


def sample(probe: Probe, is_over: Callable[[], bool]) -> list[float]:
    """The latencies in ms, at least one. A failed call counts as infinite."""
    took: list[float] = []
    while not (took and is_over()):
        began = time.monotonic()
        try:
            probe()
            took.append(1000 * (time.monotonic() - began))
        except FAILURES:
            took.append(float("inf"))
        time.sleep(0.02)
    return took


def percentiles(members: list[dict[str, Probe]], is_over: Callable[[], bool]) -> dict[str, float]:
    """The 99th percentile of each kind of call, at the member where it is highest."""
    with ThreadPoolExecutor(sum(map(len, members))) as pool:
        runs = [(kind, pool.submit(sample, it[kind], is_over)) for it in members for kind in it]
    worst: dict[str, float] = {}
    for kind, run in runs:
        took = sorted(run.result())
        worst[kind] = max(worst.get(kind, 0), took[len(took) * 99 // 100])
    return worst


def survives(endpoint: str, lease: str, until: float) -> bool:
    """Renews a lease, which Conclave treats as a session. Returns whether it is still alive."""
    while time.monotonic() < until:
        with contextlib.suppress(*FAILURES):
            Client(endpoint).call("/v3/lease/keepalive", ID=lease)
        time.sleep(1)
    for _ in range(10):
        with contextlib.suppress(*FAILURES):
            return int(Client(endpoint).call("/v3/lease/timetolive", ID=lease).get("TTL", 0)) >= 0
    return False


def main(system: str, label: str, leader: str, follower: str) -> None:
    def term() -> int:
        return int(Client(leader).call("/v3/maintenance/status")["raftTerm"])

    members = [probes(system, endpoint) for endpoint in (leader, follower)]
    idle_until = time.monotonic() + IDLE_SECONDS
    idle = percentiles(members, lambda: time.monotonic() >= idle_until)
    lease = Client(leader).call("/v3/lease/grant", TTL=TTL_SECONDS)["ID"]
    first_term, until = term(), time.monotonic() + LOAD_SECONDS
    # In another process, so that they do not hold this interpreter's lock.
    with ProcessPoolExecutor(1) as process, ThreadPoolExecutor(1) as thread:
        jobs = process.submit(produce, system, leader, until)
        is_alive = thread.submit(survives, follower, lease, until)
        loaded = percentiles(members, lambda: time.monotonic() >= until)
    mbit = jobs.result() * JOB_BYTES * 8 / LOAD_SECONDS / 1e6
    print(f"{label}-produced-mbit {mbit:.2f}")
    print(f"{label}-elections {term() - first_term}")
    print(f"{label}-lost-leases {1 - is_alive.result()}")
    for kind in idle:
        print(f"{label}-{kind}-idle-ms {idle[kind]:.1f}")
        print(f"{label}-{kind}-loaded-ms {loaded[kind]:.1f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
