"""A task gets the arguments that were passed, and its caller the value that it returned."""

import enum
import math
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from conclave import JobFailed
from conclave.tasks import App
from conclave.testing import Cluster


class Color(enum.Enum):
    RED = "red"


@dataclass(frozen=True)
class Payment:
    cents: Decimal


@dataclass(frozen=True)
class Refund(Payment):
    reason: str


@dataclass(frozen=True)
class Chargeback(Payment):
    pass


@dataclass
class Envelope:
    ids: list[int]
    content: Any


@dataclass
class Stamped:
    stamp: str = ""

    def __post_init__(self) -> None:
        self.stamp = uuid4().hex


class Order(pydantic.BaseModel):
    coupon: str = pydantic.Field("", exclude=True)
    extra: dict[str, Any] = {}


class Row(TypedDict):
    id: UUID
    value: Any


class Net(TypedDict):
    net: int


@dataclass
class Gross:
    net: int
    vat: int


class Pair(NamedTuple):
    id: UUID
    value: Any


class Cat(msgspec.Struct, tag=True):
    value: UUID


class Dog(msgspec.Struct, tag=True):
    value: Any


class Line(msgspec.Struct, rename="camel"):
    net_cents: int = 0


class Invoice(pydantic.BaseModel):
    due_days: int = pydantic.Field(0, alias="dueDays")
    payment: Payment | None = None


ID = UUID(int=1)
UNTYPED = "since no annotation names its type"


def echoing(kind: object, app: App | None = None, **options: Any) -> Any:
    def echo(value: Any) -> None: ...

    echo.__annotations__["value"] = kind
    return (app or App(queue="q")).task(**options)(echo)


@pytest.mark.parametrize(
    ("kind", "value", "message"),
    [
        (list[float | None], [1.5, math.nan], "JSON has no nan"),
        (dict[str, float | None], {"a": -math.inf}, "JSON has no -inf"),
        (set[float | None], {math.inf}, "JSON has no inf"),
        (dict[int, list[str]], {1: [b"ann"]}, "Expected `str`, got `bytes`"),
        (str, bytearray(b"ann"), "Expected `str`, got `bytes`"),
        (bytes, "abcd", "Expected `bytes`, got `str`"),
        (float, 2**53 + 1, "int arrives changed"),
        (Payment, Refund(Decimal(1), "late"), "Refund arrives as Payment, without its field"),
        (list[Payment] | None, [Chargeback(Decimal(1))], "Chargeback arrives as Payment"),
        (frozenset[Payment], {Refund(Decimal(1), "late")}, "Refund arrives changed"),
        (Stamped, Stamped(), "str arrives changed"),
        (Order, Order(coupon="free"), "str arrives changed"),
        (Order, Order(coupon="", extra={"id": ID}), "UUID arrives as str"),
        (dict[str, int], {7: 100}, "int arrives changed"),
        (Any, {7: 100}, f"int arrives as str, {UNTYPED}"),
        (Any, [(1, 2)], f"tuple arrives as list, {UNTYPED}"),
        (object, {1, 2}, "set"),
        (dict, {"total": Decimal("9.50")}, "Decimal arrives as str"),
        (dict, {1: "a", "1": "b"}, "two keys"),
        (dict, Payment(Decimal(1)), "Decimal arrives as str"),
        (list, [datetime(2030, 1, 1, tzinfo=UTC)], "datetime arrives as str"),
        (Annotated[dict[str, Any], msgspec.Meta(max_length=9)], {"a": {1}}, "set arrives as list"),
        (Envelope, Envelope([], Payment(Decimal(1))), "Payment arrives as dict"),
        (Envelope, {"ids": [], "content": Color.RED}, "Color arrives as str"),
        (Row, {"id": ID, "value": ID}, "UUID arrives as str"),
        (Pair, Pair(ID, ID), "UUID arrives as str"),
        (Cat | Dog, Dog(ID), "UUID arrives as str"),
        (Row, {"id": ID, "value": 1, "vat": 19}, "without its field 'vat'"),
        (list[Row] | None, [{"vat": 19, "id": ID, "value": 1}], "without its field 'vat'"),
        (Payment, {"cents": 1, "vta": 19}, "dict arrives as Payment, without its field 'vta'"),
        (Line, {"net_cents": 1}, "without its field 'net_cents'"),
        (Invoice, {"due_days": 1}, "without its field 'due_days'"),
        (Invoice, {"dueDays": 1, "vta": 19}, "without its field 'vta'"),
        (Invoice, {"payment": {"cents": 1, "vta": 19}}, "without its field 'vta'"),
        (Net, Gross(100, 19), "Gross arrives as dict, without its field 'vat'"),
    ],
)
def test_an_argument_that_would_change_is_rejected(
    kind: object, value: object, message: str
) -> None:
    with pytest.raises(TypeError, match=f"task 'echo': argument 'value'.*{message}"):
        echoing(kind).job(value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (list[int], (1, 2)),
        (list[int], {1, 2}),
        (set[UUID], [ID.hex, str(ID)]),
        (float, 1),
        (Payment, {"cents": "0.1"}),
        (Payment | None, {"cents": 1}),
        (Order, {"extra": {"a": [1]}}),
        (dict[UUID, Path], {str(ID): "a"}),
        (str, ID),
        (Decimal, 0.1),
        (Decimal, Decimal("NaN")),
        (Envelope, Envelope((1, 2), {"a": [1.5, None]})),  # type: ignore[arg-type]
        (list[dict[str, Any]], ({"a": 1},)),
        (Any, OrderedDict(a=2**70)),
        (Row, {"value": 1, "id": str(ID)}),
        (Pair, (str(ID), 1)),
        (Cat | Dog, Cat(str(ID))),  # type: ignore[arg-type]
        (Cat | Dog, {"type": "Cat", "value": ID}),
        (Line, {"netCents": 1}),
        (Invoice, {"dueDays": 1, "payment": {"cents": 1}}),
        (pydantic.RootModel[dict[str, int]], {"a": 1, "b": 2}),
        (None, None),
    ],
)
def test_an_argument_may_be_converted_to_its_annotation(kind: object, value: object) -> None:
    echoing(kind).job(value)


def test_a_task_or_an_app_can_opt_out() -> None:
    lax, value = App(queue="q", strict=False), {7: math.nan}
    echoing(dict, strict=False).job(value)
    echoing(dict, lax).job(value)
    with pytest.raises(TypeError, match="strict=False"):
        echoing(dict, lax, strict=True, name="strict").job(value)


def test_a_result_that_would_change_is_dropped(cluster: Cluster, name: str) -> None:
    app = App(cluster.endpoints, queue=name)

    @app.task
    def refund() -> Payment:
        return Refund(Decimal(1), "late")

    @app.task(strict=False)
    def prices() -> Any:
        return {7: 100}

    @app.task
    def line() -> Net:
        return {"net": 100, "vat": 19}  # type: ignore[typeddict-unknown-key]

    dropped, changed = (refund.enqueue(), line.enqueue()), prices.enqueue()
    app.work(drain=True)
    for result in dropped:
        with pytest.raises(JobFailed, match="its result was dropped"):
            result.get(0)
    assert changed.get(0) == {"7": 100}
    app.close()


@pytest.mark.parametrize("fold", [0, 1])
def test_a_time_in_the_hour_that_its_zone_repeats_is_accepted(fold: int) -> None:
    time = datetime(2030, 10, 27, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
    echoing(datetime).job(time)
    echoing(list[datetime]).job([time])
