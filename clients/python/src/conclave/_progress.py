"""Saves the progress of a session's jobs.

A handler may set its progress after every row, and a request for each would cost more than the
rows. If 100 jobs each set 500 values in a second, one request with 100 values is enough.

So the setter only stores the value. A second later, the session sends the changed values of all
its jobs, one request at a time. A job's own report may overtake that request, so a failure, a
snooze and a release repeat the latest value.
"""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from ._claims import Claim, Claims, encode_claim
from ._clock import sleep
from ._tasks import Tasks, Warnings
from ._wire import Json, invalid
from .errors import Error, InvalidArgument, SessionLost

# The cluster's limits for a value, and for the values of one request.
VALUE_BYTES_MAX, VALUES_MAX = 1024, 1000
# With JSON's escapes. Well below nginx's default limit of 1 MiB for a request.
REQUEST_BYTES_MAX = 512 * 1024
# A person who watches a job needs no more, and a crash repeats only this much work.
SAVE_AFTER = 1.0

_encoder = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def encode_progress(value: object) -> str:
    try:
        text = _encoder.encode(value)
        size = len(text.encode())
    except (ValueError, RecursionError) as error:
        raise invalid(f"the progress is not JSON: {error}") from None
    if size > VALUE_BYTES_MAX:
        raise invalid(f"the progress has {size:,} bytes, but the limit is {VALUE_BYTES_MAX:,}")
    return text


def decode_progress(text: str) -> Any:
    return json.loads(text) if text else None


class Progress:
    """The progress of one attempt. Any thread may use it."""

    def __init__(self, inherited: str = "") -> None:
        """`inherited` is what an earlier attempt has saved, or else empty."""
        self.is_queued = False
        self._inherited = inherited
        self._latest: str | None = None

    def get(self) -> Any:
        return decode_progress(self._latest or self._inherited)

    def set(self, value: object) -> None:
        self._latest = encode_progress(value)

    def update(self, claim: Claim) -> Json | None:
        """The entry for a request, if this attempt has set a value."""
        if self._latest is None:
            return None
        return {"claim": encode_claim(claim), "value": self._latest}


class ProgressSaver:
    """Lives on the engine's loop. Its task ends with the session's `tasks`."""

    def __init__(
        self, execute: Callable[[Json], Awaitable[Json]], claims: Claims, tasks: Tasks
    ) -> None:
        self._execute, self._claims, self._tasks = execute, claims, tasks
        self._changed: dict[Claim, Progress] = {}
        self._is_running = False
        self._warnings = Warnings()

    def add(self, claim: Claim, progress: Progress) -> None:
        """Saves the value that `progress` has when its turn comes, unless the claim has ended."""
        if self._claims.is_live(claim):
            self._changed[claim] = progress
            if not self._is_running:
                self._is_running = True
                self._tasks.spawn(self._run())

    def note_dropped(self, response: Json) -> None:
        if response.get("progress_dropped"):
            self._warnings.once("the cluster has no space for progress, so jobs keep older values")

    async def _run(self) -> None:
        try:
            while self._changed:
                await sleep(SAVE_AFTER)
                changed, self._changed = self._changed, {}
                while changed:
                    await self._save(changed)
        finally:
            self._is_running = False

    async def _save(self, changed: dict[Claim, Progress]) -> None:
        """Removes as many from `changed` as fit into a request, and sends them."""
        sent: dict[Claim, Progress] = {}
        updates: list[Json] = []
        size = 0
        while changed and len(updates) < VALUES_MAX and size < REQUEST_BYTES_MAX:
            claim, progress = changed.popitem()
            # Before the value is read, so that a later one is queued again.
            progress.is_queued = False
            if self._claims.is_live(claim) and (update := progress.update(claim)):
                sent[claim] = progress
                updates.append(update)
                size += len(json.dumps(update))
        if not updates:
            return
        try:
            # Stale claims mean nothing here, since their own reports may have come first.
            self.note_dropped(await self._execute({"progress": updates}))
        except SessionLost:
            pass
        except Error as error:
            self._warnings.once("failed to save progress: %s", str(error))
            if not isinstance(error, InvalidArgument):
                self._changed |= sent
