//! Carries answers and stream events from the loop thread to the threads that wait for them.
//!
//! One turn of the loop answers many requests at once. Each I/O thread has a mailbox. The loop
//! thread puts all answers for that thread in and then wakes it once, because a wake-up costs more
//! than an answer. Besides, answers that arrive together leave in one write for each connection.

use std::{
    fmt, mem,
    sync::{Mutex, MutexGuard, PoisonError},
};

use conclave_core::{replica::Failure, watch::Notice};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::node::context::Answer;

pub(crate) type Outcome = Result<Answer, Failure>;

/// See the module.
#[derive(Default)]
pub(crate) struct Mailbox {
    letters: Mutex<Vec<Letter>>,
    posted: Notify,
}

enum Letter {
    Answer(oneshot::Sender<Outcome>, Outcome),
    Notice(mpsc::UnboundedSender<Notice>, Notice),
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}

impl Mailbox {
    /// Adds an answer. It is delivered only after [`Mailbox::post`].
    pub(crate) fn put(&self, to: oneshot::Sender<Outcome>, outcome: Outcome) {
        self.letters().push(Letter::Answer(to, outcome));
    }

    /// Adds an event for a stream, like [`Mailbox::put`].
    pub(crate) fn put_notice(&self, to: mpsc::UnboundedSender<Notice>, notice: Notice) {
        self.letters().push(Letter::Notice(to, notice));
    }

    /// Wakes the thread that delivers, if there is anything to deliver.
    pub(crate) fn post(&self) {
        if !self.letters().is_empty() {
            self.posted.notify_one();
        }
    }

    /// Delivers for ever. Must run on the thread that owns the mailbox.
    pub(crate) async fn deliver(&self) {
        loop {
            self.posted.notified().await;
            let letters = mem::take(&mut *self.letters());
            for letter in letters {
                // An error means that the receiver has gone.
                match letter {
                    Letter::Answer(to, outcome) => drop(to.send(outcome)),
                    Letter::Notice(to, notice) => drop(to.send(notice)),
                }
            }
        }
    }

    fn letters(&self) -> MutexGuard<'_, Vec<Letter>> {
        // No code panics while the list is half changed.
        self.letters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
