//! The caller's identity and its validity.

use std::{sync::Arc, time::SystemTime};

use bytes::Bytes;
use conclave_core::auth::{Auth, Caller};

/// An authenticated caller and its expiry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    pub(crate) caller: Caller,
    /// `None` if it never expires.
    pub(crate) until: Option<SystemTime>,
    /// The cluster key that signed the token, if any.
    pub(crate) key: Option<Bytes>,
    /// The auth revision at which the credentials were verified.
    pub(crate) verified_at: u64,
}

impl Identity {
    /// Whether this identity is invalid, expired or revoked.
    pub(crate) fn is_invalid(&self, auth: &Auth) -> bool {
        let is_expired = || self.until.is_some_and(|until| SystemTime::now() >= until);
        let is_revoked = || {
            auth.permit(&self.caller).is_err()
                || self.key.as_ref().is_some_and(|key| key != auth.key())
        };
        // Check for revocation only if `auth` is recent enough, since the published status may be older
        // than the read that verified the credentials.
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

/// The common name of a client certificate that identifies a user.
#[derive(Clone, Debug)]
pub(crate) struct CertifiedUser(pub(crate) Arc<str>);
