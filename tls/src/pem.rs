//! Reads certificates, keys and revocation lists from files.

use std::{
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use rustls::{
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
    sign::CertifiedKey,
};
use x509_parser::prelude::X509Certificate;

use crate::{Error, Pair, certificate::parse, reloading::Reloading, signature::SUPPORTED_KEYS};

/// Larger than a bundle of all public CAs.
const FILE_BYTES_MAX: u64 = 16 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The first byte of a DER-encoded certificate or CRL.
const DER: u8 = 0x30;

/// Loads a pair, and reloads it whenever one of its files changes.
pub(crate) fn watch(files: Pair) -> Result<Reloading<CertifiedKey>, Error> {
    Reloading::new(vec![files.cert.clone(), files.key.clone()], move || {
        pair(&files)
    })
}

pub(crate) fn pair(pair: &Pair) -> Result<CertifiedKey, Error> {
    let key = any_supported_type(&key(&pair.key)?).map_err(|_| {
        let what = format!(
            "the key is corrupt or unsupported; reissue the certificate for a key that is \
             {SUPPORTED_KEYS}"
        );
        unusable(&pair.key, what)
    })?;
    let chain = certificates(&pair.cert)?;
    let damaged = |_| unusable(&pair.cert, "the certificate is corrupt".to_owned());
    let leaf = parse(&chain[0]).map_err(damaged)?;
    if key.public_key().as_deref() != Some(leaf.public_key().raw) {
        let what = format!(
            "the key {} does not match the certificate",
            pair.key.display()
        );
        return Err(unusable(&pair.cert, what));
    }
    warn_of_expiry(&pair.cert, &leaf);
    Ok(CertifiedKey::new(chain, key))
}

pub(crate) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let bytes = read(path)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| {
        let is_encrypted = bytes.windows(9).any(|word| word == b"ENCRYPTED");
        let what = match error {
            _ if is_encrypted => "the key is encrypted; decrypt it with `openssl pkey`",
            pem::Error::NoItemsFound => "no private key found in PEM format",
            error => describe(&error),
        };
        unusable(path, what.to_owned())
    })
}

/// The parser's own messages quote the file, and any file may contain a private key.
fn describe(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "invalid PEM: BEGIN and END must each be on a line of their own; check for lost line \
             breaks or a truncated file"
        }
        _ => "invalid PEM: the text between BEGIN and END is corrupt",
    }
}

/// Without this, an expired certificate would show up only in the peer's log.
pub(crate) fn warn_of_expiry(path: &Path, certificate: &X509Certificate<'_>) {
    const SOON: i64 = 7 * 24 * 60 * 60;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |now| now.as_secs().cast_signed());
    let cert = path.display();
    let subject = certificate.subject();
    match certificate.validity().not_after.timestamp() - now {
        ..=0 => tracing::warn!(%cert, %subject, "the certificate has expired: renew it"),
        left @ 1..=SOON => {
            tracing::warn!(%cert, %subject, hours = left / 3600, "the certificate expires soon");
        }
        _ => {}
    }
}

/// Reads all certificates in a file, which must have at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    all(path, "no certificate found in PEM format")
}

/// Reads the CRLs in a PEM or DER file.
pub(crate) fn revocation_lists(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let bytes = read(path)?;
    if bytes.first() == Some(&DER) {
        return Ok(vec![bytes.into()]);
    }
    all(path, "no revocation list found")
}

fn all<T: PemObject>(path: &Path, none: &str) -> Result<Vec<T>, Error> {
    let bytes = read(path)?;
    let items: Result<Vec<T>, _> = T::pem_slice_iter(&bytes).collect();
    match items {
        Ok(items) if items.is_empty() => Err(unusable(path, none.to_owned())),
        items => items.map_err(|error| unusable(path, describe(&error).to_owned())),
    }
}

/// Reads a file, normalizing line endings and stripping whitespace and a byte order mark.
fn read(path: &Path) -> Result<Vec<u8>, Error> {
    if path.to_string_lossy().contains("-----BEGIN") {
        let what = "a TLS setting contains PEM text; it must be the path of a file";
        return Err(Error::Settings(what.to_owned()));
    }
    let failed = |cause| Error::Read {
        path: path.to_owned(),
        cause,
    };
    if fs::metadata(path).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(unusable(path, "the file is larger than 16 MiB".to_owned()));
    }
    let bytes = fs::read(path).map_err(failed)?;
    if bytes.first() == Some(&DER) {
        return Ok(bytes);
    }
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(unusable(
            path,
            "the file is UTF-16; save it as UTF-8".to_owned(),
        ));
    }
    let text = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes);
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    let lines: Vec<&[u8]> = lines.map(<[u8]>::trim_ascii).collect();
    Ok(lines.join(&b'\n'))
}

pub(crate) fn unusable(path: &Path, what: String) -> Error {
    Error::Unusable {
        path: path.to_owned(),
        what,
    }
}
