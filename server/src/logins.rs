//! How users prove who they are: with a password, and from then on with a token.
//!
//! A token names the user and the auth revision of the login, signed with a key of the cluster. So
//! it is good on every member, also after a restart, until the password changes.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    num::NonZero,
    sync::{Arc, Mutex, PoisonError},
    thread,
};

use bcrypt::{BcryptError, Version};
use conclave_core::auth::{Auth, Caller, Login};
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use tokio::{sync::Semaphore, task};

use crate::{caller::Identity, jwt::Jwt, storage};

/// Passwords that were checked lately; with more, all are forgotten.
const CHECKED_MAX: usize = 10_000;
/// bcrypt reads no more of a password.
const PASSWORD_BYTES_MAX: usize = 72;

/// Checks and hashes passwords. That is slow on purpose, so it runs on threads of its own, and not
/// on all processors at once.
#[derive(Debug)]
pub(crate) struct Logins {
    cost: u32,
    /// What tokens are, if not [`token`].
    jwt: Option<Jwt>,
    threads: Semaphore,
    /// Random, for the hashes in `checked`.
    salt: [u8; 16],
    /// For each user: the hash of the password in the replicated state, and a fast hash of what was
    /// found to fit it.
    checked: Mutex<BTreeMap<String, (String, Vec<u8>)>>,
}

impl Logins {
    /// `cost` is that of bcrypt for new passwords.
    pub(crate) fn new(cost: u32, jwt: Option<Jwt>) -> Self {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        let mut salt = [0; 16];
        for half in salt.chunks_exact_mut(8) {
            half.copy_from_slice(&storage::random().to_be_bytes());
        }
        Self {
            cost,
            jwt,
            threads: Semaphore::new((processors / 2).max(1)),
            salt,
            checked: Mutex::default(),
        }
    }

    /// The token for a user who has just logged in.
    pub(crate) fn token(&self, auth: &Auth, user: &str) -> String {
        let jwt = self.jwt.as_ref();
        let token_of = |jwt: &Jwt| jwt.token(user, auth.revision());
        jwt.and_then(token_of).unwrap_or_else(|| token(auth, user))
    }

    /// The user that a token was given for, or why it proves none. Either kind is accepted, so
    /// that the settings of members can be changed one by one.
    pub(crate) fn login(&self, auth: &Auth, token: &str) -> Result<Identity, String> {
        // Anybody could sign with the empty key that a state has until its restore is finished.
        let own = login(auth, token).filter(|_| !auth.key().is_empty());
        match (own, &self.jwt) {
            (Some(login), _) => Ok(Caller::User(Arc::new(login)).into()),
            (None, Some(jwt)) => jwt.login(token),
            (None, None) => {
                Err("this cluster has not given it, or auth was enabled anew".to_owned())
            }
        }
    }

    /// The hash that is kept of a password; `None` if it is too long.
    pub(crate) async fn hash(&self, password: String) -> Option<String> {
        if password.len() > PASSWORD_BYTES_MAX {
            return None;
        }
        let cost = self.cost;
        let hash = self.slowly(move || {
            let parts = bcrypt::hash_with_result(password, cost)?;
            // The version that etcd writes.
            Ok(parts.format_for_version(Version::TwoA))
        });
        hash.await.ok()
    }

    /// Whether this is the password that the hash was made of.
    pub(crate) async fn check(&self, user: &str, password: String, hash: &str) -> bool {
        let fast = signature(&self.salt, password.as_bytes()).finalize();
        let fast = fast.into_bytes().to_vec();
        if self.known(user, hash, &fast) {
            return true;
        }
        let of = hash.to_owned();
        let fits = self.slowly(move || bcrypt::verify(password, &of)).await;
        let fits = fits.unwrap_or(false);
        if fits {
            let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
            if checked.len() >= CHECKED_MAX {
                checked.clear();
            }
            checked.insert(user.to_owned(), (hash.to_owned(), fast));
        }
        fits
    }

    fn known(&self, user: &str, hash: &str, fast: &[u8]) -> bool {
        let checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let known = checked.get(user);
        known.is_some_and(|(of, known)| of == hash && known == fast)
    }

    async fn slowly<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, BcryptError> + Send + 'static,
    ) -> Result<T, BcryptError> {
        let _thread = self.threads.acquire().await;
        let done = task::spawn_blocking(work).await;
        done.unwrap_or_else(|_| Err(BcryptError::InvalidHash("")))
    }
}

fn token(auth: &Auth, user: &str) -> String {
    let mut token = hex(user.as_bytes());
    write!(token, ".{}", auth.revision()).expect("a string takes all that is written");
    let signature = signature(auth.key(), token.as_bytes()).finalize();
    format!("{token}.{}", hex(&signature.into_bytes()))
}

/// `None` if this cluster has not given the token.
fn login(auth: &Auth, token: &str) -> Option<Login> {
    let (signed, given) = token.rsplit_once('.')?;
    let given = bytes(given)?;
    signature(auth.key(), signed.as_bytes())
        .verify_slice(&given)
        .ok()?;
    let (user, revision) = signed.split_once('.')?;
    Some(Login {
        user: String::from_utf8(bytes(user)?).ok()?,
        revision: revision.parse().ok()?,
    })
}

fn signature(key: &[u8], text: &[u8]) -> Hmac<Sha256> {
    let mut signature = Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
    signature.update(text);
    signature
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
    use super::*;

    #[tokio::test]
    async fn only_the_right_password_fits_its_hash() {
        let logins = Logins::new(4, None);
        let hash = logins.hash("secret".to_owned()).await.unwrap();
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        for _ in 0..2 {
            assert!(logins.check("a", "secret".to_owned(), &hash).await);
            assert!(!logins.check("a", "Secret".to_owned(), &hash).await);
        }
        let other = logins.hash("other".to_owned()).await.unwrap();
        assert!(!logins.check("a", "secret".to_owned(), &other).await);
        assert!(!logins.check("a", "secret".to_owned(), "").await);
        assert_eq!(logins.hash("x".repeat(73)).await, None);
        // As etcd 3.5 has stored the password `pw`.
        let hash = "$2a$10$yaqXURTWSnkMYmRpTsy.xuDICUxXIlRCmDPUsXnzrpGJ8PLTw5eGO";
        assert!(!logins.check("b", "wp".to_owned(), hash).await);
    }

    #[test]
    fn a_token_that_was_changed_is_not_accepted() {
        let auth = Auth::default();
        let token = token(&auth, "jo.hn\u{e9}");
        let found = login(&auth, &token).unwrap();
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
