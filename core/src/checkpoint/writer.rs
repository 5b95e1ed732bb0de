//! The background thread that writes local and received checkpoints.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::{
            Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError, channel, sync_channel,
        },
    },
    thread::{Builder, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::internal::CheckpointManifest;

use super::{
    CheckpointStore, Invalid, Part, ReadError, Slot, manifest, records, start::read_for, verify,
};
use crate::{disk::is_full, ids::Index, limits, machine::Machine, state::State};

/// How often the thread checks for shutdown while waiting for records. It bounds the delay of a
/// shutdown, at the cost of a wakeup each time.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Accepts another member's checkpoint records, in order and in batches. Dropping it ends the
/// transfer; the manifest shows whether the checkpoint is complete.
pub type Sink = SyncSender<Vec<Bytes>>;

/// A handle to the writer thread. Dropping it aborts the checkpoint in progress.
#[derive(Debug)]
pub struct Writer<M: Machine> {
    /// `None` once shutdown has begun.
    orders: Option<Sender<Task<M>>>,
    /// Accepts the parts of the checkpoint in progress.
    parts: Option<Sender<Part>>,
    /// The number of queued parts.
    waiting: Arc<AtomicUsize>,
    results: Receiver<Result<Done<M>, WriteError>>,
    /// Receives the manifest of the checkpoint from [`Writer::receive_unloaded`].
    stored: Option<Receiver<CheckpointManifest>>,
    is_aborted: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Task<M: Machine> {
    /// Write a checkpoint. `newest` is the newest valid one so far.
    Write {
        at: Index,
        newest: Index,
        parts: Parts,
    },
    /// Store a received checkpoint, and then load it or send its manifest.
    Receive(Receiver<Vec<Bytes>>, Option<Sender<CheckpointManifest>>),
    /// Free this state, and then load the received checkpoint.
    Load(Box<State<M>>),
    Adopt(Index),
    /// Remove all other checkpoints.
    KeepOnly(Index),
    /// See [`make_room`].
    MakeRoom(Index),
}

/// The receiving end for a checkpoint's parts.
#[derive(Debug)]
struct Parts {
    parts: Receiver<Part>,
    waiting: Arc<AtomicUsize>,
}

/// A task that the thread has completed.
#[derive(Debug)]
pub enum Done<M: Machine> {
    /// The checkpoint at this entry is durable and verified.
    Written(Index),
    /// A received checkpoint is durable; holds its state, or `Err` if it was invalid.
    Received(Result<Box<State<M>>, Invalid>),
    /// The received checkpoint was renamed to this entry, and all others were removed.
    Adopted(Index),
}

impl<M: Machine + Send + 'static> Writer<M> {
    /// Starts the thread.
    pub fn start(store: impl CheckpointStore + Send + 'static) -> io::Result<Self> {
        let (orders, received) = channel();
        let (done, results) = channel();
        let is_aborted = Arc::new(AtomicBool::new(false));
        let given_up = Arc::clone(&is_aborted);
        let run = move || run(store, &received, &done, &given_up);
        let thread = Builder::new()
            .name("conclave-checkpoint".to_owned())
            .spawn(run)?;
        Ok(Self {
            orders: Some(orders),
            parts: None,
            waiting: Arc::default(),
            results,
            stored: None,
            is_aborted,
            thread: Some(thread),
        })
    }

    /// Starts a checkpoint at entry `at`; deliver its parts with [`Self::take`]. `newest` is the
    /// newest valid checkpoint (0 for none). It is retained, as is its predecessor until the new
    /// checkpoint is durable.
    pub fn begin(&mut self, at: Index, newest: Index) {
        let (sender, parts) = channel();
        self.parts = Some(sender);
        self.waiting = Arc::default();
        let parts = Parts {
            parts,
            waiting: Arc::clone(&self.waiting),
        };
        self.order(Task::Write { at, newest, parts });
    }

    /// Whether the queue has room for another part.
    pub fn has_room(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) < limits::CHECKPOINT_PARTS_WAITING_MAX
    }

    /// Sends the next part of the checkpoint in progress.
    pub fn take(&mut self, part: Part) {
        let is_last = matches!(part, Part::Rest(_));
        self.waiting.fetch_add(1, Ordering::Relaxed);
        if let Some(parts) = &self.parts {
            // If the thread has ended, `poll` reports why.
            parts.send(part).ok();
        }
        if is_last {
            self.parts = None;
        }
    }

    /// Starts writing received records to the incoming slot. The sink blocks if the disk is slow.
    pub fn receive(&self) -> Sink {
        self.start_receiving(None)
    }

    /// Like [`Writer::receive`], but a valid checkpoint is only verified, and reported by
    /// [`Writer::poll_stored`]. `newest` is as for [`Writer::begin`].
    pub(crate) fn receive_unloaded(&mut self, newest: Index) -> Sink {
        self.order(Task::MakeRoom(newest));
        let (sender, stored) = channel();
        self.stored = Some(stored);
        self.start_receiving(Some(sender))
    }

    fn start_receiving(&self, stored: Option<Sender<CheckpointManifest>>) -> Sink {
        let (sink, records) = sync_channel(limits::CHECKPOINT_CHUNKS_QUEUED_MAX);
        self.order(Task::Receive(records, stored));
        sink
    }

    /// The manifest of the received checkpoint, once it is durable and verified.
    pub(crate) fn poll_stored(&self) -> Option<CheckpointManifest> {
        self.stored.as_ref()?.try_recv().ok()
    }

    /// Frees the old state, and then loads the stored checkpoint as [`Done::Received`].
    pub(crate) fn load(&self, old: State<M>) {
        self.order(Task::Load(Box::new(old)));
    }

    /// Renames the incoming checkpoint to `at`, to match the log, and removes all others.
    pub fn adopt(&self, at: Index) {
        self.order(Task::Adopt(at));
    }

    /// Removes all checkpoints except this one.
    pub(crate) fn keep_only(&self, at: Index) {
        self.order(Task::KeepOnly(at));
    }

    fn order(&self, order: Task<M>) {
        if let Some(orders) = &self.orders {
            // If the thread has ended, `poll` reports why.
            orders.send(order).ok();
        }
    }

    /// Returns the thread's next result, if any. A full disk or a failed read ends only that task,
    /// and its checkpoint is removed. Any other error is final.
    pub fn poll(&self) -> Option<Result<Done<M>, WriteError>> {
        match self.results.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Err(WriteError::Ended)),
        }
    }
}

