//! Safe points, which tell a store with versioned data which versions it may delete.

use std::{sync::Arc, time::Duration};

use conclave_proto::v1::{
    self, AdvanceSafePointRequest, HoldSafePointRequest, ReleaseSafePointRequest, SafePointHold,
    SafePointInfo, SafePointPin, safe_point_client::SafePointClient,
};

use crate::{
    client::Client,
    error::{Error, incomplete},
    queue::ms,
    session::{
        Session,
        idempotent::{execute, execute_now},
        pins::{Reader, confirm},
        renewals::Renewable as _,
    },
    session_state::LossReason,
    transport::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, LIST_TIMEOUT, Transport, impl_with_header,
        multiplexer::named_calls, pages,
    },
};

named_calls! {
    "SafePoint/Hold": HoldSafePointRequest => HoldSafePointResponse,
    "SafePoint/Release": ReleaseSafePointRequest => ReleaseSafePointResponse,
    "SafePoint/Advance": AdvanceSafePointRequest => AdvanceSafePointResponse,
}

impl_with_header! {
    Native, v1: HoldSafePointResponse,
    ReleaseSafePointResponse,
    AdvanceSafePointResponse,
    ShowSafePointResponse,
    ListSafePointsResponse,
}

/// A session's handle to a safe point: a timestamp below which nobody reads. It never goes back, and
/// never passes a pin or a hold. Created by [`Session::safe_point`].
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// let gc = session.safe_point("db");
/// // Each transaction.
/// let pin = gc.pin().await?;
/// println!("reading at {}", pin.timestamp());
/// pin.check().await?; // after the last read, and before the commit
/// pin.finish()?;
/// // The collector.
/// let safe = gc.advance(std::time::Duration::from_secs(600)).await?;
/// println!("nobody reads below {safe}");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct SafePoint {
    session: Session,
    name: String,
}

/// An open transaction. The safe point does not pass its timestamp until it is finished or dropped,
/// or its session ends. It keeps the session open.
#[derive(Debug)]
#[must_use = "dropping it lets the safe point pass its timestamp"]
pub struct Pin {
    session: Session,
    reader: Reader,
}

/// A safe point with what holds it back. Returned by [`Client::safe_point_details`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SafePointDetails {
    /// The safe point, and how many pins and holds it has.
    pub info: SafePointInfo,
    /// Up to 1,000 pins, oldest first.
    pub pins: Vec<SafePointPin>,
    /// Up to 1,000 holds, oldest first.
    pub holds: Vec<SafePointHold>,
}

impl SafePoint {
    pub(crate) fn new(session: Session, name: String) -> SafePoint {
        SafePoint { session, name }
    }

    /// Begins a transaction at a fresh [timestamp](Client::timestamp).
    ///
    /// Only the session's first call for a name writes. It creates one pin in the cluster, which
    /// moves up to the oldest open transaction every ten seconds, and ends with the session. After
    /// [`Client::resume`], the earlier run's pin stays where it is until this is called.
    ///
    /// # Errors
    /// [`Error::SessionLost`], or as [`Client::timestamp`].
    pub async fn pin(&self) -> Result<Pin, Error> {
        check(&self.session)?;
        let reader = Reader::begin(self.session.core(), &self.name).await?;
        let session = self.session.clone();
        Ok(Pin { session, reader })
    }

    /// Keeps the safe point from passing `at` for `ttl` (1 second to 365 days), even if the session
    /// ends. Another call with the same ID (1 to 1,024 bytes) renews or moves the hold.
    ///
    /// # Errors
    /// [`Error::Server`] with the reason `TIMESTAMP_TOO_OLD` if the safe point has passed `at`.
    pub async fn hold(&self, id: &str, at: u64, ttl: Duration) -> Result<(), Error> {
        let core = self.session.core();
        let attempt = |number| {
            let call = HoldSafePointRequest {
                name: self.name.clone(),
                id: id.to_owned(),
                at,
                ttl_ms: ms(ttl),
                session_id: core.id(),
                number: Some(number),
            };
            core.transport().call(ATTEMPT_TIMEOUT, call)
        };
        execute(core, attempt).await.map(drop)
    }

    /// Ends a hold, and returns whether it existed.
    pub async fn release(&self, id: &str) -> Result<bool, Error> {
        let core = self.session.core();
        let attempt = |number| {
            let call = ReleaseSafePointRequest {
                name: self.name.clone(),
                id: id.to_owned(),
                session_id: core.id(),
                number: Some(number),
            };
            core.transport().call(ATTEMPT_TIMEOUT, call)
        };
        Ok(execute_now(core, attempt).await?.released)
    }

    /// Raises the safe point to a fresh timestamp minus `keep`, or to the oldest pin or hold if that
    /// is lower, and returns it. Safe to retry.
    ///
    /// Before it deletes versions, a store must save the result and reject reads below it, since a
    /// paused client may not know that its pin has ended.
    pub async fn advance(&self, keep: Duration) -> Result<u64, Error> {
        advance(self.session.core().transport(), &self.name, keep).await
    }

