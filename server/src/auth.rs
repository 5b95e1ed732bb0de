//! Authentication: passwords, tokens and identities. Authorization is done by the replica.

mod claims;
pub(crate) mod identity;
pub(crate) mod issuers;
pub(crate) mod jwt;
pub(crate) mod logins;
pub(crate) mod other_hosts;
mod password_cache;
mod password_lines;
pub(crate) mod passwords;
pub(crate) mod rejections;
pub(crate) mod token_ttl;
