//! Distributed counters that sessions add to and wait on.

use std::{
    ops::{Bound, RangeBounds},
    time::Duration,
};

use conclave_proto::v1::{
    self, AddCounterRequest, CounterInfo, DeleteCounterRequest, Guard, SetCounterRequest,
    WaitCounterRequest, counter_client::CounterClient,
};

use crate::{
    client::Client,
    error::Error,
    queue::stop,
    session::{
        Session,
        idempotent::{execute, execute_and_wait},
        renewals::Renewable as _,
        window::log_if_lasting,
    },
    transport::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header,
        multiplexer::named_calls, pages,
    },
};

named_calls! {
    "Counter/Add": AddCounterRequest => AddCounterResponse,
    "Counter/Set": SetCounterRequest => SetCounterResponse,
    "Counter/Wait": WaitCounterRequest => WaitCounterResponse,
    "Counter/Delete": DeleteCounterRequest => DeleteCounterResponse,
}

impl_with_header! {
    Native, v1: AddCounterResponse,
    SetCounterResponse,
    WaitCounterResponse,
    DeleteCounterResponse,
    GetCounterResponse,
    ListCountersResponse,
}

/// A session's handle to a counter. Created by [`Session::counter`]. A nonexistent counter is
/// treated as 0.
///
/// Each call takes effect exactly once, even if responses are lost or servers fail. If a call fails
/// with [`Error::SessionLost`], it may or may not have taken effect.
///
/// ```no_run
/// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
/// let done = session.counter("import/done");
/// // Each worker, when it is done.
/// done.add(1).await?;
/// // The task that continues when all ten workers are done.
/// done.wait(10).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Counter {
    session: Session,
    name: String,
    is_bound: bool,
    guard: Option<Guard>,
}

impl Counter {
    pub(crate) fn new(session: Session, name: String) -> Counter {
        Counter {
            session,
            name,
            is_bound: false,
            guard: None,
        }
    }

    /// Deletes the counter when the session ends, if a call on this handle creates it. An existing
    /// counter is unaffected.
    pub fn bound(mut self) -> Counter {
        self.is_bound = true;
        self
    }

    /// Changes the counter only while this token holds the named lock or election. Once it is lost,
    /// calls fail with [`Error::NotHolder`] and change nothing.
    ///
    /// ```no_run
    /// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
    /// let lock = session.lock("import").await?;
    /// let done = session.counter("import/done").guarded(lock.name(), lock.token());
    /// # Ok(()) }
    /// ```
    pub fn guarded(mut self, name: impl Into<String>, token: u64) -> Counter {
        self.guard = Some(self.session.core().namespace.guard(name, token));
        self
    }

    /// Like [`Counter::guarded`], but also accepts a shared holder or a semaphore's.
    pub fn guarded_shared(mut self, name: impl Into<String>, token: u64) -> Counter {
        self.guard = Some(self.session.core().namespace.shared_guard(name, token));
        self
    }

    /// Adds an amount, which may be negative, and returns the sum.
    ///
    /// # Errors
    /// [`Error::OutOfBounds`] if the sum overflows an `i64`.
    pub async fn add(&self, amount: i64) -> Result<i64, Error> {
        self.add_within(amount, ..).await
    }

    /// Adds an amount if the sum lies within these bounds, and returns the sum.
    ///
    /// ```no_run
    /// # async fn example(session: conclave_client::Session) -> Result<(), conclave_client::Error> {
    /// // Takes one of three places, if one is free.
    /// session.counter("places").add_within(1, ..=3).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::OutOfBounds`] with the current value.
    pub async fn add_within(
        &self,
        amount: i64,
        bounds: impl RangeBounds<i64>,
    ) -> Result<i64, Error> {
        let min = match bounds.start_bound() {
            Bound::Included(min) => Some(*min),
            Bound::Excluded(below) => Some(below.saturating_add(1)),
            Bound::Unbounded => None,
        };
        let max = match bounds.end_bound() {
            Bound::Included(max) => Some(*max),
            Bound::Excluded(above) => Some(above.saturating_sub(1)),
            Bound::Unbounded => None,
        };
        let core = self.session.core();
        let attempt = |number| {
            let call = AddCounterRequest {
                name: self.name.clone(),
                session_id: core.id(),
                number: Some(number),
                amount,
                min,
                max,
                bound: self.is_bound,
                guard: self.guard.clone(),
            };
            core.transport().call(ATTEMPT_TIMEOUT, call)
        };
        Ok(execute(core, attempt).await?.value)
    }

