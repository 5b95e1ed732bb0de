"""Runs a small call that does not wait on its caller's thread, which saves most of its CPU time.

A hand-over to the engine and a request through aiohttp cost four times as much as a request on a
blocking socket. So `keys.get` begins on its caller's thread, and sends its request from there. If
that succeeds within `PATIENCE`, the call ends without the engine.

At the first step that cannot be done so, the same coroutine moves to the engine's loop, and stays
there. So failover, logins, deadlines and errors remain the engine's job, and so does connecting,
which can hang. The engine treats the outcome of a direct attempt as that of its own first one.

Direct calls prefer the leader, but a call through a follower outlasts a hung leader. So the engine
awaits a late response only from its current endpoint, and only if the request has no ID. It repeats
any other request at once. A write that must not be repeated is thus sent only to that endpoint.
"""

import _thread
import json
import math
import socket
import traceback
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import msgspec

from ._clock import now, sleep
from ._connection import Answered, Connection, Credentials
from ._deadlines import current_deadline
from ._pools import CONNECT_TIMEOUT
from ._requests import Request
from ._responses import error_of, member_error, parse
from ._tasks import log
from ._threads import active_gevent
from ._transport import LARGE_BODY, Body, Transport
from ._wire import Json
from .errors import Error, Unauthenticated, Unavailable

if TYPE_CHECKING:
    from ._engine import Engine

T = TypeVar("T")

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
        self._crowded_until = self._last_seen = -math.inf

    @property
    def is_crowded(self) -> bool:
        return now() < self._crowded_until

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Encloses each put, whichever way it goes, to detect overlaps."""
        call = self._latest_call = object()
        try:
            yield
        finally:
            self._last_seen = now()
            if self._latest_call is not call:
                self._crowded_until = self._last_seen + CROWDED_FOR

    def is_free(self) -> bool:
        """Whether this thread could send a request right now. Each call asks once."""
        line, self._last_seen = self._usable_line(), now()
        return line is not None and line.is_free

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Like `Engine.block`, for work that may begin on any thread.

        Until it is on the engine, it may await only `Transport.call`, `Session.execute` and
        `Engine.session`. Those move it there before they wait or fail.
        """
        return self.begin(work) if self.is_free() else self._engine.block(work)

    def begin(self, work: Coroutine[Any, Any, T]) -> T:
        """`run` for a caller that has just asked `is_free`."""
        try:
            may_have_applied = work.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            return self._engine.block(_resumed(work))
        except Error as error:
            if error.reason == "CLIENT_CLOSED":
                # The engine may never have seen the work.
                error.may_have_applied |= may_have_applied
            raise

    @property
    def is_on_caller(self) -> bool:
        return not self._engine.thread.is_current

    def attempt(
        self, path: str, body: Body, request: Request, idempotent: bool = True
    ) -> Json | None:
        """Makes a request's first attempt on this thread. None if the engine must take over."""
        if (line := self._usable_line()) is None:
            return None
        is_current = line.url == self._engine.settings.urls[self._engine.transport.current]
        if not (idempotent or is_current):
            return None
        data = _encode_if_small(body() if callable(body) else body)
        if data is None or not line.reserve():
            return None
        return line.attempt(path, data, request, is_awaited=is_current and not request.number)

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
        if not self._is_keeping and time < self._last_seen + FREQUENT:
            engine.post(self._start_keeping)
        return line

    def _start_keeping(self) -> None:
        if self._engine.transport.is_ready and not self._is_keeping:
            self._is_keeping = True
            self._engine.background.spawn(self._keep(Line()))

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
        route = _route(transport)
        if not transport.is_ready:
            return
        await self._engine.loop.run_in_executor(None, line.open, lambda: _connect(transport, route))
        self._line = line
        while not line.is_retired and now() < line.used + IDLE_MAX:
            await sleep(CHECK_INTERVAL)
            if route != _route(transport):
                return


