"""The errors of the client. Match on the class or on `Error.reason`, never on the message."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class Loss:
    """Why a session, lock or leadership ended.

    `reason` is `session_expired`, `session_closed`, `revoked`, `superseded`, `forced`,
    `key_deleted` or `abandoned`. For `forced`, `detail` is the operator's reason. The client
    abandons a session if it cannot give up a lock or claim, for example because it can no longer
    log in, since only the session's expiry frees them then.
    """

    reason: str
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.reason}: {self.detail}" if self.detail else self.reason


class Error(Exception):
    """A call failed. Unless `may_have_applied` is set, it had no effect."""

    def __init__(
        self,
        message: str,
        reason: str = "",
        may_have_applied: bool = False,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.may_have_applied = may_have_applied
        self.metadata = dict(metadata or {})


class Unavailable(Error):
    """No server responded in time, or the cluster has no leader."""


class DeadlineExceeded(Unavailable, TimeoutError):
    """A `deadline` passed, or no server ended a limited wait. The message has the last cause."""


class InvalidArgument(Error, ValueError):
    """The request is invalid."""


class Unauthenticated(Error):
    """The credentials are missing or wrong."""


class PermissionDenied(Error):
    """None of the user's roles permits the request."""


class SessionLost(Error):
    """The session ended during the call. The client's next call opens a new one."""


class LockLost(Error):
    """The lock or leadership is no longer held, or a guard failed. Stop the protected work."""


class WaitTimeout(Error, TimeoutError):
    """A wait reached its limit. With a limit of zero: the lock is held."""


class Conflict(Error):
    """A condition on a counter or key does not hold."""


class QueueFull(Error):
    """The queue is at its own limit, or too large for the space that is left in the quota."""


class DependencyCycle(Error):
    """Jobs could wait for each other, so none was enqueued. `metadata` names the `batch`."""


class ClaimLost(Error):
    """The job is no longer claimed by this worker, or a wait ended since it was told to stop."""


class JobFailed(Error):
    """The job has no result: `reason` is `DEAD`, `CANCELLED`, `NOT_FOUND` or `RESULT_DROPPED`."""


class Permanent(Exception):
    """Raise it in a handler or task to make the job dead at once, since a retry cannot help."""
