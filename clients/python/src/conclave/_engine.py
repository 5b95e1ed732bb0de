"""The thread that runs a client's logic, and the handoff of calls to it.

All logic is asynchronous and runs on a private event loop. Blocking and asyncio callers only
wait for it, so neither a busy caller nor an interrupt can stop renewals or cleanup.
"""

import asyncio
import atexit
import functools
import os
import selectors
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, TypeVar, cast

from ._session import Session
from ._settings import Settings
from ._tasks import Tasks, log
from ._threads import Threads
from ._transport import Transport
from .errors import Error

T = TypeVar("T")
Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])

# How long an interrupted caller or a closing client waits for the cluster to confirm cleanup.
CLEANUP_TIMEOUT = 5.0

_running: set["Engine"] = set()
# A child keeps its parent's engines, so that their finalizers do not run.
_inherited: list["Engine"] = []
_starting = threading.RLock()


class Engine:
    """The loop, connections and session of one client in one process."""

    transport: Transport

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.pid = os.getpid()
        self.cleanups = Tasks()
        self.on_close: set[Callable[[], Awaitable[None]]] = set()
        self.calls: set[asyncio.Task[Any]] = set()
        self.is_closed = False
        self._submitting = threading.RLock()
        self.background = Tasks()
        self._session: asyncio.Task[Session] | None = None
        self._closing = asyncio.Event()
        # An epoll or kqueue object would be shared with forked children.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        self.loop = asyncio.SelectorEventLoop(selector)
        self.loop.set_default_executor(Threads("conclave-resolver"))
        # Queued first, so that the transport exists before any call starts.
        self._main = self.loop.create_task(self._serve())
        self.thread = threading.Thread(target=self._run, name="conclave", daemon=True)
        _running.add(self)
        self.thread.start()

    def current(self) -> "Engine":
        if self.pid != os.getpid():
            raise Error("this object belongs to the parent process", "FORKED")
        return self

    async def session(self) -> Session:
        """The client's session. Opens one at first use, and after a loss."""
        if self._closing.is_set():
            raise Error("the client is closed", "CLIENT_CLOSED")
        task = self._session
        if task is None or (task.done() and (task.exception() or task.result().loss)):
            opening = Session.open(self.transport, self.cleanups, self.settings.ttl)
            task = self._session = self.background.spawn(opening)
        return await asyncio.shield(task)

    def post(self, callback: Callable[[], object]) -> bool:
        """Runs a callback on the loop, unless the client is closed."""
        with self._submitting:
            if not self.is_closed:
                self.loop.call_soon_threadsafe(callback)
            return not self.is_closed

    def start(self, work: Coroutine[Any, Any, T]) -> "_Call[T]":
        """Starts work that continues if its caller is interrupted."""
        call = _Call(self, work)
        call.start()
        return call

    def block(self, work: Coroutine[Any, Any, T]) -> T:
        call = _Call(self, work)
        try:
            call.start()
            call.wait()
            return call.result()
        except BaseException as error:
            if error is not call.error:
                call.abandon()
                # The process may be about to exit.
                with suppress(Error):
                    self.block(self.settle(call))
            raise

    async def hand_over(self, work: Coroutine[Any, Any, T]) -> T:
        loop, done = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            # The caller may have left, and closed its loop.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(done.set)

        call = _Call(self, work, wake)
        try:
            call.start()
            await done.wait()
            return call.result()
        except asyncio.CancelledError:
            call.abandon()
            raise

    async def settle(self, call: "_Call[Any] | None" = None) -> None:
        """Waits for a bounded time until abandoned work is undone."""
        if call and call.task:
            await asyncio.wait([call.task], timeout=CLEANUP_TIMEOUT)
        for _ in range(3):
            # An abandoned call needs this many turns of the loop to start its cleanup.
            await asyncio.sleep(0)
        await self.cleanups.join(CLEANUP_TIMEOUT)

    def close(self) -> None:
        """Starts closing. The thread ends when that is done."""
        with self._submitting:
            self.post(self._closing.set)
            self.is_closed = True

    def _run(self) -> None:
        try:
            self.loop.run_until_complete(self._main)
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        finally:
            self.loop.close()
            _running.discard(self)

    async def _serve(self) -> None:
        self.transport = Transport(self.settings)
        await self._closing.wait()
        closers = [close() for close in self.on_close]
        if (task := self._session) and task.done() and not task.exception():
            closers.append(task.result().close())
        try:
            async with asyncio.timeout(CLEANUP_TIMEOUT):
                await asyncio.gather(*closers)
        except (Error, TimeoutError) as error:
            log.warning("failed to close a session, which will expire: %r", error)
        while others := asyncio.all_tasks() - {self._main}:
            for other in others:
                other.cancel()
            await asyncio.wait(others)
        await self.transport.close()


