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
from django.utils import timezone

from .._app_links import app_client
from .._blocking import Client
from .._handlers import BlockingHandlers, Handlers, ThreadHandlers
from .._job_state import time_of
from .._serving import Workload
from .._settings import resolve
from .._task_format import KEEP_RESULT, check_size
from .._wire import Json, decode, millis
from ..errors import Error, InvalidArgument
from . import _records
from ._framework import BaseTaskBackend, Task, TaskResultDoesNotExist, TaskResultStatus, signals
from ._records import Result
from ._running import run_job, run_task

# How often a task runs again, beyond its attempts, because its worker was lost.
LOST_ATTEMPTS = 2

# Django creates a backend for each thread and each asynchronous request.
_clients: dict[str, Client] = {}


class Backend(BaseTaskBackend):
    """Runs tasks as Conclave's jobs.

    Its `OPTIONS` are `attempts` (1), `attempt_timeout` (none), `keep_result` (an hour) and
    `queue_prefix` (none), and the arguments of `conclave.connect`.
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
        result = _records.new_result(task, args, kwargs, self.alias)
        result.update(enqueued_at=timezone.now())
        secret = secrets.token_hex(12)
        is_deferred = task.run_after and task.run_after.year > 1970
        options: Json = {"due": task.run_after} if is_deferred else {}
        number = self.client.queue(self.queue_prefix + task.queue_name).put(
            check_size(task.module_path, _records.dumps(_records.encode_call(result, secret))),
            priority=int(task.priority),
            attempts=self.attempts + LOST_ATTEMPTS,
            attempt_timeout=self._attempt_timeout,
            keep_result=self._keep_result,
            **options,
        )
        result.update(id=_records.result_id(number, secret))
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Result:
        """Also raises `TaskResultDoesNotExist` if the job was cancelled, or its result expired."""
        wanted = re.fullmatch(r"([1-9][0-9]{0,17})(-[0-9a-f]+)?", result_id := str(result_id))
        info = self._show(int(wanted[1])) if wanted else None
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

        return Workload(self.client._inner, names, handlers)

    def _show(self, number: int) -> Json | None:
        engine = self.client._inner._engine
        try:
            jobs = engine.direct.run(engine.call("/v1/queue/show", {"number": number}))["jobs"]
        except Error as error:
            # Another application's job is none of this one's results.
            if error.reason not in ("NOT_FOUND", "PERMISSION_DENIED"):
                raise
            return None
        return jobs[0] if jobs else None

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
