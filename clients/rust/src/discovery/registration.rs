//! Keeps an instance registered.
//!
//! A registration has one random lease ID for its whole life. After an outage it therefore renews
//! the lease that the key still has, and clients see no change. An ID chosen by the cluster would
//! not do: a recreated cluster issues the same IDs again, to other clients.

use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    mem::discriminant,
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Service, instance::NewInstance};
use crate::{
    cache::Cache,
    client::Client,
    error::Error,
    kv::{
        Delete, Put,
        keys::KeyRange,
        lease::Lease,
        txn::{Compare, Txn},
    },
    transport::{Backoff, CALL_TIMEOUT},
};

/// The minimum time between two repairs, even if another client keeps deleting the key.
const REPAIR_PAUSE: Duration = Duration::from_millis(250);

/// Keeps an instance registered. Created by [`Service::register`].
///
/// The instance registers again whenever its lease was lost or its key was deleted. Dropping this
/// value deregisters it in the background; if the process dies, the key expires after its TTL.
#[derive(Debug)]
#[must_use = "dropping it deregisters the instance"]
pub struct Registration {
    /// `None` once `deregister` has finished.
    owner: Option<Owner>,
    status: watch::Receiver<RegistrationStatus>,
    repairs: Option<AbortOnDropHandle<()>>,
}

/// The status of a [`Registration`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RegistrationStatus {
    /// The key exists and belongs to this registration.
    Registered,
    /// A later registration of the same address owns the key. This one takes over when it ends.
    Superseded,
    /// The last attempt to renew or restore the registration failed. The key may still exist.
    Retrying(Error),
}

/// A key, and the lease that marks it as belonging to one registration.
#[derive(Clone, Debug)]
struct Owner {
    client: Client,
    key: Bytes,
    lease: i64,
}

struct Registrar {
    owner: Owner,
    instance: NewInstance,
    lease: Option<Lease>,
    /// When this registration last wrote the key. It yields only to later writes, so two processes
    /// with one address do not take turns.
    written: i64,
}

impl Registration {
    pub(super) async fn open(service: &Service, instance: NewInstance) -> Result<Self, Error> {
        let client = &service.client;
        let random = RandomState::new().build_hasher().finish();
        let owner = Owner {
            client: client.clone(),
            key: (service.prefix() + &instance.address).into(),
            lease: (random >> 1).max(1).cast_signed(),
        };
        let key = Cache::open(client, KeyRange::key(owner.key.clone())).await?;
        let (sender, status) = watch::channel(RegistrationStatus::Registered);
        // Created before the write, so that a failed or cancelled call deletes the key.
        let mut registration = Registration {
            owner: Some(owner.clone()),
            status,
            repairs: None,
        };
        let mut registrar = Registrar {
            owner,
            instance,
            lease: None,
            written: i64::MAX,
        };
        let mut retries = Retries::new();
        while let Err(error) = registrar.repair().await {
            retries.pause_after(error).await?;
        }
        let repairs = Box::pin(registrar.run(key, sender));
        let repairs = client.transport.runtime().spawn(repairs);
        registration.repairs = Some(AbortOnDropHandle::new(repairs));
        Ok(registration)
    }

    /// The current status.
    pub fn status(&self) -> RegistrationStatus {
        self.status.borrow().clone()
    }

    /// Subscribes to changes of [`Registration::status`].
    pub fn changes(&self) -> watch::Receiver<RegistrationStatus> {
        let mut changes = self.status.clone();
        changes.mark_unchanged();
        changes
    }

    /// Deletes the key, unless it belongs to a later registration. Clients learn of this a moment
    /// later, so keep serving for about a second before shutting down.
    ///
    /// # Errors
    /// If the cluster is unavailable. The key then expires after its TTL.
    pub async fn deregister(mut self) -> Result<(), Error> {
        self.repairs = None;
        let deleted = match &self.owner {
            Some(owner) => owner.delete().await,
            None => Ok(()),
        };
        // Only now, so that a cancelled call continues in the background.
        self.owner = None;
        deleted
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.repairs = None;
        let Some(owner) = self.owner.take() else {
            return;
        };
        let runtime = owner.client.transport.runtime().clone();
        runtime.spawn(async move {
            if let Err(error) = owner.delete().await {
                tracing::debug!(%error, key = ?owner.key, "failed to deregister; the key will expire");
            }
        });
    }
}

