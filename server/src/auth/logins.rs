//! Password checks and login tokens.
//!
//! A token holds the user and the auth revision at login, signed with the cluster's key. It is
//! valid on every member, even after a restart, until the password changes or its [`TokenTtl`]
//! expires.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    num::NonZero,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use aws_lc_rs::hmac;
use bcrypt::{BcryptError, Version};
use conclave_core::{
    apply_version::TOKEN_ISSUE_TIME_SINCE,
    auth::{Auth, Caller, Login},
};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use tokio::{sync::Semaphore, task};

use crate::{
    auth::{identity::Identity, jwt::Jwt, password_cache::PasswordCache, token_ttl::TokenTtl},
    etcd_format::LOCKED,
    wall_clock::now_ms,
};

/// bcrypt ignores anything beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;
/// Prefixes the revision in a token issued for a non-empty password. Earlier releases, which also
/// issued tokens for empty passwords, read it as a leading zero.
const NOT_EMPTY: char = '0';

/// Verifies and hashes passwords on a limited number of blocking threads, since bcrypt is slow.
#[derive(Debug)]
pub(crate) struct Logins {
    cost: u32,
    /// Issues JWTs instead of simple [`token`]s, if set.
    jwt: Option<Jwt>,
    ttl: Option<TokenTtl>,
    threads: Arc<Semaphore>,
    cache: Arc<PasswordCache>,
    /// Whether the empty password matches a hash. Cached for tokens without [`NOT_EMPTY`].
    of_empty: Mutex<BTreeMap<String, Shared<BoxFuture<'static, bool>>>>,
}

impl Logins {
    /// `cost` is the bcrypt cost for new passwords.
    pub(crate) fn new(cost: u32, jwt: Option<Jwt>) -> Self {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            cost,
            jwt,
            ttl: None,
            threads: Arc::new(Semaphore::new((processors / 2).max(1))),
            cache: Arc::new(PasswordCache::new()),
            of_empty: Mutex::default(),
        }
    }

    /// Sets the idle timeout of simple tokens.
    pub(crate) fn with_ttl(mut self, ttl: Option<Duration>) -> Self {
        self.ttl = ttl.map(TokenTtl::new);
        self
    }

    /// Issues a token for a user who has just logged in.
    pub(crate) fn token(&self, auth: &Auth, user: &str, apply_version: u32) -> String {
        let issued_ms = (apply_version >= TOKEN_ISSUE_TIME_SINCE).then(now_ms);
        let jwt = self.jwt.as_ref();
        let token_of = |jwt: &Jwt| jwt.token(user, auth.revision());
        jwt.and_then(token_of)
            .unwrap_or_else(|| token(auth, user, issued_ms))
    }

    /// Verifies a token. Accepts both kinds, so that members can be reconfigured one at a time.
    pub(crate) async fn login(
        self: &Arc<Self>,
        auth: &Auth,
        token: &str,
        apply_version: u32,
    ) -> Result<Identity, String> {
        // The key is empty until a restore completes, and anyone could sign with that.
        let own = login(auth, token).filter(|_| !auth.key().is_empty());
        match (own, &self.jwt) {
            (Some((login, issued_ms)), _) => {
                if !is_marked(token) && self.has_empty_password(auth, &login).await {
                    return Err(
                        "the user has an empty password; set one with `user passwd`".to_owned()
                    );
                }
                let is_valid = self.ttl.as_ref().is_none_or(|ttl| match issued_ms {
                    Some(issued_ms) => ttl.renew(&login.user, issued_ms, now_ms()),
                    None => apply_version < TOKEN_ISSUE_TIME_SINCE,
                });
                if is_valid {
                    Ok(Identity {
                        key: Some(auth.key().clone()),
                        ..Caller::User(Arc::new(login)).into()
                    })
                } else {
                    Err("the token was not used within --auth-token-ttl".to_owned())
                }
            }
            (None, Some(jwt)) => jwt.login(token),
            (None, None) => {
                Err("the token was not issued by this cluster, or auth was re-enabled".to_owned())
            }
        }
    }

    /// Checks each hash once, in a task that outlives calls that time out.
    async fn has_empty_password(self: &Arc<Self>, auth: &Auth, login: &Login) -> bool {
        let Some(user) = auth.users().get(&login.user) else {
            return false;
        };
        let check = |hash: &String| {
            let logins = Arc::clone(self);
            let hash = hash.clone();
            let fits = async move { logins.run_blocking(move || bcrypt::verify("", &hash)).await };
            tokio::spawn(fits)
                .map(|fits| !matches!(fits, Ok(Ok(false))))
                .boxed()
                .shared()
        };
        let fits = {
            let mut known = self.of_empty.lock().unwrap_or_else(PoisonError::into_inner);
            known
                .entry(user.password_hash.clone())
                .or_insert_with_key(check)
                .clone()
        };
        fits.await
    }

    /// Hashes a password for storage. `None` if it is too long.
    pub(crate) async fn hash(&self, password: String) -> Option<String> {
        if password.len() > PASSWORD_BYTES_MAX {
            return None;
        }
        if is_empty(&password) {
            return Some(LOCKED.to_owned());
        }
        let cost = self.cost;
        let hash = self.run_blocking(move || {
            let parts = bcrypt::hash_with_result(password, cost)?;
            // The version that etcd writes.
            Ok(parts.format_for_version(Version::TwoA))
        });
        hash.await.ok()
    }

    /// Whether the password matches the hash. The empty password never does.
    pub(crate) async fn check(&self, user: &str, password: String, hash: &str) -> bool {
        if is_empty(&password) {
            return false;
        }
        if self.cache.contains(user, hash, &password) {
            return true;
        }
        let cache = Arc::clone(&self.cache);
        let user = user.to_owned();
        let hash = hash.to_owned();
        let verify = move || {
            // An earlier check may have verified it while this one was queued.
            if cache.contains(&user, &hash, &password) {
                return Ok(true);
            }
            let matches = bcrypt::verify(&password, &hash)?;
            if matches {
                cache.insert(user, hash, &password);
            }
            Ok(matches)
        };
        self.run_blocking(verify).await.unwrap_or(false)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, BcryptError> + Send + 'static,
    ) -> Result<T, BcryptError> {
        // The work holds the permit, since it continues if the call is cancelled.
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let done = task::spawn_blocking(move || (work(), permit).0).await;
        done.unwrap_or_else(|_| Err(BcryptError::InvalidHash("")))
    }
}

