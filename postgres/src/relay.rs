//! A relay's life: it waits for the lock, relays, and begins anew after any failure.
//!
//! A put that has timed out can still be applied later, and a delete that has failed leaves rows
//! whose jobs exist. Neither needs a rule of its own. The relay closes its session, which frees the
//! lock and voids its puts, and the next holder starts from the position.

use std::{convert::Infallible, time::Duration};

use conclave_client::{Client, Session, SessionOptions};
use tokio::{
    net::TcpListener,
    time::{Instant, sleep, timeout},
};

use crate::{
    connection::UrlSource,
    error::{Error, is_forbidden},
    holder::Holder,
    metrics::Metrics,
    outbox::Outbox,
    owner, position,
};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A session that cannot be closed expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const VACUUM_INTERVAL: Duration = Duration::from_secs(60);
/// How often the same failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Moves the committed rows of one database to a cluster's queues.
#[derive(Debug)]
pub struct Relay {
    /// The cluster.
    pub client: Client,
    /// The database.
    pub url: UrlSource,
    /// How long to rest when the outbox is empty.
    pub poll: Duration,
    /// How long the lock outlives a relay that has died.
    pub ttl: Duration,
    /// Whether to retry even a setting that is wrong at the start.
    pub keep_trying: bool,
    /// Where to serve `/metrics`.
    pub metrics_listener: Option<TcpListener>,
}

/// What outlasts one attempt.
#[derive(Default)]
struct State {
    session: Option<Session>,
    /// Whether the settings have been seen to work.
    has_started: bool,
    logged: Option<(String, Instant)>,
}

impl Relay {
    /// How long a connection to the database is used, and so how soon a new URL takes effect.
    pub const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

    /// Relays or stands by until `stop` resolves, and then frees the lock. Each connection to the
    /// database is used for `lifetime`.
    ///
    /// # Errors
    /// If a setting is wrong at the start. Outages, and all later failures, are logged and retried.
    pub async fn run(self, lifetime: Duration, stop: impl Future) -> Result<(), Error> {
        let mut state = State::default();
        let metrics = Metrics::default();
        let serve = async {
            let listener = self.metrics_listener.as_ref()?;
            Some(metrics.serve(listener, &self.url, lifetime).await)
        };
        let result = tokio::select! {
            error = Box::pin(self.repeat_attempts(&mut state, &metrics, lifetime)) => Err(error),
            Some(never) = Box::pin(serve) => match never {},
            _ = stop => Ok(()),
        };
        state.close_session().await;
        result
    }

