"""The effective settings of a queue."""

from dataclasses import dataclass

from ._wire import Json


@dataclass(frozen=True, kw_only=True)
class QueueSettings:
    """A queue's settings, named as in `Queue.configure`. Times are in seconds.

    Defaults are filled in, and zero means that there is no such limit.
    """

    attempts: int
    """After this many, a job is dead."""
    backoff: float
    """The wait after a job's first failure. It doubles after each further one."""
    max_backoff: float
    jitter_percent: int
    """Each backoff is shortened by up to this percentage."""
    max_jobs: int
    """Further puts raise `QueueFull`, as they do beyond `max_bytes`."""
    max_bytes: int
    max_waiting: float
    """A job that still waits after this time is dead."""
    keep_dead: float
    """A dead job is deleted after this time; zero means never."""
    paused: bool
    attempt_timeout: float
    keep_result: float
    """How long a finished job and its result are kept; zero means not at all."""
    concurrency: int
    """Claims at a time, across all workers."""
    rate: int
    """New claims per `rate_period`, across all workers."""
    rate_period: float
    burst: int
    """By how many claims any span of time may exceed the rate."""
    halt_on_dead: bool
    group_concurrency: int
    fair: bool
    unordered: bool = False
    group_rate: int = 0
    """New claims per `group_rate_period`, for each group that has no rate of its own."""
    group_rate_period: float = 1.0
    group_burst: int = 0


def decode_settings(info: Json) -> QueueSettings:
    fields: Json = info["settings"] | info["policy"] | info["ordering"]

    def number(name: str) -> int:
        return int(fields.get(name, 0))

    group_rate: Json = info["group_rate"]
    return QueueSettings(
        attempts=number("attempts_max"),
        backoff=number("backoff_ms") / 1000,
        max_backoff=number("backoff_ms_max") / 1000,
        jitter_percent=number("jitter_percent"),
        max_jobs=number("jobs_max"),
        max_bytes=number("bytes_max"),
        max_waiting=number("waiting_ms_max") / 1000,
        keep_dead=number("dead_ms_max") / 1000,
        paused=fields.get("paused", False),
        attempt_timeout=number("attempt_timeout_ms") / 1000,
        keep_result=number("result_kept_ms") / 1000,
        concurrency=number("concurrency_max"),
        rate=number("rate_max"),
        rate_period=number("rate_period_ms") / 1000,
        burst=number("burst_max"),
        halt_on_dead=fields.get("halt_on_dead", False),
        group_concurrency=number("group_concurrency") or 1,
        fair=fields.get("fair", False),
        unordered=info["unordered"],
        group_rate=group_rate.get("rate_max", 0),
        group_rate_period=int(group_rate.get("rate_period_ms", 0)) / 1000 or 1.0,
        group_burst=group_rate.get("burst_max", 0),
    )