class _Call(Generic[T]):
    """A call from another thread. If the caller leaves, its result is given back."""

    _value: T

    def __init__(
        self, engine: Engine, work: Coroutine[Any, Any, T], wake: Callable[[], None] | None = None
    ) -> None:
        self.error: BaseException | None = None
        self.task: asyncio.Task[T] | None = None
        self._engine, self._work, self._wake = engine, work, wake
        self._is_done = self._is_abandoned = False
        # Ctrl-C can corrupt a Future or an Event, whose locking is written in Python.
        self._pending = threading.Lock()
        self._pending.acquire()

    def start(self) -> None:
        if not self._engine.post(self._begin):
            self._work.close()
            self.error = Error("the client is closed", "CLIENT_CLOSED")
            raise self.error

    def wait(self) -> None:
        # The timeout lets a signal that went to another thread take effect.
        while not self._is_done:
            self._pending.acquire(timeout=0.2)

    def result(self) -> T:
        if self.error:
            raise self.error
        return self._value

    def abandon(self) -> None:
        # The second hop lets the task take its first step, so that a release always starts.
        self._engine.post(lambda: self._engine.loop.call_soon(self._cancel))

    def _begin(self) -> None:
        self.task = self._engine.loop.create_task(self._work)
        self._engine.calls.add(self.task)
        self.task.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Task[T]) -> None:
        self._engine.calls.discard(task)
        # Freeing a task runs a weakref callback, which would swallow the caller's Ctrl-C.
        self.task = None
        if task.cancelled():
            self.error = Error("the client is closed", "CLIENT_CLOSED", may_have_applied=True)
        elif error := task.exception():
            self.error = error
        else:
            self._value = task.result()
        self._is_done = True
        self._pending.release()
        if self._is_abandoned:
            self._give_back()
        elif self._wake:
            self._wake()

    def _cancel(self) -> None:
        self._is_abandoned = True
        if self.task:
            self.task.cancel()
        elif self._is_done:
            self._give_back()
        else:
            self._work.close()

    def _give_back(self) -> None:
        if not self.error:
            for item in self._value if isinstance(self._value, list) else [self._value]:
                if isinstance(item, Resource):
                    item._abandon()


class Link:
    """Gives each process its own engine for a client."""

    def __init__(self, settings: Settings) -> None:
        self._engine = Engine(settings)

    def current(self) -> Engine:
        if self._engine.pid != os.getpid():
            with _starting:
                if self._engine.is_closed:
                    raise Error("the client is closed", "CLIENT_CLOSED")
                if self._engine.pid != os.getpid():
                    self._engine = Engine(self._engine.settings)
        return self._engine

    def close(self) -> threading.Thread | None:
        """Starts closing this process's engine, and returns its thread."""
        if self._engine.pid != os.getpid():
            self._engine.is_closed = True
            return None
        self._engine.close()
        return self._engine.thread


class Remote:
    """An object whose `@remote` methods run on an engine."""

    def __init__(self, source: Link | Engine) -> None:
        self._source = source

    @property
    def _engine(self) -> Engine:
        return self._source.current()


class Resource(Remote):
    """Something that one process holds, and that must be given back."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        self._pid = engine.pid

    @property
    def _is_inherited(self) -> bool:
        return self._pid != os.getpid()

    def _abandon(self) -> None:
        """Gives it back in the background. Runs on the engine's loop."""
        raise NotImplementedError


def remote(method: Method) -> Method:
    """Runs a method on its object's engine, whichever event loop awaits it."""

    @functools.wraps(method)
    async def call(self: Remote, /, *args: object, **kwargs: object) -> object:
        engine, work = self._engine, method(self, *args, **kwargs)
        if threading.get_ident() == engine.thread.ident:
            return await work
        return await engine.hand_over(work)

    return cast(Method, call)


def _after_fork() -> None:
    global _starting
    _starting = threading.RLock()
    for engine in _running:
        # Closes only the child's copies, so that nothing here can write to the parent's servers.
        if hasattr(engine, "transport"):
            for socket in engine.transport.sockets:
                socket.close()
        engine.loop.set_exception_handler(lambda _loop, _context: None)
    _inherited.extend(_running)
    _running.clear()


@atexit.register
def _close_all() -> None:
    engines = list(_running)
    for engine in engines:
        engine.close()
    for engine in engines:
        engine.thread.join()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
