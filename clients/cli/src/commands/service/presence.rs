//! Keeps an instance registered while its check passes, and reports each change.

use std::{convert::Infallible, future::pending, time::Duration};

use conclave_client::{Error, NewInstance, Registration, RegistrationStatus, Service};
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::check::Check;
use crate::common::{
    failure::Failure,
    output::{self, Format},
};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Longer than a leader election takes. After it, the key is left to expire.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Presence {
    pub(super) service: Service,
    pub(super) address: String,
    pub(super) instance: NewInstance,
    pub(super) check: Check,
    /// JSON goes to stdout, and text to stderr.
    pub(super) format: Format,
    pub(super) state: State,
}

/// Calls run as tasks, so that an interrupted one can be awaited before the process exits. It might
/// otherwise leave the key behind.
#[derive(Default)]
pub(super) struct State {
    registering: JoinSet<Result<Registration, Error>>,
    registration: Option<Registration>,
    deregistering: JoinSet<Result<(), Error>>,
}

impl State {
    /// Returns `None` if there is no registration. Cancel safe.
    async fn deregister(&mut self) -> Option<Result<(), Error>> {
        if let Some(Ok(Ok(registration))) = self.registering.join_next().await {
            self.registration = Some(registration);
        }
        if let Some(registration) = self.registration.take() {
            self.deregistering = JoinSet::new();
            self.deregistering.spawn(registration.deregister());
        }
        self.deregistering.join_next().await?.ok()
    }
}

impl Presence {
    /// Runs until dropped. Fails only if the cluster rejects the first registration: nothing that
    /// happens later is a reason to stop a working server.
    pub(super) async fn maintain(&mut self) -> Result<Infallible, Failure> {
        let mut is_first = true;
        loop {
            self.state.registration = Some(self.register(is_first).await?);
            is_first = false;
            let reason = tokio::select! {
                reason = self.check.failed() => reason,
                never = self.report_changes() => match never {},
            };
            self.report("unhealthy", &format!("failed its check: {reason}"));
            self.withdraw().await;
        }
    }

    /// Deregisters the instance. Returns whether it was registered.
    pub(super) async fn withdraw(&mut self) -> bool {
        match timeout(DEREGISTER_TIMEOUT, self.state.deregister()).await {
            Ok(None) => return false,
            Ok(Some(Ok(()))) => self.report("deregistered", "is deregistered"),
            Ok(Some(Err(error))) => self.report("expiring", &format!("is left to expire: {error}")),
            Err(_) => self.report("expiring", "is left to expire: no server responded"),
        }
        true
    }

    async fn register(&mut self, is_first: bool) -> Result<Registration, Failure> {
        let mut is_reported = false;
        loop {
            self.check.passed().await;
            let service = self.service.clone();
            let instance = self.instance.clone();
            let registering = &mut self.state.registering;
            registering.spawn(async move { service.register(instance).await });
            let joined = registering.join_next().await.and_then(Result::ok);
            match joined.expect("the task does not panic") {
                Ok(registration) => return Ok(registration),
                Err(error) if is_first && !error.is_retryable() => return Err(error.into()),
                Err(_) if is_reported => {}
                Err(error) => self.report_status(&RegistrationStatus::Retrying(error)),
            }
            is_reported = true;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn report_changes(&self) -> Infallible {
        if let Some(mut changes) = self.state.registration.as_ref().map(Registration::changes) {
            changes.mark_changed();
            while changes.changed().await.is_ok() {
                self.report_status(&changes.borrow_and_update());
            }
        }
        pending().await
    }

    fn report_status(&self, status: &RegistrationStatus) {
        match status {
            RegistrationStatus::Superseded => self.report(
                "superseded",
                "was registered by another process; this one takes over if that one ends",
            ),
            RegistrationStatus::Retrying(error) => {
                self.report(
                    "retrying",
                    &format!("may be unregistered; retrying: {error}"),
                );
            }
            _ => self.report("registered", "is registered"),
        }
    }

    fn report(&self, status: &str, text: &str) {
        let service = self.service.name();
        let address = &self.address;
        let message = format!("`{service}` at {address} {text}");
        let line =
            json!({"service": service, "address": address, "status": status, "message": message});
        if self.format == Format::Table || output::json(&line).is_err() {
            output::report_line(&message);
        }
    }
}
