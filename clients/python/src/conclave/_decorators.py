"""Wraps functions so that each call runs in a `with` block."""

import functools
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., object])


def within(manager: AbstractContextManager[object], function: Function) -> Function:
    _check_function(function)

    @functools.wraps(function)
    def call(*args: object, **kwargs: object) -> object:
        with manager:
            return _finished(function, function(*args, **kwargs))

    return cast(Function, call)


def within_async(manager: AbstractAsyncContextManager[object], function: Function) -> Function:
    _check_function(function)
    if not inspect.iscoroutinefunction(function):
        raise TypeError("a lock of conclave.aio decorates only `async def` functions")

    @functools.wraps(function)
    async def call(*args: Any, **kwargs: Any) -> object:
        async with manager:
            return _finished(function, await function(*args, **kwargs))

    return cast(Function, call)


def _check_function(function: object) -> None:
    if not callable(function) or isinstance(function, type | staticmethod):
        raise TypeError(f"a lock decorates functions, not {function!r}")
    if hasattr(function, "enqueue") or hasattr(function, "apply_async"):
        raise TypeError("a worker would run this task without the lock; swap the two decorators")
    if _is_generator(function):
        raise TypeError("a lock cannot decorate a generator; use a `with` block inside it")


def _is_generator(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _finished(function: Callable[..., object], result: object) -> object:
    """Rejects a result whose work would run after the release, as other decorators can cause."""
    if inspect.iscoroutine(result):
        result.close()
        kind = "coroutine"
    elif inspect.isgenerator(result) or inspect.isasyncgen(result):
        kind = "generator"
    elif _is_manager(result) and _is_generator(inspect.unwrap(function)):
        kind = "context manager"
    else:
        return result
    raise TypeError(
        f"the decorated function returned a {kind}, which would run without the lock; "
        "use a `with` block inside it"
    )


def _is_manager(value: object) -> bool:
    return isinstance(value, AbstractContextManager | AbstractAsyncContextManager)
