//! The identity of a caller, and for how long it is valid.

use std::{sync::Arc, time::SystemTime};

use bytes::Bytes;
use conclave_core::auth::{Auth, Caller};

/// A caller, and until when it is one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    pub(crate) caller: Caller,
    /// `None` for as long as the caller likes.
    pub(crate) until: Option<SystemTime>,
    /// The key of the cluster that signed its token, if that did.
    pub(crate) key: Option<Bytes>,
    /// The auth revision at which the claim was verified.
    pub(crate) verified_at: u64,
}

impl Identity {
    /// Whether this identity is not accepted, or no longer.
    pub(crate) fn is_invalid(&self, auth: &Auth) -> bool {
        let is_expired = || self.until.is_some_and(|until| SystemTime::now() >= until);
        let is_revoked = || {
            auth.permit(&self.caller).is_err()
                || self.key.as_ref().is_some_and(|key| key != auth.key())
        };
        // The status that a member publishes may be older than the read that verified the claim.
        auth.is_enabled() && (is_expired() || auth.revision() >= self.verified_at && is_revoked())
    }
}

impl From<Caller> for Identity {
    fn from(caller: Caller) -> Self {
        Self {
            caller,
            ..Self::default()
        }
    }
}

/// The common name in the certificate of a client, where it names the user.
#[derive(Clone, Debug)]
pub(crate) struct CertifiedUser(pub(crate) Arc<str>);
