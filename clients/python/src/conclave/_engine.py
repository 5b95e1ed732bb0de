"""The thread that runs a client's logic, and the handoff of calls to it.

All logic is asynchronous and runs on a private event loop. Blocking and asyncio callers only
wait for it, so neither a busy caller nor an interrupt can stop renewals or cleanup.
"""

import _thread
import asyncio
import atexit
import copy
import functools
import math
import os
import threading
import time
import warnings
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast
from weakref import WeakSet

from ._clock import sleep
from ._combiner import Combiners
from ._deadlines import current_deadline, no_deadline
from ._direct import Direct
from ._loop import Loop
from ._lost_blocks import check_writable
from ._obstacles import Obstacles
from ._requests import to_engine, unapplied
from ._session import Session
from ._settings import Settings
from ._stopped_waits import leave_to_cancellation
from ._tasks import SIGNAL_POLL, STOP_POLL, Tasks, log, warn_soon
from ._threads import NativeThread, from_any_thread
from ._timestamps import Timestamps
from ._transport import Transport
from ._waits import Waits
from ._wire import Json, Unrouted, is_transient
from .errors import Error, Unauthenticated

if TYPE_CHECKING:
    from ._pins import Pin

T = TypeVar("T")
Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])

# How long an interrupted caller or a closing client waits for the cluster to confirm cleanup.
CLEANUP_TIMEOUT = 5.0


class _Process:
    """The engines of one process."""

    def __init__(self) -> None:
        self.engines: set[Engine] = set()
        self.starting = _thread.RLock()


_processes: dict[int, _Process] = {}
# A child keeps its ancestors' engines, so that their finalizers do not run.
_inherited: list["Engine"] = []


