"""Converts a function's arguments and result to and from JSON, by their annotations."""

import functools
import inspect
import json
import math
import os
import sys
import typing
from collections.abc import Callable, Mapping
from contextlib import suppress
from inspect import Parameter
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any

import msgspec
import msgspec.inspect

from .._task_format import Call, check_size
from ._round_trip import damage

Decoder = msgspec.json.Decoder[Any]
# What msgspec raises for a value that does not fit.
_MISFITS = (TypeError, ValueError, OverflowError, RecursionError, NotImplementedError)


class Codec:
    """All methods raise `TypeError` if a value or an annotation does not fit."""

    def __init__(self, name: str, function: Callable[..., object], strict: bool) -> None:
        self._name, self._signature, self._strict = name, _signature(function), strict
        self._globals = getattr(inspect.unwrap(function), "__globals__", {})
        self._keywords: str | None = None
        self._positional: list[str] = []
        for parameter in self._signature.parameters.values():
            if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL):
                raise self._error(f"arguments travel by name, so {parameter} cannot be passed")
            if parameter.kind is Parameter.VAR_KEYWORD:
                self._keywords = parameter.name
            elif parameter.kind is Parameter.POSITIONAL_OR_KEYWORD:
                self._positional.append(parameter.name)

    def check(self) -> None:
        """Resolves the parameters' annotations, which may name classes that are defined later."""
        _ = self._decoders

    def bind(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, object]:
        """The arguments by name, without defaults."""
        if not kwargs and len(args) == len(self._positional) == len(self._signature.parameters):
            # `Signature.bind` would be the largest part of encoding a call.
            return dict(zip(self._positional, args, strict=True))
        try:
            named = dict(self._signature.bind(*args, **kwargs).arguments)
        except TypeError as error:
            raise self._error(str(error)) from None
        extra = named.pop(self._keywords, {}) if self._keywords else {}
        return named | extra

    def encode_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        """The job's body. Rejects what a worker with the same code would reject."""
        named = self.bind(args, kwargs)
        encoded = {name: self._encode(name, value) for name, value in named.items()}
        for name, value in encoded.items():
            self._check_round_trip(name, named[name], self._decode(name, value))
        return check_size(self._name, _encoder.encode(Call(self._name, encoded)))

    def unknown_argument(self, call: Call) -> str | None:
        """The name of an argument for which the function has no parameter, if there is one."""
        if self._keywords:
            return None
        return next((it for it in call.args or () if it not in self._signature.parameters), None)

    def decode_arguments(self, call: Call) -> dict[str, object]:
        named = call.args or {}
        self.bind((), named)
        return {name: self._decode(name, value) for name, value in named.items()}

    def encode_result(self, value: object) -> bytes:
        try:
            result = _encoder.encode(value)
        except _MISFITS as error:
            raise self._error(f"the result cannot be encoded: {error}") from None
        if self._strict and value is not None:
            try:
                received = self.decode_result(result)
            except TypeError:
                # Whoever reads it gets this error.
                return result
            self._check_damage("the result", value, received, self._result_decoder)
        return result

    def decode_result(self, result: bytes) -> Any:
        decoder = self._result_decoder
        try:
            return decoder.decode(result)
        except _MISFITS as error:
            raise self._error(f"the result does not fit the return type: {error}") from None

    def _encode(self, name: str, value: object) -> msgspec.Raw:
        if isinstance(value, float) and not math.isfinite(value):
            raise self._error(f"argument {name!r}: JSON has no {value}")
        if self._decoder(name).type is Any:
            # Without a type, a date or an object would arrive as a string or a dict.
            try:
                _plain_encoder.encode(value)
            except _MISFITS as error:
                raise self._error(
                    f"argument {name!r} is not JSON, and has no type: {error}"
                ) from None
        try:
            return msgspec.Raw(_encoder.encode(value))
        except _MISFITS as error:
            raise self._error(f"argument {name!r}: {error}") from None

    def _decode(self, name: str, value: msgspec.Raw) -> object:
        decoder = self._decoder(name)
        try:
            return decoder.decode(value)
        except _MISFITS as error:
            raise self._error(f"argument {name!r}: {error}") from None

    def _check_round_trip(self, name: str, sent: object, received: object) -> None:
        if isinstance(sent, bytes) and isinstance(received, str):
            raise self._error(f"argument {name!r}: Expected `str`, got `bytes`")
        if self._strict:
            self._check_damage(f"argument {name!r}", sent, received, self._decoder(name))

    def _check_damage(self, subject: str, sent: object, received: object, decoder: Decoder) -> None:
        found = None
        # A value that can travel must not fail here, where the program's own properties run.
        with suppress(Exception):
            found = damage(sent, received, _kind(decoder), _encoder.encode)
        if found:
            advice = "change the value or its annotation, or accept that with task(strict=False)"
            raise self._error(f"{subject}: {found}; {advice}")

    def _decoder(self, name: str) -> Decoder:
        return self._decoders.get(name) or self._decoders[self._keywords or name]

    @functools.cached_property
    def _decoders(self) -> dict[str, Decoder]:
        return {
            name: self._decoder_for(f"parameter {name!r}", it.annotation, it.default is None)
            for name, it in self._signature.parameters.items()
        }

    @functools.cached_property
    def _result_decoder(self) -> Decoder:
        return self._decoder_for("the result", self._signature.return_annotation, False)

    def _decoder_for(self, subject: str, annotation: object, allows_none: bool) -> Decoder:
        if annotation is Parameter.empty:
            return msgspec.json.Decoder()
        try:
            annotated = SimpleNamespace(__annotations__={"it": annotation})
            kind = typing.get_type_hints(annotated, self._globals, include_extras=True)["it"]
            if allows_none and kind is not Any:
                kind = typing.Optional[kind]  # noqa: UP045 - not every annotation supports `|`
            return msgspec.json.Decoder(kind, dec_hook=_decode_other)
        except NameError as error:
            cause = f"{error}; import it at the top of the module, not under TYPE_CHECKING"
        except (TypeError, AttributeError) as error:
            cause = str(error)
        raise self._error(f"the type of {subject} cannot be used: {cause}")

    def _error(self, cause: str) -> TypeError:
        return TypeError(f"task {self._name!r}: {cause}")


def _signature(function: Callable[..., object]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def _encode_other(value: Any) -> object:
    if hasattr(value, "model_dump_json"):
        text = value.model_dump_json(by_alias=True, round_trip=True)
        if '"**********"' in text and value.model_validate_json(text) != value:
            raise TypeError(f"Pydantic would mask a secret of {type(value).__name__}")
        return msgspec.Raw(text)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    # Subclasses, such as a template engine's strings or NumPy's floats.
    if isinstance(value, str):
        return "".join(value)
    if isinstance(value, int | float):
        return int(value) if isinstance(value, int) else float(value)
    raise TypeError(f"{type(value).__name__} cannot travel as JSON; pass an ID or a dataclass")


def _decode_other(kind: Any, value: object) -> object:
    if hasattr(kind, "model_validate_json"):
        return kind.model_validate_json(_encoder.encode(value))
    if isinstance(kind, type) and issubclass(kind, PurePath) and isinstance(value, str):
        return kind(value)
    # msgspec checks that it is an instance.
    return value


@functools.lru_cache(maxsize=1024)
def _kind(decoder: Decoder) -> msgspec.inspect.Type:
    return msgspec.inspect.type_info(decoder.type)


_plain_encoder = json.JSONEncoder(allow_nan=False)
_encoder = msgspec.json.Encoder(enc_hook=_encode_other)