/// Whether bcrypt treats this as the empty password: it appends a zero byte and cycles the result.
fn is_empty(password: &str) -> bool {
    password
        .bytes()
        .take(PASSWORD_BYTES_MAX)
        .all(|byte| byte == 0)
}

fn is_marked(token: &str) -> bool {
    token
        .split_once('.')
        .is_some_and(|(_, rest)| rest.starts_with(NOT_EMPTY))
}

fn token(auth: &Auth, user: &str, issued_ms: Option<u64>) -> String {
    let mut token = hex(user.as_bytes());
    write!(token, ".{NOT_EMPTY}{}", auth.revision()).expect("writing to a String cannot fail");
    token.extend(issued_ms.map(|ms| format!(".{ms}")));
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
        let logins = Arc::new(Logins::new(4, None));
        let signed = format!("{}.3", hex(b"root"));
        let token =
            format!("{signed}.e001c93ad6ecf13234ba92094150cc79edf01fb0b3579a248d251c2bb9cb3647");
        assert!(
            logins
                .login(&with_root_password("pw"), &token, 4)
                .await
                .is_ok()
        );
        assert!(
            logins
                .login(&with_root_password(""), &token, 4)
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn a_queued_check_uses_the_result_of_an_earlier_one() {
        let logins = Logins::new(4, None);
        let threads = logins.threads.forget_permits(usize::MAX);
        // No password matches this in bcrypt, so a success can only come from the cache.
        let hash = "not a hash";
        let check = |password: &str| logins.check("a", password.to_owned(), hash);
        let mut queued = Box::pin(async { tokio::join!(check("secret"), check("wrong")) });
        assert_eq!((&mut queued).now_or_never(), None);
        logins.cache.insert("a".into(), hash.into(), "secret");
        logins.threads.add_permits(threads);
        assert_eq!(queued.await, (true, false));
    }

    #[tokio::test]
    async fn only_the_right_password_matches() {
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
        // The password `pw` as stored by etcd 3.5.
        let hash = "$2a$10$yaqXURTWSnkMYmRpTsy.xuDICUxXIlRCmDPUsXnzrpGJ8PLTw5eGO";
        assert!(!logins.check("b", "wp".to_owned(), hash).await);
    }

    #[test]
    fn a_tampered_token_is_rejected() {
        let auth = Auth::default();
        let token = token(&auth, "jo.hn\u{e9}", Some(7));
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

    #[tokio::test]
    async fn a_cancelled_check_counts_against_the_limit_until_its_hash_is_done() {
        let logins = Logins::new(4, None);
        let free = logins.threads.available_permits();
        let (_finish, finished) = std::sync::mpsc::channel::<()>();
        let check = logins.run_blocking(move || Ok(finished.recv()));
        assert!(futures_util::FutureExt::now_or_never(check).is_none());
        assert_eq!(logins.threads.available_permits(), free - 1);
    }
}