class Line:
    """A connection that threads take in turn. Whoever has it last closes it.

    If a Ctrl-C keeps a thread from giving it back, it is idle from then on, and so is replaced.
    """

    _connection: Connection
    _term: str | None

    def __init__(self) -> None:
        self.used = now()
        self.is_retired = self.has_served = False
        self._turn = _thread.allocate_lock()
        self._turn.acquire()

    def open(self, connect: Callable[[], tuple[Connection, str | None]]) -> None:
        self._connection, self._term = connect()
        self.used = now()
        self._release()

    @property
    def url(self) -> str:
        return self._connection.url

    @property
    def is_free(self) -> bool:
        return not self._turn.locked()

    def reserve(self) -> bool:
        """Takes the connection for one `attempt`, if it is free."""
        return self._turn.acquire(blocking=False)

    def attempt(
        self, path: str, data: bytes, request: Request, is_awaited: bool = False
    ) -> Json | None:
        """Returns None if the engine must take over.

        `request.pending` then has a rejection, or the connection if a late response `is_awaited`.
        """
        connection, is_intact = self._connection, False
        try:
            connection.check()
            request.may_have_applied = True
            reply = connection.post(path, data, PATIENCE)
            if reply.status != 200:
                rejection = error_of(connection.url, reply.status, reply.body)
                request.may_have_applied = rejection.may_have_applied
                request.pending = Answered(connection.url, reply)
                is_intact = _is_ordinary(member_error(reply.body))
                return None
            response = parse(connection.url, reply.body)
            is_intact = self._term in (None, _term_of(response))
            self.used, self.has_served = now(), True
            return response
        except (OSError, ValueError, Error) as error:
            if _is_from_the_program(error):
                raise
            if request.may_have_applied and is_awaited:
                request.pending = connection
            return None
        finally:
            if not is_intact:
                self.is_retired = True
            if request.pending is not connection:
                self._release()

    def retire(self) -> None:
        self.is_retired = True
        if self._turn.acquire(blocking=False):
            self._connection.close()

    def _release(self) -> None:
        self._turn.release()
        if self.is_retired:
            self.retire()


async def _resumed(work: Coroutine[Any, Any, T]) -> T:
    result: T = await _rest_of(work)
    return result


@types.coroutine
def _rest_of(work: Any) -> Generator[Any, Any, Any]:
    """`await` rejects a coroutine that has begun."""
    return (yield from work)


def _encode_if_small(body: Json) -> bytes | None:
    """The engine encodes a large body itself, so msgspec first measures it, which is far faster."""
    try:
        if len(msgspec.json.encode(body)) > LARGE_BODY:
            return None
    except (TypeError, UnicodeError, OverflowError):
        return None
    data = json.dumps(body).encode()
    return data if len(data) <= LARGE_BODY else None


class _Route(NamedTuple):
    """What a connection was opened for. It is replaced when this changes."""

    credentials: Credentials
    moves: int
    seeks_leader: bool


def _route(transport: Transport) -> _Route:
    has_choice = len(transport.settings.urls) > 1
    seeks_leader = has_choice and now() >= transport.last_unrepeatable + IDLE_MAX
    return _Route(transport.credentials(), transport.moves, seeks_leader)


def _connect(transport: Transport, route: _Route) -> tuple[Connection, str | None]:
    """Connects to the current endpoint, or else to the leader, which forwards no call.

    Also returns the leader's term, if the route seeks the leader.
    """
    urls, first, credentials = transport.settings.urls, transport.current, route.credentials
    term = None
    for url in urls[first:] + urls[:first] if route.seeks_leader else ():
        with suppress(OSError, ValueError, Error), ExitStack() as closing:
            connection = Connection(url, credentials, transport.sockets)
            closing.callback(connection.close)
            status = parse(url, connection.post("/v1/cluster/status", b"{}", CONNECT_TIMEOUT).body)
            leader = _header(status, "leader_id")
            term = _term_of(status) if leader else term
            if leader and leader == _header(status, "member_id"):
                closing.pop_all()
                return connection, term
    return Connection(urls[first], credentials, transport.sockets), term


def _is_ordinary(rejection: Error | None) -> bool:
    """Whether a member has rejected only this request, and the connection suits further ones."""
    return rejection is not None and not isinstance(rejection, Unavailable | Unauthenticated)


def _term_of(response: Json) -> str | None:
    """Unlike the leader's ID, it is also in the responses of the etcd API."""
    return _header(response, "term") or _header(response, "raft_term")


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