impl<M: Machine> Drop for Writer<M> {
    fn drop(&mut self) {
        self.is_aborted.store(true, Ordering::Relaxed);
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            // In a release build, a panic in the thread has already aborted the process.
            thread.join().ok();
        }
    }
}

fn run<M: Machine>(
    mut store: impl CheckpointStore,
    orders: &Receiver<Task<M>>,
    done: &Sender<Result<Done<M>, WriteError>>,
    is_aborted: &AtomicBool,
) {
    // Startup did not use this checkpoint, so it is obsolete.
    if let Err(error) = store.remove(Slot::Incoming) {
        done.send(Err(WriteError::Io(error))).ok();
        return;
    }
    while let Ok(order) = orders.recv() {
        let result = match order {
            Task::Write { at, newest, parts } => {
                let parts = std::iter::from_fn(|| parts.next(is_aborted));
                let written = write(&mut store, at, parts, newest, is_aborted);
                written.map_err(|error| discard(&mut store, at.into(), error))
            }
            Task::Receive(records, None) => {
                receive(&mut store, &records, is_aborted).and_then(|()| load(&mut store))
            }
            Task::Receive(records, Some(stored)) => {
                let received = receive(&mut store, &records, is_aborted);
                match received.map(|()| manifest(&store, Slot::Incoming)) {
                    Ok(Ok(manifest)) => {
                        // The receiver may be gone.
                        stored.send(manifest).ok();
                        continue;
                    }
                    Ok(Err(error)) => reject(&mut store, error),
                    Err(error) => Err(error),
                }
            }
            Task::Load(old) => {
                drop(old);
                load(&mut store)
            }
            Task::KeepOnly(at) => {
                // Ignore a failure: the next checkpoint also removes the old ones, and reports a
                // lasting error.
                keep_only(&mut store, at).ok();
                continue;
            }
            Task::MakeRoom(newest) => {
                make_room(&mut store, newest).ok();
                continue;
            }
            Task::Adopt(at) => adopt(&mut store, at)
                .map(|()| Done::Adopted(at))
                .map_err(WriteError::Io),
        };
        let is_over = result.as_ref().is_err_and(|error| !error.may_pass());
        // The receiver may be gone.
        done.send(result).ok();
        if is_over {
            return;
        }
    }
}

