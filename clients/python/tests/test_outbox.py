"""What `conclave.postgres` rejects before any SQL. postgres/tests has the tests with a database."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from freezegun import freeze_time

from conclave import Client, InvalidArgument, Job, NewJob
from conclave.postgres import enqueue, enqueue_arguments
from conclave.testing import drain

PARENT = f"00-{1:032x}-{2:016x}-01"
CENTURY = 3_155_760_000
REJECTED: list[tuple[dict[str, Any], str]] = [
    ({"batch": "b"}, "does not support batch"),
    ({"after": "b", "even_if_failed": True}, "does not support after and even_if_failed"),
    ({"body": b"\xff"}, "the body is binary"),
    ({"body": "a\0"}, "the body has a NUL"),
    ({"body": "é" * (1 << 19) + "x"}, "the body must have at most 1,048,576 bytes"),
    ({"queue": ""}, "empty or reserved"),
    ({"queue": "conclave-relay/x"}, "empty or reserved"),
    ({"queue": "_conclave"}, "empty or reserved"),
    ({"queue": "a\0"}, "the queue's name has a NUL"),
    ({"group": 0}, "group must be a string, not int"),
    ({"group": "\ud800"}, "the group has a lone surrogate"),
    ({"key": "é" * 513}, "the key must have at most 1,024 bytes"),
    ({"headers": {"a\0": ""}}, "a header has a NUL"),
    ({"headers": {"a": None}}, "a header must be a string"),
    ({"headers": {"a": "x" * 16_339}}, "the headers together must have at most 16,339"),
    ({"headers": {"outbox-id": "x"}}, "the header outbox-id is the relay's"),
    ({"priority": 2**31}, "priority must be an integer"),
    ({"priority": True}, "priority must be an integer"),
    ({"attempts": 2**31}, "attempts must be an integer from 0"),
    ({"replace": True}, "replace needs a key"),
    ({"replace": "yes", "key": "k"}, "replace must be True or False"),
    ({"delay": 1, "due": datetime(2100, 1, 1, tzinfo=UTC)}, "delay and due exclude each other"),
    ({"due": datetime.max.replace(tzinfo=UTC)}, "before the year 10000"),
    ({"keep_key": CENTURY + 1, "key": "k"}, "keep_key must be at most 100 years"),
    ({"keep_result": CENTURY + 1}, "keep_result must be at most 100 years"),
    ({"attempt_timeout": CENTURY + 1}, "attempt_timeout must be at most 100 years"),
]


class Unusable:
    def commit(self) -> None: ...

    def cursor(self) -> None:
        pytest.fail("it ran SQL")


def test_a_job_that_the_outbox_cannot_hold_is_rejected_with_the_reason() -> None:
    for fields, reason in REJECTED:
        job: dict[str, Any] = {"queue": "q", "body": ""} | fields
        with pytest.raises(InvalidArgument, match=reason):
            enqueue(Unusable(), NewJob(**job))


def test_arguments_of_the_wrong_type() -> None:
    wrong: Any = "no"
    with pytest.raises(TypeError, match="must be a NewJob"):
        enqueue(Unusable(), wrong)
    with pytest.raises(TypeError, match="ordered must be"):
        enqueue(Unusable(), NewJob("q", ""), ordered=wrong)


def test_a_delay_ignores_a_patched_clock() -> None:
    before = datetime.now(UTC)
    with freeze_time("2001-01-01"):
        *_, options = enqueue_arguments(NewJob("q", "", delay=60))
    assert datetime.fromisoformat(json.loads(options)["at"]) > before


def test_a_handlers_trace_is_passed_on_as_far_as_it_fits(client: Client, name: str) -> None:
    seen = []

    def handle(job: Job) -> None:
        *_, options = enqueue_arguments(NewJob("q", "", headers={"a": "x" * int(job.body)}))
        seen.append(sorted(json.loads(options)["headers"]))

    queue = client.queue(name)
    for size, state in (0, "a=b"), (0, "a=\0"), (16_272, "a=b"), (16_273, "a=b"):
        queue.put(str(size), headers={"traceparent": PARENT, "tracestate": state})
    assert drain(queue, handle).errors == []
    whole = ["a", "traceparent", "tracestate"]
    assert seen == [whole, whole[:2], whole[:2], whole[:1]]
