"""Runs a task again if the cluster cannot record its end, which Celery would call its failure."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from celery._state import get_current_worker_task
from celery.exceptions import Reject, SoftTimeLimitExceeded
from celery.utils.log import current_process_index
from celery.worker import state
from kombu.exceptions import OperationalError

from .._tasks import log
from ..errors import Error
from ._main_loop import CONNECTION_ERRORS
from ._persistence import is_out_of_space

# What Celery's tracer calls to send a chain's next task.
CHAIN_SENDER = "_dispatch_callbacks_and_chain"


def running_task() -> Any:
    """The task whose message the caller is handling, if any."""
    task = get_current_worker_task()
    return None if task is None or task.request.is_eager else task


def is_possible() -> bool:
    """Whether the caller is a task whose message is not acknowledged yet."""
    return bool((task := running_task()) and task.acks_late)


def is_temporary(error: BaseException | None) -> bool:
    """Whether it is an outage, a full quota, or a time limit that has ended the wait for either."""
    return any(
        isinstance(it, (*CONNECTION_ERRORS, OperationalError, SoftTimeLimitExceeded))
        or (isinstance(it, Error) and is_out_of_space(it))
        for it in (error, error and error.__cause__)
    )


@contextmanager
def recording(task_id: str) -> Iterator[None]:
    """If a temporary error keeps the running task from recording its end, leaves it pending."""
    try:
        yield
    except Exception as error:
        task = running_task()
        if not (task and task.request.id == task_id and is_temporary(error)):
            raise
        log.error("failed to record the end of task %s: %s", task_id, error)
        if task.acks_late:
            _requeue(task, error)


def raise_unless_outcome(error: BaseException) -> None:
    """Celery also reports errors as a task's failure that came after the task had returned."""
    # Older versions of Celery do so with the rejection from `_requeue`.
    if isinstance(error, Reject) and error.requeue:
        raise error
    callee = error.__traceback__ and error.__traceback__.tb_next
    is_from_chain = callee and callee.tb_frame.f_code.co_name == CHAIN_SENDER
    if is_from_chain and is_temporary(error) and is_possible():
        raise error


def _requeue(task: Any, error: Exception) -> None:
    """Only the prefork pool handles a `Reject` from outside the task's body."""
    if current_process_index() is None and (request := _request_of(task)):
        request.reject(requeue=True)
    else:
        raise Reject(str(error), requeue=True) from error


def _request_of(task: Any) -> Any:
    """The worker's request for this very delivery, since runs with one ID can overlap."""
    # Other threads change the weak set, and only the copy of its plain set is atomic.
    requests = (reference() for reference in state.active_requests.data.copy())
    own = task.request.delivery_info
    return next((it for it in requests if it and it.delivery_info is own), None)
