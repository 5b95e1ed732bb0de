//! The thread that runs the node. It also serves the links to other members, so that a message
//! costs no thread switch on either side.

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
use conclave_primitives::Primitives;
use tokio::{
    sync::Notify,
    task,
    time::{self, Instant, Sleep},
};

use crate::{
    metrics::Metrics,
    node::wal_writer::{WalWriter, timed},
};

/// How often a turn yields after it has sent its messages, so that the links can write them to
/// sockets. If anything arrives meanwhile, another thread writes the log.
const STEPS_BACK: usize = 3;

/// Runs turns until the node stops or cannot go on. The node's inbox notifies `arrived`.
/// `log_is_closed` is set once nothing more is written to the log. After that it can take seconds
/// to free a large state, and to finish a checkpoint of it.
///
/// If nothing else has arrived, this thread writes the log itself, which saves a thread switch.
/// Otherwise another thread writes it, and turns go on.
pub(crate) async fn run(
    mut node: Node<Primitives, FileDisk>,
    arrived: Arc<Notify>,
    log_is_closed: Arc<AtomicBool>,
    metrics: Arc<Metrics>,
) -> Result<(), Fatal> {
    let mut wal_writer = WalWriter::start(Arc::clone(&arrived), Arc::clone(&metrics))
        .map_err(|error| Fatal::Storage(format!("cannot start the thread for the log: {error}")))?;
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
            for _ in 0..STEPS_BACK {
                task::yield_now().await;
            }
            match node.has_arrived() {
                true => wal_writer.save(save),
                false => node.saved(timed(save, &metrics))?,
            }
        }
        if node.finish_turn()? == Progress::Stopped {
            drop(wal_writer);
            log_is_closed.store(true, Ordering::Relaxed);
            return Ok(());
        }
    }
}

/// Wakes a turn in time, or at most once too early. Setting a timer that is due before all others
/// wakes the runtime, at the cost of a write, a read and a pass of its own. So a timer that is
/// already set for earlier stays.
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
