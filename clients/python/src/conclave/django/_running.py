"""Runs a Django task in a worker's thread."""

import inspect
import json
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from django.db import close_old_connections, connections, reset_queries
from django.utils import timezone, translation

from .._blocking import Job as BlockingJob
from .._clock import now
from .._jobs import Job, Snooze
from .._task_format import UnknownName, malformed, unknown_delay
from .._tasks import log
from ..errors import ClaimLost, Permanent, SessionLost
from ..tasks._context import context_of, running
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
    result = _resolve(backend, job)
    # The job has further attempts, but only for lost workers.
    is_last = job.last_attempt or job.attempt >= backend.attempts
    with running(replace(context_of(job), last_attempt=is_last)):
        return _run(backend, job, result, is_last)


def _resolve(backend: "Backend", job: Job) -> Result:
    try:
        result = backend._decode_call(json.loads(job.body), job.number, job.queue)
    except LookupError as error:
        raise UnknownName(str(error)) from None
    except (ValueError, RecursionError) as error:
        raise malformed(error) from None
    return result.record_attempt(job.attempt, f"{job._session.id:x}", timezone.now())


def _run(backend: "Backend", job: Job, result: Result, is_last: bool) -> bytes:
    sender, began = type(backend), now()
    result.update(status=TaskResultStatus.RUNNING)
    # A receiver that raises must not decide whether the task runs, or runs again.
    signals.task_started.send_robust(sender, task_result=result)
    try:
        value = normalize_json(_call(result))
    except Snooze:
        raise
    except BaseException as error:
        if job.stop_reason:
            # The stop may have caused it, as by ending a wait. The worker gives the job back.
            raise
        result.errors.append(_records.task_error(error))
        result.update(finished_at=timezone.now())
        if isinstance(error, UnknownName):
            is_final, delay = job.last_attempt, unknown_delay(job.attempt)
        else:
            is_final, delay = is_last or isinstance(error, Permanent), None
        with suppress(ClaimLost, SessionLost):
            BlockingJob(job).fail(
                _records.encode_failure(result, error), delay=delay, dead=is_final
            )
            if is_final:
                result.update(status=TaskResultStatus.FAILED)
                signals.task_finished.send_robust(sender, task_result=result)
        raise
    if job.stop_reason:
        # This attempt has ended, and its outcome is discarded.
        return b""
    status, path = TaskResultStatus.SUCCESSFUL, result.task.module_path
    result.update(status=status, finished_at=timezone.now(), _return_value=value)
    log.info("task %s, job %d, returned after %.3f s", path, job.number, now() - began)
    signals.task_finished.send_robust(sender, task_result=result)
    return _records.encode_success(result)


def _call(result: Result) -> object:
    task = result.task
    args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
    # A decorator may supply arguments of the function that it wraps.
    signature = inspect.signature(task.func, follow_wrapped=False)
    try:
        # This fails only for arguments that have no parameter.
        signature.bind_partial(*args, **result.kwargs)
    except TypeError as error:
        raise UnknownName(f"task {task.module_path!r}: {error}") from None
    try:
        signature.bind(*args, **result.kwargs)
    except TypeError as error:
        raise Permanent(f"task {task.module_path!r}: {error}") from None
    return task.call(*args, **result.kwargs)
