"""The text of a failed attempt. Building it never raises, whatever the exception's class does."""

import traceback
from contextlib import suppress

from ._task_format import UnknownName
from .errors import Permanent

# What the cluster keeps.
BYTES_MAX = 1024
FRAMES_MAX = 3
# Of a longer chain, the first causes and the root are kept.
CAUSES_MAX = 3
CHAIN_MAX = 10_000
_AT, _CUT = "  at ", "..."


def describe(error: BaseException) -> str:
    """The class and the message."""
    try:
        if type(error) in (Permanent, UnknownName) and str(error):
            return str(error)
        return f"{type(error).__name__}: {error}"
    except BaseException:
        return type(error).__name__


def explain(error: BaseException) -> str:
    """Like `describe`, with further lines for where it was raised and for its causes."""
    try:
        # It is raised on purpose, and programs compare its text.
        is_verdict = isinstance(error, Permanent | UnknownName) and error.__cause__ is None
        further = [] if is_verdict else _origin(error, FRAMES_MAX)
        return _fit([describe(error), *further], BYTES_MAX)
    except BaseException:
        return "the error cannot be described"


def origin(error: BaseException, size: int) -> str:
    """Only the further lines of `explain`, with one frame each, in at most `size` bytes."""
    return _fit(_origin(error, 1), size)


def _origin(error: BaseException, frames: int) -> list[str]:
    lines = _places(error, frames)
    with suppress(BaseException):
        for cause in _causes(error):
            lines += [f"caused by: {describe(cause)}", *_places(cause, 1)]
    return lines


def _places(error: BaseException, count: int) -> list[str]:
    """The innermost frames, except for this package's, which would displace the program's."""
    places = []
    with suppress(BaseException):
        for frame, line in traceback.walk_tb(error.__traceback__):
            if not str(frame.f_globals.get("__name__")).startswith(f"{__package__}."):
                places.append((frame.f_code, line))
    return [f"{_AT}{it.co_filename}:{line} in {it.co_name}" for it, line in places[::-1][:count]]


def _causes(error: BaseException) -> list[BaseException]:
    chain, cause = {id(error): error}, _cause(error)
    while cause is not None and id(cause) not in chain and len(chain) < CHAIN_MAX:
        chain[id(cause)], cause = cause, _cause(cause)
    causes = list(chain.values())[1:]
    del causes[CAUSES_MAX - 1 : -1]
    return causes


def _cause(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        return error.exceptions[0]
    if error.__cause__ is None and not error.__suppress_context__:
        return error.__context__
    return error.__cause__


def _fit(lines: list[str], limit: int) -> str:
    """Shortens the longest lines, so that none can push out another."""
    encoded = [line[: 4 * BYTES_MAX].encode(errors="replace") for line in lines]
    room = share = limit - (len(lines) - 1)
    for done, size in enumerate(sorted(map(len, encoded))):
        if size > (share := room // (len(lines) - done)):
            break
        room -= size
    return "\n".join(_shorten(line, share) for line in encoded)


def _shorten(line: bytes, size: int) -> str:
    if len(line) <= size:
        return line.decode()
    if line.startswith(_AT.encode()):
        # The end of a path tells more than its start.
        return _AT + _CUT + line[len(_AT + _CUT) - size :].decode(errors="ignore")
    return line[: size - len(_CUT)].decode(errors="ignore") + _CUT
