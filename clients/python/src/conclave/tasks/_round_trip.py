"""Finds what a task's argument or result would lose on its way through JSON.

The value is decoded again, and compared with the original. A conversion to the annotated type, as
of a tuple to a list or a dict to a dataclass, is no damage unless it ignores a key. Where there is
no such type, nothing has asked for a conversion, so the value must come back equal.
"""

import dataclasses
import math
from collections.abc import Callable, Container, Iterator, Mapping, Set
from contextlib import suppress
from datetime import datetime
from typing import Any

from msgspec import inspect as types

_BINARY = bytes | bytearray | memoryview
_ARRAYS = (types.CollectionType, types.TupleType, types.NamedTupleType)
_OBJECTS = (types.DictType, types.TypedDictType, types.DataclassType, types.StructType)
_ANY = types.AnyType()
# Stands for an annotation that msgspec does not know, as of a Pydantic model's field.
_OPAQUE = types.Type()

Encode = Callable[[object], bytes]
Part = tuple[object, object, types.Type]


def damage(sent: object, received: object, kind: types.Type, encode: Encode) -> str | None:
    """The first difference that `kind` did not ask for. It has no values, which may be secret."""
    if _is_same(sent, received):
        return None
    kind = _member(kind, received)
    if found := _own_damage(sent, received, kind):
        return found
    for part in _parts(sent, received, kind, encode):
        if found := damage(*part, encode):
            return found
    return None


def _is_same(sent: object, received: object) -> bool:
    # The comparison may be the program's own, and fail for another type.
    with suppress(Exception):
        if isinstance(sent, datetime) and isinstance(received, datetime):
            # In the hour that a zone repeats or skips, `==` is false for a time of any other zone.
            return not sent - received
        return bool(sent == received)
    return False


def _member(kind: types.Type, received: object) -> types.Type:
    """The member of a union that a value was decoded as, if that has parts."""
    if isinstance(kind, types.Metadata):
        return _member(kind.type, received)
    if isinstance(kind, types.CustomType) and kind.cls is object:
        return _ANY
    if not isinstance(kind, types.UnionType):
        return kind
    shapes = _ARRAYS if isinstance(received, list | tuple | Set) else _OBJECTS
    for member in (_member(it, received) for it in kind.types):
        is_other_struct = isinstance(member, types.StructType) and member.cls is not type(received)
        if member == _ANY or (isinstance(member, shapes) and not is_other_struct):
            return member
    return _OPAQUE


def _own_damage(sent: object, received: object, kind: types.Type) -> str | None:
    """For unequal values. Leaves their parts aside."""
    name, other = type(sent).__name__, type(received).__name__
    if isinstance(sent, _BINARY) and isinstance(received, str):
        return "Expected `str`, got `bytes`"
    if isinstance(sent, str) and isinstance(received, _BINARY):
        return "Expected `bytes`, got `str`"
    if isinstance(sent, float) and not math.isfinite(sent):
        return f"JSON has no {sent}"
    if kind == _ANY and not isinstance(sent, type(received)):
        return f"a value of type {name} arrives as {other}, since no annotation names its type"
    if (ignored := _ignored_key(sent, received, kind)) is not None:
        return f"{name} arrives as {other}, without its field {ignored!r}"
    if (fields := _fields(sent)) and (kept := _fields(received)):
        if missing := [it for it in fields if it not in kept]:
            return f"{name} arrives as {other}, without its field {missing[0]!r}"
        is_subclass = type(sent) is not type(received) and isinstance(sent, type(received))
        return f"{name} arrives as {other}" if is_subclass else None
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        has_merged = isinstance(kind, types.DictType | types.AnyType) and len(sent) > len(received)
        return "two keys of a mapping arrive as one" if has_merged else None
    if isinstance(received, list | tuple | Set):
        return None
    # A number becomes a string if it is a key.
    is_number = isinstance(sent, int | float) and isinstance(received, int | float | str)
    is_changed = type(sent) is type(received) and repr(sent) != repr(received)
    if received is None or is_number or is_changed:
        return f"a value of type {name} arrives changed"
    return None


