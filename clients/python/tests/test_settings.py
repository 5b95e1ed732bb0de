"""The settings of a queue."""

import inspect
import re
from dataclasses import asdict
from datetime import timedelta
from pathlib import Path
from typing import Any

from harness import post

from conclave import Client, Queue, QueueSettings
from conclave.testing import Cluster

SCHEMA = Path(__file__).parents[3] / "proto/conclave/v1/queue.proto"
# Each argument, its value, and the field and value that the server then has.
SETTINGS: list[tuple[str, Any, str, object]] = [
    ("attempts", 2, "attempts_max", 2),
    ("backoff", 2.007, "backoff_ms", "2007"),
    ("max_backoff", 4, "backoff_ms_max", "4000"),
    ("jitter_percent", 5, "jitter_percent", 5),
    ("max_jobs", 6, "jobs_max", "6"),
    ("max_bytes", 7_000_000, "bytes_max", "7000000"),
    ("max_waiting", 8, "waiting_ms_max", "8000"),
    ("keep_dead", 9, "dead_ms_max", "9000"),
    ("paused", True, "paused", True),
    ("attempt_timeout", 10, "attempt_timeout_ms", "10000"),
    ("keep_result", 11, "result_kept_ms", "11000"),
    ("concurrency", 12, "concurrency_max", 12),
    ("rate", 13, "rate_max", 13),
    ("rate_period", 14, "rate_period_ms", "14000"),
    ("burst", 15, "burst_max", 15),
    ("halt_on_dead", False, "halt_on_dead", False),
    ("group_concurrency", 16, "group_concurrency", 16),
    ("fair", True, "fair", True),
    ("unordered", True, "unordered", True),
    ("group_rate", 17, "group_rate_max", 17),
    ("group_rate_period", 18, "group_rate_period_ms", "18000"),
    ("group_burst", 19, "group_burst_max", 19),
]


def settings_of(queue: Queue) -> QueueSettings:
    settings = queue.settings()
    assert settings
    return settings


def test_every_setting_of_the_schema_is_offered() -> None:
    def fields_of(pattern: str) -> list[str]:
        messages = re.findall(rf"message {pattern} {{(.*?)}}", SCHEMA.read_text("utf-8"), re.S)
        return re.findall(r"(\w+) = \d+;", "".join(messages))

    fields = {"unordered", *fields_of("Queue(?:Settings|Policy|Ordering)")}
    fields |= {f"group_{field}" for field in fields_of("GroupRate")}
    assert fields == {it[2] for it in SETTINGS}
    parameters = inspect.signature(Queue.configure).parameters.keys() - {"self"}
    assert parameters == QueueSettings.__annotations__.keys() == {it[0] for it in SETTINGS}


def test_settings_reach_the_server_and_are_read_back(
    cluster: Cluster, client: Client, name: str
) -> None:
    queue, arguments = client.queue(name), {it[0]: it[1] for it in SETTINGS}
    queue.configure(**arguments)
    [info] = post(cluster.endpoints[0], "/v1/queue/list", queue=name)["queues"]
    fields = info["settings"] | info["policy"] | info["ordering"] | {"unordered": info["unordered"]}
    fields |= {f"group_{field}": value for field, value in info["group_rate"].items()}
    assert fields == {it[2]: it[3] for it in SETTINGS}
    assert asdict(settings_of(queue)) == arguments
    queue.configure(keep_dead=timedelta(days=1))
    assert asdict(settings_of(queue)) == arguments | {"keep_dead": 86_400}


def test_defaults_are_filled_in_and_can_be_copied(client: Client, name: str) -> None:
    queue, twin = client.queue(name), client.queue(name + "twin")
    assert queue.settings() is None
    queue.put("x")
    defaults = settings_of(queue)
    assert (defaults.attempts, defaults.backoff, defaults.max_backoff) == (25, 1, 3600)
    queue.configure(halt_on_dead=True)
    assert settings_of(queue).halt_on_dead
    twin.configure(**asdict(settings_of(queue)))
    assert twin.settings() == queue.settings()
