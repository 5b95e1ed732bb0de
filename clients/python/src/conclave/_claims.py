"""The claims of a session, and the events that announce their end."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Literal

from ._wire import Json

# How many ends of unknown claims are kept, since an event can overtake the response of its take.
EARLY_MAX = 1024

Claim = tuple[str, str]
"""A job's number and token."""

StopReason = Literal["cancelled", "timed_out", "lost", "shutdown"]
_REASONS: dict[str, StopReason] = {"CANCELLED": "cancelled", "TIMED_OUT": "timed_out"}


class Claims:
    """Responses, events and lists of claims may arrive in any order."""

    def __init__(self) -> None:
        self._live: dict[Claim, Callable[[], None]] = {}
        # The reasons in events, until their jobs have asked for them.
        self._announced: OrderedDict[Claim, StopReason] = OrderedDict()
        # The newest list, which can overtake a take too.
        self._listed: set[Claim] = set()
        self._listed_up_to = 0

    def add(self, claim: Claim, on_end: Callable[[], None]) -> None:
        """Calls `on_end` once when the claim is known to have ended, which may be now."""
        self._live[claim] = on_end
        if claim in self._announced or self._is_missing(claim):
            self.end(claim)

    def is_live(self, claim: Claim) -> bool:
        return claim in self._live

    def pop_reason(self, claim: Claim) -> StopReason:
        """For `on_end`: why the claim has ended, which only an event tells."""
        return self._announced.pop(claim, "lost")

    def discard(self, claim: Claim) -> None:
        self._live.pop(claim, None)

    def end(self, claim: Claim) -> None:
        if on_end := self._live.pop(claim, None):
            on_end()

    def end_all(self) -> None:
        for claim in list(self._live):
            self.end(claim)

    def apply(self, event: Json) -> None:
        """Handles an event of the stream, or the response to a renewal, however old it is."""
        if ended := event.get("claim_ended"):
            self._on_ended(claim_of(ended["claim"]), _REASONS.get(ended.get("reason"), "lost"))
        elif attached := event.get("attached"):
            self._on_list(attached.get("claims", []), int(attached.get("claims_up_to", 0)))

    def _on_ended(self, claim: Claim, reason: StopReason) -> None:
        self._announced[claim] = reason
        self.end(claim)
        if len(self._announced) > EARLY_MAX:
            self._announced.popitem(last=False)

    def _on_list(self, listed: list[Json], up_to: int) -> None:
        if up_to >= self._listed_up_to:
            self._listed, self._listed_up_to = set(map(claim_of, listed)), up_to
            for claim in list(filter(self._is_missing, self._live)):
                self.end(claim)

    def _is_missing(self, claim: Claim) -> bool:
        return int(claim[1]) <= self._listed_up_to and claim not in self._listed


def claim_of(message: Json) -> Claim:
    return message["number"], message["token"]


def encode_claim(claim: Claim) -> Json:
    return {"number": claim[0], "token": claim[1]}
