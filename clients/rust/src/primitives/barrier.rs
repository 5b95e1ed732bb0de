//! Barriers, at which a number of parties wait for each other.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use conclave_proto::v1::{self, BarrierInfo, WaitBarrierRequest, barrier_client::BarrierClient};

use crate::{
    client::Client,
    error::Error,
    queue::stop,
    session::{
        Session, idempotent::execute_and_wait, renewals::Renewable as _, window::log_if_lasting,
    },
    transport::{
        CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header, multiplexer::named_calls,
        pages,
    },
};

named_calls! {
    "Barrier/Wait": WaitBarrierRequest => WaitBarrierResponse,
}

impl_with_header! {
    Native, v1: WaitBarrierResponse,
    ListBarriersResponse,
}

/// A session's handle to a barrier. Created by [`Session::barrier`].
///
/// Each wait is one party, also within one session. When enough parties wait, all are released
/// together, and the barrier can be used again at once.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// let opened = session.barrier("load-test", 3).wait().await?;
/// println!("this is party {} of generation {}", opened.index, opened.generation);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Barrier {
    session: Session,
    name: String,
    parties: u32,
    party: String,
}

/// The result of a wait at a [`Barrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Opened {
    /// The same for all parties that were released together, and higher for later ones. It is a
    /// revision, so generations are not consecutive.
    pub generation: u64,
    /// This party's position in arrival order, from 0 to the number of parties minus 1.
    pub index: u32,
}

impl Barrier {
    pub(crate) fn new(session: Session, name: String, parties: u32) -> Barrier {
        Barrier {
            session,
            name,
            parties,
            party: String::new(),
        }
    }

    /// Names the party that waits through this handle; at most 256 bytes. It replaces a waiting
    /// party of the same name, whose wait fails with [`Error::Cancelled`], so a process that is
    /// killed and restarted counts once.
    #[must_use = "this returns the named handle"]
    pub fn party(mut self, name: impl Into<String>) -> Barrier {
        self.party = name.into();
        self
    }

    /// Waits until all parties wait, for as long as the session lives. Dropping the future leaves
    /// the barrier in the background, so this party may still be counted for a moment.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the waiting parties gave another number of parties.
    pub async fn wait(&self) -> Result<Opened, Error> {
        self.wait_within(None).await
    }

    /// Like [`Barrier::wait`], but waits at most this long, by the cluster's clock.
    ///
    /// # Errors
    /// [`Error::WaitTimedOut`]: this party has left, and was not counted in any generation.
    pub async fn wait_for(&self, limit: Duration) -> Result<Opened, Error> {
        self.wait_within(Some(limit)).await
    }

    async fn wait_within(&self, wait: Option<Duration>) -> Result<Opened, Error> {
        let core = self.session.core();
        core.transport().allow_write()?;
        let call = |number, wait_ms| WaitBarrierRequest {
            name: self.name.clone(),
            session_id: core.id(),
            number: Some(number),
            parties: self.parties,
            wait_ms,
            party: self.party.clone(),
        };
        // Parties must wait at the same time, so each has a line of its own.
        static LINES: AtomicU64 = AtomicU64::new(0);
        let line = || format!("barrier {}", LINES.fetch_add(1, Ordering::Relaxed));
        let request = |wait| execute_and_wait(core, wait, call);
        let response = tokio::select! {
            biased;
            error = stop::requested() => return Err(error),
            opened = core.window.wait(line, wait, request) => opened?,
            never = log_if_lasting("barrier", &self.name) => never,
        };
        Ok(Opened {
            generation: response.generation,
            index: response.index,
        })
    }
}

impl Client {
    /// Lists by name the barriers at which parties wait. Linearizable for up to 1,000 barriers;
    /// longer lists take several reads.
    pub async fn barriers(&self) -> Result<Vec<BarrierInfo>, Error> {
        let page = |after: String| async move {
            let after = self.namespace.after(&after);
            let request = v1::ListBarriersRequest { after, limit: 0 };
            let call = |line| {
                let request = request.clone();
                async move {
                    let mut client =
                        BarrierClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                    client.list(request).await
                }
            };
            let mut page = self
                .transport
                .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            page.more &= self.namespace.page(&mut page.barriers, |it| &it.name);
            Ok((page.barriers, page.more))
        };
        pages::all(|barrier: &BarrierInfo| barrier.name.clone(), page).await
    }
}
