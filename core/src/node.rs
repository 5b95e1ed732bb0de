//! A [`Replica`] with its log, its clock and an inbox: everything but the thread that runs it.
//!
//! The rest of the process talks to the node through a [`Handle`], which puts requests into the
//! inbox. Each turn takes from it, within limits: first messages of peers, then renewals, then
//! priority commands such as releases, then other requests. What must be durable is handed out as a
//! [`Save`], one at a time, while turns go on. So under load, batches form while the disk is busy.
//!
//! The driver runs a loop on one thread: it waits for [`Node::wait`] or until woken, calls
//! [`Node::begin_turn`], runs the save or has another thread do it, and calls
//! [`Node::finish_turn`]. Once a save is done, it calls [`Node::saved`] before the next turn.

mod checkpoints;
mod handle;
mod inbox;

use std::{
    collections::BTreeMap,
    error::Error as _,
    fmt, io, mem,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use conclave_proto::internal::PeerMessage;
use rustix::time::{ClockId, clock_gettime};

use self::inbox::{Inbox, Taken};
pub use self::{
    handle::{Handle, Sent},
    inbox::{ClientCommand, Request},
};
use crate::{
    checkpoint::{Schedule, Sink, Writer},
    disk::Disk,
    ids::{Index, NodeId, RequestNumber},
    log::{Batch, Log, LogError, Recovered},
    machine::Machine,
    replica::{
        Answer, Config, Failure, Fatal, Fetch, Finished, Input, Now, Replica, Role, SessionEvent,
        Status,
    },
    roster::Roster,
    state::State,
    watch,
};

/// How often a waiting node checks whether the writer takes more of a checkpoint.
const ROOM_EVERY: Duration = Duration::from_millis(2);
/// After this long without a write, the newest batch gets a mark after it; see [`Log::mark`].
const MARK_AFTER_US: u64 = 50_000;

/// Called once with the outcome of a request, on the node's thread; must not
/// block.
pub type Responder<M> = Box<dyn FnOnce(Result<Answer<M>, Failure>) + Send>;

/// Called on the node's thread with its output; must not block.
pub type Outlet<T, R = ()> = Box<dyn FnMut(Vec<T>) -> R + Send>;
/// See [`Outlets::roster`].
pub type RosterOutlet = Box<dyn FnMut(&Arc<Roster>) -> io::Result<()> + Send>;
type Addressed = (NodeId, PeerMessage);

/// Callbacks for the output of a node.
pub struct Outlets<M: Machine> {
    /// Wakes the node's thread, since something has arrived. May be called from any thread. If the
    /// node is not waiting, its next wait must end at once.
    pub wake: Box<dyn Fn() + Send + Sync>,
    /// Called after the answers of a turn went to their responders, so that a thread that waits for
    /// several is woken once.
    pub answered: Box<dyn FnMut() + Send>,
    /// Sends messages to peers. Returns those that were not sent and never will be; the others may
    /// still be lost.
    pub send: Outlet<Addressed, Vec<Addressed>>,
    /// Publishes events to sessions, in order, after the answers of the same turn.
    pub publish: Outlet<SessionEvent<M::Event>>,
    /// Reports that sessions have missed events, before later ones are published.
    pub missed: Box<dyn FnMut() + Send>,
    /// Sends events and replies to watchers, in order.
    pub notify: Outlet<(watch::StreamId, watch::Notice)>,
    /// Fetches a checkpoint from another member, record by record, into the sink. Dropping the sink
    /// ends the attempt.
    pub fetch: Box<dyn FnMut(Fetch, Sink) + Send>,
    /// Makes a new roster durable, for the next start; see [`Replica::roster`]. May block.
    pub roster: RosterOutlet,
}

impl<M: Machine> fmt::Debug for Outlets<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outlets").finish_non_exhaustive()
    }
}

/// The durable data that a node starts with, and its stores.
#[derive(Debug)]
pub struct Stores<M: Machine, D> {
    /// The log.
    pub log: Log<D>,
    /// What a start read from it.
    pub recovered: Recovered,
    /// The state of a checkpoint that the log continues; see
    /// [`checkpoint::restore`](crate::checkpoint::restore).
    pub state: Option<State<M>>,
    /// Writes checkpoints.
    pub checkpoints: Writer<M>,
    /// Entries between two checkpoints.
    pub checkpoint_every: Index,
    /// Bytes of log that are kept for members that are away.
    pub log_bytes_max: u64,
}