def _ignored_key(sent: object, received: object, kind: types.Type) -> object:
    """A key for which the receiving TypedDict or class has no field, if there is one."""
    if isinstance(kind, types.DictType | types.AnyType):
        return None
    if isinstance(received, Mapping):
        keys = sent if isinstance(sent, Mapping) else _fields(sent)
        known = received if len(keys) > len(received) else keys
        return next((it for it in keys if it not in known), None)
    if isinstance(sent, Mapping):
        names = _accepted_keys(sent, received, kind)
        return next((it for it in sent if it not in names), None)
    return None


def _accepted_keys(sent: Mapping[Any, Any], received: Any, kind: types.Type) -> Container[object]:
    """The keys from which an instance was built, or all if that is unknown."""
    if isinstance(kind, types.DataclassType | types.StructType):
        return [getattr(kind, "tag_field", None), *(it.encode_name for it in kind.fields)]
    if not hasattr(received, "model_fields_set"):
        return _fields(received) or sent
    # Pydantic has many kinds of aliases, so only the count tells that a key was ignored.
    if received.__pydantic_root_model__ or len(sent) <= len(received.model_fields_set):
        return sent
    return [*received.model_fields_set, *(it.alias for it in type(received).model_fields.values())]


def _parts(sent: Any, received: Any, kind: types.Type, encode: Encode) -> Iterator[Part]:
    """Each part as it was sent and received, with its annotation."""
    if isinstance(received, list | tuple | Set):
        if isinstance(sent, list | tuple | Set):
            yield from _items(sent, received, kind, encode)
    elif isinstance(sent, Mapping) and isinstance(kind, types.DictType | types.AnyType):
        key_kind = kind.key_type if isinstance(kind, types.DictType) else _ANY
        for (key, value), (new_key, new_value) in zip(sent.items(), received.items(), strict=True):
            yield key, new_key, key_kind
            yield value, new_value, _kind_of(kind, key)
    else:
        before, after = (it if isinstance(it, Mapping) else _fields(it) for it in (sent, received))
        # A model has validated its own fields, so they need no conversion.
        is_model = type(sent) is type(received) and hasattr(sent, "model_dump_json")
        for name in (it for it in before if it in after):
            yield before[name], after[name], _ANY if is_model else _kind_of(kind, name)


def _items(sent: Any, received: Any, kind: types.Type, encode: Encode) -> Iterator[Part]:
    if not isinstance(received, Set):
        for index, pair in enumerate(zip(sent, received, strict=False)):
            yield *pair, _kind_of(kind, index)
        return
    # A set has no order, so its items are paired by their JSON. Parsing may respell a scalar.
    by_json = {encode(it): it for it in received}
    for item in sent:
        if (text := encode(item)) in by_json or not isinstance(item, str | int | float):
            yield item, by_json.get(text), _kind_of(kind, 0)


def _kind_of(kind: types.Type, part: Any) -> types.Type:
    """The annotation of the part with this index or name."""
    match kind:
        case types.AnyType():
            return kind
        case types.CollectionType():
            return kind.item_type
        case types.DictType():
            return kind.value_type
        case types.TupleType():
            return kind.item_types[int(part)]
    fields: tuple[types.Field, ...] = getattr(kind, "fields", ())
    for index, field in enumerate(fields):
        if part in (index, field.name):
            return field.type
    return _OPAQUE


def _fields(value: object) -> dict[str, object]:
    """Those of a dataclass, or of a class of msgspec, attrs or Pydantic."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        names = [it.name for it in dataclasses.fields(kind)]
    else:
        names = [it.name for it in getattr(kind, "__attrs_attrs__", ())]
        names += getattr(kind, "__struct_fields__", None) or getattr(kind, "model_fields", ())
    fields = {name: getattr(value, name, None) for name in names}
    for further in ("__pydantic_extra__", "__pydantic_private__"):
        fields |= getattr(value, further, None) or {}
    return fields
