"""Detects a `with` block whose `__exit__` was interrupted before its first line.

A Ctrl-C that arrives during the block's last operation is raised on entry to `__exit__`, where no
`try` can catch it. But the `with` statement looks `__exit__` up before it calls `__enter__`, and
holds the only reference to it until the block is left, so a weak reference shows that moment.
"""

import functools
import threading
import weakref
from collections.abc import Callable
from typing import TypeVar, cast

Exit = TypeVar("Exit", bound=Callable[..., None])

_latest = threading.local()


class _TrackedExit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, manager: object, _: object = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        bound = functools.partial(self._method, manager)
        _latest.exit = weakref.ref(bound)
        return bound


def tracked(method: Exit) -> Exit:
    """Decorates an `__exit__` for `when_left`."""
    return cast(Exit, _TrackedExit(method))


def when_left(manager: object, callback: Callable[[], None]) -> object:
    """Called first in `__enter__`: runs `callback` once the block is left, if the result is kept.

    Does nothing if the manager is not entered by a `with` statement.
    """
    reference = vars(_latest).pop("exit", None)
    if reference and (bound := reference()) and bound.args[0] is manager:
        return weakref.ref(bound, lambda _: callback())
    return None