/// A node over its stores, and its handle.
pub fn open<M: Machine + Send + 'static, D: Disk>(
    config: Config,
    stores: Stores<M, D>,
    outlets: Outlets<M>,
) -> (Handle<M>, Node<M, D>) {
    let Stores {
        log,
        recovered,
        state,
        checkpoints,
        checkpoint_every,
        log_bytes_max,
    } = stores;
    let Outlets {
        wake,
        answered,
        send,
        publish,
        missed,
        notify,
        fetch,
        roster,
    } = outlets;
    let newest = state.as_ref().map_or(0, State::applied);
    let shared = Arc::new(Shared {
        inbox: Mutex::new(Inbox::default()),
        wake,
        status: Mutex::new(Arc::new(Status {
            roster: Arc::clone(&config.roster),
            ..Status::default()
        })),
        log_bytes: AtomicU64::new(log.bytes()),
        checkpoint: AtomicU64::new(newest),
        wanted: AtomicU64::new(0),
        installs: AtomicU64::new(0),
        sent: Arc::default(),
    });
    let handle = Handle {
        shared: Arc::clone(&shared),
    };
    let now = now();
    let node = Node {
        keep_roster: roster,
        kept_roster: config.roster.version,
        election_us: config.election_ms * 1_000,
        schedule: Schedule::new(checkpoint_every, log_bytes_max, newest),
        replica: Replica::new(config, recovered, state, now),
        written_bytes: log.written_bytes(),
        log: Some(log),
        unsaved: Vec::new(),
        handed: 0,
        received: None,
        checkpoints,
        is_warned: false,
        answered,
        send,
        publish,
        missed,
        notify,
        fetch,
        is_fetch_refused: false,
        shared,
        responders: BTreeMap::new(),
        last_number: 0,
        last_append_us: now.boot_us,
        is_more_left: false,
        give_up_us: None,
    };
    (handle, node)
}

/// Shared by the node and its handles.
struct Shared<M: Machine> {
    inbox: Mutex<Inbox<M>>,
    wake: Box<dyn Fn() + Send + Sync>,
    status: Mutex<Arc<Status>>,
    log_bytes: AtomicU64,
    /// The last entry in the newest durable checkpoint.
    checkpoint: AtomicU64,
    /// Another member needs a checkpoint that reaches at least this entry.
    wanted: AtomicU64,
    installs: AtomicU64,
    /// The checkpoints that are being sent to other members.
    sent: Arc<Mutex<Vec<Index>>>,
}

/// One member of the cluster with its log. See the module. When it is dropped, all pending requests
/// are answered.
pub struct Node<M: Machine, D: Disk> {
    replica: Replica<M>,
    /// `None` while a [`Save`] has it.
    log: Option<Log<D>>,
    /// Batches for the next [`Save`].
    unsaved: Vec<Batch>,
    /// The outcome of a fetched checkpoint that the replica has not been given yet.
    received: Option<Option<Box<State<M>>>>,
    /// How many batches have been handed out in all.
    handed: u64,
    /// [`Log::written_bytes`] when the log was last here.
    written_bytes: u64,
    checkpoints: Writer<M>,
    schedule: Schedule,
    /// Whether it was logged that the log is compacted although a member needs it.
    is_warned: bool,
    answered: Box<dyn FnMut() + Send>,
    send: Outlet<Addressed, Vec<Addressed>>,
    publish: Outlet<SessionEvent<M::Event>>,
    missed: Box<dyn FnMut() + Send>,
    notify: Outlet<(watch::StreamId, watch::Notice)>,
    fetch: Box<dyn FnMut(Fetch, Sink) + Send>,
    keep_roster: RosterOutlet,
    /// The version of the newest durable roster.
    kept_roster: u64,
    /// A fetch was refused since a checkpoint of this node is being written. The replica must ask
    /// again.
    is_fetch_refused: bool,
    shared: Arc<Shared<M>>,
    responders: BTreeMap<RequestNumber, Responder<M>>,
    last_number: RequestNumber,
    election_us: u64,
    last_append_us: u64,
    /// The last turn left requests in the inbox.
    is_more_left: bool,
    /// When the node stops at the latest, once it was asked to.
    give_up_us: Option<u64>,
}

/// Whether a node goes on after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Another turn is to follow.
    GoOn,
    /// The node was asked to stop, and has.
    Stopped,
}

impl<M: Machine, D: Disk> fmt::Debug for Node<M, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("replica", &self.replica.status())
            .finish_non_exhaustive()
    }
}

