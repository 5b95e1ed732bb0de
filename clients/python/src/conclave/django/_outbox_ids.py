"""Finds the job of a task that was enqueued in a transaction, as through PostgreSQL's outbox.

A result's ID is its job's number and a secret, as in `17-9f3c`. But such a task gets its number
only after the commit, when the ID was handed out already. So such an ID has the number 0, and its
secret is the job's key, for which the queue is searched. The secret starts with a checksum of its
rest and the queue's name, which tells where to search, and spares a mistyped ID the search.
"""

import functools
import secrets
import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from .._blocking import Client
from .._wire import Json, decode
from ._framework import TaskException

NO_NUMBER = 0
SECRET_BYTES = 12
_SECRET_DIGITS = 2 * SECRET_BYTES


class TaskResultUnavailable(TaskException):
    """The cluster has no job for a task that was enqueued in a database transaction.

    The task may still wait for its commit or for the relay, so it cannot be called nonexistent.
    """


def new_secret(queue: str) -> str:
    return _with_checksum(queue, secrets.token_hex(SECRET_BYTES))


def is_from_outbox(secret: str) -> bool:
    """Other secrets have no checksum."""
    return len(secret) > _SECRET_DIGITS


def queues_of(secret: str, queues: Iterable[str]) -> tuple[str, ...]:
    """Those of `queues` for which `new_secret` may have returned this."""
    random = secret[-_SECRET_DIGITS:]
    return tuple(queue for queue in queues if secret == _with_checksum(queue, random))


def find_job(
    client: Client, queues: tuple[str, ...], secret: str, show: Callable[[int], Json | None]
) -> Json:
    """Raises `TaskResultUnavailable` if none of the queues has the job."""
    found = _last_found(client, secret)
    # After a restore, the row can have become a job again, under another number.
    if found.number and (info := show(found.number)) and _has_secret(info, secret):
        return info
    found.number = _search(client, queues, secret)
    if found.number and (info := show(found.number)):
        return info
    raise TaskResultUnavailable(
        f"the task {NO_NUMBER}-{secret} has no job: it waits for its commit or for the outbox's "
        "relay, or it was rolled back, or its result has expired"
    )


def note_job(client: Client, secret: str, number: int) -> None:
    """Spares the process that has put a job the search for it."""
    _last_found(client, secret).number = number


@dataclass
class _Found:
    number: int = NO_NUMBER


@functools.lru_cache(maxsize=4096)
def _last_found(client: Client, secret: str) -> _Found:
    """A search reads the whole queue, so polling must not repeat it while the job exists."""
    return _Found()


def _has_secret(info: Json, secret: str) -> bool:
    """A job that finished before the switch to 0.1.7 has it only in its result."""
    return info["job"]["key"] == secret or secret.encode() in decode(info["result"])


def _search(client: Client, queues: tuple[str, ...], secret: str) -> int:
    for queue in map(client.queue, queues):
        # In this order, a job that finishes meanwhile is not missed.
        for finished in (False, True):
            if jobs := queue.find(key=secret, finished=finished, limit=1):
                return jobs[0].number
    return NO_NUMBER


def _with_checksum(queue: str, random: str) -> str:
    return f"{zlib.crc32((queue + random).encode()):08x}{random}"