impl Owner {
    /// Leaves the lease to expire: channels use it to tell a deregistration from an expiry.
    async fn delete(&self) -> Result<(), Error> {
        let is_own = Compare::lease(&self.key).equals(self.lease);
        let delete = Txn::when([is_own]).then([Delete::new(&self.key)]);
        let mut retries = Retries::new();
        while let Err(error) = self.client.kv().txn(delete.clone()).await {
            retries.pause_after(error).await?;
        }
        Ok(())
    }

    /// Keeps the lease alive, and grants it first if it does not exist.
    async fn keep_lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let leases = self.client.leases();
        match leases.keep(self.lease).await {
            Err(Error::LeaseNotFound) => leases.grant(ttl, self.lease).await?,
            kept => return kept,
        };
        leases.keep(self.lease).await
    }
}

impl Registrar {
    async fn run(mut self, mut key: Cache, sender: watch::Sender<RegistrationStatus>) {
        loop {
            if let Some(lease) = &self.lease {
                tokio::select! {
                    _ = key.changed() => {}
                    _ = lease.lost() => {}
                }
            }
            let status = self.repair().await;
            let status = status.unwrap_or_else(RegistrationStatus::Retrying);
            sender.send_if_modified(|shown| {
                let is_changed = discriminant(shown) != discriminant(&status);
                if is_changed && !matches!(status, RegistrationStatus::Registered) {
                    tracing::warn!(key = ?self.owner.key, ?status, "the registration is inactive");
                }
                *shown = status;
                is_changed
            });
            sleep(REPAIR_PAUSE).await;
        }
    }

    /// Restores the lease and the key. After an error, `self.lease` is `None`.
    async fn repair(&mut self) -> Result<RegistrationStatus, Error> {
        let lease = match self.lease.take() {
            Some(lease) if !lease.remaining().is_zero() => lease,
            _ => self.owner.keep_lease(self.instance.ttl).await?,
        };
        let status = self.claim_key().await?;
        self.lease = Some(lease);
        Ok(status)
    }

    async fn claim_key(&mut self) -> Result<RegistrationStatus, Error> {
        let Owner { client, key, lease } = &self.owner;
        loop {
            let found = client.kv().get(key).await?.kvs.pop().unwrap_or_default();
            let value = self.instance.encode();
            if found.lease == *lease && found.value == value {
                self.written = found.mod_revision;
                return Ok(RegistrationStatus::Registered);
            }
            // A key without a lease belongs to no process, and would outlive this one.
            if ![0, *lease].contains(&found.lease) && found.mod_revision > self.written {
                return Ok(RegistrationStatus::Superseded);
            }
            let is_unchanged = Compare::mod_revision(key).equals(found.mod_revision);
            let put = Put::new(key.clone(), value).lease(*lease);
            let done = client
                .kv()
                .txn(Txn::when([is_unchanged]).then([put]))
                .await?;
            if done.succeeded {
                self.written = done.revision;
                return Ok(RegistrationStatus::Registered);
            }
        }
    }
}

/// Retries idempotent writes through a leader election, which the key-value API does not.
struct Retries {
    until: Instant,
    backoff: Backoff,
}

impl Retries {
    fn new() -> Retries {
        Retries {
            until: Instant::now() + CALL_TIMEOUT,
            backoff: Backoff::default(),
        }
    }

    /// Waits before the next attempt, or returns the error if there is none.
    async fn pause_after(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_retryable() || Instant::now() >= self.until {
            return Err(error);
        }
        self.backoff.pause(false).await;
        Ok(())
    }
}
