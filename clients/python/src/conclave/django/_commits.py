"""Postpones the put of a task until its transaction commits.

Otherwise the task of a transaction that is rolled back would run, and that of a committed one could
start before its rows exist. A put waits for each database on which this thread is inside `atomic`.
A `TestCase` never commits, so a drain puts what is pending.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError


@dataclass(eq=False)
class _Commit:
    """The callback for one database. Django drops it at a rollback, also of a savepoint."""

    backend: str
    awaited: set["_Commit"]
    put: Callable[[], object]

    def __call__(self) -> None:
        # A test may run it too, with `captureOnCommitCallbacks`.
        if self in self.awaited:
            self.awaited.remove(self)
            if not self.awaited:
                self.put()


def in_transaction() -> list[Any]:
    """This thread's connections that are inside `atomic`."""
    return [it for it in connections.all(initialized_only=True) if it.in_atomic_block]


def check_commits_are_seen() -> None:
    """Without autocommit, Django runs the callbacks of `atomic` only once that is on again."""
    for it in connections.all(initialized_only=True):
        if it.in_atomic_block:
            is_seen = it.commit_on_exit or it.settings_dict["AUTOCOMMIT"]
        else:
            is_seen = it.connection is None or it.autocommit
        if not is_seen:
            raise TransactionManagementError(
                f"a task cannot wait for the commit of the database {it.alias!r}, since autocommit "
                "is off; call set_autocommit(True) first, and use atomic for the transaction"
            )


def put_at_commit(backend: str, put: Callable[[], object]) -> None:
    awaited: set[_Commit] = set()
    for connection in in_transaction():
        awaited.add(commit := _Commit(backend, awaited, put))
        connection.on_commit(commit)


def put_pending(backend: str) -> None:
    """Acts as if the transactions of this thread had committed, for one backend's tasks."""
    for connection in in_transaction():
        for _, callback, _ in list(connection.run_on_commit):
            if isinstance(callback, _Commit) and callback.backend == backend:
                callback()