class Engine:
    """The loop, connections and session of one client in one process."""

    transport: Transport
    timestamps: Timestamps
    waits: Waits
    takes: Waits
    obstacles: Obstacles

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.pid = os.getpid()
        self.cleanups = Tasks()
        # These still have the session, whose end would cost each claimed job an attempt.
        self.before_close: set[Callable[[], Awaitable[None]]] = set()
        self.on_close: set[Callable[[], Awaitable[None]]] = set()
        self.calls: set[asyncio.Task[Any]] = set()
        self.is_closed = False
        self._submitting = _thread.RLock()
        self.background = Tasks()
        self.handles: WeakSet[Remote] = WeakSet()
        # The pin of each open transaction, by safe point and start. Its session may be lost.
        self.pinned: dict[tuple[str, int], Pin] = {}
        self._session: asyncio.Task[Session] | None = None
        self._latest_session: Session | None = None
        self._has_opened = self._is_recovering = False
        self._closing = asyncio.Event()
        self.direct = Direct(self)
        self.combiners = Combiners(self)
        self.loop = Loop()
        # Queued first, so that the transport exists before any call starts.
        self._main = self.loop.create_task(self._serve(), context=Context())
        self.thread = NativeThread("conclave", self._run)

    def current(self) -> "Engine":
        if self.pid != os.getpid():
            raise Error("this object belongs to the parent process", "FORKED")
        return self

    async def session(self, *, for_ephemeral: bool = False) -> Session:
        """The client's session. Opens one at first use, and after a loss."""
        if self.direct.is_on_caller:
            if not for_ephemeral and (session := self.live_session()):
                return session
            await to_engine()
        if self._closing.is_set():
            raise _closed()
        if (previous := self.opened_session()) and previous.loss:
            self._session, self._is_recovering = None, not previous.was_closed_here
        if self._session is None:
            self._session = self.background.spawn(self._open())
        try:
            session = await asyncio.shield(self._session)
        except asyncio.CancelledError:
            # Calls get their session before they send anything.
            raise unapplied() from None
        session.has_ephemerals |= for_ephemeral
        return session

    def opened_session(self) -> Session | None:
        """The latest session, which may be lost. Runs on the loop."""
        return self._session.result() if self._session and self._session.done() else None

    def live_session(self) -> Session | None:
        """The session, if one is open. For any thread."""
        session = self._latest_session
        return None if session is None or session.loss else session

    async def call(self, path: str, body: Json, retry_timeout: float | None = None) -> Json:
        """A call for `block`: other threads cannot use `transport`, which may not exist yet."""
        return await self.transport.call(path, body, retry_timeout=retry_timeout)

    def is_transient(self, error: Exception) -> bool:
        """Whether a worker or a leader loop tries again after this error."""
        if isinstance(error, Unauthenticated) and self.settings.token_file:
            # A file that has worked before may merely be replaced late.
            return self._has_opened
        return self._has_opened if isinstance(error, Unrouted) else is_transient(error)

    def post(self, callback: Callable[..., object], *arguments: object) -> bool:
        """Runs a callback on the loop, unless the client is closed."""
        if self.is_closed:
            # A signal handler may wait for the closing while its thread holds the lock.
            return False
        with self._submitting:
            if not self.is_closed:
                self.loop.call_soon_threadsafe(callback, *arguments)
            return not self.is_closed

    def start(
        self, work: Coroutine[Any, Any, T], wake: Callable[[], None] | None = None
    ) -> "_Call[T]":
        """Starts work that continues if its caller is interrupted."""
        call = _Call(self, work, wake)
        call.start()
        return call

    def block(self, work: Coroutine[Any, Any, T]) -> T:
        if self.thread.is_current:
            # A finalizer or a log handler would wait for itself, and stop the renewals.
            work.close()
            raise Error("a blocking call was made on the client's own thread", "DEADLOCK")
        call = _Call(self, work)
        try:
            call.start()
            call.wait()
            return call.result()
        except BaseException as error:
            if call.error is None:
                call.abandon()
            if isinstance(error, KeyboardInterrupt | SystemExit):
                self.settle_before_exit(call)
            elif call.error is None:
                # Only once it has ended does the caller's next request keep it from applying later.
                with suppress(Error), no_deadline():
                    self.start(call.join(CLEANUP_TIMEOUT)).wait()
            raise

    def settle_before_exit(self, call: "_Call[Any] | None" = None) -> None:
        """`settle` for a thread that was interrupted, since its process may be about to exit."""
        with suppress(Error), no_deadline():
            self.block(self.settle(call))

    async def hand_over(self, work: Coroutine[Any, Any, T]) -> T:
        done = asyncio.Event()
        call = self.start(work, waker(done))
        try:
            await done.wait()
            return call.result()
        except asyncio.CancelledError:
            call.abandon()
            raise

    async def settle(
        self, call: "_Call[Any] | None" = None, timeout: float = CLEANUP_TIMEOUT
    ) -> None:
        """Waits for a bounded time until abandoned work is undone."""
        if call:
            await call.join(timeout)
        for _ in range(3):
            # An abandoned call needs this many turns of the loop to start its cleanup.
            await sleep(0)
        await self.cleanups.join(timeout)

    def retire(self) -> None:
        """Closes once nothing depends on the engine, since the program may still rely on a lock."""

        def is_needed() -> bool:
            session = self.opened_session()
            holds = session and not session.loss and (session.holdings or session.has_ephemerals)
            return bool(holds or self.handles or self.calls or self.cleanups.running)

        async def close_when_idle() -> None:
            while is_needed():
                await sleep(0.5)
            self.close()

        self.post(lambda: self.background.spawn(close_when_idle()))

    def close(self) -> None:
        """Starts closing. The thread ends when that is done."""
        with self._submitting:
            self.post(self._closing.set)
            self.is_closed = True

    def drop_callbacks(self) -> None:
        """At exit, giving up a grant is no loss. Runs on the loop."""
        if session := self.opened_session():
            for holding in session.holdings:
                holding.on_lost.clear()

    async def _open(self) -> Session:
        try:
            session = await Session.open(self.transport, self.cleanups, self.settings.ttl)
        except BaseException:
            self._session = None
            raise
        self._has_opened, self._latest_session = True, session
        if self._is_recovering:
            warn_soon("the cluster is available; the new session %x is open", session.id)
        return session

    def _run(self) -> None:
        try:
            while not self._main.done():
                self._run_loop()
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        finally:
            self.loop.close()
            _this_process().engines.discard(self)

    def _run_loop(self) -> None:
        """Outlasts a `SystemExit`, as from a log handler, since all callers would wait for ever."""
        try:
            self.loop.run_until_complete(self._main)
        except BaseException:
            with suppress(BaseException):
                log.exception("the client's event loop was interrupted")
            time.sleep(STOP_POLL)

    async def _serve(self) -> None:
        self.transport = Transport(self.settings, self.direct)
        self.timestamps = Timestamps(self.transport)
        self.waits = Waits(self.transport)
        # An idle worker never gives its slot back, so it must not have one that a lock needs.
        self.takes = Waits(self.transport)
        self.obstacles = Obstacles(self.transport)
        await self._closing.wait()
        if self.before_close:
            await asyncio.gather(*(prepare() for prepare in self.before_close))
        closers = [close() for close in self.on_close]
        if session := self.opened_session():
            closers.append(session.close())
        try:
            async with asyncio.timeout(min(CLEANUP_TIMEOUT, self.settings.timeout)):
                await asyncio.gather(*closers)
        except (Error, TimeoutError) as error:
            cause = str(error) or self.transport.cause
            log.warning("failed to close a session, which will expire: %s", cause)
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
        self._deadline = current_deadline.get()
        self._caller_loop = asyncio.get_running_loop() if wake else None
        self._is_done = self._is_abandoned = False
        # Ctrl-C can corrupt a Future or an Event, whose locking is written in Python.
        self._pending = threading.Lock()
        self._pending.acquire()
        self._unblock = from_any_thread(self._pending.release)

    def start(self) -> None:
        if not self._engine.post(self._begin):
            self._work.close()
            self.error = _closed()
            raise _closed()

    def wait(self) -> None:
        while not self._is_done:
            self._pending.acquire(timeout=SIGNAL_POLL)

    async def join(self, timeout: float) -> None:
        """`wait` for the engine's loop."""
        if self.task:
            await asyncio.wait([self.task], timeout=timeout)

    def result(self) -> T:
        if isinstance(self.error, Error):
            raise _copy(self.error)
        if self.error:
            raise self.error
        return self._value

    def abandon(self) -> None:
        # The second hop lets the task take its first step, so that a release always starts.
        self._engine.post(lambda: self._engine.loop.call_soon(self._cancel))

    def _begin(self) -> None:
        work = self._work
        if self._caller_loop:
            leave_to_cancellation(self._caller_loop)
        if self._deadline < math.inf:
            work = self._engine.transport.within(self._deadline, work)
        self.task = self._engine.loop.create_task(work)
        self._engine.calls.add(self.task)
        self.task.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Task[T]) -> None:
        self._engine.calls.discard(task)
        # Freeing a task runs a weakref callback, which would swallow the caller's Ctrl-C.
        self.task = None
        if task.cancelled():
            self.error = _closed(may_have_applied=True)
        elif error := task.exception():
            self.error = error
        else:
            self._value = task.result()
        self._is_done = True
        self._unblock()
        if self._is_abandoned:
            self._abandon_result()
        elif self._wake:
            self._wake()

    def _cancel(self) -> None:
        self._is_abandoned = True
        if self.task:
            self.task.cancel()
        elif self._is_done:
            self._abandon_result()
        else:
            self._work.close()

    def _abandon_result(self) -> None:
        if not self.error:
            for item in self._value if isinstance(self._value, list) else [self._value]:
                if isinstance(item, Resource):
                    item._abandon()


