//! Remembers verified passwords, so that a repeated login does not need bcrypt.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use aws_lc_rs::hmac;

use crate::random;

/// The cache is cleared when it has this many users, so that deleted ones do not pile up. It is far
/// above the usual number, since each user then needs bcrypt again.
const USERS_MAX: usize = 10_000;

/// Holds passwords only as HMACs under a random key.
#[derive(Debug)]
pub(super) struct PasswordCache {
    key: hmac::Key,
    /// Per user: the stored bcrypt hash, and the HMAC of the password that matched it.
    users: Mutex<BTreeMap<String, (String, hmac::Tag)>>,
}

impl PasswordCache {
    pub(super) fn new() -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &random::random_key()),
            users: Mutex::default(),
        }
    }

    /// Whether this password has matched this hash. A changed password has another hash.
    pub(super) fn contains(&self, user: &str, hash: &str, password: &str) -> bool {
        let tag = hmac::sign(&self.key, password.as_bytes());
        let users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = users.get(user);
        cached.is_some_and(|(of, cached)| of == hash && cached.as_ref() == tag.as_ref())
    }

    pub(super) fn insert(&self, user: String, hash: String, password: &str) {
        let tag = hmac::sign(&self.key, password.as_bytes());
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        if users.len() >= USERS_MAX {
            users.clear();
        }
        users.insert(user, (hash, tag));
    }
}
