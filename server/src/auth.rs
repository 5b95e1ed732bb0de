//! Authentication: passwords, tokens and identities. Authorization is done by the replica.

pub(crate) mod identity;
pub(crate) mod jwt;
pub(crate) mod logins;
mod password_cache;
pub(crate) mod token_ttl;
