"""Enqueues Django's tasks, and reads their results."""

import functools
import hmac
import json
import re
import secrets
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone
from django.utils.connection import ConnectionProxy

from .. import postgres
from .._app_links import app_client
from .._blocking import Client
from .._handlers import BlockingHandlers, Handlers, ThreadHandlers
from .._job_state import time_of
from .._jobs import JobOptions, NewJob
from .._lost_blocks import check_writable
from .._serving import Workload
from .._settings import resolve
from .._task_format import KEEP_RESULT, check_size
from .._wire import Json, decode, millis, require
from ..errors import Error, InvalidArgument
from . import _commits, _outbox_ids, _records
from ._framework import BaseTaskBackend, Task, TaskResultDoesNotExist, TaskResultStatus, signals
from ._outbox_ids import NO_NUMBER, SECRET_BYTES
from ._records import Result
from ._running import run_job, run_task

# How often a task runs again, beyond its attempts, because its worker was lost.
LOST_ATTEMPTS = 4

# Django creates a backend for each thread and each asynchronous request.
_clients: dict[str, Client] = {}


class Backend(BaseTaskBackend):
    """Runs tasks as Conclave's jobs.

    Its `OPTIONS` are `attempts` (1), `attempt_timeout` (none), `keep_result` (an hour),
    `queue_prefix` (none) and `database` (none), and the arguments of `conclave.connect`.

    Inside `atomic`, a task is enqueued at the commit. `database` names a PostgreSQL database of
    `DATABASES`. A task is then enqueued in that database's current transaction instead, as by
    `conclave.postgres.enqueue`, and so survives a crash after the commit.
    """

    supports_defer = supports_priority = supports_async_task = supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        options: Any = {name.lower(): value for name, value in self.options.items()}
        try:
            for name in ("keep_result", "attempt_timeout", "ttl", "timeout"):
                if not isinstance(options.get(name, 0), int | float | timedelta):
                    raise TypeError(f"{name} must be a number of seconds or a timedelta")
            self.queue_prefix: str = options.pop("queue_prefix", "")
            self.attempts: int = options.pop("attempts", 1)
            self._keep_result = options.pop("keep_result", KEEP_RESULT)
            self._attempt_timeout = options.pop("attempt_timeout", 0)
            self._outbox = _connection(options.pop("database", None))
            millis(self._keep_result), millis(self._attempt_timeout)
            if not isinstance(self.attempts, int) or self.attempts < 1:
                raise TypeError("attempts must be a positive number")
            if (key := repr(sorted(options.items()))) not in _clients:
                resolve(endpoints := options.pop("endpoints", None), options)
                _clients.setdefault(key, app_client(endpoints, options))
        except (TypeError, InvalidArgument) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]['OPTIONS']: {error}") from None
        self.client = _clients[key]
        """The process's client for these options, for locks and everything else."""

    def enqueue(self, task: "Task[..., Any]", args: Any, kwargs: Any) -> Result:
        self.validate_task(task)
        if self._outbox is None:
            _commits.check_commits_are_seen()
        result = _records.new_result(task, args, kwargs, self.alias)
        result.update(enqueued_at=timezone.now())
        queue, options = self.queue_prefix + task.queue_name, self._job_options(task)
        if self._outbox is None and not _commits.in_transaction():
            secret = secrets.token_hex(SECRET_BYTES)
            number = self.client.queue(queue).put(_body(result, secret), **options)
        else:
            secret = options["key"] = _outbox_ids.new_secret(queue)
            number, job = NO_NUMBER, NewJob(queue, _body(result, secret), **options)
            if self._outbox is None:
                self._put_at_commit(queue, job, secret)
            else:
                postgres.enqueue(self._outbox, job)
        result.update(id=_records.result_id(number, secret))
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Result:
        """Also raises `TaskResultDoesNotExist` if the job was cancelled, or its result expired.

        For a task that was enqueued in a transaction, it raises `TaskResultUnavailable` while there
        is no job, whatever the cause. A finished one is found only if it finished after the
        cluster's switch to 0.1.7.
        """
        info = self._job_of(result_id := str(result_id))
        if info is None or info["cancelled"]:
            raise TaskResultDoesNotExist(result_id)
        try:
            result = self._decode(info)
        except (LookupError, ValueError, TypeError) as error:
            raise TaskResultDoesNotExist(result_id) from error
        if not hmac.compare_digest(result.id.encode(), result_id.encode()):
            raise TaskResultDoesNotExist(result_id)
        return result

    def _workload(self, queues: Sequence[str] | None, keeps_connections: bool = False) -> Workload:
        names = [self.queue_prefix + it for it in queues or sorted(self.queues)]

        def handlers(blocking: BlockingHandlers) -> Handlers:
            if blocking is ThreadHandlers:
                return blocking(functools.partial(run_job, self, keeps_connections))
            # Closing the connections of a test's own thread would end its transaction.
            return blocking(functools.partial(run_task, self))

        put_pending = (
            None
            if self._outbox is not None
            else functools.partial(_commits.put_pending, self.alias)
        )
        return Workload(
            self.client._inner, names, handlers, outbox=self._outbox, put_pending=put_pending
        )

    def _put_at_commit(self, queue: str, job: NewJob, secret: str) -> None:
        def put() -> None:
            submitted = self.client.queue(queue)._inner._submit_blocking(
                job, None, key_is_unique=True
            )
            _outbox_ids.note_job(self.client, secret, submitted.number)

        # The block of a lock may end before the transaction does.
        check_writable(self.client._inner._engine.settings)
        _commits.put_at_commit(self.alias, put)

    def _job_options(self, task: "Task[..., Any]") -> JobOptions:
        options = JobOptions(
            priority=int(task.priority),
            attempts=self.attempts + LOST_ATTEMPTS,
            attempt_timeout=self._attempt_timeout,
            keep_result=self._keep_result,
        )
        if (due := task.run_after) and due.year > 1970:
            # Without USE_TZ, Django's times are those of the current zone.
            options["due"] = timezone.make_aware(due) if timezone.is_naive(due) else due
        return options

    def _job_of(self, result_id: str) -> Json | None:
        if numbered := re.fullmatch(r"([1-9][0-9]{0,17})(-[0-9a-f]+)?", result_id):
            return self._show(int(numbered[1]))
        if from_outbox := re.fullmatch(rf"{NO_NUMBER}-([0-9a-f]+)", result_id):
            return self._job_from_outbox(from_outbox[1])
        return None

    def _job_from_outbox(self, secret: str) -> Json | None:
        if not self.queues:
            raise ImproperlyConfigured(
                f"TASKS[{self.alias!r}] needs a list of QUEUES for the result of a task that was "
                "enqueued in a transaction"
            )
        queues = _outbox_ids.queues_of(secret, [self.queue_prefix + it for it in self.queues])
        return _outbox_ids.find_job(self.client, queues, secret, self._show) if queues else None

    def _show(self, number: int) -> Json | None:
        engine = self.client._inner._engine
        try:
            jobs = engine.direct.run(engine.call("/v1/queue/show", {"number": number}))["jobs"]
        except Error as error:
            # Another application's job is none of this one's results.
            if error.reason not in ("NOT_FOUND", "PERMISSION_DENIED"):
                raise
            return None
        return require(jobs[0], "started_ms") if jobs else None

    def _decode(self, info: Json) -> Result:
        status, attempts = info["status"], info["attempts"]
        record = json.loads(decode(info["result"] if status == "DONE" else info["job"]["body"]))
        result = self._decode_call(record, int(info["number"]), info["job"]["queue"])
        if status == "DONE":
            _records.decode_success(result, record)
        elif status == "DEAD" or (attempts and info["error"]):
            _records.decode_failure(result, info["error"], attempts, status == "DEAD")
        if status == "CLAIMED":
            session = f"{int(info['session_id']):x}"
            result.record_attempt(attempts, session, time_of(info, "started_ms"))
            result.update(status=TaskResultStatus.RUNNING)
        return result

    def _decode_call(self, call: object, number: int, queue: str) -> Result:
        """Raises `LookupError` for an unknown task, and `ValueError` for anything but a call."""
        name = queue.removeprefix(self.queue_prefix)
        if not queue.startswith(self.queue_prefix) or (self.queues and name not in self.queues):
            raise ValueError(f"{queue!r} is not a queue of this backend")
        return _records.decode_call(call, number, name, self.alias)


def _connection(database: object) -> object | None:
    """Stands for the database's connection in whichever thread uses it."""
    if database is None:
        return None
    if not isinstance(database, str) or database not in connections:
        raise TypeError(f"database must be a key of DATABASES, not {database!r}")
    if (vendor := connections[database].vendor) != "postgresql":
        raise TypeError(f"the database {database!r} must be PostgreSQL, not {vendor}")
    proxy: object = ConnectionProxy(connections, database)
    return proxy


def _check_keys(task: str, value: object) -> None:
    """Django has converted the arguments to the types of JSON, but not their keys."""
    if isinstance(value, dict):
        if others := [it for it in value if not isinstance(it, str)]:
            kind = type(others[0]).__name__
            raise TypeError(f"task {task!r}: a key of type {kind} would arrive as str; convert it")
        value = list(value.values())
    for item in value if isinstance(value, list) else ():
        _check_keys(task, item)


def _body(result: Result, secret: str) -> bytes:
    call = _records.encode_call(result, secret)
    _check_keys(result.task.module_path, [result.args, result.kwargs])
    return check_size(result.task.module_path, _records.dumps(call))
