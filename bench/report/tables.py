"""The tables of the page: their labels, and the part and case behind each figure."""

from . import rounding
from .layout import Cell, Format, Measured, RatioOf, Row, Table, both, median, pair
from .results import SYSTEMS, Results, System
from .rounding import duration, duration_of_us, rate, whole


def compared(part: str, case: str, *labels: str) -> Row:
    return Row(part, [*labels, *both(case, rate), RatioOf(case)])


def versus(part: str, workload: str, label: str, at: str = "all", *, paced: bool = False) -> Row:
    case = f"{part}-{workload}-at-{at}"
    rates: list[Cell] = ["", "", ""] if paced else [*both(case, rate), RatioOf(case)]
    cpu = pair(f"{case}-cpu-us", rounding.significant)
    return Row(f"etcd:{part}", [label, at, *rates, cpu, pair(f"{case}-p50-us", rounding.us_as_ms)])


KEYS = Table(
    "keys",
    ["operation", "clients at", "Conclave", "etcd", "ratio", "server CPU per op, µs", "p50, ms"],
    [
        versus("plaintext", "put", "put"),
        versus("plaintext", "put", "", "leader"),
        versus("plaintext", "get", "linearizable get"),
        versus("plaintext", "get", "", "leader"),
        versus("plaintext", "lock", "lock and unlock"),
        versus("plaintext", "lock", "", "leader"),
        versus("plaintext", "hot-lock-64", "one contended lock"),
        versus("plaintext", "campaign", "campaign and resign"),
        versus("plaintext", "keep-alive", "lease keep-alive"),
        versus("plaintext", "keep-alive", "", "leader"),
        versus("plaintext", "watch", "put to watch event, paced", paced=True),
        versus("tls", "put", "put, with mutual TLS"),
        versus("tls", "get", "get, with mutual TLS"),
        versus("tls", "lock", "lock and unlock, with mutual TLS"),
        versus("logins", "login", "login of one user, 16 clients with mutual TLS"),
        versus("logins", "put-and-logins", "put by 16 clients during such logins"),
    ],
)


def second_peer(part: str, case: str, peer: str) -> Row:
    return Row(part, ["", peer, "as above", median("peer", case, rate), RatioOf(case)])


QUEUES = Table(
    "queues",
    ["workload", "compared with", "Conclave, jobs/s", "other, jobs/s", "ratio"],
    [
        compared(
            "queue",
            "jetstream-sync",
            "64 clients, each of which enqueues, claims and acknowledges in turn",
            "NATS JetStream 2.15 with `sync_interval: always`",
        ),
        second_peer(
            "queue",
            "jetstream-no-sync",
            "JetStream by default, which confirms writes before it syncs them",
        ),
        compared(
            "queue:workers",
            "jetstream-no-sync",
            "64 producers, and a worker with 256 empty handlers",
            "JetStream by default",
        ),
        second_peer(
            "queue:workers",
            "rabbitmq-quorum",
            "RabbitMQ 4.2, a quorum queue with publisher confirms",
        ),
    ],
)

LARGE_JOBS = Table(
    "large-jobs",
    ["", "Conclave", "RabbitMQ 4.2", "ratio"],
    [
        compared("queue:large", "fill-jobs-s", "filling, jobs/s"),
        compared("queue:large", "drain-jobs-s", "draining, jobs/s"),
        compared("queue:large", "peak-mib", "peak memory of all three, MiB (less is better)"),
    ],
)


def backlog(label: str, case: str, form: Format) -> Row:
    return Row("backlog", [label, median("conclave", case, form)])


def highest(label: str, case: str, form: Format) -> Row:
    """A figure that each member has."""

    def cell(results: Results) -> str:
        return form(max(results.median("conclave", f"{case}-m{it}") for it in range(3)))

    return Row("backlog", [label, cell])


