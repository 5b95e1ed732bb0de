//! Certificate revocation lists (CRLs).

use std::{collections::BTreeSet, path::Path};

use rustls::CertificateError;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Name};

use crate::{Error, names, pem};

/// Revoked certificates by issuer and serial number: two CAs may use the same number.
#[derive(Debug, Default)]
pub(crate) struct Revoked(BTreeSet<(Vec<String>, Vec<u8>)>);

impl Revoked {
    pub(crate) fn load(path: &Path) -> Result<Self, Error> {
        let mut revoked = BTreeSet::new();
        for der in pem::revocation_lists(path)? {
            let mut rest: &[u8] = &der;
            while !rest.trim_ascii().is_empty() {
                let (after, list) = CertificateRevocationList::from_der(rest).map_err(|error| {
                    pem::unusable(path, format!("no valid revocation list: {error}"))
                })?;
                let issuer = normalized(list.issuer());
                let entries = list.iter_revoked_certificates();
                revoked.extend(entries.map(|it| (issuer.clone(), it.serial().to_bytes_be())));
                rest = after;
            }
        }
        Ok(Self(revoked))
    }

    pub(crate) fn check(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        let entry = (
            normalized(certificate.issuer()),
            certificate.serial.to_bytes_be(),
        );
        if self.0.contains(&entry) {
            Err(CertificateError::Revoked)
        } else {
            Ok(())
        }
    }
}

/// A CRL may encode and order the CA's name differently from the certificate.
fn normalized(name: &X509Name<'_>) -> Vec<String> {
    let parts = name
        .iter_attributes()
        .filter_map(|it| names::text(it.attr_value()));
    let mut parts: Vec<_> = parts.map(|part| part.to_lowercase()).collect();
    parts.sort();
    parts
}