impl<M: Machine + Send + 'static, D: Disk> Node<M, D> {
    /// How long until the next turn is due even if nothing arrives.
    pub fn wait(&self) -> Duration {
        let can_read_frozen = self.replica.can_read_frozen();
        if self.is_more_left || can_read_frozen && self.checkpoints.has_room() {
            return Duration::ZERO;
        }
        let save_us = self.save_by_us().unwrap_or(u64::MAX);
        let next_us = self.replica.next_turn_us().min(save_us);
        let wait = Duration::from_micros(next_us.saturating_sub(now().boot_us));
        if can_read_frozen {
            wait.min(ROOM_EVERY)
        } else {
            wait
        }
    }

    /// When the log must be handed out, if it is here.
    fn save_by_us(&self) -> Option<u64> {
        let can_save = self.log.is_some() && !self.unsaved.is_empty();
        can_save.then(|| self.replica.save_by_us()).flatten()
    }

    /// The first half of a turn: takes in what has arrived, and sends what may leave before
    /// anything is durable. Returns what must be saved, if the log is here. The driver runs that at
    /// once or on another thread, and returns the result to [`Node::saved`]. Meanwhile turns go on.
    pub fn begin_turn(&mut self) -> Result<Option<Save<D>>, Fatal> {
        let now = now();
        let Taken {
            inbox,
            is_more_left,
        } = self.shared.take();
        self.is_more_left = is_more_left;
        let stopping = inbox.stopping;
        let mut inputs = self.checkpoints_done()?;
        // Compact before the log may be handed out: under load it is rarely back for the next turn.
        self.compact_log()?;
        inputs.extend(self.inputs(inbox));
        if stopping && self.give_up_us.is_none() {
            self.give_up_us = Some(now.boot_us.saturating_add(self.election_us));
            inputs.push(Input::Resign);
        }
        let begun = self.replica.begin(now, inputs)?;
        let begins_anew = begun.batch.as_ref().is_some_and(Batch::begins_anew);
        self.unsaved.extend(begun.batch);
        self.keep_roster()?;
        self.send(begun.messages);
        if begins_anew {
            // The fetched checkpoint may be adopted only once this is durable.
            self.save()?;
        }
        let idle_us = now.boot_us.saturating_sub(self.last_append_us);
        let wants_mark = idle_us >= MARK_AFTER_US && self.log.as_ref().is_some_and(Log::wants_mark);
        let is_due = self.save_by_us().is_some_and(|due| due <= now.boot_us);
        Ok((is_due || wants_mark).then(|| self.hand_log()).flatten())
    }

    fn hand_log(&mut self) -> Option<Save<D>> {
        let log = self.log.take()?;
        let batches = mem::take(&mut self.unsaved);
        self.handed += batches.len() as u64;
        Some(Save { log, batches })
    }

    /// Saves on this thread, if the log is here.
    fn save(&mut self) -> Result<(), Fatal> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        self.hand_log()
            .map_or(Ok(()), |save| self.saved(save.run()))
    }

    /// Whether requests have arrived that the last turn did not take.
    pub fn has_arrived(&self) -> bool {
        self.is_more_left || !unpoisoned(self.shared.inbox.lock()).is_empty()
    }

    /// Takes back the log after a save.
    pub fn saved(&mut self, saved: Saved<D>) -> Result<(), Fatal> {
        let Saved { log, outcome } = saved;
        if outcome.map_err(storage)? {
            self.last_append_us = now().boot_us;
        }
        self.written_bytes = log.written_bytes();
        self.shared.log_bytes.store(log.bytes(), Ordering::Relaxed);
        self.log = Some(log);
        self.replica.saved(self.handed);
        Ok(())
    }

    /// The second half: applies and answers.
    pub fn finish_turn(&mut self) -> Result<Progress, Fatal> {
        let Finished {
            messages,
            answers,
            events,
            notices,
            fetch,
            installed,
        } = self.replica.finish()?;
        self.keep_roster()?;
        // Before the answers, so that a client with an answer never sees an older status.
        self.publish_status();
        self.send(messages);
        let is_any_answered = !answers.is_empty();
        for (number, answer) in answers {
            if let Some(respond) = self.responders.remove(&number) {
                respond(answer);
            }
        }
        if is_any_answered {
            (self.answered)();
        }
        if let Some(at) = installed {
            (self.missed)();
            self.installed(at);
        }
        if !events.is_empty() {
            (self.publish)(events);
        }
        if !notices.is_empty() {
            (self.notify)(notices);
        }
        match fetch {
            Some(_) if self.schedule.is_busy() => self.is_fetch_refused = true,
            Some(fetch) => {
                self.schedule.receive();
                (self.fetch)(fetch, self.checkpoints.receive());
            }
            None => {}
        }
        self.keep_checkpoints();
        let leads = self.replica.status().role == Role::Leader;
        let is_free = !leads && !self.replica.owes_answers();
        Ok(match self.give_up_us {
            Some(give_up_us) if is_free || now().boot_us >= give_up_us => Progress::Stopped,
            _ => Progress::GoOn,
        })
    }

    fn inputs(&mut self, mut inbox: Inbox<M>) -> Vec<Input<M>> {
        let mut inputs = mem::take(&mut inbox.peers);
        for ((request, caller), respond) in inbox.take_requests() {
            let number = self.expect_answer(respond);
            inputs.push(request.numbered(number, caller));
        }
        let watches = inbox.watches.into_iter();
        inputs.extend(watches.map(|(request, ())| Input::Watch(request)));
        inputs.extend(inbox.hand_over.map(Input::HandOver));
        inputs
    }

    fn expect_answer(&mut self, respond: Responder<M>) -> RequestNumber {
        self.last_number += 1;
        self.responders.insert(self.last_number, respond);
        self.last_number
    }

    fn send(&mut self, messages: Vec<Addressed>) {
        if !messages.is_empty() {
            let unsent = (self.send)(messages);
            self.replica.unsent(unsent);
        }
    }

    fn keep_roster(&mut self) -> Result<(), Fatal> {
        let roster = self.replica.roster();
        if mem::replace(&mut self.kept_roster, roster.version) == roster.version {
            return Ok(());
        }
        let kept = (self.keep_roster)(roster);
        kept.map_err(|error| Fatal::Storage(format!("cannot write the list of members: {error}")))
    }

    fn publish_status(&self) {
        let mut published = unpoisoned(self.shared.status.lock());
        if **published != *self.replica.status() {
            *published = Arc::new(self.replica.status().clone());
        }
    }
}

