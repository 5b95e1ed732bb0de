//! Login tokens: the cluster's own, those of `--auth-token jwt`, and those of issuers.
//!
//! The cluster's own token holds the user and the auth revision at login, signed with the cluster's
//! key. It is valid on every member, even after a restart, until the password changes or its
//! [`TokenTtl`] expires.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use aws_lc_rs::hmac;
use conclave_core::auth::{Auth, Caller, Login};

use crate::{
    auth::{
        claims::UnverifiedToken,
        identity::Identity,
        issuers::{Issuers, VerifiedToken},
        jwt::Jwt,
        passwords::Passwords,
        rejections::{Rejection, Rejections},
        token_ttl::TokenTtl,
    },
    wall_clock::now_ms,
};

/// Prefixes the revision in a token issued for a non-empty password. A token without it may be for a
/// stored empty password, and can outlive an upgrade.
const NOT_EMPTY: char = '0';

/// Everything with which a member identifies its callers.
#[derive(Debug)]
pub(crate) struct Logins {
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) issuers: Issuers,
    pub(crate) rejections: Arc<Rejections>,
    /// Issues JWTs instead of simple [`token`]s, if set.
    jwt: Option<Jwt>,
    ttl: Option<TokenTtl>,
}

impl Logins {
    /// `cost` is the bcrypt cost for new passwords.
    pub(crate) fn new(cost: u32, jwt: Option<Jwt>, issuers: Issuers) -> Self {
        let rejections = Arc::<Rejections>::default();
        Self {
            passwords: Arc::new(Passwords::new(cost, Arc::clone(&rejections))),
            issuers,
            rejections,
            jwt,
            ttl: None,
        }
    }

    /// Sets the idle timeout of simple tokens.
    pub(crate) fn with_ttl(mut self, ttl: Option<Duration>) -> Self {
        self.ttl = ttl.map(TokenTtl::new);
        self
    }

    /// Issues a token for a user who has just logged in.
    pub(crate) fn token(&self, auth: &Auth, user: &str) -> String {
        let jwt = self.jwt.as_ref();
        let token_of = |jwt: &Jwt| jwt.token(user, auth.revision());
        jwt.and_then(token_of)
            .unwrap_or_else(|| token(auth, user, now_ms()))
    }

    /// Verifies a token. Accepts all kinds, so that members can be reconfigured one at a time.
    ///
    /// While authentication is enabled, a token with an unknown key waits for its issuer's keys.
    pub(crate) async fn login(&self, auth: &Auth, token: &str) -> Result<Identity, Rejection> {
        // The key is empty until a restore completes, and anyone could sign with that.
        let Some((login, issued_ms)) = login(auth, token).filter(|_| !auth.key().is_empty()) else {
            return self.login_with_jwt(auth, token).await;
        };
        if !is_marked(token)
            && let Some(user) = auth.users().get(&login.user)
            && self.passwords.is_of_empty(&user.password_hash).await
        {
            let why = "the user has an empty password; set one with `user passwd`";
            return Err(Rejection::Unknown(why.to_owned()));
        }
        let is_in_use = self
            .ttl
            .as_ref()
            .is_none_or(|ttl| issued_ms.is_some_and(|ms| ttl.renew(&login.user, ms, now_ms())));
        if !is_in_use {
            let why = "the token was not used within --auth-token-ttl";
            return Err(Rejection::Invalid(why.to_owned()));
        }
        Ok(Identity {
            key: Some(auth.key().clone()),
            ..Caller::User(Arc::new(login)).into()
        })
    }

    async fn login_with_jwt(&self, auth: &Auth, text: &str) -> Result<Identity, Rejection> {
        let now_ms = now_ms();
        // Only tokens that `--auth-token` has rejected are remembered.
        if let Some(verified) = self.issuers.remembered(text, now_ms) {
            return identity_of(auth, verified);
        }
        let with_fixed_key = match self.jwt.as_ref().map(|jwt| jwt.login(text)) {
            Some(Ok(identity)) => return Ok(identity),
            Some(Err(why)) => Some(why),
            None => None,
        };
        let Some(token) = UnverifiedToken::parse(text) else {
            let why = match text {
                "" => "the token is empty",
                _ => "the token is no JWT, nor has this cluster issued it since auth was enabled",
            };
            return Err(Rejection::Unknown(why.to_owned()));
        };
        match with_fixed_key {
            Some(why) if !self.issuers.knows_issuer_of(&token) => Err(Rejection::Invalid(why)),
            _ => {
                // Boxed, so that other calls do not pay for the size of this future.
                let verified = Box::pin(self.issuers.verify(&token, auth.is_enabled(), now_ms));
                identity_of(auth, verified.await?)
            }
        }
    }
}

