"""Pairs the end of each `with` block with its beginning, for a manager that blocks share.

The thread or task does not identify a block, since frameworks end blocks elsewhere. But the `with`
statement and `ExitStack` look `__exit__` up just before they call `__enter__`, so each lookup can
return a function that belongs to one block.

That also shows a block whose `__exit__` was interrupted before its first line. A Ctrl-C that
arrives during the block's last operation is raised on entry to `__exit__`, where no `try` can catch
it. The statement holds the only reference to the function until the block is left.
"""

import _thread
import functools
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Generic, TypeVar, cast

from ._cancellation import Cancellation

Exit = TypeVar("Exit", bound=Callable[..., object])
T = TypeVar("T")

_latest = threading.local()
# The blocks that were entered in this context, outermost first. Some may have ended.
entered: ContextVar[tuple["Block[Any]", ...]] = ContextVar("conclave.blocks", default=())


class Block(Generic[T]):
    """One use of a context manager, which holds `value` while it is open."""

    value: T | None = None
    # The ID of the thread or task that entered it.
    runner = 0
    is_paired = False
    watcher: object = None
    cancellation: Cancellation | None = None


class _PairedExit:
    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method

    def __get__(self, manager: object, _: object = None) -> Callable[..., object]:
        block: Block[object] = Block()
        bound = () if manager is None else (manager,)
        # Not a closure, which the traceback of a Ctrl-C would keep alive.
        leave = functools.partial(self._method, *bound, _block=block)
        _latest.lookup = weakref.ref(leave), block, id(manager), sys._getframe(1).f_code
        return leave


def paired(method: Exit) -> Exit:
    """Decorates an `__exit__` or `__aexit__`, which then receives the argument `_block`."""
    return cast(Exit, _PairedExit(method))


def begin(manager: object, when_left: Callable[[Block[Any]], None] | None = None) -> Block[Any]:
    """Called first in `__enter__`. `when_left` runs once a `with` statement has left the block."""
    if lookup := vars(_latest).pop("lookup", None):
        reference, block, owner, code = lookup
        leave = reference()
        if leave and owner in (id(manager), id(None)) and code is sys._getframe(2).f_code:
            block.is_paired = True
            if when_left and owner == id(manager):
                block.watcher = weakref.ref(leave, lambda _: when_left(block))
            return cast(Block[Any], block)
    return Block()


def enclosing(runner: int) -> list[Any]:
    """The values of the open blocks that this thread or task has entered, outermost first.

    One that merely inherits the context does not keep the block from ending.
    """
    return [value for it in entered.get() if it.runner == runner and (value := it.value)]


@contextmanager
def inside(value: object, cancellation: Cancellation | None = None) -> Iterator[None]:
    """A block without a manager or a runner, around the function of a thread or task."""
    block: Block[object] = Block()
    block.value, block.cancellation = value, cancellation
    entered.set((*entered.get(), block))
    try:
        yield
    finally:
        block.value = None


class Blocks(Generic[T]):
    """The open blocks of one manager."""

    def __init__(self) -> None:
        self._open: dict[Block[T], None] = {}
        self._unmatched = 0
        self._matching = _thread.RLock()

    def add(self, block: Block[T], runner: int) -> None:
        self._open[block], block.runner = None, runner
        entered.set((*[it for it in entered.get() if it.value], block))

    def remove(self, block: Block[T]) -> T | None:
        """Returns the value, unless the block was removed before."""
        self._open.pop(block, None)
        if block.cancellation:
            block.cancellation.end()
        value, block.value, block.watcher, block.cancellation = block.value, None, None, None
        return value

    def ending(self, block: Block[T]) -> list[Block[T]]:
        """The blocks to end for a call of `__exit__` that received `block`.

        A call by hand ends the caller's innermost block. If it has none, it could mean any, so
        all stay open until each has had its call.
        """
        if block.is_paired:
            return [block]
        with self._matching:
            blocks = list(self._open)
            blocks = [it for it in blocks if not it.is_paired] or blocks
            ending = [it for it in entered.get() if it in blocks][-1:]
            self._unmatched += not ending
            if self._unmatched + len(ending) >= len(blocks):
                ending, self._unmatched = blocks, 0
            for it in ending:
                self._open.pop(it, None)
            return ending
