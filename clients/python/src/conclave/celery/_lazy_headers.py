"""Lets the tasks of a chord start while a generator still produces its header.

The end of a chord needs the IDs of its tasks, in order. Celery gives a backend a lazy list of them,
but those that are read after their task was sent are wrong. So each task gets its ID here, on its
way from the generator to the broker.
"""

import threading
from types import FrameType
from typing import Any
from weakref import WeakValueDictionary

from celery import canvas
from celery.utils.functional import _regen


class LazyHeader:
    """Lives as long as Celery's list of its tasks."""

    def __init__(self, header: Any) -> None:
        self._tasks, self._results = header.tasks, list[Any]()
        self._options = {it: header.options.get(it) for it in ("group_id", "chord", "root_id")}
        self._tasks.map(self._freeze)

    @classmethod
    def follow(cls, group_id: str, caller: FrameType) -> bool:
        """Whether a generator is now being followed. Only the frame of `chord.run` leads to it."""
        header: Any = caller.f_locals.get("header")
        is_lazy = isinstance(header, canvas.group) and isinstance(header.tasks, _regen)
        if is_followed := is_lazy and header.id == group_id:
            _sending[threading.get_ident(), group_id] = cls(header)
        return bool(is_followed)

    @staticmethod
    def finish(group_id: str) -> list[Any] | None:
        """The results of the header, if this thread is sending it."""
        if (header := _sending.pop((threading.get_ident(), group_id), None)) is None:
            return None
        # Exhausts the generator, in case a group inside the header has its ID.
        len(header._tasks)
        return header._results

    def _freeze(self, task: Any) -> Any:
        # Celery sends no empty chain.
        if not isinstance(task, canvas._chain) or task.tasks:
            self._results.append(task.freeze(group_index=len(self._results), **self._options))
        return task


_sending: WeakValueDictionary[tuple[int, str], LazyHeader] = WeakValueDictionary()