    async fn repeat_attempts(
        &self,
        state: &mut State,
        metrics: &Metrics,
        lifetime: Duration,
    ) -> Error {
        loop {
            let Err(error) = Box::pin(self.attempt(state, metrics, lifetime)).await;
            metrics.update(|it| it.is_active = false);
            if !(self.keep_trying || state.has_started || error.is_outage()) {
                return error;
            }
            state.log(&error);
            state.close_session().await;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        state: &mut State,
        metrics: &Metrics,
        lifetime: Duration,
    ) -> Result<Infallible, Error> {
        let outbox = Outbox::open(&self.url).await?;
        let options = SessionOptions {
            ttl: self.ttl,
            ..SessionOptions::default()
        };
        let session = state.session.insert(self.client.session(options).await?);
        // After the session, so that the cluster serves and has its ID.
        if !owner::claim(&self.client, &outbox).await? && !state.has_started {
            tracing::warn!(
                "with schema 1, nothing keeps another cluster's relay from taking these jobs; run the \
                output of `conclave postgres schema` in this database"
            );
        }
        // A standby keeps no connection, which might be dead by the time it is needed.
        let (name, database) = (outbox.name(), outbox.database.clone());
        drop(outbox);
        let explain = |error| {
            if is_forbidden(&error) {
                Error::Forbidden(name.clone())
            } else {
                error.into()
            }
        };
        // A standby must not learn of a missing permission only when it is needed.
        let own = session.queue(&name);
        position::read(&self.client, &own).await.map_err(explain)?;
        let lock = match session.lock(&name).owner(&database).try_now().await {
            Err(conclave_client::Error::LockHeld) => {
                state.has_started = true;
                tracing::info!(lock = name, database, "standing by");
                self.warn_of_copy(&name, &database).await;
                tokio::select! {
                    lock = session.lock(&name).owner(&database) => lock,
                    error = self.until_new_id(&name, lifetime) => return Err(error),
                }
            }
            lock => lock,
        };
        let lock = lock.map_err(explain)?;
        let outbox = Outbox::open(&self.url).await?;
        owner::claim(&self.client, &outbox).await?;
        if outbox.is_serializable {
            tracing::warn!(
                "the relay's serializable reads can make other transactions fail; \
                set default_transaction_isolation = 'read committed' for its role"
            );
        }
        let holder = Holder::take_over(&self.client, &lock, outbox, metrics).await?;
        (state.has_started, state.logged) = (true, None);
        metrics.update(|it| it.is_active = true);
        tracing::info!(lock = name, database, token = lock.token(), "relaying");
        let relaying = holder.run(&self.url, self.poll, lifetime);
        tokio::select! {
            failed = Box::pin(relaying) => failed,
            reason = lock.lost() => Err(Error::LockLost(reason)),
            error = self.until_adopted(lifetime) => Err(error),
            never = self.keep_vacuuming() => match never {},
        }
    }

    /// Resolves once the URL leads to a database whose relays use another lock.
    async fn until_new_id(&self, lock: &str, interval: Duration) -> Error {
        loop {
            sleep(interval).await;
            let outbox = Outbox::open(&self.url).await;
            if outbox.is_ok_and(|it| it.name() != lock) {
                return Error::Schema("the schema has a new ID".to_owned());
            }
        }
    }

    /// Resolves once the database belongs to another cluster. It also records an ID that this cluster has
    /// got meanwhile, with its upgrade.
    async fn until_adopted(&self, interval: Duration) -> Error {
        loop {
            sleep(interval).await;
            let claim = async { owner::claim(&self.client, &Outbox::open(&self.url).await?).await };
            if let Err(error @ Error::OtherCluster) = claim.await {
                return error;
            }
        }
    }

    /// Only warns, since a database that was moved or renamed looks like a copy.
    async fn warn_of_copy(&self, lock: &str, database: &str) {
        let info = self.client.lock_info(lock).await.ok().flatten();
        let other = info.and_then(|it| it.holder).map(|it| it.owner);
        if let Some(other) = other.filter(|it| !it.is_empty() && it != database) {
            tracing::warn!(
                database,
                other,
                "the active relay seems to serve another database with the same ID; \
                if one is a copy, give it a new ID, or only one of them is relayed"
            );
        }
    }

    /// Uses a connection of its own, so that no job waits for it.
    async fn keep_vacuuming(&self) -> Infallible {
        loop {
            let vacuum = async { Outbox::open(&self.url).await?.vacuum().await };
            if let Err(error) = vacuum.await {
                tracing::warn!(%error, "failed to vacuum the outbox");
            }
            sleep(VACUUM_INTERVAL).await;
        }
    }
}

impl State {
    async fn close_session(&mut self) {
        if let Some(session) = self.session.take() {
            timeout(CLOSE_TIMEOUT, session.close()).await.ok();
        }
    }

    fn log(&mut self, error: &Error) {
        // Numbers differ between repetitions, as in "the token expired 3 s ago".
        let kind = error.to_string().replace(char::is_numeric, "");
        if !matches!(&self.logged, Some((last, at)) if *last == kind && at.elapsed() < LOG_INTERVAL)
        {
            tracing::warn!(%error, "not relaying; retrying");
            self.logged = Some((kind, Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_not_logged_again_for_another_number() {
        let mut state = State::default();
        let mut log = |text: &str| {
            state.log(&Error::Schema(text.to_owned()));
            state.logged.clone()
        };
        let first = log("expired 9 s ago");
        assert_eq!(log("expired 10 s ago"), first);
        assert_ne!(log("missing"), first);
    }
}
