//! The settings of `--auth-token jwt,...`, as in etcd.

use std::{path::PathBuf, time::Duration};

use jsonwebtoken::{Algorithm, AlgorithmFamily};

use crate::duration;

/// Default token lifetime, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// The settings that follow `jwt,` in `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    pub(crate) method: Algorithm,
    pub(crate) private_key: Option<PathBuf>,
    pub(crate) public_key: Option<PathBuf>,
    pub(crate) ttl: Duration,
    /// From `--auth-token-audience`.
    pub(crate) audience: Option<String>,
}

impl JwtOptions {
    /// Parses `sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // Later errors quote paths and must never print a key.
        if text.contains("-----BEGIN") {
            return Err(
                "priv-key and pub-key take the path of a file, not its contents".to_owned(),
            );
        }
        let (mut method, mut private_key, mut public_key) = (None, None, None);
        let mut ttl = TTL_DEFAULT;
        for pair in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match (name.trim(), value.trim()) {
                (_, "") => return Err(format!("{pair} has no value")),
                ("sign-method", value) => {
                    let known = value.parse::<Algorithm>();
                    method =
                        Some(known.map_err(|_| format!("{value} is not a supported sign-method"))?);
                }
                ("priv-key", value) => private_key = Some(value.into()),
                ("pub-key", value) => public_key = Some(value.into()),
                ("ttl", value) => {
                    let parsed = duration::parse(value).filter(|ttl| !ttl.is_zero());
                    ttl = parsed.ok_or_else(|| format!("ttl {value} is not a duration like 5m"))?;
                }
                (name, _) => return Err(format!("unknown jwt option {name}")),
            }
        }
        let is_secret = method.is_some_and(|method| family(method) == AlgorithmFamily::Hmac);
        if private_key.is_none() && (public_key.is_none() || is_secret) {
            return Err("jwt requires a priv-key, or a pub-key to only verify tokens".to_owned());
        }
        Ok(Self {
            method: method.ok_or("jwt requires a sign-method, such as RS256")?,
            private_key,
            public_key,
            ttl,
            audience: None,
        })
    }
}

pub(crate) fn family(method: Algorithm) -> AlgorithmFamily {
    match method {
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => AlgorithmFamily::Hmac,
        Algorithm::ES256 | Algorithm::ES384 => AlgorithmFamily::Ec,
        Algorithm::EdDSA => AlgorithmFamily::Ed,
        _ => AlgorithmFamily::Rsa,
    }
}
