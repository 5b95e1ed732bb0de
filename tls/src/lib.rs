//! TLS for servers and clients.
//!
//! - [`Pair`], [`Trust`] and [`Protocol`] are the settings;
//! - [`Acceptor`] and [`Connector`] do the handshakes of the two sides. Both re-read their files
//!   when these have changed, so that no certificate needs a restart;
//! - [`Stream`] is a connection with or without TLS;
//! - `trust` verifies the other side: `chain` searches a path to the `roots`, with the checks of
//!   `certificate`, `signature`, `constraints` and `revocation`; [`Names`] says who it is;
//! - `issue` makes certificates.

mod acceptor;
mod certificate;
mod chain;
mod connector;
mod constraints;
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
pub use stream::Stream;
pub use trust::Trust;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// The files with the certificate and the key that one side presents. The certificate comes first
/// in its file, then those that lead to the authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The certificate, as PEM.
    pub cert: PathBuf,
    /// Its key, as PEM.
    pub key: PathBuf,
}

impl Pair {
    /// When the certificate ends, in seconds since 1970; `None` if there is none.
    pub fn ends_at(&self) -> Option<i64> {
        self.read(|certificate| certificate.validity().not_after.timestamp())
    }

    /// The host names and IP addresses that the certificate is for; none if there is none.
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

    /// Checks that both files can be used, and that the key belongs to the certificate.
    ///
    /// # Errors
    /// Names the file and what is wrong with it.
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
    reason = "the messages say it, and the fields are what they name"
)]
pub enum Error {
    #[error("cannot read {}: {cause}", path.display())]
    Read { path: PathBuf, cause: io::Error },
    #[error("{}: {what}", path.display())]
    Unusable { path: PathBuf, what: String },
    #[error("{0}")]
    Settings(String),
}