class Link:
    """Gives each process its own engine for a client, at first use."""

    def __init__(self, settings: Settings | Callable[[], Settings]) -> None:
        """A function is called whenever an engine starts, which it then also does after `close`."""
        self._settings, self._is_closed = settings, False
        self._engine: Engine | None = None
        self._closing: tuple[int, NativeThread] | None = None

    def current(self) -> Engine:
        return self._own() or self._start()

    def close(self) -> NativeThread | None:
        """Starts closing this process's engine. Returns its thread, also to a later caller."""
        with _this_process().starting:
            engine, self._is_closed = self._own(), not callable(self._settings)
            if engine:
                self._closing = engine.pid, engine.thread
                engine.close()
            if not self._is_closed:
                self._engine = None
            return self._closing[1] if self._closing and self._closing[0] == os.getpid() else None

    def __del__(self) -> None:
        # At exit the engine is closed, and this module's globals may be gone.
        if self._engine and not self._engine.is_closed and (engine := self._own()):
            engine.retire()
            message = f"unclosed Conclave client for {', '.join(engine.settings.urls)}"
            warnings.warn(message, ResourceWarning, stacklevel=2, source=self)

    def _own(self) -> Engine | None:
        engine = self._engine
        return engine if engine and engine.pid == os.getpid() else None

    def _start(self) -> Engine:
        process = _this_process()
        with process.starting:
            if self._is_closed:
                raise _closed()
            if (engine := self._own()) is None:
                settings = self._settings() if callable(self._settings) else self._settings
                engine = self._engine = Engine(settings)
                process.engines.add(engine)
                try:
                    engine.thread.start()
                except RuntimeError:
                    self._engine = None
                    process.engines.discard(engine)
                    raise
            return engine


