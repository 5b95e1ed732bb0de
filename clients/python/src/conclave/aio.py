"""The asyncio API: the same as the blocking one, with `await` and `async with`."""

from ._claims import StopReason
from ._client import Client, Session, connect
from ._counting import Barrier, Counter, Passage, Sequence, SequenceKey
from ._deadlines import deadline
from ._elections import Election, Leader, Leadership
from ._grants import Contention
from ._groups import GroupInfo, GroupRate
from ._job_refs import JobRef, JobStatus
from ._jobs import BatchOutcome, Job, JobOptions, NewJob, Submitted
from ._keys import Event, Keys, KeyValue
from ._locks import Grant, LockSpec
from ._lost_blocks import despite_loss
from ._membership import Slot
from ._queue_settings import QueueSettings
from ._queues import BatchProgress, Queue, QueueStats
from ._safe_points import SafePoint
from ._searches import JobConditions, JobInfo, Matches
from ._services import Instance, Registration, Service
from ._settings import Options
from ._slots import SlotMember, Slots
from ._streams import Stream
from ._wire import Guard

__all__ = [
    "Barrier",
    "BatchOutcome",
    "BatchProgress",
    "Client",
    "Contention",
    "Counter",
    "Election",
    "Event",
    "Grant",
    "GroupInfo",
    "GroupRate",
    "Guard",
    "Instance",
    "Job",
    "JobConditions",
    "JobInfo",
    "JobOptions",
    "JobRef",
    "JobStatus",
    "KeyValue",
    "Keys",
    "Leader",
    "Leadership",
    "LockSpec",
    "Matches",
    "NewJob",
    "Options",
    "Passage",
    "Queue",
    "QueueSettings",
    "QueueStats",
    "Registration",
    "SafePoint",
    "Sequence",
    "SequenceKey",
    "Service",
    "Session",
    "Slot",
    "SlotMember",
    "Slots",
    "StopReason",
    "Stream",
    "Submitted",
    "connect",
    "deadline",
    "despite_loss",
]
