//! Trust anchors: the entries of a CA file, or the system's CAs.

use std::path::Path;

use rustls::{DistinguishedName, pki_types::CertificateDer};
use x509_parser::prelude::X509Certificate;

use crate::{Error, certificate::parse, pem};

/// The certificates at which a chain may end.
#[derive(Debug, Default)]
pub(crate) struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    /// The subject of each certificate.
    subjects: Vec<DistinguishedName>,
}

impl Roots {
    /// Reads a CA file, or the system's CAs if `path` is `None`.
    pub(crate) fn load(path: Option<&Path>) -> Result<Self, Error> {
        let entries = match path {
            Some(path) => pem::certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = Self::default();
        for der in entries {
            let Ok(certificate) = parse(&der) else {
                continue;
            };
            if let Some(path) = path {
                pem::warn_of_expiry(path, &certificate);
            }
            roots
                .subjects
                .push(certificate.subject().as_raw().to_vec().into());
            roots.certificates.push(der.clone());
        }
        match path {
            _ if !roots.certificates.is_empty() => Ok(roots),
            Some(path) => Err(pem::unusable(
                path,
                "none of its certificates is valid".to_owned(),
            )),
            None => Err(Error::Settings(
                "this system has no CA certificates: give a CA file".to_owned(),
            )),
        }
    }

    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    pub(crate) fn contains(&self, certificate: &X509Certificate<'_>) -> bool {
        self.certificates
            .iter()
            .any(|it| it.as_ref() == certificate.as_raw())
    }

    /// The entries with this encoded subject.
    pub(crate) fn named(&self, subject: &[u8]) -> Vec<X509Certificate<'_>> {
        let entries = self.subjects.iter().zip(&self.certificates);
        let named = entries.filter(|(it, _)| it.as_ref() == subject);
        named.filter_map(|(_, der)| parse(der).ok()).collect()
    }
}