BACKLOG = Table(
    "backlog",
    ["", "Conclave"],
    [
        backlog("filling, jobs/s", "fill-jobs-s", rate),
        backlog("draining, jobs/s", "drain-jobs-s", rate),
        highest("peak memory, MiB", "peak-mib", whole),
        backlog("p99 of a lock pair, idle", "idle-lock-ms", duration),
        backlog("the same while filling", "fill-lock-ms", duration),
        backlog("the same while draining", "drain-lock-ms", duration),
        highest("bytes written per enqueued byte", "written-per-byte", rounding.significant),
        highest("MB written while the backlog stands", "standing-written-mb", whole),
        backlog("restart after `kill -9`, until ready", "restart-ms", duration),
        backlog("bodies fetched after missing 1%, in %", "fetched-percent", rounding.significant),
        highest("MB of files for bodies after draining", "drained-files-mb", whole),
    ],
    runs_once=True,
)

RECIPES = Table(
    "recipes",
    ["operation", "on etcd", "Conclave, per second", "etcd, per second", "ratio"],
    [
        compared("etcd:recipes", *row)
        for row in [
            ("timestamps-64", "timestamps, 64 callers", "the revision of a put"),
            (
                "timestamps-4096",
                "timestamps, 4,096 callers",
                "the same, with 512 connections to Conclave's 8",
            ),
            ("timestamps-1", "timestamps, one caller", "the revision of a put"),
            ("shared-lock", "one shared lock, 64 readers", "the `RWMutex` recipe"),
        ]
    ],
)


def lock_client(language: str, label: str, threads: str) -> list[Row]:
    part = f"clients:{language}"
    return [
        compared(part, f"{language}-locks", label, f"64 {threads} with a lock each"),
        compared(part, f"{language}-contended", "", f"16 {threads} on one lock"),
    ]


def python_client(name: str, label: str) -> list[Row]:
    return [
        compared("clients:python", f"{name}-end-to-end", label, "jobs enqueued and processed"),
        compared("clients:python", f"{name}-drain", "", "processed from a backlog"),
        compared("clients:python", f"{name}-enqueue", "", "enqueued by 16 threads"),
    ]


CLIENTS = Table(
    "clients",
    ["client", "workload", "Conclave, per second", "other, per second", "ratio"],
    [
        *lock_client("go", "Go, against `concurrency.Mutex` on etcd", "goroutines"),
        *lock_client(
            "java", "Java, against Curator 5.9's `InterProcessMutex` on ZooKeeper 3.9", "threads"
        ),
        compared(
            "clients:typescript",
            "typescript-end-to-end",
            "TypeScript, against BullMQ 6.7 on Redis",
            "jobs enqueued and processed",
        ),
        *python_client(
            "tasks", "Python's [tasks](../guides/tasks.md), against Celery 5.7 on Redis"
        ),
        *python_client(
            "celery", "[Celery on Conclave](../integrations/celery.md), against the same"
        ),
    ],
)

LONE_CALLER = Table(
    "lone-caller",
    ["one thread", "Conclave, per second", "other, per second", "ratio"],
    [
        compared("clients:java", "java-serial", "Java locks and unlocks, against Curator"),
        compared(
            "clients:python",
            "tasks-enqueue-serially",
            "Python enqueues tasks, against Celery on Redis",
        ),
        compared(
            "clients:python",
            "celery-enqueue-serially",
            "Celery enqueues on Conclave, against the same",
        ),
    ],
)

CELERY_RESULTS = Table(
    "celery-results",
    ["worker's CPU time per task", "on Conclave, µs", "on Redis, µs", "ratio, lower is better"],
    [compared("clients:results", "worker-cpu-us", "Celery 5.7 with a result backend")],
)

FAILOVER = Table(
    "failover",
    ["seen by the clients", "Conclave", "etcd 3.7"],
    [
        Row("recovery:failover", ["longest put", *both("longest-put-ms", duration)]),
        Row("recovery:failover", ["failed puts", *both("failed-puts", whole)]),
        Row(
            "recovery:failover",
            [
                "longest operation of `conclave bench lock --clients 8`",
                median("conclave", "longest-lock-ms", duration),
                "",
            ],
        ),
    ],
)


def round_trips(system: System, case: str) -> Measured:
    """The slope of the latency, which leaves out syncs and processing."""

    def slope(results: Results) -> str:
        near, far = (results.median(system, f"{case}-{rtt}ms") for rtt in (2, 30))
        return whole((far - near) / (30 - 2))

    return slope


