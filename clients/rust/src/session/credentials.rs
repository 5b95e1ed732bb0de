//! The credentials a program stores to resume its session after a restart.

use std::{fmt, str::FromStr};

use bytes::Bytes;

use crate::error::Error;

const SECRET_BYTES: usize = 16;

/// Credentials for resuming a session after a restart; see [`crate::Client::resume`]. Anyone who
/// has them can act as the session, so protect them like a password. Their text form is
/// `ID:SECRET`, both in hexadecimal.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) session_id: i64,
    pub(crate) secret: Secret,
}

/// A random secret. Anyone who knows it can act as the session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret([u8; SECRET_BYTES]);

impl Credentials {
    /// The session ID.
    pub fn session_id(&self) -> i64 {
        self.session_id
    }
}

impl Secret {
    pub(crate) fn random() -> Secret {
        let mut secret = [0; SECRET_BYTES];
        random(&mut secret);
        Secret(secret)
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// A random number that distinguishes attempts.
pub(crate) fn nonce() -> u64 {
    let mut bytes = [0; 8];
    random(&mut bytes);
    u64::from_le_bytes(bytes)
}

fn random(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("the operating system provides random numbers");
}

impl fmt::Display for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}:", self.session_id)?;
        let secret = self.secret.0.iter();
        secret
            .into_iter()
            .try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({:x})", self.session_id)
    }
}

impl FromStr for Credentials {
    type Err = Error;

    fn from_str(text: &str) -> Result<Credentials, Error> {
        let parse = || {
            let (session_id, secret) = text.trim().split_once(':')?;
            let session_id = i64::from_str_radix(session_id, 16).ok()?;
            let is_hex = secret.bytes().all(|digit| digit.is_ascii_hexdigit());
            let secret = u128::from_str_radix(secret, 16)
                .ok()
                .filter(|_| is_hex && secret.len() == 2 * SECRET_BYTES && session_id > 0)?;
            Some(Credentials {
                session_id,
                secret: Secret(secret.to_be_bytes()),
            })
        };
        parse().ok_or_else(|| Error::InvalidArgument {
            reason: "INVALID_CREDENTIALS".to_owned(),
            message: "credentials must be ID:SECRET, both in hexadecimal".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_can_be_parsed_from_text_and_hide_their_secret_in_debug_output() {
        let credentials = Credentials {
            session_id: 0x7f00,
            secret: Secret::random(),
        };
        let text = credentials.to_string();
        assert_eq!(text.parse::<Credentials>().unwrap(), credentials);
        assert_eq!(format!("{credentials:?}"), "Credentials(7f00)");
        let long = format!("{text}0");
        let signed = format!("1:+{}", "0".repeat(31));
        for bad in ["", "1", "1:2", "0:", &text[1..4], &long, &signed] {
            assert!(bad.parse::<Credentials>().is_err(), "{bad}");
        }
        assert!(Secret::random() != Secret::random());
    }
}
