"""What the worker commands of tasks and of Django share: flags, signals and exit codes."""

import asyncio
import atexit
import logging
import math
import multiprocessing
import os
import signal
import sys
import threading
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import FrameType
from typing import Any, Self

from . import _processes
from ._engine import close_all
from ._serving import Workload, serve
from ._tasks import log
from ._worker import Worker
from .errors import Error, InvalidArgument, Unavailable

FAILED, USAGE, UNAVAILABLE = 1, 64, 69
# Of a child process whose error a restart would repeat. Its parent exits with FAILED.
_REJECTED = 78
_EXIT_HANDLERS_TIMEOUT = 3.0

STOPPING = (
    "SIGTERM or Ctrl-C lets running tasks finish; a second one, or SIGQUIT, abandons them, and "
    "they run again."
)


def add_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("--queues", type=_names, metavar="A,B", help="the queues to serve (default: all)")
    add(
        "--concurrency",
        type=_up_to(1000),
        default=1,
        metavar="N",
        help="how many tasks each process runs at a time, over all queues (default: 1)",
    )
    add(
        "--processes",
        type=_up_to(256),
        metavar="N",
        help="run in N child processes, which are restarted if they crash",
    )
    add("--drain", action="store_true", help="exit once no job is ready or running in any worker")
    add(
        "--stop-timeout",
        type=_seconds,
        metavar="SECONDS",
        help="how long a stop waits for running tasks (default: no limit)",
    )


def set_up_logging(level: int, logger: logging.Logger) -> None:
    """Makes a logger write to stderr, unless the application has configured where ours go."""
    if not log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(process)d %(message)s"))
        logger.addHandler(handler)
        logger.setLevel(level)


def run(workload: Workload, flags: Mapping[str, Any], *, may_exit: bool = True) -> int:
    """Runs a worker, or its child processes, with the flags above. Returns the exit code.

    With `may_exit`, it ends the process at once if it has abandoned tasks.
    """
    parent = _processes.parent()
    with _Signals(parent).installed() as signals:
        if flags["processes"] and parent is None:
            code = _processes.supervise(flags["processes"], signals, flags["drain"], _is_fatal)
        else:
            code = _work(workload, flags, signals, may_exit)
    return FAILED if code == _REJECTED and parent is None else code


def _is_fatal(code: int, retries_start: bool) -> bool:
    # An application that has started before may fail to import only for the moment.
    return code in (UNAVAILABLE, _REJECTED) or (code == USAGE and not retries_start)


def _work(workload: Workload, flags: Mapping[str, Any], signals: "_Signals", may_exit: bool) -> int:
    queues = ", ".join(map(repr, workload.queues))
    log.info("serving %s with a concurrency of %d", queues, flags["concurrency"])
    try:
        failures = asyncio.run(_serve(workload, flags, signals, may_exit))
    except Error as error:
        log.error("the worker for %s stops: %s", queues, error)
        if isinstance(error, InvalidArgument | Unavailable):
            return USAGE if isinstance(error, InvalidArgument) else UNAVAILABLE
        return _REJECTED
    if flags["drain"] and failures:
        log.error("failed attempts: %d", failures)
        return FAILED
    return 0


async def _serve(
    workload: Workload, flags: Mapping[str, Any], signals: "_Signals", may_exit: bool
) -> int:
    async def announce() -> None:
        # Logging in a signal handler could interrupt another write to the same stream.
        await stopping.wait()
        log.info("stopping after the running tasks")

    stopping, loop = asyncio.Event(), asyncio.get_running_loop()
    signals.on_stop = lambda: loop.is_closed() or loop.call_soon_threadsafe(stopping.set)
    announcing = asyncio.create_task(announce())
    try:
        worker = await serve(
            workload,
            concurrency=flags["concurrency"],
            in_order=flags.get("in_order", False),
            drain=flags["drain"],
            stop=signals,
            stop_timeout=flags["stop_timeout"],
            is_hurried=signals.is_hurried,
        )
    finally:
        announcing.cancel()
    if may_exit and worker.has_abandoned:
        await _exit_now(workload, worker, FAILED if flags["drain"] else 0)
    return worker.failures


async def _exit_now(workload: Workload, worker: Worker, code: int) -> None:
    """A normal exit would wait for the threads of pools, while others already run their jobs."""
    try:
        log.warning("exiting without waiting for the cancelled tasks")
        # The application's handlers first, so that the process ends right after the jobs are free.
        atexit.unregister(close_all)
        for child in multiprocessing.active_children():
            child.kill()
        handlers = threading.Thread(target=atexit._run_exitfuncs, daemon=True)
        handlers.start()
        handlers.join(_EXIT_HANDLERS_TIMEOUT)
        await workload.client._engine.hand_over(worker.release_overdue())
        if thread := workload.client._link.close():
            # Not in the loop's pool, which tasks may have filled.
            thread.join()
        sys.stdout.flush()
    finally:
        os._exit(code)


class _Signals:
    """Whether this process was asked to stop."""

    def __init__(self, parent: int | None) -> None:
        self.on_stop: Callable[[], object] = lambda: None
        self._parent, self._pid = parent, os.getpid()
        self._is_set = self._is_hurried = False

    @contextmanager
    def installed(self) -> Iterator[Self]:
        is_main = threading.current_thread() is threading.main_thread()
        numbers = [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT] if is_main else []
        previous = {number: signal.signal(number, self._handle) for number in numbers}
        try:
            yield self
        finally:
            for number, handler in previous.items():
                # After a stop, a repeated signal must not interrupt the closing of the session.
                if not self._is_set:
                    signal.signal(number, handler)

    def is_set(self) -> bool:
        return self._is_set or self._parent not in (None, os.getppid())

    def is_hurried(self) -> bool:
        return self._is_hurried

    def _handle(self, number: int, _: FrameType | None) -> None:
        # A child gets a signal twice if it was sent to the whole group, so its parent counts.
        is_repeated = self._is_set and self._parent is None
        is_urgent = is_repeated or number == signal.SIGQUIT
        # A process that a task has forked inherits the handler, and must still be stoppable.
        if (self._is_hurried and is_urgent) or os.getpid() != self._pid:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        self._is_set, self._is_hurried = True, self._is_hurried or is_urgent
        self.on_stop()


def _names(text: str) -> list[str]:
    if names := [name for part in text.split(",") if (name := part.strip())]:
        return names
    raise ArgumentTypeError("expected the names of queues, separated by commas")


def _up_to(most: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if text.strip().isdecimal() and 1 <= int(text) <= most:
            return int(text)
        raise ArgumentTypeError(f"expected a number from 1 to {most}, not {text!r}")

    return parse


def _seconds(text: str) -> float:
    try:
        if 0 <= (seconds := float(text.removesuffix("s"))) < math.inf:
            return seconds
    except ValueError:
        pass
    raise ArgumentTypeError(f"expected a number of seconds, not {text!r}")