    /// Returns the safe point, which is 0 until it first advances. Linearizable.
    pub async fn get(&self) -> Result<u64, Error> {
        let shown = show(self.session.core().transport(), &self.name).await?;
        Ok(shown.info.safe_point)
    }
}

impl Pin {
    /// The transaction's start. It reads the versions below that.
    pub fn timestamp(&self) -> u64 {
        self.reader.at
    }

    /// Resolves when the session is lost, after which the safe point may pass the timestamp.
    pub async fn lost(&self) -> LossReason {
        self.session.lost().await
    }

    /// Asks the cluster whether the pin has held so far. Call it after the last read and before the
    /// commit. It costs a round trip, but no write.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the session has ended, as it does in a restore.
    pub async fn check(&self) -> Result<(), Error> {
        check(&self.session)?;
        confirm(self.session.core()).await
    }

    /// Ends the transaction. Sends no request, so unlike [`Pin::check`] it can miss a restore.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the pin may have ended earlier. Discard what was read.
    pub fn finish(self) -> Result<(), Error> {
        check(&self.session)
    }
}

impl Client {
    /// Lists all safe points by name. Linearizable for up to 1,000; longer lists take several reads.
    pub async fn safe_points(&self) -> Result<Vec<SafePointInfo>, Error> {
        let page = |after: String| async move {
            let call = |line| {
                let after = self.namespace.after(&after);
                let request = v1::ListSafePointsRequest { after, limit: 0 };
                async move { SafePointClient::new(line).list(request).await }
            };
            let mut page = self
                .transport
                .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            page.more &= self.namespace.page(&mut page.safe_points, |it| &it.name);
            Ok((page.safe_points, page.more))
        };
        pages::all(|it: &SafePointInfo| it.name.clone(), page).await
    }

    /// Returns a safe point with its pins and holds. An unused name is at 0. Linearizable.
    pub async fn safe_point_details(&self, name: &str) -> Result<SafePointDetails, Error> {
        let mut details = show(&self.transport, &self.namespace.name(name)).await?;
        details.info = self.namespace.stripped(details.info);
        Ok(details)
    }

    /// Like [`SafePoint::advance`], but needs no session, for which a full cluster has no space.
    pub async fn advance_safe_point(&self, name: &str, keep: Duration) -> Result<u64, Error> {
        advance(&self.transport, &self.namespace.name(name), keep).await
    }

    /// Like [`SafePoint::hold`], but needs no session. A delayed attempt may therefore take effect
    /// after a later call for the same hold.
    ///
    /// # Errors
    /// As [`SafePoint::hold`].
    pub async fn hold_safe_point(
        &self,
        name: &str,
        id: &str,
        at: u64,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.transport.allow_write()?;
        let request = || HoldSafePointRequest {
            name: self.namespace.name(name),
            id: id.to_owned(),
            at,
            ttl_ms: ms(ttl),
            ..HoldSafePointRequest::default()
        };
        let held = self.transport.retry_call(CALL_TIMEOUT, request).await;
        held.map(drop)
    }

    /// Like [`SafePoint::release`], but needs no session.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded. The call is not retried, since the ID may
    /// be in use again.
    pub async fn release_safe_point(&self, name: &str, id: &str) -> Result<bool, Error> {
        let call = |line| {
            let request = ReleaseSafePointRequest {
                name: self.namespace.name(name),
                id: id.to_owned(),
                ..ReleaseSafePointRequest::default()
            };
            async move { SafePointClient::new(line).release(request).await }
        };
        let response = self.transport.once(CALL_TIMEOUT, call).await;
        Ok(response?.released)
    }
}

fn check(session: &Session) -> Result<(), Error> {
    match session.core().lost_now() {
        Some(reason) => Err(Error::SessionLost(reason)),
        None => Ok(()),
    }
}

async fn advance(transport: &Arc<Transport>, name: &str, keep: Duration) -> Result<u64, Error> {
    transport.allow_write()?;
    let request = || AdvanceSafePointRequest {
        name: name.to_owned(),
        keep_ms: ms(keep),
    };
    let advanced = transport.retry_call(CALL_TIMEOUT, request).await?;
    Ok(advanced.safe_point)
}

async fn show(transport: &Arc<Transport>, name: &str) -> Result<SafePointDetails, Error> {
    let call = |line| {
        let name = name.to_owned();
        let request = v1::ShowSafePointRequest { name };
        async move { SafePointClient::new(line).show(request).await }
    };
    let shown = transport.read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call).await?;
    Ok(SafePointDetails {
        info: shown.info.ok_or_else(|| incomplete("info"))?,
        pins: shown.pins,
        holds: shown.holds,
    })
}