fn write<M: Machine>(
    store: &mut impl CheckpointStore,
    at: Index,
    parts: impl Iterator<Item = Part>,
    newest: Index,
    is_aborted: &AtomicBool,
) -> Result<Done<M>, WriteError> {
    keep_two(store, newest)?;
    let mut written = 0u64;
    let mut rows = records(parts)
        .take_while(|_| !is_aborted.load(Ordering::Relaxed))
        .inspect(|_| written += 1);
    store.write(at.into(), &mut rows)?;
    drop(rows);
    if is_aborted.load(Ordering::Relaxed) {
        store.remove(at.into())?;
        return Err(WriteError::Ended);
    }
    verify(store, at).map_err(WriteError::NotReadBack)?;
    keep_two(store, at)?;
    tracing::info!(checkpoint = at, records = written, "wrote a checkpoint");
    Ok(Done::Written(at))
}

fn receive(
    store: &mut impl CheckpointStore,
    records: &Receiver<Vec<Bytes>>,
    is_aborted: &AtomicBool,
) -> Result<(), WriteError> {
    let chunks = std::iter::from_fn(|| next(records, is_aborted));
    store.write(Slot::Incoming, &mut chunks.flatten())?;
    if is_aborted.load(Ordering::Relaxed) {
        Err(WriteError::Ended)
    } else {
        Ok(())
    }
}

fn load<M: Machine>(store: &mut impl CheckpointStore) -> Result<Done<M>, WriteError> {
    match read_for::<M>(store, Slot::Incoming) {
        Ok(frozen) => Ok(Done::Received(Ok(Box::new(State::restore(frozen))))),
        Err(error) => reject(store, error),
    }
}

/// Removes a received checkpoint that is invalid. Any other error is this member's.
fn reject<M: Machine>(
    store: &mut impl CheckpointStore,
    error: ReadError,
) -> Result<Done<M>, WriteError> {
    match error {
        ReadError::Invalid(invalid) => {
            store.remove(Slot::Incoming)?;
            Ok(Done::Received(Err(invalid)))
        }
        error => Err(discard(
            store,
            Slot::Incoming,
            WriteError::NotReadBack(error),
        )),
    }
}

/// Removes a checkpoint that has failed, and returns the error to report.
fn discard(store: &mut impl CheckpointStore, slot: Slot, error: WriteError) -> WriteError {
    match error.may_pass().then(|| store.remove(slot)) {
        Some(Err(worse)) => WriteError::Io(worse),
        _ => error,
    }
}

impl Parts {
    fn next(&self, is_aborted: &AtomicBool) -> Option<Part> {
        let part = next(&self.parts, is_aborted)?;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(part)
    }
}

