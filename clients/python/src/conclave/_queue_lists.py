"""The queues that one take names, and their turns.

The cluster serves a take from the first queue that has jobs, so a backlog there would starve the
rest. If the list is a, b, c, d and the last job came from b, the next take names c, d, a, b.

So the queue of the last job, and all before it, move to the end. Rotating by one place instead
would give a queue the turns of all the empty ones before it.
"""

from collections.abc import Iterable

from ._engine import Engine
from ._jobs import Job
from ._take_call import take_jobs
from ._wire import Json, invalid, require

# The cluster's limit for one take.
QUEUES_MAX = 100


class QueueList:
    """Up to 100 distinct queues. Its methods run on the engine's loop."""

    def __init__(self, engine: Engine, names: list[str], in_order: bool = False) -> None:
        self._engine, self._names, self._in_order = engine, names, in_order

    async def take(self, count: int = 1, *, wait: float | None = None) -> list[Job]:
        """Claims up to `count` jobs in one call; none if `wait` passes first."""
        jobs = await take_jobs(self._engine, self._names, count, wait)
        if jobs and not self._in_order:
            served = self._names.index(jobs[-1].queue) + 1
            self._names = self._names[served:] + self._names[:served]
        return jobs

    async def is_active(self) -> bool:
        """Whether any queue has a job that is claimed, or ready and not paused."""
        for name in self._names:
            if (info := await queue_info(self._engine, name)) and _is_active(info):
                return True
        return False


def served_queues(queues: str | Iterable[str]) -> list[str]:
    """The distinct names for a worker. Raises `InvalidArgument` unless one take can name them."""
    names = list(dict.fromkeys([queues] if isinstance(queues, str) else queues))
    if not 1 <= len(names) <= QUEUES_MAX:
        raise invalid(f"a worker serves between 1 and {QUEUES_MAX} queues, not {len(names)}")
    for name in names:
        if not isinstance(name, str):
            raise TypeError(f"expected the name of a queue, not a {type(name).__name__}")
        if not name:
            raise invalid("the name of a queue is empty")
    return names


async def queue_info(engine: Engine, name: str) -> Json:
    """What the cluster says about a queue; empty if it does not exist."""
    response = await engine.transport.call("/v1/queue/list", {"queue": name})
    found = (require(it, "paused_groups") for it in response["queues"] if it["name"] == name)
    return next(found, {})


def _is_active(info: Json) -> bool:
    return bool(int(info["claimed"]) or (int(info["ready"]) and not info["settings"].get("paused")))
