"""The call that claims jobs from one queue or from several, and what undoes it."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from ._claims import claim_of, encode_claim
from ._engine import Engine
from ._jobs import Job
from ._session import Session
from ._wire import Json, needing_upgrade, present
from .errors import Error, PermissionDenied, WaitTimeout

PATH = "/v1/queue/take"
FEATURE = "a worker for several queues"


async def take_jobs(
    engine: Engine,
    queues: Sequence[str],
    count: int,
    wait: float | None,
    timeout_ms: int | None = None,
) -> list[Job]:
    """Claims up to `count` jobs, from the earlier queues first; none if `wait` passes first.

    Cancelling it gives back whatever it has claimed. Several queues need apply version 10.
    """
    body: Json = {"queue": queues[0]} if len(queues) == 1 else {"queues": list(queues)}
    body |= present(max=count, timeout_ms=timeout_ms)
    session = await engine.session()

    async def call(left: float | None) -> Json:
        response = await session.wait(PATH, body, left, partial(_undo, session, body))
        if not response["jobs"]:
            raise WaitTimeout("no job is ready")
        return response

    try:
        with needing_upgrade(FEATURE):
            response = await engine.takes.run(call, wait, line=f"queues {sorted(queues)}")
    except WaitTimeout:
        return []
    return [Job(engine, session, taken) for taken in response["jobs"]]


async def _undo(session: Session, body: Json, request: int) -> None:
    await session.withdraw(request)
    # The request may have claimed jobs already, which only its response names.
    again = body | {"wait_ms": 0}
    try:
        with needing_upgrade(FEATURE):
            taken = await session.retry(PATH, lambda: again | session.id_fields(request))
    except Error as error:
        # A cluster that cannot take from several queues has claimed nothing either.
        if error.reason in ("CANCELLED", "UPGRADE_UNFINISHED"):
            return
        raise
    if claims := [encode_claim(claim_of(job)) for job in taken["jobs"]]:
        with suppress(PermissionDenied):
            await session.execute("/v1/queue/finish", {"releases": claims})
