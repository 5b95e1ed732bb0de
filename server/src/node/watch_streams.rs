//! Delivers events of keys to the streams that watch them.
//!
//! The loop thread sorts the notices into the mailboxes of the threads that serve the streams. So
//! it wakes each thread only once a turn, however many streams get something. Two limits bound the
//! queues here: the node counts what each stream has not consumed, and each stream has a limited
//! number of requests in progress.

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
use conclave_primitives::Primitives;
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
    /// Delivers notices. Never waits.
    pub(crate) fn notify(&self, notices: Vec<(StreamId, Notice)>) {
        let streams = self.streams();
        for (stream, notice) in notices {
            // A stream that is missing here was closed.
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
        // No code panics while the map is half changed.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One stream. Dropping this closes it.
#[derive(Debug)]
pub(crate) struct WatchStream {
    id: StreamId,
    all: Arc<WatchStreams>,
    handle: Handle<Primitives>,
    notices: mpsc::UnboundedReceiver<Notice>,
}

impl WatchStream {
    /// Opens a stream that is served by the thread of this mailbox.
    pub(crate) fn new(
        all: &Arc<WatchStreams>,
        handle: Handle<Primitives>,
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
        notice.expect("the other end goes when this does")
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.all.streams().remove(&self.id);
        // This fails if the node is stopping, and then it does not matter.
        self.ask(Request::Close { stream: self.id }).ok();
    }
}