/// Batches to be made durable, with the log to write them to. The node has no log until it gets
/// this one back.
#[must_use]
#[derive(Debug)]
pub struct Save<D> {
    log: Log<D>,
    batches: Vec<Batch>,
}

/// The outcome of a [`Save`].
#[derive(Debug)]
pub struct Saved<D> {
    log: Log<D>,
    /// Whether there was a batch.
    outcome: Result<bool, LogError>,
}

impl<D: Disk> Save<D> {
    /// Whether there is nothing to sync, so that the log only gets a mark.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Makes all batches durable with one sync. Blocks.
    pub fn run(mut self) -> Saved<D> {
        let outcome = self.write();
        Saved {
            log: self.log,
            outcome,
        }
    }

    fn write(&mut self) -> Result<bool, LogError> {
        for batch in &self.batches {
            self.log.append(batch)?;
        }
        if self.batches.is_empty() {
            self.log.mark()?;
            return Ok(false);
        }
        self.log.sync()?;
        Ok(true)
    }
}

impl<M: Machine, D: Disk> Drop for Node<M, D> {
    fn drop(&mut self) {
        for (_, respond) in self.shared.close().take_requests() {
            respond(Err(Failure::ShuttingDown));
        }
        // The replica has taken these requests, so they may be applied.
        for respond in mem::take(&mut self.responders).into_values() {
            respond(Err(Failure::OutcomeUnknown));
        }
        (self.answered)();
    }
}

/// Includes the cause, which an operator needs to repair the disk.
fn storage(error: LogError) -> Fatal {
    let cause = error.source().map(|cause| format!(": {cause}"));
    Fatal::Storage(format!("{error}{}", cause.unwrap_or_default()))
}

/// A lock is poisoned only by a panic, which ends the process in release builds.
fn unpoisoned<T>(result: Result<T, PoisonError<T>>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// The only place in this crate that reads a clock.
#[expect(
    clippy::disallowed_methods,
    reason = "the driver reads the clock for the replica"
)]
fn now() -> Now {
    #[cfg(target_os = "linux")]
    let boot = clock_gettime(ClockId::Boottime);
    // On macOS this clock includes sleep.
    #[cfg(not(target_os = "linux"))]
    let boot = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(boot.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(boot.tv_nsec).unwrap_or_default();
    let date = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Now {
        boot_us: seconds * 1_000_000 + nanos / 1_000,
        date_ms: u64::try_from(date.as_millis()).unwrap_or(u64::MAX),
    }
}
