//! Reads the payloads of jobs: from memory, from this member's packs, or else from other members.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use conclave_core::payloads::{Missing, PayloadRef, Pin, Store};
use tokio::{
    runtime,
    sync::{Semaphore, oneshot},
    task, time,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    config::options::Member,
    peers::{FetchError, Peers},
};

/// Concurrent reads of this member's packs. Several keep a disk busy, but each takes a thread and a
/// file descriptor, and keeps them if the disk hangs.
const LOCAL_READS_MAX: usize = 8;
/// If a read takes longer, the other members are asked too, since the disk may hang.
const ASK_OTHERS_AFTER: Duration = Duration::from_secs(1);
/// A read that takes this long is reported. Well above `ASK_OTHERS_AFTER`, so that a disk that is
/// merely busy causes no warning.
const LATE_AFTER: Duration = Duration::from_secs(4);
/// An export repeats failed reads this often in all, and then counts their bodies as lost. That
/// outlasts a brief storage outage, while a broken disk cannot prevent a snapshot.
const EXPORT_RETRIES: u32 = 10;
/// The pause before each of those retries, so that together they span ten seconds.
const EXPORT_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Concurrent reads from other members. Few, since each takes a connection, and one of the streams
/// that the other member also needs for repairs.
const REMOTE_READS_MAX: usize = 4;

/// The contents of each payload. It is lost only if it is lost on every connected member.
pub(crate) type Contents = Vec<Result<Bytes, Missing>>;

#[derive(Debug)]
pub(crate) struct Bodies {
    pub(crate) store: Arc<Store>,
    peers: Arc<Peers>,
    local_reads: Arc<Semaphore>,
    remote_reads: Semaphore,
    late_reads: AtomicU64,
}

impl Bodies {
    pub(crate) fn new(store: Arc<Store>, peers: Arc<Peers>) -> Self {
        Self {
            store,
            peers,
            local_reads: Arc::new(Semaphore::new(LOCAL_READS_MAX)),
            remote_reads: Semaphore::new(REMOTE_READS_MAX),
            late_reads: AtomicU64::new(0),
        }
    }

    /// Reads payloads, from the other members if this one cannot.
    pub(crate) async fn read(self: &Arc<Self>, wanted: &[PayloadRef]) -> Contents {
        if let Some(fresh) = self.store.read_fresh(wanted) {
            return fresh.into_iter().map(Ok).collect();
        }
        // Read in a task, since a stream with a slow reader is not polled, and would keep a permit.
        let read = tokio::spawn(Arc::clone(self).read_anywhere(wanted.into()));
        AbortOnDropHandle::new(read)
            .await
            .unwrap_or_else(|_| unreadable(wanted))
    }

    /// The number of reads of this member's packs that have taken several seconds.
    pub(crate) fn late_reads(&self) -> u64 {
        self.late_reads.load(Ordering::Relaxed)
    }

    fn note_late(&self) {
        let times = self.late_reads.fetch_add(1, Ordering::Relaxed) + 1;
        if times.is_power_of_two() {
            tracing::warn!(
                times,
                "a read of job bodies hangs or is very slow; check the disk"
            );
        }
    }

    async fn read_anywhere(self: Arc<Self>, wanted: Arc<[PayloadRef]>) -> Contents {
        let (sender, local) = oneshot::channel();
        tokio::spawn(Arc::clone(&self).read_timed(Arc::clone(&wanted), sender));
        let found = tokio::select! {
            found = local => found.unwrap_or_else(|_| unreadable(&wanted)),
            found = self.keep_asking(&wanted) => found,
        };
        self.complete(&wanted, found).await
    }

    /// Reports a late read even if its caller has given up, or has the payloads from elsewhere.
    async fn read_timed(
        self: Arc<Self>,
        wanted: Arc<[PayloadRef]>,
        mut caller: oneshot::Sender<Contents>,
    ) {
        let mut read = pin!(self.read_locally(wanted));
        if let Ok(found) = time::timeout(LATE_AFTER, &mut read).await {
            return drop(caller.send(found));
        }
        self.note_late();
        tokio::select! {
            found = read => drop(caller.send(found)),
            () = caller.closed() => {}
        }
    }

