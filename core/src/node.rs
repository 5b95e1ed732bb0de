//! A [`Replica`] with its log, clock and inbox: everything but the thread that runs it.
//!
//! A [`Handle`] puts requests into the inbox. Each iteration of the event loop (a "turn" in method
//! names) takes a bounded amount: peer messages, then renewals, then priority commands such as
//! releases, then other requests. Log writes are handed out as one [`Save`] at a time while the
//! loop continues, so under load, batches form while the disk is busy.
//!
//! The driver runs the loop on one thread: sleep for [`Node::wait`] or until woken, call
//! [`Node::begin_turn`], run or offload the save, and call [`Node::finish_turn`]. Once a save is
//! done, it calls [`Node::saved`] before the next iteration.
//!
//! `begin_turn` and `finish_turn` list the steps of an iteration in their order. The steps belong to
//! parts. Each owns its state, and gets the replica or other parts as arguments, never the node.

mod backlog;
mod checkpoints;
mod disk_monitor;
mod handle;
mod health;
mod inbox;
mod log_keeper;
mod log_reader;
mod outputs;
mod packer;
mod requests;
mod responders;
mod save;
mod scans;
mod shared;
mod window;

use std::{
    error::Error as _,
    fmt, io, mem,
    path::PathBuf,
    sync::{Arc, PoisonError},
    time::{Duration, SystemTime},
};

use conclave_proto::internal::PeerMessage;
use rustix::time::{ClockId, clock_gettime};

pub use self::health::Health;
use self::{
    checkpoints::Checkpoints,
    disk_monitor::{DiskMonitor, Sources},
    inbox::{Inbox, InboxBatch},
    log_keeper::LogKeeper,
    log_reader::LogReader,
    outputs::Outputs,
    packer::Packer,
    requests::Requests,
    shared::Shared,
};
pub use self::{
    handle::{Handle, Sent},
    inbox::{ClientCommand, Request},
    responders::{Responder, Timing},
    save::{Save, Saved},
};
use crate::{
    allowance::Allowance,
    checkpoint::{Schedule, Sink, Writer},
    disk::{Disk, RangeReader},
    ids::{Index, LogTime, NodeId},
    limits,
    log::{Batch, Evicted, Log, LogError, Recovered},
    machine::Machine,
    payloads::Store,
    replica::{Config, Failure, Fatal, Fetch, Finished, Input, Now, Replica, Role, SessionEvent},
    roster::Roster,
    state::State,
    watch,
};

/// How often a waiting node checks whether the checkpoint writer has room. Short, since the writer
/// idles once it has emptied its queue.
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Called on the node's thread with the applied state and the current log time; see
/// [`Handle::inspect`].
pub type Inspector<M> = Box<dyn FnOnce(Result<(&State<M>, LogTime), Failure>) + Send>;

/// Called on the node's thread with its output; must not block.
pub type Outlet<T, R = ()> = Box<dyn FnMut(Vec<T>) -> R + Send>;
/// See [`Outlets::roster`].
pub type RosterOutlet = Box<dyn FnMut(&Arc<Roster>) -> io::Result<()> + Send>;
type Addressed = (NodeId, PeerMessage);

/// Callbacks for the output of a node.
pub struct Outlets<M: Machine> {
    /// Wakes the node's thread from any thread. If it is not waiting, its next wait must not block.
    pub wake: Box<dyn Fn() + Send + Sync>,
    /// Called after an iteration's responders, so that a thread awaiting several is woken once.
    pub answered: Box<dyn FnMut() + Send>,
    /// Sends messages to peers. Returns those that will never be sent; the rest may still be lost.
    pub send: Outlet<Addressed, Vec<Addressed>>,
    /// Publishes session events in order, after the same iteration's responses.
    pub publish: Outlet<SessionEvent<M::Event>>,
    /// Reports that sessions have missed events, before later ones are published.
    pub missed: Box<dyn FnMut() + Send>,
    /// Sends events and replies to watchers, in order.
    pub notify: Outlet<(watch::StreamId, watch::Notice)>,
    /// Streams another member's checkpoint into the sink. Dropping the sink ends the attempt.
    pub fetch: Box<dyn FnMut(Fetch, Sink) + Send>,
    /// Persists a new cluster configuration for the next start; see [`Replica::roster`]. May block.
    pub roster: RosterOutlet,
}

impl<M: Machine> fmt::Debug for Outlets<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outlets").finish_non_exhaustive()
    }
}