fn identity_of(auth: &Auth, token: VerifiedToken) -> Result<Identity, Rejection> {
    Ok(Identity {
        expiry_ms: Some(token.expiry_ms),
        issuer_key: Some(token.key),
        ..Identity::of_declared_user(auth, &token.user)?
    })
}

fn is_marked(token: &str) -> bool {
    token
        .split_once('.')
        .is_some_and(|(_, rest)| rest.starts_with(NOT_EMPTY))
}

fn token(auth: &Auth, user: &str, issued_ms: u64) -> String {
    let mut token = hex(user.as_bytes());
    write!(token, ".{NOT_EMPTY}{}.{issued_ms}", auth.revision())
        .expect("writing to a String cannot fail");
    let signature = hmac::sign(&hmac_key(auth.key()), token.as_bytes());
    format!("{token}.{}", hex(signature.as_ref()))
}

/// Parses a token into its login and issue time. `None` if this cluster did not issue it.
fn login(auth: &Auth, token: &str) -> Option<(Login, Option<u64>)> {
    let (signed, given) = token.rsplit_once('.')?;
    let given = bytes(given)?;
    hmac::verify(&hmac_key(auth.key()), signed.as_bytes(), &given).ok()?;
    let mut parts = signed.split('.');
    let (user, revision) = (parts.next()?, parts.next()?);
    let login = Login {
        user: String::from_utf8(bytes(user)?).ok()?,
        revision: revision.parse().ok()?,
    };
    Some((login, parts.next().and_then(|ms| ms.parse().ok())))
}

fn hmac_key(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
    digits.collect()
}

fn bytes(hex: &str) -> Option<Vec<u8>> {
    let pairs = hex.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    pairs.map(byte).collect()
}

#[cfg(test)]
mod tests {
    use conclave_core::state::State;
    use conclave_primitives::Coordinator;
    use conclave_proto::internal::{
        AddUser, ChangeAuth, Command, Entry, UserRole, change_auth::Change, command::Body,
    };
    use prost::Message as _;

    use super::*;

    fn with_root_password(password: &str) -> Arc<Auth> {
        let root = || "root".to_owned();
        let changes = [
            Change::AddUser(AddUser {
                name: root(),
                password_hash: bcrypt::hash(password, 4).unwrap(),
            }),
            Change::GrantRole(UserRole {
                user: root(),
                role: root(),
            }),
            Change::Enable("key".into()),
        ];
        let commands = changes.map(|change| Command {
            body: Some(Body::ChangeAuth(ChangeAuth {
                change: Some(change),
            })),
            ..Command::default()
        });
        let entry = Entry {
            stamp: None,
            commands: commands.into(),
        };
        let mut state = State::<Coordinator>::new(1);
        state
            .apply(1, 1, &entry.encode_to_vec().into(), |_| false)
            .unwrap();
        Arc::clone(state.system().auth())
    }

    #[tokio::test]
    async fn a_token_of_an_earlier_release_is_accepted_unless_the_password_is_empty() {
        let logins = Logins::new(4, None, Issuers::default());
        let signed = format!("{}.3", hex(b"root"));
        let token =
            format!("{signed}.e001c93ad6ecf13234ba92094150cc79edf01fb0b3579a248d251c2bb9cb3647");
        assert!(
            logins
                .login(&with_root_password("pw"), &token)
                .await
                .is_ok()
        );
        assert!(logins.login(&with_root_password(""), &token).await.is_err());
    }

    #[test]
    fn a_tampered_token_is_rejected() {
        let auth = Auth::default();
        let token = token(&auth, "jo.hn\u{e9}", 7);
        let (found, _) = login(&auth, &token).unwrap();
        assert_eq!((found.user.as_str(), found.revision), ("jo.hn\u{e9}", 1));
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] ^= 1;
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(login(&auth, &changed), None, "{changed}");
        }
        for other in ["", ".", "..", "a.b.c", "\u{e9}.1.00"] {
            assert_eq!(login(&auth, other), None);
        }
    }
}
