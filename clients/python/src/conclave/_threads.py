"""Threads, also in a program that gevent has patched.

There the engine still gets a real thread. As a greenlet it would stop renewing whenever another
blocks, and all others would see its event loop as their own. Callers and handlers stay greenlets.
"""

import _thread
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue
from types import ModuleType
from typing import Any

Callback = Callable[[], object]


def native(module: ModuleType, name: str) -> Any:
    """An item of the standard library as it is without gevent, which may patch it at any time."""
    monkey = _monkey()
    return monkey.get_original(module.__name__, name) if monkey else getattr(module, name)


def active_gevent() -> Any:
    """The module `gevent` if threads are greenlets, or else None."""
    monkey = _monkey()
    return sys.modules["gevent"] if monkey and monkey.is_module_patched("threading") else None


def _monkey() -> Any:
    """`gevent.monkey` once it has patched something. Until then, its import may be unfinished."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey if monkey and vars(monkey).get("saved") else None


def from_any_thread(callback: Callback) -> Callback:
    """Lets real threads call something that wakes the current thread or greenlet."""
    if gevent := active_gevent():
        loop = gevent.get_hub().loop
        return lambda: loop.run_callback_threadsafe(callback)
    return callback


class NativeThread:
    """A daemon thread of the operating system."""

    def __init__(self, name: str, target: Callback) -> None:
        self._name, self._target = name, target
        self._thread: threading.Thread | None = None
        self._ident: int | None = None
        self._is_running = False

    @property
    def is_current(self) -> bool:
        return self._is_running and self._ident == native(_thread, "get_ident")()

    def start(self) -> None:
        if active_gevent():
            native(_thread, "start_new_thread")(self._run, ())
        else:
            self._thread = threading.Thread(target=self._run, name=self._name, daemon=True)
            self._thread.start()

    def join(self) -> None:
        if self.is_current:
            return
        if gevent := active_gevent():
            while self._ident is None or self._is_running:
                gevent.sleep(0.005)
        elif self._thread:
            self._thread.join()

    def _run(self) -> None:
        self._is_running = True
        self._ident = native(_thread, "get_ident")()
        try:
            self._target()
        finally:
            self._is_running = False


class Threads:
    """Runs calls at once, in idle or new threads; under gevent, in its creator's greenlets.

    The standard pool refuses work once the main thread has ended, although other threads and exit
    handlers still run.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._calls: SimpleQueue[Callable[[], Callback] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._gevent = active_gevent()
        self._hub = self._gevent and self._gevent.get_hub()

    def submit(self, call: Callable[[], Callback]) -> None:
        """`call` returns the function that reports its outcome. Neither may raise."""
        if self._gevent:
            self._hub.loop.run_callback_threadsafe(self._gevent.spawn, lambda: call()())
            return
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        self._calls.put(call)

    def start(self, call: Callback) -> None:
        """Runs a long call in a thread that ends with it."""
        if self._gevent:
            self._hub.loop.run_callback_threadsafe(self._gevent.spawn, call)
        else:
            threading.Thread(target=call, name=self._name, daemon=True).start()

    def shutdown(self) -> None:
        """Ends the threads after the calls submitted so far. Never waits."""
        if not self._gevent:
            self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            report = call()
            # Idle first, so that a call that the report triggers reuses this thread.
            self._idle.release()
            report()
            # An idle thread must not keep its last job in memory.
            del call, report
        self._calls.put(None)