def latency(operation: str, label: str, system: System = "conclave") -> Row:
    cells: list[Cell] = [label]
    for case in (f"{operation}-leader", f"{operation}-follower"):
        cells += [median(system, f"{case}-30ms", whole), round_trips(system, case)]
    return Row("network:latency", cells)


LATENCY = Table(
    "latency",
    ["operation", "at the leader, ms", "round trips", "at a follower, ms", "round trips"],
    [
        latency("acquire", "acquire a free lock"),
        latency("handoff", "handoff, from calling release to the next grant"),
        latency("job-put-to-worker", "from calling enqueue until a waiting worker has the job"),
        latency("job-ack", "acknowledge a job"),
        latency("timestamp", "timestamp"),
        latency("etcd-api-put", "etcd API: put"),
        latency("etcd-api-put", "the same on etcd 3.7", "peer"),
        latency("etcd-api-handoff", "etcd API: lock handoff"),
        latency("etcd-api-handoff", "the same on etcd 3.7", "peer"),
    ],
    runs_once=True,
)


def throughput(workload: str, label: str) -> Row:
    rates = [median("conclave", f"{workload}-{clients}", rate) for clients in (1, 64, 1000)]
    return Row("network:throughput", [label, *rates])


def handoffs(results: Results) -> str:
    per_second = rate(results.median("conclave", "lock-hot-16"))
    return f"One contended lock changes hands {per_second} times per second."


THROUGHPUT = Table(
    "throughput",
    ["per second", "1 client", "64 clients", "1,000 clients"],
    [
        throughput("lock", "lock and unlock"),
        throughput("queue", "jobs enqueued, claimed and acknowledged"),
        throughput("tso", "timestamps"),
    ],
    runs_once=True,
    note=handoffs,
)

LINKS = {
    "20mbit": "20 Mbit/s",
    "100mbit": "100 Mbit/s",
    "1000mbit": "1 Gbit/s",
    "30ms": "30 ms round trip",
    "unshaped": "unlimited",
}
NAMES = {"conclave": "Conclave", "peer": "etcd 3.7"}


def saturated(link: str, system: System) -> Row:
    label = LINKS[link] if system == "conclave" else ""
    produced = median(system, f"{link}-produced-mbit", rounding.bandwidth)
    calls = ["lock-idle", "lock-loaded", "timestamp-loaded", "put-loaded"]
    latencies = [median(system, f"{link}-{call}-ms", whole) for call in calls]
    return Row("isolation", [label, NAMES[system], produced, *latencies])


def disruptions(results: Results) -> str:
    found = [
        f"{NAMES[system]} {what} ({label})"
        for link, label in LINKS.items()
        for system in SYSTEMS
        for case, what in [("elections", "had an election"), ("lost-leases", "lost a lease")]
        if results.median(system, f"{link}-{case}")
    ]
    return f"{'; '.join(found)}." if found else "No case had an election or lost a lease."


ISOLATION = Table(
    "isolation",
    ["link", "", "producers, Mbit/s", "lock pair, idle", "under load", "timestamp", "small put"],
    [saturated(link, system) for link in LINKS for system in SYSTEMS],
    runs_once=True,
    note=disruptions,
)


def snapshot(case: str, form: Format, label: str) -> Row:
    return Row("recovery:snapshot", [label, *both(case, form)])


SNAPSHOTS = Table(
    "snapshots",
    ["", "Conclave", "etcd 3.7"],
    [
        snapshot("save-ms", duration, "`snapshot save`"),
        snapshot("p99-before-us", duration_of_us, "p99 of the puts, before the save"),
        snapshot("p99-during-save-us", duration_of_us, "p99 of the puts, during the save"),
        snapshot("restore-ms", duration, "`snapshot restore`, with the member stopped"),
    ],
)

TABLES = [
    KEYS,
    QUEUES,
    BACKLOG,
    LARGE_JOBS,
    RECIPES,
    CLIENTS,
    LONE_CALLER,
    CELERY_RESULTS,
    FAILOVER,
    LATENCY,
    THROUGHPUT,
    ISOLATION,
    SNAPSHOTS,
]