/// A node's stores and the data recovered from them.
#[derive(Debug)]
pub struct Stores<M: Machine, D> {
    /// The log.
    pub log: Log<D>,
    /// The log's recovered contents.
    pub recovered: Recovered,
    /// The restored state; see [`checkpoint::restore`](crate::checkpoint::restore).
    pub state: Option<State<M>>,
    /// Writes checkpoints.
    pub checkpoints: Writer<M>,
    /// Entries between checkpoints.
    pub checkpoint_every: Index,
    /// Bytes of log retained for absent members.
    pub log_bytes_max: u64,
}

/// Creates a node that stays within an allowance, and its handle. `evicted` comes from
/// [`Log::open_lazily`], and `reader` from the log's disk. Fails if a thread cannot be started.
pub fn open<M: Machine + Send + 'static, D: Disk>(
    config: Config,
    allowance: Allowance,
    (evicted, reader): (Evicted, RangeReader),
    stores: Stores<M, D>,
    outlets: Outlets<M>,
) -> io::Result<(Handle<M>, Node<M, D>)> {
    let Stores {
        mut log,
        recovered,
        state,
        checkpoints,
        checkpoint_every,
        log_bytes_max,
    } = stores;
    let (outputs, wake) = Outputs::new(outlets, config.roster.version);
    log.reserve();
    let newest = state.as_ref().map_or(0, State::applied);
    let shared = Arc::new(Shared::new(allowance, wake, newest));
    shared.note_size(&log);
    let handle = Handle {
        shared: Arc::clone(&shared),
    };
    let wake = Arc::clone(&shared.wake);
    let log_reader = LogReader::start(reader, move || wake())?;
    let schedule = Schedule::new(checkpoint_every, log_bytes_max, newest);
    let now = now();
    let node = Node {
        election_us: config.election_ms * 1_000,
        replica: Replica::new(config, allowance, evicted, recovered, state, now),
        packer: None,
        disk_monitor: None,
        log_keeper: LogKeeper::new(log, now.boot_us),
        log_reader,
        requests: Requests::new(allowance),
        checkpoints: Checkpoints::new(checkpoints, schedule, Arc::clone(&shared)),
        outputs,
        shared,
        iteration_us: now.boot_us,
        is_more_left: false,
        give_up_us: None,
    };
    node.publish();
    Ok((handle, node))
}

/// A cluster member with its log. Dropping it fails all pending requests.
pub struct Node<M: Machine, D: Disk> {
    replica: Replica<M>,
    /// Dropped before the log, whose lock keeps other processes out of the data directory.
    packer: Option<Packer>,
    disk_monitor: Option<DiskMonitor>,
    log_keeper: LogKeeper<D>,
    log_reader: LogReader,
    requests: Requests<M>,
    checkpoints: Checkpoints<M>,
    outputs: Outputs<M>,
    shared: Arc<Shared<M>>,
    /// When the current iteration began.
    iteration_us: u64,
    election_us: u64,
    /// The last iteration left requests in the inbox.
    is_more_left: bool,
    /// The shutdown deadline, once a stop was requested.
    give_up_us: Option<u64>,
}

