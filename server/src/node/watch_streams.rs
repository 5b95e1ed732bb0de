//! Delivers key events to watch streams.
//!
//! The node thread puts notices into the mailboxes of the streams' threads, so it wakes each thread
//! only once per iteration. The queues are bounded indirectly: the node tracks each stream's
//! unconsumed bytes, and each stream limits its in-flight requests.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use conclave_core::{
    node::Handle,
    replica::Failure,
    watch::{Notice, Request, StreamId, WatcherId},
};
use conclave_primitives::Coordinator;
use tokio::sync::mpsc;

use crate::node::mailbox::Mailbox;

/// All streams of this server.
#[derive(Debug, Default)]
pub(crate) struct WatchStreams {
    streams: Mutex<BTreeMap<StreamId, Destination>>,
    last_id: AtomicU64,
}

/// The thread and the channel of one stream.
#[derive(Debug)]
struct Destination {
    mailbox: Arc<Mailbox>,
    notices: mpsc::UnboundedSender<Notice>,
}

impl WatchStreams {
    /// Delivers notices. Never blocks.
    pub(crate) fn notify(&self, notices: Vec<(StreamId, Notice)>) {
        let streams = self.streams();
        for (stream, notice) in notices {
            // A missing stream was closed.
            if let Some(destination) = streams.get(&stream) {
                destination
                    .mailbox
                    .put_notice(destination.notices.clone(), notice);
            }
        }
    }

    fn id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed)
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<StreamId, Destination>> {
        // Ignore poisoning: nothing panics in the middle of an update.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A watch stream, closed on drop.
#[derive(Debug)]
pub(crate) struct WatchStream {
    id: StreamId,
    all: Arc<WatchStreams>,
    handle: Handle<Coordinator>,
    notices: mpsc::UnboundedReceiver<Notice>,
}

impl WatchStream {
    /// Opens a stream served by the thread that owns `mailbox`.
    pub(crate) fn new(
        all: &Arc<WatchStreams>,
        handle: Handle<Coordinator>,
        mailbox: &Arc<Mailbox>,
    ) -> Self {
        let (sender, notices) = mpsc::unbounded_channel();
        let id = StreamId(all.id());
        let destination = Destination {
            mailbox: Arc::clone(mailbox),
            notices: sender,
        };
        all.streams().insert(id, destination);
        Self {
            id,
            all: Arc::clone(all),
            handle,
            notices,
        }
    }

    pub(crate) fn id(&self) -> StreamId {
        self.id
    }

    pub(crate) fn watcher(&self) -> WatcherId {
        WatcherId(self.all.id())
    }

    pub(crate) fn ask(&self, request: Request) -> Result<(), Failure> {
        self.handle.watch(request)
    }

    pub(crate) async fn next(&mut self) -> Notice {
        let notice = self.notices.recv().await;
        notice.expect("the sender lives as long as this receiver")
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.all.streams().remove(&self.id);
        // Fails only if the node is stopping, which is harmless.
        self.ask(Request::Close { stream: self.id }).ok();
    }
}
