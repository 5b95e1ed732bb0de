"""The call that claims jobs from one queue or from several, and what undoes it."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from ._claims import claim_of, encode_claim
from ._engine import Engine
from ._jobs import Job
from ._lost_blocks import check_writable
from ._session import Session
from ._transport import FINISH
from ._wire import Json, TooOld, present
from .errors import Error, PermissionDenied, WaitTimeout

PATH = "/v1/queue/take"


async def take_jobs(
    engine: Engine,
    queues: Sequence[str],
    count: int,
    wait: float | None,
    timeout_ms: int | None = None,
) -> list[Job]:
    """Claims up to `count` jobs, from the earlier queues first; none if `wait` passes first.

    Cancelling it gives back whatever it has claimed.
    """
    check_writable(engine.settings)
    # Also for one queue, so that a server that is too old rejects the call before it claims a job.
    body = present(queues=list(queues), max=count, timeout_ms=timeout_ms)
    session = await engine.session()

    async def call(left: float | None) -> Json:
        response = await session.wait(PATH, body, left, partial(_undo, session, body))
        if not response["jobs"]:
            raise WaitTimeout("no job is ready")
        return response

    try:
        response = await engine.takes.run(call, wait, line=f"queues {sorted(queues)}")
    except WaitTimeout:
        return []
    try:
        if "progress" not in response["jobs"][0]:
            raise TooOld.because("their upgrade is not finished")
        # After a loss during the wait, handlers could write nothing, and would use up attempts.
        check_writable(engine.settings)
    except Error:
        await asyncio.shield(engine.cleanups.spawn(_release(session, response)))
        raise
    return [Job(engine, session, taken) for taken in response["jobs"]]


async def _undo(session: Session, body: Json, request: int) -> None:
    await session.withdraw(request)
    # The request may have claimed jobs already, which only its response names.
    again = body | {"wait_ms": 0}
    try:
        taken = await session.retry(PATH, lambda: again | session.id_fields(request))
    except Error as error:
        if error.reason == "CANCELLED":
            return
        raise
    await _release(session, taken)


async def _release(session: Session, taken: Json) -> None:
    if claims := [encode_claim(claim_of(job)) for job in taken["jobs"]]:
        with suppress(PermissionDenied):
            await session.execute(FINISH, {"releases": claims})
