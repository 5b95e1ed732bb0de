"""What a failed attempt records, and what handlers share."""

import decimal
import logging
import threading
from collections.abc import Callable

import pytest
from harness import until, working

from conclave import Client, Job, Permanent
from conclave._error_text import explain


class Garbled(Exception):
    def __str__(self) -> str:
        raise SystemExit


def raised(error: BaseException, cause: BaseException | None = None) -> BaseException:
    try:
        raise error from cause
    except BaseException:
        return error


def error_of(client: Client, name: str, handler: Callable[[Job], object]) -> str:
    queue = client.queue(name)
    queue.put("x", attempts=1)
    with working(queue, handler):
        until(lambda: queue.stats().dead)
    return queue.find()[0].error


def test_a_failure_records_its_place_and_causes(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(_: Job) -> None:
        raise RuntimeError("é\ud800" * 5000) from raised(OSError("x" * 5000), raised(KeyError(7)))

    # pytest cannot report a lone surrogate.
    caplog.set_level(logging.ERROR, "conclave")
    text = error_of(client, name, handle)
    first, place, middle, _, root, root_place = text.split("\n")
    assert first.startswith("RuntimeError: é?é?") and middle.startswith("caused by: OSError: xx")
    assert place.startswith("  at ") and place.endswith(" in handle")
    assert f"test_handlers.py:{handle.__code__.co_firstlineno + 1} " in place
    assert root == "caused by: KeyError: 7" and root_place.endswith(" in raised")
    assert 1000 < len(text.encode()) <= 1024


def test_a_failure_is_recorded_although_its_text_and_the_log_fail(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def handle(_: Job) -> None:
        raise Garbled from Garbled()

    def exit_on_failures(record: logging.LogRecord) -> bool:
        if record.exc_info:
            raise SystemExit
        return True

    monkeypatch.setattr(logging.getLogger("conclave"), "filters", [exit_on_failures])
    assert error_of(client, name, handle).split("\n")[::2] == ["Garbled", "caused by: Garbled"]


def test_chains_of_causes_end_with_their_root() -> None:
    errors = [ValueError(number) for number in range(2000)]
    for error, cause in zip(errors, errors[1:] + errors[:1], strict=True):
        error.__context__ = cause
    texts = [line.removeprefix("caused by: ") for line in explain(errors[0]).split("\n")]
    assert texts == [f"ValueError: {number}" for number in (0, 1, 2, 1999)]
    assert explain(ExceptionGroup("tasks", [KeyError(7)])).endswith("caused by: KeyError: 7")


def test_a_permanent_failure_without_a_cause_is_only_its_message() -> None:
    error = raised(Permanent("why"))
    error.__context__, error.__suppress_context__ = KeyError(7), False
    assert explain(error) == "why"
    first, place, cause = explain(raised(Permanent("why"), KeyError(7))).split("\n")
    assert (first, place[:5], cause) == ("why", "  at ", "caused by: KeyError: 7")


def test_a_thread_keeps_what_a_handler_has_set_up_once(client: Client, name: str) -> None:
    thread, precisions = threading.local(), []

    def handle(_: Job) -> None:
        if not vars(thread):
            thread.is_set_up, decimal.getcontext().prec = True, 5
        precisions.append(decimal.getcontext().prec)

    for body in ("a", "b"):
        client.queue(name).put(body)
    with working(client.queue(name), handle):
        until(lambda: len(precisions) == 2)
    assert precisions == [5, 5]
