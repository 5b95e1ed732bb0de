"""The blocking API. Each class forwards to the asyncio class that has the logic."""

import functools
import inspect
import math
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, Unpack, cast

from . import _spans, aio
from ._blocks import begin, paired
from ._claims import StopReason
from ._deadlines import current_deadline, no_deadline
from ._decorators import Function, within, within_async
from ._elections import Candidacy
from ._engine import Engine, Remote, run_blocking
from ._grants import Held as AsyncHeld
from ._handlers import ThreadHandlers, check_handler, check_ran
from ._jobs import JobFields, JobOptions, NewJob, Submitted
from ._losses import OnLost
from ._pins import Transaction
from ._queue_lists import served_queues
from ._settings import Endpoints, Options
from ._slot_calls import ThreadCalls
from ._takes import Takes
from ._tasks import Stop
from ._wire import Data, Fence, Seconds, seconds
from ._worker import Worker
from .errors import Error, Loss

A = TypeVar("A", bound=Remote, covariant=True)
R = TypeVar("R", bound=Remote)
H = TypeVar("H", bound=AsyncHeld)
P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


class Blocking(Generic[A]):
    def __init__(self, inner: A) -> None:
        self._inner = inner


def wrapping(
    method: Callable[Concatenate[R, P], Coroutine[Any, Any, T]], wrap: Callable[[T], U]
) -> Callable[Concatenate[Blocking[R], P], U]:
    """The blocking form of a method, with its parameters and documentation."""

    def call(self: Blocking[R], /, *args: P.args, **kwargs: P.kwargs) -> U:
        return wrap(run_blocking(method, self._inner, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def blocking(
    method: Callable[Concatenate[R, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking[R], P], T]:
    return wrapping(method, lambda result: result)


def handle(
    method: Callable[Concatenate[R, P], T], wrap: Callable[[T], U]
) -> Callable[Concatenate[Blocking[R], P], U]:
    """Like `wrapping`, for a method that makes no call."""

    def call(self: Blocking[R], /, *args: P.args, **kwargs: P.kwargs) -> U:
        return wrap(method(self._inner, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


class Stream(Blocking[aio.Stream[T]]):
    """An iterator for one consumer that continues across failovers, until it is closed."""

    def next(self, timeout: Seconds | None = None) -> T:
        """Returns the next item, or raises `WaitTimeout`."""
        if not self._inner._items:
            self._inner._engine.block(self._inner._fill(timeout))
        return self._inner._items.popleft()

    def close(self) -> None:
        """Ends the stream, from any thread."""
        self._inner._stop()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except Error as error:
            if error.reason == "STREAM_CLOSED":
                raise StopIteration from None
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Held(Blocking[H]):
    """A granted lock or leadership. Pass `token` to the resource that it protects.

    As a context manager it is released at the end of the block. It raises `LockLost` at the
    beginning if it is no longer held. See `Contention` for a loss during the block.
    """

    def __init__(self, inner: H) -> None:
        super().__init__(inner)
        self.name, self.token = inner.name, inner.token

    @property
    def lost(self) -> Loss | None:
        """Why it is no longer held, or None. Makes no call."""
        return self._inner.lost

    def check(self) -> None:
        """Raises `LockLost` if `lost` is set."""
        self._inner.check()

    def on_lost(self, callback: OnLost) -> None:
        """Calls `callback(loss)` once if it is lost, in a new daemon thread.

        If it is lost already, this call does so itself. The callback may block and use the client.
        Exceptions are logged. A release and the program's exit are no loss, but closing the
        client or its session is.
        """
        self._inner._holding.on_lost.add_blocking(callback, self._inner._real_loss)

    wait_lost = blocking(AsyncHeld.wait_lost)

    def release(self) -> None:
        """Gives it up, even if the caller is interrupted. Raises `LockLost` if it was lost."""
        self._inner._release_blocking()

    def __enter__(self) -> Self:
        block = begin(self, when_left=self._inner._blocks.drop)
        self._inner._enter(block, threading.get_ident())
        return self

    @paired
    def __exit__(self, kind: type[BaseException] | None, *_: object, _block: Any = None) -> None:
        self._inner._blocks.leave_blocking(_block, kind)


class Grant(Held[aio.Grant]):
    """A held lock, or several. `token` exceeds those of all earlier conflicting grants."""

    downgrade = blocking(aio.Grant.downgrade)


class Leadership(Held[aio.Leadership]):
    """A won election. `token` is its term, and no term has two leaders."""

    @property
    def stepping_down(self) -> bool:
        """Whether to stop working, since it was asked to step down or is `lost`. Makes no call.

        After a request it is still held, and guards writes, until it is released or forced out.
        """
        return self._inner.stepping_down

    def wait_stepping_down(self, timeout: Seconds | None = None) -> bool:
        """Waits until `stepping_down` is set; returns False after `timeout` seconds."""
        if self.stepping_down:
            return True
        if current_deadline.get() < math.inf:
            return self._inner._engine.block(self._inner.wait_stepping_down(timeout))
        self._inner._holding.stepping_down.wait_blocking(
            seconds(timeout, "wait_stepping_down: timeout")
        )
        return self.stepping_down

    proclaim = blocking(aio.Leadership.proclaim)


class Slot(Leadership):
    """An owned slot, which is the leadership of the election `NAME/index`."""

    def __init__(self, inner: aio.Slot) -> None:
        super().__init__(inner)
        self.index = inner.index


class Contention(Generic[T]):
    """A request for a lock or leadership. Reusable, and safe to share between threads.

    As a context manager it releases at the end of the block. After a loss, that raises `LockLost`,
    and so do this client's writes inside the block, except within `despite_loss`.
    """

    def __init__(self, inner: aio.Contention[H], wrap: Callable[[H], T]) -> None:
        self._inner: aio.Contention[Any] = inner
        self._wrap: Callable[[Any], T] = wrap

    def acquire(self) -> T:
        """Waits for the grant, in FIFO order. An interrupted call leaves nothing behind."""
        return self._wrap(self._acquire())

    def __enter__(self) -> T:
        block = begin(self, when_left=self._inner._blocks.drop)
        try:
            block.value = self._acquire()
            self._inner._blocks.add(block, threading.get_ident())
            return self._wrap(block.value)
        except BaseException:
            self._inner._blocks.drop(block)
            raise

    @paired
    def __exit__(self, kind: type[BaseException] | None, *_: object, _block: Any = None) -> None:
        self._inner._blocks.leave_blocking(_block, kind)

    def __call__(self, function: Function) -> Function:
        """Decorates a plain or coroutine function, so that each call runs in a `with` block.

        Calls therefore wait for each other, and a recursive one waits for itself. A coroutine
        waits without blocking its event loop. Generators are rejected with `TypeError`.
        """
        if inspect.iscoroutinefunction(function):
            return cast(Function, within_async(self._inner, function))
        return within(self, function)

    def _acquire(self) -> Any:
        return self._inner._engine.block(self._inner._acquire_for(threading.get_ident()))


def _check_blocking(handler: object) -> None:
    check_handler(handler)
    if inspect.iscoroutinefunction(handler):
        raise TypeError("the handler must be a plain function; for async use conclave.aio")


class Election(Blocking[aio.Election]):
    """An election. It must not have the name of a lock."""

    def campaign(
        self,
        value: Data = b"",
        *,
        wait: Seconds | None = None,
        priority: int = 0,
        preempt_after: Seconds | None = None,
    ) -> Contention[Leadership]:
        """A candidacy that proclaims `value` once elected. Enter it, or call `acquire`.

        Waiters with a higher `priority` lead first, and ties are FIFO. One that is next and has
        waited for `preempt_after` seconds starts a transfer from a leader with a lower priority.
        """
        inner = self._inner.campaign(
            value, wait=wait, priority=priority, preempt_after=preempt_after
        )
        return Contention(inner, Leadership)

    def lead(
        self,
        serve: Callable[[Leadership], object],
        value: Data = b"",
        *,
        priority: int = 0,
        preempt_after: Seconds | None = None,
        stop: Stop | None = None,
    ) -> None:
        """Campaigns, and calls `serve` in each term that it wins. Outlasts outages.

        `serve` must return once its leadership is `stepping_down`, or at the latest `lost`; this
        then resigns and campaigns again, and logs any error. If it returns or raises unasked, this
        resigns and does the same, except that it campaigns again after an error of an outage, such
        as `Unavailable`. With a `priority`, raising unasked twice benches `value`, so that others
        lead for a while. Once `stop` is set, the leadership is `stepping_down`, and no further term
        begins. See `campaign` for the rest.
        """
        _check_blocking(serve)
        request = self._inner._request(value, priority, preempt_after)
        candidacy = Candidacy(self._inner._link, request, stop)
        while not candidacy.is_stopped:
            leadership = None
            try:
                with no_deadline(), Contention(candidacy, Leadership) as leadership:
                    with candidacy.serving(leadership._inner):
                        check_ran(serve(leadership))
                    was_asked = leadership._inner._holding.was_asked
                if not was_asked:
                    return
            except Exception as error:
                if not candidacy.should_retry(error, leadership._inner if leadership else None):
                    raise

    transfer = blocking(aio.Election.transfer)
    leader = blocking(aio.Election.leader)
    observe = wrapping(aio.Election.observe, Stream[aio.Leader | None])


class Slots(Blocking[aio.Slots]):
    """`count` slots, spread evenly over the live members. Slot 7 is the election `NAME/7`."""

    def __init__(self, inner: aio.Slots) -> None:
        super().__init__(inner)
        self.name, self.count = inner.name, inner.count

    def serve(
        self, work: Callable[[Slot], object], value: Data = b"", *, stop: Stop | None = None
    ) -> None:
        """Joins as a member, and calls `work` in a thread for each slot it owns. Outlasts outages.

        `work` must return once its slot is `stepping_down`, since only then does the slot move. If
        it ends earlier, that is logged, and the slot is given up after a second, which may bench
        this instance. Each slot proclaims `value`, which should differ between instances.

        On Ctrl-C, or once `stop` is set, this asks all slots to step down, waits for their work and
        leaves. A second Ctrl-C ends the wait.
        """
        _check_blocking(work)
        calls = ThreadCalls(lambda slot: work(Slot(slot)))
        member, running = self._inner._member(calls, value, stop), None
        try:
            with no_deadline():
                running = member.engine.start(member.run())
            running.wait()
            running.result()
        finally:
            member.is_stopping = True
            if running:
                running.wait()
            calls.join()

    owner = blocking(aio.Slots.owner)
    members = blocking(aio.Slots.members)
    transfer = blocking(aio.Slots.transfer)
    drain = blocking(aio.Slots.drain)
    resume = blocking(aio.Slots.resume)


class Job(Blocking[aio.Job], JobFields):
    """A claimed job. Reports raise `ClaimLost` or `SessionLost` if the claim has ended.

    Report a job from `Queue.take` even then, since the next one of its group waits for that.
    """

    def __init__(self, inner: aio.Job) -> None:
        Blocking.__init__(self, inner)
        JobFields.__init__(self, inner._taken)

    @property
    def cancelled(self) -> bool:
        """Whether the job was cancelled, timed out or lost its session. Makes no call."""
        return self._inner.cancelled

    @property
    def stop_reason(self) -> StopReason | None:
        """Why the handler should stop, or None. It never changes once it is set. Makes no call.

        It is `cancelled`, `timed_out`, `shutdown` if the worker waits no longer, or else `lost`.
        A handler that returns after it was set does not complete its job.
        """
        return self._inner.stop_reason

    @property
    def progress(self) -> Any:
        """A copy of the last value that this or an earlier attempt has set, or None."""
        return self._inner.progress

    set_progress = handle(aio.Job.set_progress, lambda _: None)
    wait_cancelled = blocking(aio.Job.wait_cancelled)
    complete = blocking(aio.Job.complete)
    fail = blocking(aio.Job.fail)
    snooze = blocking(aio.Job.snooze)
    extend = blocking(aio.Job.extend)


def _jobs(jobs: list[aio.Job]) -> list[Job]:
    return [Job(job) for job in jobs]


class JobRef(Blocking[aio.JobRef]):
    """A job of one queue. Any other job, and one that the user may not read, counts as gone.

    A job that is done or cancelled is gone at once, unless it has `keep_result`.
    """

    def __init__(self, inner: aio.JobRef) -> None:
        super().__init__(inner)
        self.number = inner.number

    status = blocking(aio.JobRef.status)
    result = blocking(aio.JobRef.result)
    wait = blocking(aio.JobRef.wait)
    cancel = blocking(aio.JobRef.cancel)

    def __repr__(self) -> str:
        return repr(self._inner)


class Queue(Blocking[aio.Queue]):
    """A queue. Each job is delivered to one worker at a time, until it is completed."""

    def put(self, body: Data, *, guard: Fence | None = None, **options: Unpack[JobOptions]) -> int:
        """Enqueues a job exactly once, and returns its number. See `JobOptions`."""
        return self.submit(body, guard=guard, **options).number

    def submit(
        self, body: Data, *, guard: Fence | None = None, **options: Unpack[JobOptions]
    ) -> Submitted:
        """Like `put`, and also tells whether its `key` made it a duplicate."""
        return self._inner._submit_blocking(NewJob(self._inner.name, body, **options), guard)

    take = wrapping(aio.Queue.take, _jobs)
    job = handle(aio.Queue.job, JobRef)
    result = blocking(aio.Queue.result)
    cancel = blocking(aio.Queue.cancel)
    find = blocking(aio.Queue.find)
    cancel_matching = blocking(aio.Queue.cancel_matching)
    redrive_matching = blocking(aio.Queue.redrive_matching)
    schedule = blocking(aio.Queue.schedule)
    unschedule = blocking(aio.Queue.unschedule)
    configure = blocking(aio.Queue.configure)
    settings = blocking(aio.Queue.settings)
    stats = blocking(aio.Queue.stats)
    pause_group = blocking(aio.Queue.pause_group)
    resume_group = blocking(aio.Queue.resume_group)
    limit_group = blocking(aio.Queue.limit_group)
    groups = blocking(aio.Queue.groups)
    group = blocking(aio.Queue.group)

    def work(
        self,
        handler: Callable[[Job], object],
        *,
        concurrency: int = 1,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """Runs `handler` in threads until `stop` is set or Ctrl-C, then waits for running jobs.

        Returning completes the job, and any exception fails it. Bytes or text become the result,
        and other values do as JSON. Threads cannot be interrupted, so a long handler should check
        `job.stop_reason`. Once that is set, the handler's waits, as for a lock, raise `ClaimLost`.
        After `stop_timeout` it is set for all, and this returns within 2 seconds, even without a
        server. Each of those jobs is given back once its handler has ended.
        """
        _work(self._inner._engine, [self._inner.name], handler, concurrency, stop, stop_timeout)


def _work(
    engine: Engine,
    queues: list[str],
    handler: Callable[[Job], object],
    concurrency: int,
    stop: Stop | None,
    stop_timeout: Seconds | None,
    in_order: bool = False,
) -> None:
    _check_blocking(handler)
    handlers = ThreadHandlers(lambda job: handler(Job(job)))
    stop_timeout = seconds(stop_timeout, "work: stop_timeout")
    takes = Takes(engine, queues, in_order=in_order)
    worker = Worker(engine, takes.take, handlers, concurrency, stop, stop_timeout, takes.close)
    with no_deadline():
        running = engine.start(worker.run())
    try:
        running.wait()
        running.result()
    finally:
        worker.is_stopping = True
        running.wait()


class Counter(Blocking[aio.Counter]):
    """A 64-bit counter; a missing one reads as 0. Each change applies exactly once."""

    get = blocking(aio.Counter.get)
    add = blocking(aio.Counter.add)
    set = blocking(aio.Counter.set)
    wait = blocking(aio.Counter.wait)
    delete = blocking(aio.Counter.delete)


class Barrier(Blocking[aio.Barrier]):
    """A reusable barrier."""

    wait = blocking(aio.Barrier.wait)


class Sequence(Blocking[aio.Sequence]):
    """Keys under `NAME/` with increasing numbers that are never reused."""

    next = blocking(aio.Sequence.next)
    forget = blocking(aio.Sequence.forget)


class SafePoint(Blocking[aio.SafePoint]):
    """A timestamp below which nobody reads. It never goes back, nor passes a pin or a hold."""

    @contextmanager
    def pin(self) -> Iterator[int]:
        """Gives a block a fresh timestamp, which the safe point does not pass until the block ends.

        The end of the block raises `SessionLost` if the session was lost meanwhile, since reads may
        then have missed versions. Only a session's first block for a name costs a write.
        Read the versions below the timestamp, and call `check` before you commit.
        """
        transaction = Transaction()
        try:
            pin = self._inner._engine.block(self._inner._begin(transaction))
            yield transaction.start
            pin.check()
        finally:
            transaction.end()

    check = blocking(aio.SafePoint.check)
    hold = blocking(aio.SafePoint.hold)
    release = blocking(aio.SafePoint.release)
    advance = blocking(aio.SafePoint.advance)
    get = blocking(aio.SafePoint.get)


class Keys(Blocking[aio.Keys]):
    """The key-value store. Reads are linearizable, and writes are never repeated."""

    get = blocking(aio.Keys.get)
    scan = blocking(aio.Keys.scan)
    put = blocking(aio.Keys.put)
    delete = blocking(aio.Keys.delete)
    commit = blocking(aio.Keys.commit)
    watch = wrapping(aio.Keys.watch, Stream[aio.Event])


class Registration(Blocking[aio.Registration]):
    """Keeps an instance registered, also after its key or lease is lost."""

    deregister = blocking(aio.Registration.deregister)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if not self._inner._is_inherited:
            self.deregister()


class Service(Blocking[aio.Service]):
    """The instances of a service, which are the keys `NAME/ADDRESS`."""

    register = wrapping(aio.Service.register, Registration)
    instances = blocking(aio.Service.instances)
    watch = wrapping(aio.Service.watch, Stream[list[aio.Instance]])


class Session(Blocking[aio.Session]):
    """The lease to which a client's locks, claims and ephemeral keys are bound."""

    @property
    def id(self) -> int:
        return self._inner.id

    @property
    def lost(self) -> Loss | None:
        """Why the session has ended, or None. Makes no call."""
        return self._inner.lost

    @property
    def remaining(self) -> float:
        """The seconds for which the session cannot expire, even without another renewal."""
        return self._inner.remaining

    def on_lost(self, callback: OnLost) -> None:
        """Like `Grant.on_lost`. Closing the session or its client here is no loss."""
        self._inner._state.on_lost.add_blocking(callback, self._inner._real_loss)

    wait_lost = blocking(aio.Session.wait_lost)
    close = blocking(aio.Session.close)


def _lock(inner: aio.Contention[aio.Grant]) -> Contention[Grant]:
    return Contention(inner, Grant)


class Client(Blocking[aio.Client]):
    """A connection to a cluster, for any number of threads and forked processes."""

    def __init__(self, inner: aio.Client) -> None:
        super().__init__(inner)
        self.keys = Keys(inner.keys)

    lock = handle(aio.Client.lock, _lock)
    election = handle(aio.Client.election, Election)
    slots = handle(aio.Client.slots, Slots)
    queue = handle(aio.Client.queue, Queue)
    counter = handle(aio.Client.counter, Counter)
    barrier = handle(aio.Client.barrier, Barrier)
    sequence = handle(aio.Client.sequence, Sequence)
    safe_point = handle(aio.Client.safe_point, SafePoint)
    service = handle(aio.Client.service, Service)
    session = wrapping(aio.Client.session, Session)
    timestamp = blocking(aio.Client.timestamp)
    timestamps = blocking(aio.Client.timestamps)
    batch_progress = blocking(aio.Client.batch_progress)
    is_held = blocking(aio.Client.is_held)
    force_release = blocking(aio.Client.force_release)

    def put_jobs(self, jobs: Iterable[NewJob], *, guard: Fence | None = None) -> list[int]:
        """Enqueues up to 1,000 jobs in any queues atomically, and returns their numbers."""
        return [it.number for it in self.submit_jobs(jobs, guard=guard)]

    def submit_jobs(self, jobs: Iterable[NewJob], *, guard: Fence | None = None) -> list[Submitted]:
        """Like `put_jobs`, and also tells which were duplicates."""
        with _spans.tracing.put(jobs) as put:
            return run_blocking(aio.Client._put_jobs, self._inner, put, guard)

    def work(
        self,
        queues: str | Iterable[str],
        handler: Callable[[Job], object],
        *,
        concurrency: int = 1,
        in_order: bool = False,
        stop: Stop | None = None,
        stop_timeout: Seconds | None = None,
    ) -> None:
        """Like `Queue.work` for up to 100 queues, which share the `concurrency`.

        Queues with ready jobs take turns. With `in_order`, a later queue gets only what the earlier
        ones cannot supply, so it can starve. The user needs write permission for every queue.
        """
        names = served_queues(queues)
        _work(self._inner._engine, names, handler, concurrency, stop, stop_timeout, in_order)

    def close(self) -> None:
        """Releases everything that this process holds through the client, and fails its calls."""
        if thread := self._inner._link.close():
            thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(endpoints: Endpoints = None, **options: Unpack[Options]) -> Client:
    """Creates a client for `endpoints`, or else `CONCLAVE_ENDPOINTS`. It connects at first use."""
    return Client(aio.connect(endpoints, **options))
