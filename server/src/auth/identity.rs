//! The caller's identity and its validity.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::auth::{Auth, Caller, Login};
use conclave_tls::Names;

use super::{
    claims::{check_expiry, printable},
    issuers::keys::Key,
    rejections::Rejection,
};
use crate::{config::options::ClientCertUser, etcd_format::LOCKED, wall_clock::now_ms};

/// An authenticated caller and its expiry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    pub(crate) caller: Caller,
    /// In Unix milliseconds. `None` if it never expires.
    pub(crate) expiry_ms: Option<u64>,
    /// The cluster key that signed the token, if any.
    pub(crate) key: Option<Bytes>,
    /// The issuer's key that signed the token, if any.
    pub(crate) issuer_key: Option<Arc<Key>>,
    /// The auth revision at which the credentials were verified.
    pub(crate) verified_at: u64,
    /// For a caller of [another host](super::other_hosts), an auth revision at which there were users.
    pub(crate) needs_users_since: Option<u64>,
}

impl Identity {
    /// The user that an issuer or a SPIFFE certificate names. Anybody may get such a name, so the
    /// user must exist. It must have no password, since it might otherwise be somebody else.
    pub(super) fn of_declared_user(auth: &Auth, name: &str) -> Result<Self, Rejection> {
        let shown = || printable(name);
        match auth.users().get(name).map(|user| &*user.password_hash) {
            // With this revision, the login ends if the user is deleted or gets a password.
            Some("" | LOCKED) => Ok(Self::of_user(name, auth.revision())),
            Some(_) => Err(Rejection::Unknown(format!(
                "the user {} has a password, so it must log in with that",
                shown()
            ))),
            None => Err(Rejection::Unknown(format!("there is no user {}", shown()))),
        }
    }

    pub(super) fn of_user(name: &str, revision: u64) -> Self {
        let login = Login {
            user: name.to_owned(),
            revision,
        };
        Caller::User(Arc::new(login)).into()
    }

    /// Whether this identity is invalid, expired or revoked.
    pub(crate) fn is_invalid(&self, auth: &Auth) -> bool {
        let is_revoked = || {
            auth.permit(&self.caller).is_err()
                || self.key.as_ref().is_some_and(|key| key != auth.key())
        };
        // Check for revocation only if `auth` is recent enough, since the published status may be older
        // than the read that verified the credentials.
        auth.is_enabled()
            && (self.check_token().is_err() || auth.revision() >= self.verified_at && is_revoked())
    }

    /// Whether it needs the cluster to have users, and authentication was disabled after its admission.
    pub(crate) fn has_lost_users(&self, auth: &Auth) -> bool {
        !auth.is_enabled()
            && self
                .needs_users_since
                .is_some_and(|it| auth.revision() >= it)
    }

    /// Fails with the reason if the token has expired, or its issuer's key is no longer trusted.
    pub(crate) fn check_token(&self) -> Result<(), String> {
        let Some(expiry_ms) = self.expiry_ms else {
            return Ok(());
        };
        let now_ms = now_ms();
        check_expiry(expiry_ms, now_ms)?;
        match &self.issuer_key {
            Some(key) if !key.is_trusted(now_ms) => {
                Err("the key that signed the token is no longer trusted".to_owned())
            }
            _ => Ok(()),
        }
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

/// The user that a client certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertifiedUser {
    CommonName(Arc<str>),
    Spiffe(Arc<str>),
    /// It has a SPIFFE URI and another URI, which SPIFFE forbids.
    Ambiguous,
    /// It has a SPIFFE URI, and the settings do not say which name counts.
    Undecided,
}

impl CertifiedUser {
    /// A certificate with a SPIFFE URI logs in by its common name only on request. SPIRE copies a
    /// workload's first DNS name there, which could be `root`.
    pub(crate) fn of(names: &Names, rule: ClientCertUser) -> Option<Self> {
        let is_spiffe = |uri: &String| {
            // A malformed one counts too, and then names a user that nobody has declared.
            let scheme = uri.split(':').next().unwrap_or_default();
            scheme.to_ascii_lowercase().ends_with("spiffe")
        };
        if rule != ClientCertUser::CommonName && names.uris.iter().any(is_spiffe) {
            return Some(match names.uris.as_slice() {
                _ if rule == ClientCertUser::Unset => Self::Undecided,
                [uri] => Self::Spiffe(uri.as_str().into()),
                _ => Self::Ambiguous,
            });
        }
        Some(Self::CommonName(names.common_name.as_deref()?.into()))
    }

    pub(crate) fn identity(&self, auth: &Auth) -> Result<Identity, Rejection> {
        match self {
            Self::CommonName(name) => Ok(Identity::of_user(name, u64::MAX)),
            Self::Spiffe(uri) => Identity::of_declared_user(auth, uri),
            Self::Undecided if !auth.is_enabled() => Ok(Identity::default()),
            Self::Undecided => Err(Rejection::Invalid(
                "a SPIFFE certificate names a user only if the server has --client-cert-user=spiffe, or \
                 =common-name"
                    .to_owned(),
            )),
            Self::Ambiguous => Err(Rejection::Invalid(
                "the certificate has a SPIFFE URI and another URI, so it names no user".to_owned(),
            )),
        }
    }
}
