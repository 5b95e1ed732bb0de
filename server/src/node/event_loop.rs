//! The node thread's event loop. It also serves the peer links, so that a message costs no context
//! switch on either side.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_core::{
    disk::FileDisk,
    node::{Node, Progress},
    replica::Fatal,
};
use conclave_primitives::Coordinator;
use tokio::{
    sync::Notify,
    task,
    time::{self, Instant, Sleep},
};

use crate::node::wal_writer::{SyncTimer, WalWriter};

/// Yields per iteration after sending messages, so that the links can write them to their sockets.
const YIELDS_AFTER_SEND: usize = 3;
/// A larger save goes to the writer thread even if the node is idle. The links need this thread for
/// longer than those yields to send as much, and would otherwise wait for the sync.
const INLINE_SAVE_BYTES_MAX: usize = 64 << 10;

/// Runs the event loop until the node stops or fails. The node's inbox notifies `arrived`.
/// `log_is_closed` is set after the last log write; freeing a large state and finishing its
/// checkpoint can take seconds longer.
///
/// If no other input has arrived, this thread runs a small save itself to avoid a context switch.
/// Otherwise the WAL writer thread does, and the loop continues.
pub(crate) async fn run(
    mut node: Node<Coordinator, FileDisk>,
    arrived: Arc<Notify>,
    log_is_closed: Arc<AtomicBool>,
    timer: SyncTimer,
) -> Result<(), Fatal> {
    let mut wal_writer = WalWriter::start(Arc::clone(&arrived), timer.clone())
        .map_err(|error| Fatal::Storage(format!("cannot start the log writer thread: {error}")))?;
    let mut alarm = Alarm::new();
    loop {
        let wait = node.wait();
        if wait.is_zero() {
            // Let other tasks on this thread run.
            task::yield_now().await;
        } else {
            tokio::select! {
                biased;
                () = arrived.notified() => {}
                () = alarm.within(wait) => {}
            }
        }
        if let Some(saved) = wal_writer.saved() {
            node.saved(saved)?;
        }
        if let Some(save) = node.begin_turn()? {
            for _ in 0..YIELDS_AFTER_SEND {
                task::yield_now().await;
            }
            if node.has_arrived() || save.bytes() > INLINE_SAVE_BYTES_MAX {
                wal_writer.save(save);
            } else {
                node.saved(timer.run(save))?;
            }
        }
        if node.finish_turn()? == Progress::Stopped {
            drop(wal_writer);
            log_is_closed.store(true, Ordering::Relaxed);
            return Ok(());
        }
    }
}

/// Wakes the loop on time, or at most once too early. An earlier deadline is kept, because setting
/// the runtime's earliest timer wakes it, which costs a write, a read and an extra pass.
struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    fn new() -> Self {
        Self(Box::pin(time::sleep(Duration::ZERO)))
    }

    fn within(&mut self, wait: Duration) -> Pin<&mut Sleep> {
        let due = Instant::now() + wait;
        if self.0.is_elapsed() || due < self.0.deadline() {
            self.0.as_mut().reset(due);
        }
        self.0.as_mut()
    }
}
