"""Finds what a task's argument would silently lose on its way to the worker.

A conversion to the annotated type, as of a tuple to a list or a dict to a dataclass, is no loss.
"""

import dataclasses
import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec
import msgspec.inspect

_BINARY = bytes | bytearray | memoryview
_SCALAR = str | int | float | Decimal | _BINARY


class Loss(NamedTuple):
    text: str
    may_be_meant: bool
    """Whether the program's own types cause it, as by a validator or an excluded field."""


def losses(sent: object, received: object) -> Iterator[Loss]:
    """Each difference that the annotation did not ask for."""
    if _is_same(sent, received):
        return
    if isinstance(sent, _SCALAR):
        yield from _scalar_losses(sent, received)
    elif isinstance(sent, list | tuple) and isinstance(received, list | tuple):
        for pair in zip(sent, received, strict=False):
            yield from losses(*pair)
    elif isinstance(sent, Mapping) and isinstance(received, Mapping):
        for pair in _values(sent, received):
            yield from losses(*pair)
    elif (fields := _fields(sent)) and (kept := _fields(received)):
        for name in fields:
            if name in kept:
                yield from losses(getattr(sent, name, None), getattr(received, name, None))
            elif isinstance(sent, type(received)):
                yield Loss(f"{type(sent).__name__} arrives without its field {name!r}", True)


def is_typed(kind: object) -> bool:
    """Whether all parts of a value have a type. Any others are known to arrive as plain JSON."""
    pending: list[Any] = [msgspec.inspect.type_info(kind)]
    seen = set()
    while pending:
        if isinstance(node := pending.pop(), msgspec.inspect.AnyType):
            return False
        if isinstance(node, tuple):
            pending += node
        elif isinstance(node, msgspec.Struct) and id(node) not in seen:
            seen.add(id(node))
            pending += [getattr(node, name) for name in node.__struct_fields__]
    return True


def _is_same(sent: object, received: object) -> bool:
    # The comparison may be the program's own, and fail for another type.
    with suppress(Exception):
        return bool(sent == received)
    return False


def _values(sent: Mapping[Any, Any], received: Mapping[Any, Any]) -> Iterable[tuple[Any, Any]]:
    """A TypedDict may reorder or drop keys, while other mappings may convert them."""
    if common := [key for key in sent if key in received]:
        return [(sent[key], received[key]) for key in common]
    return zip(sent.values(), received.values(), strict=True) if len(sent) == len(received) else ()


def _scalar_losses(sent: object, received: object) -> Iterator[Loss]:
    if isinstance(sent, _BINARY) and isinstance(received, str):
        yield Loss("Expected `str`, got `bytes`", False)
    elif isinstance(sent, str) and isinstance(received, _BINARY):
        yield Loss("Expected `bytes`, got `str`", False)
    elif isinstance(sent, float) and not math.isfinite(sent) and received is None:
        yield Loss(f"JSON has no {sent}", False)
    elif received is None or (type(received) is type(sent) and repr(received) != repr(sent)):
        # Not the values, which may be secret.
        yield Loss(f"a value of type {type(sent).__name__} arrives changed", True)


def _fields(value: object) -> list[str]:
    if dataclasses.is_dataclass(value):
        return [it.name for it in dataclasses.fields(value)]
    kind = type(value)
    return list(getattr(kind, "__struct_fields__", None) or getattr(kind, "model_fields", ()))
