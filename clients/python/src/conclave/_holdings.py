"""The grants of a session, and the events that concern them."""

import asyncio
import itertools
from collections.abc import Callable, Iterator

from ._flags import Flag
from ._losses import LossCallbacks
from ._requests import Requests
from ._wire import Json
from .errors import Loss

RELEASED = Loss("released")


class Holding:
    """A grant as its session tracks it. It was made at or before `revision`."""

    def __init__(self, token: int, revision: int) -> None:
        self.token, self.revision = token, revision
        self.loss: Loss | None = None
        self.ended = asyncio.Event()
        self.on_lost = LossCallbacks()
        self.was_asked = False
        # Set once it was asked to step down, or has ended.
        self.stepping_down = Flag()

    def step_down(self) -> None:
        self.was_asked = True
        self.stepping_down.set()

    def lose(self, loss: Loss) -> None:
        self.loss = self.loss or loss
        self.ended.set()
        self.stepping_down.set()
        if self.loss != RELEASED:
            self.on_lost.notify(self.loss)


class Holdings:
    """Passes events to grants. Responses, events and snapshots may arrive in any order."""

    def __init__(self, requests: Requests) -> None:
        # The members of slots, by owner. They get grants, perhaps repeatedly, with a revision.
        self.members: dict[str, Callable[[Json, int], None]] = {}
        self._requests = requests
        # Reentrant grants share a token.
        self._by_token: dict[int, set[Holding]] = {}
        self._early_losses: dict[int, Loss] = {}
        self._early_step_downs: set[int] = set()
        # The revisions of the newest snapshot or event, and of the newest snapshot.
        self._heard_at = self._listed_at = 0
        self._listed: set[int] = set()

    def __iter__(self) -> Iterator[Holding]:
        return itertools.chain.from_iterable(self._by_token.values())

    def __bool__(self) -> bool:
        return bool(self._by_token)

    def add(self, holding: Holding) -> None:
        self._by_token.setdefault(holding.token, set()).add(holding)
        if holding.token in self._early_step_downs:
            holding.step_down()
        if loss := self._early_losses.get(holding.token):
            holding.lose(loss)
        self._check_listed(holding)

    def remove(self, holding: Holding) -> None:
        self._by_token[holding.token].remove(holding)
        if not self._by_token[holding.token]:
            del self._by_token[holding.token]

    def forget_early(self) -> None:
        """Call it while no request is in flight."""
        self._early_losses.clear()
        self._early_step_downs.clear()

    def apply(self, event: Json, revision: int) -> None:
        """Handles an event of the stream, or the response to a renewal."""
        if lost := event.get("grant_lost"):
            self._on_loss(lost)
        elif step_down := event.get("step_down"):
            self._on_step_down(step_down)
        elif (grant := event.get("slot_granted")) and revision > self._listed_at:
            self._on_grant(grant, revision)
        elif (attached := event.get("attached")) and revision >= self._heard_at:
            self._on_snapshot(attached, revision)
        else:
            return
        self._heard_at = max(self._heard_at, revision)

    def _on_snapshot(self, attached: Json, revision: int) -> None:
        # These come first because they have the reason, which the list of grants lacks.
        for lost in attached["forced"]:
            self._on_loss(lost)
        grants = {int(it["token"]): it for it in attached["grants"]}
        self._listed_at, self._listed = revision, set(grants)
        for holding in self:
            self._check_listed(holding)
        for token in sorted(grants):
            self._on_grant(grants[token], revision)
        self._early_step_downs.clear()
        for step_down in attached.get("step_downs", []):
            self._on_step_down(step_down)

    def _on_grant(self, grant: Json, revision: int) -> None:
        if member := self.members.get(grant["owner"]):
            member(grant, revision)

    def _on_step_down(self, step_down: Json) -> None:
        token = int(step_down["token"])
        if holdings := self._by_token.get(token):
            for holding in holdings:
                holding.step_down()
        # A request without a deadline is for a slot, and cannot overtake its grant.
        elif "within_ms" in step_down and self._requests.unfinished:
            self._early_step_downs.add(token)

    def _on_loss(self, lost: Json) -> None:
        token, loss = int(lost["grant"]["token"]), loss_of(lost)
        if self._requests.unfinished:
            self._early_losses.setdefault(token, loss)
        for holding in self._by_token.get(token, ()):
            holding.lose(loss)

    def _check_listed(self, holding: Holding) -> None:
        if holding.revision <= self._listed_at and holding.token not in self._listed:
            holding.lose(Loss("key_deleted"))


def loss_of(message: Json) -> Loss:
    reason = str(message["reason"]).removeprefix("LOSS_REASON_").lower()
    return Loss(reason, message.get("detail", ""))
