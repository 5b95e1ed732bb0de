//! How long this member holds back grants after a restore; see `node::grants`.
//!
//! An operator restores `a`, and `b` joins it two seconds later with an empty directory. `b` must wait too,
//! so `a` names the time that is left in its greeting, which precedes all messages of a link.
//!
//! A member takes over a peer's wait only until it has known its first leader. One that was down since the
//! restore waits again when it returns, and must not stop the others.

use std::{io, path::Path, sync::Arc, time::Duration};

use conclave_core::replica::Status;
use tokio::{
    sync::watch,
    task,
    time::{self, Instant},
};

use super::Peers;
use crate::storage::former_holders::{self, WAIT_MAX};

/// The end of the wait, unless there has been none.
#[derive(Debug)]
pub(super) struct GrantsWait(watch::Sender<Option<Instant>>);

impl GrantsWait {
    pub(super) fn open(data_dir: &Path) -> Self {
        Self(watch::Sender::new(
            former_holders::read(data_dir).map(end_of),
        ))
    }
}

fn end_of(wait: Duration) -> Instant {
    Instant::now() + wait.min(WAIT_MAX)
}

impl Peers {
    /// For how much longer this member grants nothing.
    pub(crate) fn grants_wait(&self) -> Duration {
        let end = *self.grants_wait.0.borrow();
        end.map_or(Duration::ZERO, |end| end - Instant::now())
    }

    /// Takes note of the wait in a peer's greeting.
    pub(super) fn join_grants_wait(&self, wait_ms: u64, status: &Status) {
        let is_new = self.began_empty.is_some() && status.leaders_seen.0 == 0;
        if wait_ms != 0 && is_new && self.grants_wait.0.borrow().is_none() {
            let end = end_of(Duration::from_millis(wait_ms));
            self.grants_wait.0.send_replace(Some(end));
        }
    }

    /// Keeps the wait in the data directory while it lasts, so that a restart does not end it.
    pub(crate) async fn store_grants_wait(self: Arc<Self>) {
        let mut ends = self.grants_wait.0.subscribe();
        // Cannot fail, since `self` owns the sender.
        ends.wait_for(Option::is_some).await.ok();
        let wait = self.grants_wait();
        self.change_file(move |path| former_holders::write(path, wait))
            .await;
        time::sleep(self.grants_wait()).await;
        self.change_file(former_holders::remove).await;
    }

    async fn change_file(&self, change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        let directory = Arc::clone(&self.directory);
        let changed = task::spawn_blocking(move || change(directory.checked_path()?));
        if let Ok(Err(error)) = changed.await {
            tracing::warn!(%error, "cannot change the file `former-holders` in the data directory");
        }
    }
}