    /// Sets the value unconditionally.
    pub async fn set(&self, value: i64) -> Result<(), Error> {
        self.set_if(value, None).await
    }

    /// Sets the value if the counter has the expected value.
    ///
    /// # Errors
    /// [`Error::NotExpected`] with the current value.
    pub async fn compare_and_set(&self, expected: i64, value: i64) -> Result<(), Error> {
        self.set_if(value, Some(expected)).await
    }

    async fn set_if(&self, value: i64, expected: Option<i64>) -> Result<(), Error> {
        let core = self.session.core();
        let attempt = |number| {
            let call = SetCounterRequest {
                name: self.name.clone(),
                session_id: core.id(),
                number: Some(number),
                value,
                expected,
                bound: self.is_bound,
                guard: self.guard.clone(),
            };
            core.transport().call(ATTEMPT_TIMEOUT, call)
        };
        execute(core, attempt).await.map(drop)
    }

    /// Deletes the counter, which then reads as 0, and returns its last value.
    pub async fn delete(&self) -> Result<i64, Error> {
        let core = self.session.core();
        let attempt = |number| {
            let call = DeleteCounterRequest {
                name: self.name.clone(),
                session_id: core.id(),
                number: Some(number),
                guard: self.guard.clone(),
            };
            core.transport().call(ATTEMPT_TIMEOUT, call)
        };
        Ok(execute(core, attempt).await?.value)
    }

    /// Waits until the counter reaches at least this value, even momentarily, and returns the value
    /// that ended the wait. Waits as long as the session lives. Dropping the future cancels the
    /// wait.
    pub async fn wait(&self, at_least: i64) -> Result<i64, Error> {
        self.wait_within(at_least, None).await
    }

    /// Like [`Counter::wait`], but waits at most this long, by the cluster's clock.
    ///
    /// # Errors
    /// [`Error::WaitTimedOut`].
    pub async fn wait_for(&self, at_least: i64, limit: Duration) -> Result<i64, Error> {
        self.wait_within(at_least, Some(limit)).await
    }

    async fn wait_within(&self, at_least: i64, wait: Option<Duration>) -> Result<i64, Error> {
        let core = self.session.core();
        let call = |number, wait_ms| WaitCounterRequest {
            name: self.name.clone(),
            session_id: core.id(),
            number: Some(number),
            at_least,
            wait_ms,
        };
        let line = || format!("counter {at_least} {}", self.name);
        let request = |wait| execute_and_wait(core, wait, call);
        tokio::select! {
            biased;
            error = stop::requested() => Err(error),
            reached = core.window.wait(line, wait, request) => Ok(reached?.value),
            never = log_if_lasting("counter", &self.name) => never,
        }
    }
}

impl Client {
    /// Returns a counter's value, or `None` (treated as 0) if it does not exist. Linearizable.
    pub async fn counter_value(&self, name: &str) -> Result<Option<i64>, Error> {
        let call = |line| {
            let request = v1::GetCounterRequest {
                name: self.namespace.name(name),
            };
            async move { CounterClient::new(line).get(request).await }
        };
        let response = self
            .transport
            .read(CALL_TIMEOUT, ATTEMPT_TIMEOUT, call)
            .await?;
        Ok(response.value)
    }

    /// Deletes a counter, which then reads as 0, and returns its last value. Needs no session, so
    /// it works even when the cluster has reached its storage quota.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded. The call is not retried, since other
    /// clients may have started counting again.
    pub async fn delete_counter(&self, name: &str) -> Result<i64, Error> {
        let call = |line| {
            let request = DeleteCounterRequest {
                name: self.namespace.name(name),
                ..DeleteCounterRequest::default()
            };
            async move { CounterClient::new(line).delete(request).await }
        };
        Ok(self.transport.once(CALL_TIMEOUT, call).await?.value)
    }

    /// Lists all counters by name. Linearizable for up to 1,000 counters; longer lists take several
    /// reads.
    pub async fn counters(&self) -> Result<Vec<CounterInfo>, Error> {
        let page = |after: String| async move {
            let after = self.namespace.after(&after);
            let request = v1::ListCountersRequest { after, limit: 0 };
            let call = |line| {
                let request = request.clone();
                async move {
                    let mut client =
                        CounterClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                    client.list(request).await
                }
            };
            let mut page = self
                .transport
                .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
                .await?;
            page.more &= self.namespace.page(&mut page.counters, |it| &it.name);
            Ok((page.counters, page.more))
        };
        pages::all(|counter: &CounterInfo| counter.name.clone(), page).await
    }
}
