//! Issues certificates: a quick-start CA with server and client certificates, and self-signed ones.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::ServerName;
use time::{Duration, OffsetDateTime};

use crate::{
    Error, Pair,
    pem::{self, unusable},
};

/// The subject organization of every certificate issued here.
pub const ORGANIZATION: &str = "conclave";
/// The common name in `server.pem` of `conclave certs`.
pub const SERVER_NAME: &str = "server";
/// How far certificates are backdated, to allow for clock skew.
const BACKDATED: Duration = Duration::hours(1);

/// A CA that signs certificates. Its key file is readable only by its owner.
#[derive(Debug)]
pub struct Authority(Issuer<'static, KeyPair>);

/// The subject of a certificate.
#[derive(Clone, Debug)]
pub struct Subject<'a> {
    /// The common name, which is also a client's username.
    pub name: &'a str,
    /// The host names and IP addresses of a server.
    pub hosts: &'a [String],
    /// The validity period in days.
    pub days: u32,
}

impl Authority {
    /// Loads the CA from these files, or creates it if neither exists, adding a suffix to `name`.
    ///
    /// # Errors
    /// If a file cannot be read or written, or does not contain a usable CA.
    pub fn open_or_create(pair: &Pair, name: &str, days: u32) -> Result<Self, Error> {
        if !pair.cert.exists() && !pair.key.exists() {
            let key = KeyPair::generate().map_err(cannot_sign)?;
            // When several CAs are trusted, they are distinguished by name.
            let number: String = key
                .public_key_raw()
                .iter()
                .rev()
                .take(4)
                .fold(String::new(), |number, byte| {
                    number + &format!("{byte:02x}")
                });
            let mut params = params(&Subject {
                name: &format!("{name} {number}"),
                hosts: &[],
                days,
            })?;
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            let certificate = params.self_signed(&key).map_err(cannot_sign)?;
            write_pair(pair, &certificate.pem(), &key)?;
        }
        let chain = pem::pair(pair)?.cert;
        let now = OffsetDateTime::now_utc().unix_timestamp();
        if pair.ends_at().is_some_and(|ends_at| ends_at < now) {
            let what = "the CA has expired; create a new one in an empty directory";
            return Err(unusable(&pair.cert, what.to_owned()));
        }
        let key = KeyPair::try_from(&pem::key(&pair.key)?);
        let key = key.map_err(|error| unusable(&pair.key, error.to_string()))?;
        let issuer = Issuer::from_ca_cert_der(&chain[0], key);
        let issuer = issuer.map_err(|error| unusable(&pair.cert, error.to_string()))?;
        Ok(Self(issuer))
    }

    /// Signs a certificate for a new key and writes both, replacing existing files.
    ///
    /// # Errors
    /// If a file cannot be written or a host is invalid.
    pub fn issue(&self, subject: &Subject<'_>, pair: &Pair) -> Result<(), Error> {
        let key = KeyPair::generate().map_err(cannot_sign)?;
        let mut params = params(subject)?;
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.hosts.is_empty() {
            params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params.signed_by(&key, &self.0).map_err(cannot_sign)?;
        write_pair(pair, &certificate.pem(), &key)
    }
}

/// Creates a self-signed server certificate, and writes it and its key.
///
/// # Errors
/// If a file cannot be written or a host is invalid.
pub fn self_signed(subject: &Subject<'_>, pair: &Pair) -> Result<(), Error> {
    let key = KeyPair::generate().map_err(cannot_sign)?;
    let mut params = params(subject)?;
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = params.self_signed(&key).map_err(cannot_sign)?;
    write_pair(pair, &certificate.pem(), &key)
}

fn params(subject: &Subject<'_>) -> Result<CertificateParams, Error> {
    for host in subject.hosts {
        let name = host.strip_prefix("*.").unwrap_or(host);
        if ServerName::try_from(name).is_err() {
            let message = format!("`{host}` is neither a host name nor an IP address");
            return Err(Error::Settings(message));
        }
    }
    let mut params = CertificateParams::new(subject.hosts.to_vec()).map_err(cannot_sign)?;
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, ORGANIZATION);
    params
        .distinguished_name
        .push(DnType::CommonName, subject.name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATED;
    params.not_after = now + Duration::days(subject.days.into());
    Ok(params)
}

fn write_pair(pair: &Pair, certificate: &str, key: &KeyPair) -> Result<(), Error> {
    write(&pair.key, &key.serialize_pem(), 0o600)?;
    write(&pair.cert, certificate, 0o644)
}

/// Replaces a file atomically.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    let write = || {
        let new = path.with_extension("new");
        remove(&new)?;
        let mut file: File = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().map_err(|source| unusable(path, format!("cannot write it: {source}")))
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn cannot_sign(error: rcgen::Error) -> Error {
    Error::Settings(format!("cannot create a certificate: {error}"))
}