/// The next item; `None` on shutdown or if the sender is gone.
fn next<T>(incoming: &Receiver<T>, is_aborted: &AtomicBool) -> Option<T> {
    while !is_aborted.load(Ordering::Relaxed) {
        match incoming.recv_timeout(SHUTDOWN_POLL_INTERVAL) {
            Ok(item) => return Some(item),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    None
}

/// Makes the incoming checkpoint the only one, since the log continues from no other.
pub fn adopt(store: &mut impl CheckpointStore, at: Index) -> io::Result<()> {
    store.adopt(at)?;
    keep_only(store, at)?;
    tracing::info!(checkpoint = at, "stored a checkpoint from another member");
    Ok(())
}

/// Leaves two checkpoints before another is received, since a crash may have left a third. `newest`
/// is the newest valid one, or 0 for none.
pub fn make_room(store: &mut impl CheckpointStore, newest: Index) -> io::Result<()> {
    let highest = store.list()?.into_iter().max().unwrap_or(0);
    keep_two(store, if newest == 0 { highest } else { newest })
}

/// Removes all checkpoints except this one.
pub fn keep_only(store: &mut impl CheckpointStore, at: Index) -> io::Result<()> {
    let mut others = store.list()?.into_iter().filter(|it| *it != at);
    others.try_for_each(|other| store.remove(other.into()))
}

/// Removes all checkpoints except this one and its predecessor. The predecessor may be unverified
/// and corrupt, but is retained because it may be the only fallback.
pub fn keep_two(store: &mut impl CheckpointStore, newest: Index) -> io::Result<()> {
    let stored = store.list()?;
    let before = stored.iter().copied().filter(|at| *at < newest).max();
    for at in stored {
        if at != newest && Some(at) != before {
            store.remove(at.into())?;
        }
    }
    Ok(())
}

/// Why a task of the writer thread failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The disk failed.
    #[error("cannot write a checkpoint: {0}")]
    Io(#[source] io::Error),
    /// The disk is full. The earlier checkpoints remain.
    #[error("cannot write a checkpoint: the disk is full")]
    Full(#[source] io::Error),
    /// The newly written checkpoint failed verification.
    #[error("a newly written checkpoint failed verification: {0}")]
    NotReadBack(#[source] ReadError),
    /// The thread has ended.
    #[error("the checkpoint writer has stopped")]
    Ended,
}

impl WriteError {
    /// Whether the thread goes on, since a later attempt may succeed.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, Self::Full(_) | Self::NotReadBack(ReadError::Io(_)))
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        if is_full(&error) {
            Self::Full(error)
        } else {
            Self::Io(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Mutex};

    use conclave_proto::internal::{Guard, Request};

    use super::*;
    use crate::{
        auth::{Denied, Permit},
        checkpoint::{FrozenState, SimCheckpoints},
        ids::{LogTime, SessionId},
        keyspace::{FrozenKeys, Keyspace, Overlay, Record, Versions},
        machine::{Cause, Changes, Context, Executed, Settled, View},
        records::{FrozenRecords, Records},
        session::{EndReason, Sessions},
        system::System,
    };

    /// Records the list of checkpoints whenever one is written.
    #[derive(Clone, Debug, Default)]
    struct RecordingStore {
        store: SimCheckpoints,
        seen: Arc<Mutex<Vec<Vec<Index>>>>,
    }

    impl CheckpointStore for RecordingStore {
        fn list(&self) -> io::Result<Vec<Index>> {
            self.store.list()
        }

        fn read(&self, slot: Slot, take: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
            self.store.read(slot, take)
        }

        fn write(&mut self, slot: Slot, rows: &mut dyn Iterator<Item = Bytes>) -> io::Result<()> {
            self.seen.lock().unwrap().push(self.store.list()?);
            self.store.write(slot, rows)
        }

        fn adopt(&mut self, at: Index) -> io::Result<()> {
            self.store.adopt(at)
        }

        fn remove(&mut self, slot: Slot) -> io::Result<()> {
            self.store.remove(slot)
        }
    }

    /// A machine without commands.
    #[derive(Debug, PartialEq)]
    struct Nothing;

    impl Machine for Nothing {
        type Command = Infallible;
        type Reply = Infallible;
        type Rejection = Infallible;
        type Note = Infallible;
        type Event = Infallible;
        type Query = Infallible;
        type QueryResult = Infallible;

        fn rebuild(_: &Keyspace, _: &Records) -> Self {
            Self
        }

        fn decode(_: Bytes) -> Option<Infallible> {
            None
        }

        fn permits(&self, _: &Permit<'_>, _: View<'_>, _: &Self::Command) -> Result<(), Denied> {
            Ok(())
        }

        fn permits_query(
            &self,
            _: &Permit<'_>,
            _: View<'_>,
            _: &Self::Query,
        ) -> Result<(), Denied> {
            Ok(())
        }

        fn request(command: &Infallible) -> Option<(SessionId, &Request)> {
            match *command {}
        }

        fn keep(response: &Result<Infallible, Infallible>) -> Bytes {
            match *response {
                Ok(never) | Err(never) => match never {},
            }
        }

        fn recall(_: &Bytes) -> Result<Infallible, Infallible> {
            unreachable!("nothing is kept")
        }

        fn execute(
            &self,
            _: &mut Context<'_>,
            command: Infallible,
        ) -> Result<Executed<Infallible, Infallible>, Infallible> {
            match command {}
        }

        fn check_guard(&self, _: &Context<'_>, _: Guard) -> Result<(), Infallible> {
            Ok(())
        }

        fn next_due(&self) -> Option<LogTime> {
            None
        }

        fn fire(&self, _: &mut Context<'_>) -> Infallible {
            unreachable!("no timer is due")
        }

        fn outlives(&self, _: &Record, _: EndReason, _: LogTime) -> Option<Bytes> {
            None
        }

        fn withdraw(&self, _: &mut Context<'_>, _: SessionId, _: &dyn Fn(u64) -> bool) {}

        fn end_wait(&self, _: &mut Context<'_>, _: &crate::ids::WaiterId) {}

        fn withdrawn() -> Infallible {
            unreachable!("there are no requests")
        }

        fn follow(&self, _: &mut Overlay<'_>) {}

        fn holdings(&self, _: View<'_>, _: SessionId) -> Infallible {
            unreachable!("nobody attaches")
        }

        fn settle(
            &mut self,
            _: &Changes,
            _: Cause<'_, Infallible>,
        ) -> Settled<Infallible, Infallible, Infallible> {
            Settled::default()
        }

        fn query(&self, _: View<'_>, query: Infallible) -> Infallible {
            match query {}
        }

        fn work(result: &Infallible) -> usize {
            match *result {}
        }
    }

    const WAIT: Duration = Duration::from_secs(60);

    fn done(writer: &Writer<Nothing>) -> Done<Nothing> {
        writer.results.recv_timeout(WAIT).unwrap().unwrap()
    }

    fn frozen(applied: Index) -> FrozenState {
        FrozenState {
            cluster: 1,
            applied,
            term: 1,
            digest: 0,
            keyspace: FrozenKeys::default(),
            records: FrozenRecords::default(),
            sessions: Sessions::default(),
            system: System::default(),
        }
    }

    /// The checkpoints that exist while the one at 200 is written, and after that.
    fn write_behind(newest: Index, stored: &[Index]) -> (Vec<Index>, Vec<Index>) {
        let mut watched = RecordingStore::default();
        for at in stored {
            let mut rows = frozen(*at).into_records();
            watched.store.write((*at).into(), &mut rows).unwrap();
        }
        let mut writer = Writer::start(watched.clone()).unwrap();
        writer.begin(200, newest);
        writer.take(Part::Versions(Versions::default()));
        writer.take(Part::Rest(Box::new(frozen(200))));
        assert!(matches!(done(&writer), Done::Written(200)));
        assert!(writer.has_room());
        let during = watched.seen.lock().unwrap().remove(0);
        (during, watched.store.list().unwrap())
    }

    #[test]
    fn the_two_newest_checkpoints_are_kept_while_another_is_written() {
        assert_eq!(write_behind(0, &[]), (vec![], vec![200]));
        assert_eq!(write_behind(100, &[100]), (vec![100], vec![100, 200]));
        let both = (vec![50, 100], vec![100, 200]);
        assert_eq!(write_behind(100, &[50, 100]), both);
        assert_eq!(write_behind(100, &[10, 50, 100]), both);
    }

    #[test]
    fn a_received_checkpoint_replaces_others_only_once_adopted() {
        let mut store = SimCheckpoints::new();
        let mut old = frozen(100).into_records();
        store.write(100.into(), &mut old).unwrap();
        let writer = Writer::start(store.clone()).unwrap();
        let rows: Vec<Bytes> = frozen(300).into_records().collect();
        let cut_short = writer.receive();
        cut_short.send(rows[..rows.len() - 1].to_vec()).unwrap();
        drop(cut_short);
        let received = done(&writer);
        assert!(matches!(received, Done::Received(Err(Invalid::Incomplete))));
        let sink = writer.receive();
        for row in rows {
            sink.send(vec![row]).unwrap();
        }
        drop(sink);
        match done(&writer) {
            Done::Received(Ok(state)) => assert_eq!(state.applied(), 300),
            other => panic!("{other:?}"),
        }
        assert_eq!(store.list().unwrap(), [100]);
        writer.adopt(300);
        assert!(matches!(done(&writer), Done::Adopted(300)));
        assert_eq!(store.list().unwrap(), [300]);
        // An idle sink does not block shutdown.
        let _sink = writer.receive();
        drop(writer);
    }

    #[test]
    fn the_queue_of_parts_is_bounded_and_an_unfinished_checkpoint_is_dropped() {
        let store = SimCheckpoints::new();
        let mut writer = Writer::<Nothing>::start(store.clone()).unwrap();
        // Keeps the thread busy.
        let _sink = writer.receive();
        writer.begin(200, 0);
        for _ in 0..limits::CHECKPOINT_PARTS_WAITING_MAX {
            assert!(writer.has_room());
            writer.take(Part::Versions(Versions::default()));
        }
        assert!(!writer.has_room());
        drop(writer);
        assert_eq!(store.list().unwrap(), [0; 0]);
    }

    #[test]
    fn checkpoints_newer_than_the_restored_one_are_removed_first() {
        let expected = (vec![50], vec![50, 200]);
        assert_eq!(write_behind(50, &[50, 100]), expected);
        assert_eq!(write_behind(0, &[50, 100]), (vec![], vec![200]));
    }
}