    /// Asks the other members at intervals, until they have supplied all of these.
    async fn keep_asking(&self, wanted: &[PayloadRef]) -> Contents {
        let mut found = unreadable(wanted);
        while !is_complete(&found) {
            time::sleep(ASK_OTHERS_AFTER).await;
            found = self.complete(wanted, found).await;
        }
        found
    }

    async fn read_locally(&self, wanted: Arc<[PayloadRef]>) -> Contents {
        let permit = Arc::clone(&self.local_reads).acquire_owned().await;
        let store = Arc::clone(&self.store);
        let own = Arc::clone(&wanted);
        // The read goes on even if this future is dropped, so it keeps the permit.
        let read = task::spawn_blocking(move || {
            let _permit = permit;
            store.read(&own)
        });
        read.await.unwrap_or_else(|_| unreadable(&wanted))
    }

    /// Gets what this member lacks from the others.
    async fn complete(&self, wanted: &[PayloadRef], mut found: Contents) -> Contents {
        if is_complete(&found) {
            return found;
        }
        let _permit = self.remote_reads.acquire().await;
        for member in self.peers.connected() {
            // Boxed, so that it does not enlarge the future of every call.
            let asked = Box::pin(self.ask(&member, wanted, &mut found)).await;
            if let Err(error) = asked {
                tracing::debug!(peer = member.name, %error, "cannot read job bodies");
                let lacking = found.iter_mut().filter(|it| it.is_err());
                lacking.for_each(|it| *it = Err(Missing::Unreadable));
            }
            if is_complete(&found) {
                break;
            }
        }
        found
    }

    /// Fails if the member may have payloads that it has not sent.
    async fn ask(
        &self,
        member: &Member,
        wanted: &[PayloadRef],
        found: &mut Contents,
    ) -> Result<(), FetchError> {
        let lacking = wanted.iter().zip(found).filter(|(_, it)| it.is_err());
        let mut lacking = BTreeMap::from_iter(lacking.map(|it| (it.0.id, it)));
        let ids = lacking.keys().copied().collect();
        let mut incoming = self.peers.request_payloads(member, ids).await?;
        while let Some(payloads) = incoming.next().await? {
            for payload in payloads {
                let sent = payload.reference();
                if let Some((_, slot)) = lacking.remove(&sent.id).filter(|it| *it.0 == sent) {
                    *slot = Ok(payload.into_data());
                }
            }
        }
        if incoming.has_unreadable {
            Err(FetchError::Unreadable)
        } else {
            Ok(())
        }
    }

    /// A reader for a copy of the state that has yet to begin. Call this within a runtime.
    pub(crate) fn for_export(self: &Arc<Self>) -> ExportReader {
        ExportReader {
            pin: self.store.pin(),
            retries_left: Cell::new(EXPORT_RETRIES),
            bodies: Arc::clone(self),
            runtime: runtime::Handle::current(),
        }
    }
}

/// Keeps the payloads of an export from being deleted, and reads them for its thread.
#[derive(Debug)]
pub(crate) struct ExportReader {
    pub(crate) pin: Pin,
    retries_left: Cell<u32>,
    bodies: Arc<Bodies>,
    runtime: runtime::Handle,
}

impl ExportReader {
    /// Like [`Bodies::read`], but blocks, and waits a while for unreadable payloads.
    pub(crate) fn read(&self, wanted: &[PayloadRef]) -> io::Result<Contents> {
        loop {
            let found = self.read_once(wanted)?;
            if !found.contains(&Err(Missing::Unreadable)) || self.retries_left.get() == 0 {
                return Ok(found);
            }
            self.retries_left.update(|it| it - 1);
            thread::sleep(EXPORT_RETRY_AFTER);
        }
    }

    fn read_once(&self, wanted: &[PayloadRef]) -> io::Result<Contents> {
        let read = Arc::clone(&self.bodies).read_anywhere(wanted.into());
        // Read in a task, which ends cleanly if the runtime does.
        Ok(self.runtime.block_on(self.runtime.spawn(read))?)
    }
}

fn is_complete(found: &Contents) -> bool {
    found.iter().all(Result::is_ok)
}

fn unreadable(wanted: &[PayloadRef]) -> Contents {
    vec![Err(Missing::Unreadable); wanted.len()]
}
