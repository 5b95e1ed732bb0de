//! Authentication: passwords, tokens, and the identity that they prove. The replica checks
//! permissions.

pub(crate) mod identity;
pub(crate) mod jwt;
pub(crate) mod logins;
pub(crate) mod token_ttl;