/// Whether the event loop continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Run another iteration.
    GoOn,
    /// The node has stopped as requested.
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
    /// The time until the next iteration is due, if nothing arrives.
    pub fn wait(&self) -> Duration {
        let can_read_frozen = self.replica.can_read_frozen();
        let can_start = self.requests.can_start();
        if self.is_more_left || can_start || can_read_frozen && self.checkpoints.has_room_for_part()
        {
            return Duration::ZERO;
        }
        let save_us = self
            .log_keeper
            .save_by_us(&self.replica)
            .unwrap_or(u64::MAX);
        let next_us = self.replica.next_turn_us().min(save_us);
        let wait = Duration::from_micros(next_us.saturating_sub(now().boot_us));
        if can_read_frozen {
            wait.min(WRITER_POLL_INTERVAL)
        } else {
            wait
        }
    }

    /// The first half of an iteration: processes inputs and sends messages that need no sync.
    /// Returns a save if one is due and none is in progress. The driver runs it inline or on
    /// another thread, and passes the result to [`Node::saved`]; the loop continues meanwhile.
    pub fn begin_turn(&mut self) -> Result<Option<Save<D>>, Fatal> {
        let now = now();
        self.iteration_us = now.boot_us;
        let InboxBatch {
            inbox,
            is_more_left,
        } = self.shared.take();
        self.is_more_left = is_more_left;
        let stopping = inbox.stopping;
        if inbox.abstains {
            self.replica.abstain();
        }
        let mut inputs =
            self.checkpoints
                .poll(&mut self.replica, &mut self.log_keeper, now.boot_us)?;
        // Compact before handing out the log: under load it is rarely back by the next iteration.
        self.checkpoints
            .compact_log(&mut self.replica, &mut self.log_keeper, now.boot_us)?;
        self.log_reader
            .finish_reads(&mut self.replica, &self.shared, now.boot_us)?;
        inputs.extend(self.inputs(inbox));
        if stopping && self.give_up_us.is_none() {
            self.give_up_us = Some(now.boot_us.saturating_add(self.election_us));
            inputs.push(Input::Resign);
        }
        let begun = self.replica.begin(now, inputs)?;
        let begins_anew = begun.batch.as_ref().is_some_and(Batch::begins_anew);
        if let Some(batch) = begun.batch {
            self.log_keeper.push(batch);
        }
        self.outputs.persist_new_membership(&self.replica)?;
        self.outputs.send(begun.messages, &mut self.replica);
        self.start_log_reads();
        if begins_anew {
            // Save at once, since the fetched checkpoint may be adopted only when the batch that
            // restarts the log is durable.
            self.log_keeper.save(&mut self.replica, &self.shared)?;
        }
        Ok(self
            .log_keeper
            .start_save_if_due(&self.replica, &self.shared, now.boot_us))
    }

    /// Whether the inbox has requests that the last iteration did not take.
    pub fn has_arrived(&self) -> bool {
        self.is_more_left || !unpoisoned(self.shared.inbox.lock()).is_empty()
    }

    /// Takes back the log after a save.
    pub fn saved(&mut self, saved: Saved<D>) -> Result<(), Fatal> {
        self.log_keeper
            .saved(saved, &mut self.replica, &self.shared)
    }

    /// The second half of an iteration: applies entries and sends responses.
    pub fn finish_turn(&mut self) -> Result<Progress, Fatal> {
        let applying_us = boot_us();
        let Finished {
            messages,
            answers: responses,
            events,
            notices,
            fetch,
            installed,
        } = self.replica.finish()?;
        let applied_us = boot_us();
        self.outputs.persist_new_membership(&self.replica)?;
        // Publish first, so that a client with a response never sees an older status.
        self.publish();
        self.outputs.send(messages, &mut self.replica);
        self.requests.respond(
            responses,
            applying_us,
            applied_us,
            &self.replica,
            &mut self.outputs,
        );
        if let Some(at) = installed {
            self.outputs.missed();
            self.checkpoints.installed(at);
        }
        self.outputs.publish_events(events);
        self.outputs.notify(notices);
        if let Some(fetch) = fetch
            && let Some(sink) = self.checkpoints.begin_fetch(self.iteration_us)
        {
            self.outputs.fetch(fetch, sink);
        }
        self.drive_threads()?;
        self.requests.release(&self.replica, self.iteration_us);
        let Some(give_up_us) = self.give_up_us else {
            return Ok(Progress::GoOn);
        };
        Ok(if self.wind_down() || now().boot_us >= give_up_us {
            Progress::Stopped
        } else {
            Progress::GoOn
        })
    }

    /// Takes the disk monitor's reading, and gives the other background threads their next work.
    fn drive_threads(&mut self) -> Result<(), Fatal> {
        let replica = &mut self.replica;
        if let Some(monitor) = &mut self.disk_monitor {
            let packer = self.packer.as_ref();
            monitor.report(replica, &mut self.checkpoints, packer, &self.shared);
        }
        let written_bytes = self.log_keeper.written_bytes();
        self.checkpoints
            .drive(replica, written_bytes, self.iteration_us);
        if let Some(packer) = &self.packer {
            packer.drive(replica)?;
        }
        self.start_log_reads();
        Ok(())
    }

    /// Saves the commit index once no work is left. Returns whether the node can stop.
    fn wind_down(&mut self) -> bool {
        let leads = self.replica.status().role == Role::Leader;
        let is_any_waiting = self.requests.is_waiting();
        let has_work = leads || self.replica.owes_answers() || is_any_waiting || self.is_more_left;
        // A member that has stopped applying does not wait for its work, such as leading, since it
        // could never finish it.
        (!has_work || self.replica.has_stopped_applying()) && self.replica.save_last_commit()
    }

    fn inputs(&mut self, mut inbox: Inbox<M>) -> Vec<Input<M>> {
        let mut inputs = mem::take(&mut inbox.peers);
        for input in &inputs {
            if let Input::PeerLost { peer } = input {
                self.requests.peer_lost(*peer);
            }
        }
        for peer in mem::take(&mut inbox.sending) {
            self.replica.peer_is_sending(peer);
        }
        let replica = &mut self.replica;
        let outputs = &mut self.outputs;
        let now_us = self.iteration_us;
        self.requests
            .start_waiting(&mut inputs, replica, outputs, now_us);
        for request in inbox.take_requests() {
            inputs.extend(self.requests.admit(request, replica, outputs, now_us));
        }
        for (inspect, ()) in inbox.inspections.into_iter() {
            inspect(self.replica.readable_state());
        }
        let watches = inbox.watches.into_iter();
        inputs.extend(watches.map(|(request, ())| Input::Watch(request)));
        inputs.extend(inbox.hand_over.map(Input::HandOver));
        self.checkpoints.want_copies(inbox.copies);
        inputs
    }

    /// Starts the reads that the replica needs, unless a save has the log.
    fn start_log_reads(&mut self) {
        if let Some(log) = self.log_keeper.log() {
            self.log_reader.start_reads(&mut self.replica, log);
        }
    }

    /// Keeps job bodies in this store, whose files are in `directory`. As the leader, this member
    /// lets them take `limit_bytes`; with 0, new jobs stay in memory. Also measures the disks from now
    /// on. Fails if a thread cannot be started.
    pub fn keep_payloads(
        &mut self,
        store: Arc<Store>,
        directory: PathBuf,
        checkpoints: PathBuf,
        limit_bytes: u64,
    ) -> io::Result<()> {
        let sources = Sources {
            checkpoints,
            packs: directory.clone(),
            store: Arc::clone(&store),
            segment_bytes: self.log_keeper.segment_bytes(),
            old_log_bytes: Arc::clone(&self.shared.old_log_bytes),
        };
        self.disk_monitor = Some(DiskMonitor::start(sources, Arc::clone(&self.shared.wake))?);
        let wake = Arc::clone(&self.shared.wake);
        self.packer = Some(Packer::start(Arc::clone(&store), directory, wake)?);
        self.replica
            .keep_payloads(store, limit_bytes, limits::INLINE_BYTES_MAX);
        Ok(())
    }

    /// See [`Replica::limit_watch_buffer`].
    pub fn limit_watch_buffer(&mut self, bytes_max: u64) {
        self.replica.limit_watch_buffer(bytes_max);
    }

    /// See [`Replica::set_leader_priority`].
    pub fn set_leader_priority(&mut self, priority: u32) {
        self.replica.set_leader_priority(priority);
    }

    /// Makes [`Stores::checkpoint_every`] a minimum, which a large state raises. Also makes the
    /// log bytes between checkpoints follow the size of its segments.
    pub fn scale_checkpoint_interval(&mut self) {
        self.checkpoints
            .scale_interval(self.log_keeper.segment_bytes());
    }

    fn publish(&self) {
        let postpones_writes =
            self.checkpoints.has_failed() || self.packer.as_ref().is_some_and(Packer::lacks_space);
        self.shared.publish(&self.replica, postpones_writes);
    }
}

impl<M: Machine, D: Disk> Drop for Node<M, D> {
    fn drop(&mut self) {
        let mut inbox = self.shared.close();
        self.requests.fail_all(inbox.take_requests());
        self.outputs.answered();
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

/// The only place in this crate that reads a clock, with [`boot_us`].
#[expect(
    clippy::disallowed_methods,
    reason = "the driver reads the clock for the replica"
)]
fn now() -> Now {
    let since_epoch = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Now {
        boot_us: boot_us(),
        date_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
    }
}

#[expect(clippy::disallowed_methods, reason = "as above")]
fn boot_us() -> u64 {
    #[cfg(target_os = "linux")]
    let boot = clock_gettime(ClockId::Boottime);
    // On macOS this clock includes sleep.
    #[cfg(not(target_os = "linux"))]
    let boot = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(boot.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(boot.tv_nsec).unwrap_or_default();
    seconds * 1_000_000 + nanos / 1_000
}
