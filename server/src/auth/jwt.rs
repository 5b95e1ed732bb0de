//! JWT login tokens with etcd's settings (`--auth-token jwt,...`) and claims. They let a cluster
//! accept users authenticated by another service.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaKeyPair,
};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation, decode, encode,
    errors::{Error, ErrorKind, Result as JwtResult},
};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};
use serde_json::json;

use crate::{
    auth::{
        claims::{Claims, UnverifiedToken, check_expiry, printable},
        identity::Identity,
    },
    config::jwt::{JwtOptions, family},
    wall_clock::now_ms,
};

/// A file for verifying or signing tokens cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("--{flag}: {}: {what}", path.display())]
pub struct JwtError {
    flag: &'static str,
    pub(crate) path: PathBuf,
    what: String,
}

impl JwtError {
    pub(super) fn new(flag: &'static str, path: &Path, what: &impl ToString) -> Self {
        Self {
            flag,
            path: path.to_owned(),
            what: what.to_string(),
        }
    }
}

/// Issues and verifies tokens.
pub(crate) struct Jwt {
    header: Header,
    ttl: Duration,
    /// `None` if tokens are only verified.
    signs_with: Option<EncodingKey>,
    reads_with: DecodingKey,
    validation: Validation,
    audience: Option<String>,
}

impl Jwt {
    pub(crate) fn open(options: &JwtOptions) -> Result<Self, JwtError> {
        let read = |path: &Path| fs::read(path).map_err(|error| failed(path, &error));
        let family = family(options.method);
        let own = match &options.private_key {
            Some(path) => {
                let key = private_key(options.method, &read(path)?);
                let key = key.map_err(|error| failed(path, &error))?;
                let public = public_part(options.method, &key);
                let what = &"the key does not match sign-method";
                Some((key, public.ok_or_else(|| failed(path, what))?))
            }
            None => None,
        };
        let given = match &options.public_key {
            Some(path) if family != AlgorithmFamily::Hmac => {
                let key = public_key(family, &read(path)?);
                Some((path, key.map_err(|error| failed(path, &error))?))
            }
            _ => None,
        };
        let mut validation = Validation::new(options.method);
        validation.leeway = 0;
        // The library would also demand one of etcd's tokens, which have none.
        validation.validate_aud = false;
        let (signs_with, reads_with) = match (own, given) {
            (Some((own, public)), given) => (Some(own), given.map_or(public, |(_, key)| key)),
            (None, Some((_, key))) => (None, key),
            (None, None) => unreachable!("`JwtOptions::parse` requires at least one key"),
        };
        let jwt = Self {
            header: Header::new(options.method),
            ttl: options.ttl,
            signs_with,
            reads_with,
            validation,
            audience: options.audience.clone(),
        };
        match (jwt.token("root", 1), &options.public_key) {
            (Some(token), Some(path)) if jwt.login(&token).is_err() => {
                Err(failed(path, &"the key is not the public key of priv-key"))
            }
            _ => Ok(jwt),
        }
    }

    /// Issues a token for a user. `None` if there is no signing key.
    pub(crate) fn token(&self, user: &str, revision: u64) -> Option<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let claims = json!({
            "username": user,
            "revision": revision,
            "exp": (now + self.ttl).as_secs(),
        });
        encode(&self.header, &claims, self.signs_with.as_ref()?).ok()
    }

    /// Verifies a token. One without a revision survives password changes until it expires.
    pub(crate) fn login(&self, token: &str) -> Result<Identity, String> {
        let read = decode(token, &self.reads_with, &self.validation);
        let claims = Claims(read.map_err(|error| self.cause(token, &error))?.claims);
        claims.check_start(now_ms())?;
        let revision = claims.0.get("revision");
        let revision = revision.map_or(Some(u64::MAX), |revision| revision.as_u64());
        let revision = revision.ok_or("the token's claim revision is not a whole number")?;
        let identity = Identity {
            expiry_ms: Some(claims.expiry_ms()?),
            ..Identity::of_user(claims.text("username")?, revision)
        };
        let is_meant = |audience: &String| claims.has_audience(audience);
        if claims.0.contains_key("aud") && !self.audience.as_ref().is_some_and(is_meant) {
            return Err("the token is for another audience than --auth-token-audience".to_owned());
        }
        Ok(identity)
    }

    /// Words the library's error for the token's holder.
    fn cause(&self, token: &str, error: &Error) -> String {
        let cause = match error.kind() {
            ErrorKind::ExpiredSignature | ErrorKind::MissingRequiredClaim(_) => {
                let check =
                    |token: UnverifiedToken<'_>| check_expiry(token.claims.expiry_ms()?, now_ms());
                UnverifiedToken::parse(token).and_then(|token| check(token).err())
            }
            ErrorKind::InvalidSignature => {
                Some("the token's signature does not fit the key of --auth-token".to_owned())
            }
            ErrorKind::InvalidAlgorithm => Some(format!(
                "the token's algorithm is not {:?}, the sign-method of --auth-token",
                self.header.alg
            )),
            _ => None,
        };
        cause.unwrap_or_else(|| format!("the token is invalid: {}", printable(&error.to_string())))
    }
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt")
            .field("method", &self.header.alg)
            .finish_non_exhaustive()
    }
}

fn failed(path: &Path, what: &impl ToString) -> JwtError {
    JwtError::new("auth-token", path, what)
}

