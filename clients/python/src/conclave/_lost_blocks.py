"""Keeps a block whose grant is lost from writing.

A holder is paused beyond its TTL, and a successor writes. The holder wakes up, and its next put
would open a new session and succeed. So each write first checks the grants of the open blocks in
its context, which tasks inherit. A write that is already on its way needs a guard.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

from ._blocks import Block, entered
from ._settings import Settings
from ._stopped_waits import allowing_waits

_excused: ContextVar[tuple[Block[Any], ...]] = ContextVar("conclave.excused", default=())


def check_writable(client: Settings) -> None:
    """Raises `LockLost` inside the block of a lost grant of the client with these settings."""
    for block in entered.get():
        if (held := block.value) and block not in _excused.get():
            held._check_writable(client)


def unexcused_blocks() -> tuple[Block[Any], ...]:
    """The blocks that bind this context, to pass on to a thread."""
    return tuple(it for it in entered.get() if it not in _excused.get())


@contextmanager
def despite_loss() -> Iterator[None]:
    """Lets this scope write although an enclosing lock, leadership or slot is lost.

    It is for code that records its failure. Under asyncio, the loss cancels the task only after the
    scope. In a handler that was told to stop, the scope may also wait again. Guards still apply, as
    do the locks that the scope itself enters.
    """
    previous, blocks = _excused.get(), entered.get()
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    with ExitStack() as stack, allowing_waits():
        for block in blocks:
            if block.cancellation and block.cancellation.task is task:
                stack.enter_context(block.cancellation.postponed())
        # Not `reset`, since frameworks may end a scope in another context.
        stack.callback(_excused.set, previous)
        _excused.set(blocks)
        yield
