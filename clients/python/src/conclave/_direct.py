"""Sends a lone caller's first attempt from its own thread, which saves most of a call's CPU time.

Unless that attempt succeeds promptly, the engine repeats it with the same request ID. So failover,
logins, deadlines and errors stay there, and so does connecting, which can hang.
"""

import _thread
import json
import math
import socket
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

from ._clock import now, sleep
from ._connection import Connection, Credentials
from ._deadlines import current_deadline
from ._pools import CONNECT_TIMEOUT
from ._requests import Request
from ._responses import error_of, parse
from ._session import Session
from ._tasks import log
from ._threads import active_gevent
from ._transport import Transport
from ._wire import Json
from .errors import Error

if TYPE_CHECKING:
    from ._engine import Engine

# How long the attempt may take. Meanwhile, the caller notices no loss and no closing.
PATIENCE = 0.25
# After calls have overlapped, none is sent alone for this long, so that they can be merged.
CROWDED_FOR = 0.1
# A connection is opened once two calls are this close, and closed when it has been idle too long.
FREQUENT, IDLE_MAX = 1.0, 10.0
CHECK_INTERVAL = 0.1
# The time between connections that serve no call, as when the cluster is always too slow.
FUTILE_PAUSE = 10.0


class Direct:
    """The direct calls of one engine. Its public methods run on the callers' threads."""

    def __init__(self, engine: "Engine") -> None:
        self._engine = engine
        self._line: Line | None = None
        self._is_keeping = False
        self._latest_call: object = None
        self._crowded_until = self._last_end = -math.inf

    @property
    def is_crowded(self) -> bool:
        return now() < self._crowded_until

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Encloses each call that could be direct, whichever way it goes, to detect overlaps."""
        call = self._latest_call = object()
        try:
            yield
        finally:
            self._last_end = now()
            if self._latest_call is not call:
                self._crowded_until = self._last_end + CROWDED_FOR

    def execute(self, path: str, body: Json) -> Json | None:
        """`Session.execute` for a small call that does not wait. None if nothing was sent."""
        if (line := self._usable_line()) is None:
            return None
        session, request = line.session, Request()
        try:
            session.requests.begin(request)
            data = json.dumps(body | session.id_fields(request.number)).encode()
            if not line.reserve():
                return None
            response = line.attempt(path, data, request)
            return response or self._engine.block(session.execute(path, body, request))
        except Error as error:
            error.may_have_applied |= request.may_have_applied
            raise
        finally:
            session.requests.unfinished.pop(request, None)

    def _usable_line(self) -> "Line | None":
        """For a call that is sent alone."""
        return None if self.is_crowded else self.line()

    def line(self) -> "Line | None":
        """The connection, if this thread may wait for two attempts on it."""
        engine, line, time = self._engine, self._line, now()
        if not engine.settings.direct_calls or _is_patched():
            return None
        if current_deadline.get() < time + 2 * PATIENCE:
            return None
        if engine.is_closed or engine.thread.is_current:
            return None
        if not self._is_keeping and time < self._last_end + FREQUENT:
            engine.post(self._start_keeping)
        return None if line is None or line.session.loss else line

    def _start_keeping(self) -> None:
        session = self._engine.opened_session()
        if session and not session.loss and not self._is_keeping:
            self._is_keeping = True
            self._engine.background.spawn(self._keep(Line(session)))

    async def _keep(self, line: "Line") -> None:
        began = now()
        try:
            await self._offer(line, self._engine.transport)
        except (OSError, ValueError, RuntimeError) as error:
            log.debug("failed to connect for direct calls: %s", error)
        finally:
            self._line = None
            line.retire()
        if not line.has_served:
            await sleep(began + FUTILE_PAUSE - now())
        self._is_keeping = False

    async def _offer(self, line: "Line", transport: Transport) -> None:
        """Opens the line, and returns when it should be replaced."""
        credentials, moves = transport.credentials(), transport.moves
        await self._engine.loop.run_in_executor(
            None, line.open, lambda: _connect(transport, credentials)
        )
        self._line = line
        while not line.is_retired and not line.session.loss and now() < line.used + IDLE_MAX:
            await sleep(CHECK_INTERVAL)
            if (credentials, moves) != (transport.credentials(), transport.moves):
                return


class Line:
    """A connection that threads take in turn. Whoever has it last closes it.

    If a Ctrl-C keeps a thread from giving it back, it is idle from then on, and so is replaced.
    """

    _connection: Connection
    _leader: str | None

    def __init__(self, session: Session) -> None:
        self.session, self.used = session, now()
        self.is_retired = self.has_served = False
        self._turn = _thread.allocate_lock()
        self._turn.acquire()

    def open(self, connect: Callable[[], tuple[Connection, str | None]]) -> None:
        self._connection, self._leader = connect()
        self.used = now()
        self._release()

    def reserve(self) -> bool:
        """Takes the connection for one `attempt`, if it is free."""
        return self._turn.acquire(blocking=False)

    def attempt(self, path: str, data: bytes, request: Request) -> Json | None:
        """Returns None if the engine must take over."""
        is_intact = False
        try:
            self._connection.check()
            request.may_have_applied = True
            status, body, _ = self._connection.post(path, data, PATIENCE)
            if status != 200:
                rejection = error_of(self._connection.url, status, body)
                request.may_have_applied = rejection.may_have_applied
                return None
            response = parse(self._connection.url, body)
            is_intact = self._leader in (None, _header(response, "leader_id"))
            self.used, self.has_served = now(), True
            return response
        except (OSError, ValueError, Error) as error:
            if _is_from_the_program(error):
                raise
            return None
        finally:
            if not is_intact:
                self.is_retired = True
            self._release()

    def retire(self) -> None:
        self.is_retired = True
        if self._turn.acquire(blocking=False):
            self._connection.close()

    def _release(self) -> None:
        self._turn.release()
        if self.is_retired:
            self.retire()


def _connect(transport: Transport, credentials: Credentials) -> tuple[Connection, str | None]:
    """Connects to the leader if it is an endpoint, since a follower would forward each call.

    Also returns the leader's ID, unless there is no choice of endpoints.
    """
    urls, first, leader = transport.settings.urls, transport.current, None
    for url in urls[first:] + urls[:first] if len(urls) > 1 else ():
        with suppress(OSError, ValueError, Error), ExitStack() as closing:
            connection = Connection(url, credentials, transport.sockets)
            closing.callback(connection.close)
            status = parse(url, connection.post("/v1/cluster/status", b"{}", CONNECT_TIMEOUT).body)
            leader = _header(status, "leader_id") or leader
            if leader and leader == _header(status, "member_id"):
                closing.pop_all()
                return connection, leader
    return Connection(urls[first], credentials, transport.sockets), leader


def _header(response: Json, field: str) -> str | None:
    header: dict[str, str] = response.get("header", {})
    return header.get(field)


def _is_patched() -> bool:
    """Whether callers are greenlets, which a blocking socket would all stop."""
    return socket.socket.__module__ != "socket" or bool(active_gevent())


def _is_from_the_program(error: Exception) -> bool:
    """An alarm's handler may raise `TimeoutError` during a call, which is meant for the caller."""
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    return str(frame.f_globals.get("__name__")).split(".")[0] not in (__package__, "socket", "ssl")
