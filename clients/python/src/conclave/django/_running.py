"""Runs a Django task in a worker's thread."""

import inspect
import json
from contextlib import suppress
from typing import TYPE_CHECKING

from django.db import close_old_connections, connections, reset_queries
from django.utils import timezone, translation

from .._blocking import Job as BlockingJob
from .._clock import now
from .._jobs import Job
from .._task_format import malformed
from .._tasks import log
from ..errors import ClaimLost, Permanent, SessionLost
from . import _records
from ._framework import TaskContext, TaskResultStatus, normalize_json, signals
from ._records import Result

if TYPE_CHECKING:
    from ._backend import Backend


def run_job(backend: "Backend", keeps_connections: bool, job: Job) -> bytes:
    """Treats database connections as a request does, and leaves no language or zone active."""
    reset_queries()
    close_old_connections()
    try:
        return run_task(backend, job)
    finally:
        translation.deactivate()
        timezone.deactivate()
        (close_old_connections if keeps_connections else connections.close_all)()


def run_task(backend: "Backend", job: Job) -> bytes:
    return _run(backend, job, _resolve(backend, job))


def _resolve(backend: "Backend", job: Job) -> Result:
    try:
        result = backend._decode_call(json.loads(job.body), job.number, job.queue)
    except LookupError as error:
        raise Permanent(str(error)) from None
    except (ValueError, RecursionError) as error:
        raise malformed(error) from None
    return result.record_attempt(job.attempt, f"{job._session.id:x}", timezone.now())


def _run(backend: "Backend", job: Job, result: Result) -> bytes:
    sender, began = type(backend), now()
    result.update(status=TaskResultStatus.RUNNING)
    # A receiver that raises must not decide whether the task runs, or runs again.
    signals.task_started.send_robust(sender, task_result=result)
    try:
        value = normalize_json(_call(result))
    except BaseException as error:
        result.errors.append(_records.task_error(error))
        result.update(finished_at=timezone.now())
        is_final = job.attempt >= backend.attempts or isinstance(error, Permanent)
        with suppress(ClaimLost, SessionLost):
            BlockingJob(job).fail(_records.encode_failure(result, error), dead=is_final)
            if is_final:
                result.update(status=TaskResultStatus.FAILED)
                signals.task_finished.send_robust(sender, task_result=result)
        raise
    if job.cancelled:
        # The cluster has ended this attempt, and discards its outcome.
        return b""
    status, path = TaskResultStatus.SUCCESSFUL, result.task.module_path
    result.update(status=status, finished_at=timezone.now(), _return_value=value)
    log.info("task %s, job %d, returned after %.3f s", path, job.number, now() - began)
    signals.task_finished.send_robust(sender, task_result=result)
    return _records.encode_success(result)


def _call(result: Result) -> object:
    task = result.task
    args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
    try:
        # A decorator may supply arguments of the function that it wraps.
        inspect.signature(task.func, follow_wrapped=False).bind(*args, **result.kwargs)
    except TypeError as error:
        raise Permanent(f"task {task.module_path!r}: {error}") from None
    return task.call(*args, **result.kwargs)
