"""Cancels the task that runs under a grant, once that is lost.

The task may have noticed the loss first, and be recording it inside `despite_loss`. A cancellation
would break that off, so it waits for the end of that scope.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


class Cancellation:
    """Happens at most once, since a second one would interrupt the cleanup. For the task's loop."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.task, self._earlier = task, task.cancelling()
        self._is_due = self._has_happened = self._is_over = False
        self._postponements = 0

    def request(self, _: object = None) -> None:
        """The task must be suspended, or it could leave its block before it is cancelled."""
        self._is_due = True
        if not (self._postponements or self._has_happened or self._is_over):
            self._has_happened = self.task.cancel()

    @contextmanager
    def postponed(self) -> Iterator[None]:
        self._postponements += 1
        try:
            yield
        finally:
            self._postponements -= 1
            if self._is_due:
                self.task.get_loop().call_soon(self.request)

    def end(self) -> bool:
        """Returns whether the task was cancelled by this, and by nothing else."""
        has_happened, self._has_happened, self._is_over = self._has_happened, False, True
        return has_happened and self.task.uncancel() <= self._earlier
