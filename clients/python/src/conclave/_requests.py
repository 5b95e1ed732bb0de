"""The request IDs of a session."""

import asyncio
import itertools
import types
from collections.abc import Generator

from ._connection import Answered, Connection
from ._wire import Json

UNFINISHED_MAX = 4096
_UNAPPLIED = "cancelled before it could apply"


class Request:
    """A request that runs once, however often and by whichever thread it is sent."""

    number = 0
    """Zero until it has begun."""
    may_have_applied = False
    """False only while no attempt is under way, and all earlier ones were refused."""
    pending: Connection | Answered | None = None
    """A direct attempt whose outcome the engine has yet to read."""


@types.coroutine
def to_engine(may_have_applied: bool = False) -> Generator[bool, None, None]:
    """Moves work that `Direct.run` has begun on its caller's thread to the engine's loop."""
    yield may_have_applied


def unapplied() -> asyncio.CancelledError:
    """Replaces the cancellation of a call that has had no effect, and will have none.

    It is no subclass, which `asyncio.timeout` would not recognize in Python 3.11.
    """
    return asyncio.CancelledError(_UNAPPLIED)


def is_unapplied(cancellation: BaseException | None) -> bool:
    return cancellation is not None and cancellation.args == (_UNAPPLIED,)


class Requests:
    """Any thread may begin a request, and then removes it from `unfinished`.

    There is no lock, since a signal handler could wait for the engine while its thread held it.
    """

    def __init__(self) -> None:
        self.unfinished: dict[Request, None] = {}
        self.last = 0
        self._numbers = itertools.count(1)

    def begin(self, request: Request) -> None:
        # In this order, so that a number is never drawn without `identify` being able to tell.
        self.unfinished[request] = None
        self.last = request.number = next(self._numbers)

    def identify(self, number: int) -> Json:
        """The message that identifies a request and acknowledges the finished ones."""
        acknowledged = self.last
        numbers = sorted([it.number for it in self.unfinished.copy()])
        if numbers and numbers[0] == 0:
            # Another thread is about to record its number, which could be any.
            acknowledged = 0
        if len(numbers) > UNFINISHED_MAX:
            acknowledged = min(acknowledged, numbers[UNFINISHED_MAX] - 1)
        unfinished = [it for it in numbers if 0 < it <= acknowledged]
        while unfinished and unfinished[-1] == acknowledged:
            acknowledged = unfinished.pop() - 1
        return {"request": number, "acknowledged": acknowledged, "unfinished": unfinished}