fn private_key(method: Algorithm, file: &[u8]) -> JwtResult<EncodingKey> {
    match family(method) {
        AlgorithmFamily::Hmac => EncodingKey::from_secret(file),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(file),
        AlgorithmFamily::Ec => {
            EncodingKey::from_ec_pem(file).or_else(|error| ec_key(method, file).ok_or(error))
        }
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(file),
    }
}

/// Parses a key written by `openssl ecparam -genkey`.
fn ec_key(method: Algorithm, file: &[u8]) -> Option<EncodingKey> {
    let der = PrivateKeyDer::from_pem_slice(file).ok()?;
    let pair = EcdsaKeyPair::from_private_key_der(curve(method), der.secret_der()).ok()?;
    Some(EncodingKey::from_ec_der(pair.to_pkcs8v1().ok()?.as_ref()))
}

fn curve(method: Algorithm) -> &'static EcdsaSigningAlgorithm {
    match method {
        Algorithm::ES384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
        _ => &ECDSA_P256_SHA256_FIXED_SIGNING,
    }
}

fn public_key(family: AlgorithmFamily, file: &[u8]) -> JwtResult<DecodingKey> {
    match family {
        AlgorithmFamily::Hmac => DecodingKey::from_secret(file),
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(file),
        AlgorithmFamily::Ec => DecodingKey::from_ec_pem(file),
        AlgorithmFamily::Ed => DecodingKey::from_ed_pem(file),
    }
}

/// Derives the verification key from a private key.
fn public_part(method: Algorithm, key: &EncodingKey) -> Option<DecodingKey> {
    let der = key.as_bytes();
    Some(match method {
        Algorithm::ES256 | Algorithm::ES384 => {
            let pair = EcdsaKeyPair::from_pkcs8(curve(method), der).ok()?;
            DecodingKey::from_ec_der(pair.public_key().as_ref())
        }
        Algorithm::EdDSA => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
            DecodingKey::from_ed_der(pair.public_key().as_ref())
        }
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => {
            DecodingKey::from_secret(der).ok()?
        }
        _ => {
            let pair = RsaKeyPair::from_der(der).ok()?;
            DecodingKey::from_rsa_der(pair.public_key().as_ref())
        }
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use conclave_core::auth::{Caller, Login};

    use super::*;

    fn options(text: &str) -> Result<JwtOptions, String> {
        JwtOptions::parse(text)
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        for (text, named) in [
            ("", "priv-key"),
            (
                "sign-method=RS256,priv-key=-----BEGIN PRIVATE",
                "not its contents",
            ),
            ("priv-key=a", "sign-method"),
            ("sign-method=RS256", "priv-key"),
            ("sign-method=HS256,pub-key=a", "priv-key"),
            ("sign-method=none,priv-key=a", "none"),
            ("sign-method=RS256,priv-key=a,ttl=5", "ttl 5"),
            ("sign-method=RS256,priv-key", "priv-key"),
            ("sign-method=RS256,priv-key=a,x=y", "x"),
        ] {
            let rejected = options(text).unwrap_err();
            assert!(rejected.contains(named), "{text}: {rejected}");
        }
        let good = options("sign-method=RS256, priv-key=a ,ttl=10m").unwrap();
        assert_eq!(good.ttl, Duration::from_secs(600));
    }

    /// Runs openssl; `false` if it is missing or fails.
    fn openssl(directory: &Path, line: &str) -> bool {
        let made = Command::new("openssl")
            .args(line.split(' '))
            .current_dir(directory)
            .output();
        made.is_ok_and(|made| made.status.success())
    }

    #[test]
    fn the_public_key_verifies_a_token() {
        let directory = conclave_testkit::Scratch::new("jwt");
        let file = |name: &str| directory.join(name).display().to_string();
        for (method, make) in [
            ("HS256", "rand -out key 32"),
            ("RS256", "genpkey -algorithm RSA -out key"),
            ("PS512", "genpkey -algorithm RSA -out key"),
            (
                "ES256",
                "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key",
            ),
            (
                "ES384",
                "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out key",
            ),
            ("ES256", "ecparam -name prime256v1 -genkey -out key"),
            ("EdDSA", "genpkey -algorithm ed25519 -out key"),
        ] {
            if !openssl(&directory, make) {
                conclave_testkit::skip(&format!("an openssl that makes keys for {method}"));
                continue;
            }
            let (key, public) = (file("key"), file("public"));
            let signs = options(&format!("sign-method={method},priv-key={key}")).unwrap();
            let signs = Jwt::open(&signs).unwrap();
            let token = signs.token("ann", 7).unwrap();
            let login = Login {
                user: "ann".to_owned(),
                revision: 7,
            };
            let found = |token: &str| signs.login(token).ok().map(|found| found.caller);
            assert_eq!(found(&token), Some(Caller::User(login.into())), "{method}");
            let changed = token.replace('.', "x.");
            assert_eq!(found(&changed), None, "{method}");
            if method == "HS256" {
                continue;
            }
            assert!(openssl(&directory, "pkey -in key -pubout -out public"));
            let reads = options(&format!("sign-method={method},pub-key={public}")).unwrap();
            let reads = Jwt::open(&reads).unwrap();
            let read = reads.login(&token).ok().map(|found| found.caller);
            assert_eq!(read, found(&token), "{method}");
            assert_eq!(reads.token("ann", 7), None);
            assert!(openssl(&directory, make));
            let others = format!("sign-method={method},priv-key={key},pub-key={public}");
            let rejected = Jwt::open(&options(&others).unwrap()).unwrap_err();
            assert!(
                rejected.to_string().contains("not the public key"),
                "{rejected}"
            );
        }
    }
}
