//! TLS for servers and clients. This crate is internal to Conclave, and any release may change it.
//!
//! - [`Pair`], [`Trust`] and [`Protocol`] are the settings;
//! - [`Acceptor`] and [`Connector`] perform server and client handshakes. Both reload their files
//!   on change, so certificates can be rotated without a restart;
//! - [`Stream`] is a connection with or without TLS;
//! - `trust` verifies the peer: `chain` builds a path to the `roots`, using the checks in
//!   `certificate`, `signature`, `constraints` and `revocation`; [`Names`] identifies the peer;
//! - `issue` creates certificates.

mod acceptor;
mod certificate;
mod chain;
mod connector;
mod constraints;
mod elements;
mod explain;
#[cfg(feature = "issue")]
pub mod issue;
mod names;
mod pem;
mod protocol;
mod reloading;
mod revocation;
mod roots;
mod signature;
mod stream;
mod trust;

use std::{io, path::PathBuf};

pub use acceptor::{Acceptor, begins_handshake, is_handshake};
pub use connector::{Connector, Servers};
pub use explain::explain;
pub use names::Names;
pub use protocol::{Protocol, Version};
pub use stream::{Encrypted, Stream};
pub use trust::Trust;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The certificate and key files of one side. The leaf comes first, followed by its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The certificate file, in PEM.
    pub cert: PathBuf,
    /// The private key file, in PEM.
    pub key: PathBuf,
}

impl Pair {
    /// When the certificate expires, in Unix seconds; `None` if it cannot be read.
    pub fn ends_at(&self) -> Option<i64> {
        self.read(|certificate| certificate.validity().not_after.timestamp())
    }

    /// The certificate's host names and IP addresses; empty if it cannot be read.
    pub fn hosts(&self) -> Vec<String> {
        let hosts = |certificate: &X509Certificate<'_>| {
            names::alternative_names(certificate)
                .iter()
                .filter_map(host)
                .collect()
        };
        self.read(hosts).unwrap_or_default()
    }

    /// The names in the certificate; `None` if it cannot be read.
    pub fn names(&self) -> Option<Names> {
        self.read(Names::of)
    }

    /// Checks that both files are usable and that the key matches the certificate.
    ///
    /// # Errors
    /// The error names the file and the problem.
    pub fn check(&self) -> Result<(), Error> {
        pem::pair(self).map(drop)
    }

    fn read<T>(&self, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
        let certificates = pem::certificates(&self.cert).ok()?;
        let (_, certificate) = X509Certificate::from_der(certificates.first()?).ok()?;
        Some(read(&certificate))
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => Some(names::ip(bytes)?.to_string()),
        _ => None,
    }
}

/// Why TLS cannot be used as configured.
#[derive(Debug, thiserror::Error)]
#[expect(
    missing_docs,
    reason = "the messages and field names are self-explanatory"
)]
pub enum Error {
    #[error("cannot read {}: {cause}", path.display())]
    Read { path: PathBuf, cause: io::Error },
    #[error("{}: {what}", path.display())]
    Unusable { path: PathBuf, what: String },
    #[error("{0}")]
    Settings(String),
}