class Remote:
    """An object whose `@remote` methods run on an engine."""

    def __init__(self, source: Link | Engine) -> None:
        self._source = source
        if isinstance(source, Engine):
            source.handles.add(self)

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
        if engine.thread.is_current:
            return await work
        return await engine.hand_over(work)

    return cast(Method, call)


def brief(method: Method) -> Method:
    """`remote` for a method that does not wait, and whose blocking form may be a direct call.

    It must keep to the rule of `Direct.run`.
    """
    call = remote(method)
    vars(call)["_on_any_thread"] = method
    return call


def writing(method: Method) -> Method:
    """Makes a method fail inside the block of a lost grant. Goes below `remote` or `brief`."""

    @functools.wraps(method)
    async def call(self: Remote, /, *args: object, **kwargs: object) -> object:
        check_writable(self._engine.settings)
        return await method(self, *args, **kwargs)

    return cast(Method, call)


def run_blocking(
    method: Callable[..., Coroutine[Any, Any, T]], own: Remote, /, *args: object, **kwargs: object
) -> T:
    """Calls a `remote` or `brief` method of `own`, and waits for it."""
    engine, unwrapped = own._engine, vars(method).get("_on_any_thread")
    if unwrapped and engine.direct.is_free():
        result: T = engine.direct.begin(unwrapped(own, *args, **kwargs))
        return result
    return engine.block(method(own, *args, **kwargs))


def waker(event: asyncio.Event) -> Callable[[], None]:
    """Returns a function that sets an event of the running loop from any thread."""
    loop = asyncio.get_running_loop()

    def wake() -> None:
        # The caller may have left, and closed its loop.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(event.set)

    return wake


def _closed(may_have_applied: bool = False) -> Error:
    return Error("the client is closed", "CLIENT_CLOSED", may_have_applied)


def _copy(error: Error) -> Error:
    """Raising the original would add the caller's frames to an object that others still hold."""
    twin = copy.copy(error)
    twin.__cause__ = error.__cause__
    return twin.with_traceback(error.__traceback__)


def _this_process() -> _Process:
    """Also detects a fork that ran no hooks, such as uWSGI's."""
    pid = os.getpid()
    if pid not in _processes:
        _processes.setdefault(pid, _Process())
        for ancestor in _processes.keys() - {pid}:
            for engine in _processes.pop(ancestor, _Process()).engines:
                _disown(engine)
    return _processes[pid]


def _disown(engine: Engine) -> None:
    _inherited.append(engine)
    engine.loop.set_exception_handler(lambda _loop, _context: None)
    # Closes only the child's copies, so that nothing here can write to the parent's servers.
    if hasattr(engine, "transport"):
        for socket in engine.transport.sockets:
            socket.close()


@atexit.register
def close_all() -> None:
    close_matching(lambda _: True)


def close_matching(matches: Callable[[Settings], bool]) -> None:
    engines = [it for it in list(_this_process().engines) if matches(it.settings)]
    for engine in engines:
        engine.post(engine.drop_callbacks)
        engine.close()
    for engine in engines:
        engine.thread.join()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_this_process)
