"""Client for Conclave. Start with `connect`, or with `aio.connect` under asyncio."""

from . import aio, postgres
from ._blocking import (
    Barrier,
    Client,
    Contention,
    Counter,
    Election,
    Grant,
    Job,
    JobRef,
    Keys,
    Leadership,
    Queue,
    Registration,
    SafePoint,
    Sequence,
    Service,
    Session,
    Slot,
    Slots,
    Stream,
    connect,
)
from ._claims import StopReason
from ._counting import Passage, SequenceKey
from ._deadlines import deadline
from ._elections import Leader
from ._groups import GroupInfo, GroupRate
from ._job_refs import JobStatus
from ._jobs import BatchOutcome, JobOptions, NewJob, Snooze, Submitted
from ._keys import Event, KeyValue
from ._locks import LockSpec
from ._lost_blocks import despite_loss
from ._queue_settings import QueueSettings
from ._queues import BatchProgress, QueueStats
from ._searches import JobConditions, JobInfo, Matches
from ._services import Instance
from ._settings import Options
from ._slots import SlotMember
from ._wire import Guard
from .errors import (
    ClaimLost,
    Conflict,
    DeadlineExceeded,
    DependencyCycle,
    Error,
    InvalidArgument,
    JobFailed,
    LockLost,
    Loss,
    Permanent,
    PermissionDenied,
    QueueFull,
    SessionLost,
    Unauthenticated,
    Unavailable,
    WaitTimeout,
)

__all__ = [
    "Barrier",
    "BatchOutcome",
    "BatchProgress",
    "ClaimLost",
    "Client",
    "Conflict",
    "Contention",
    "Counter",
    "DeadlineExceeded",
    "DependencyCycle",
    "Election",
    "Error",
    "Event",
    "Grant",
    "GroupInfo",
    "GroupRate",
    "Guard",
    "Instance",
    "InvalidArgument",
    "Job",
    "JobConditions",
    "JobFailed",
    "JobInfo",
    "JobOptions",
    "JobRef",
    "JobStatus",
    "KeyValue",
    "Keys",
    "Leader",
    "Leadership",
    "LockLost",
    "LockSpec",
    "Loss",
    "Matches",
    "NewJob",
    "Options",
    "Passage",
    "Permanent",
    "PermissionDenied",
    "Queue",
    "QueueFull",
    "QueueSettings",
    "QueueStats",
    "Registration",
    "SafePoint",
    "Sequence",
    "SequenceKey",
    "Service",
    "Session",
    "SessionLost",
    "Slot",
    "SlotMember",
    "Slots",
    "Snooze",
    "StopReason",
    "Stream",
    "Submitted",
    "Unauthenticated",
    "Unavailable",
    "WaitTimeout",
    "aio",
    "connect",
    "deadline",
    "despite_loss",
    "postgres",
]
