//! Finds a valid chain from a certificate to an entry of the CA file.
//!
//! As in etcd, CA file entries must satisfy the same rules as intermediate CAs.

use rustls::{CertificateError, Error, crypto::WebPkiSupportedAlgorithms, pki_types::UnixTime};
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::{
    certificate::{self, Usage},
    constraints,
    explain::reissue,
    revocation::Revoked,
    roots::Roots,
    signature,
};

/// Limits the work that one handshake can cause.
const SIGNATURES_MAX: u32 = 100;
const INTERMEDIATES_MAX: usize = 10;

/// The work that a search has done, over all the chains that it has tried.
#[derive(Default)]
struct Work {
    signatures: u32,
    /// Of a name with a name constraint.
    comparisons: usize,
}

/// A leaf, followed by the issuers found so far.
type Chain<'a> = [&'a X509Certificate<'a>];

/// The inputs for building and validating a chain.
pub(crate) struct Search<'a> {
    pub(crate) roots: &'a Roots,
    pub(crate) revoked: &'a Revoked,
    pub(crate) intermediates: &'a [X509Certificate<'a>],
    pub(crate) algorithms: &'a WebPkiSupportedAlgorithms,
    pub(crate) usage: Usage,
    pub(crate) now: UnixTime,
}

impl Search<'_> {
    pub(crate) fn verify(&self, leaf: &X509Certificate<'_>) -> Result<(), Error> {
        certificate::check_validity_period(leaf, self.now)?;
        certificate::check(leaf, self.usage)?;
        certificate::check_subject(leaf)?;
        for presented in [leaf].into_iter().chain(self.intermediates) {
            self.revoked.check(presented)?;
        }
        if self.roots.contains(leaf) {
            Ok(())
        } else {
            self.complete(&[leaf], &mut Work::default())
        }
    }

    /// Tries every possible issuer of the chain's last certificate, since a renewed or cross-signed
    /// CA has several certificates. Returns the first error if none leads to a root.
    fn complete(&self, chain: &Chain<'_>, work: &mut Work) -> Result<(), Error> {
        let child = chain[chain.len() - 1];
        certificate::check_policies(child)?;
        let name = child.issuer().as_raw();
        let roots = self.roots.named(name);
        let intermediates = self.intermediates.iter().filter(|it| {
            let is_used = chain.iter().any(|used| used.as_raw() == it.as_raw());
            it.subject().as_raw() == name && !is_used && chain.len() <= INTERMEDIATES_MAX
        });
        let mut first_error = None;
        for (index, issuer) in roots.iter().chain(intermediates).enumerate() {
            if work.signatures == SIGNATURES_MAX {
                break;
            }
            work.signatures += 1;
            let longer = [chain, &[issuer]].concat();
            let is_root = index < roots.len();
            let outcome = signature::check_certificate(child, issuer, self.algorithms)
                .and_then(|()| self.check_issuer(issuer, is_root, chain.len() - 1))
                .and_then(|()| {
                    if is_root {
                        constraints::check(&longer, &mut work.comparisons)
                    } else {
                        self.complete(&longer, work)
                    }
                });
            match outcome {
                Ok(()) => return Ok(()),
                Err(error) => first_error.get_or_insert(error),
            };
        }
        Err(first_error.unwrap_or_else(|| CertificateError::UnknownIssuer.into()))
    }

    /// `below` counts the intermediate CAs between the issuer and the leaf.
    fn check_issuer(
        &self,
        issuer: &X509Certificate<'_>,
        is_root: bool,
        below: usize,
    ) -> Result<(), Error> {
        // Rejects malformed extensions, which the checks below would treat as absent.
        certificate::check(issuer, self.usage)?;
        // An intermediate CA can be revoked even if it is in the CA file.
        if issuer.subject().as_raw() != issuer.issuer().as_raw() {
            self.revoked.check(issuer)?;
        }
        let basic = issuer.basic_constraints().ok().flatten();
        let path_length = basic.and_then(|it| it.value.path_len_constraint);
        let key_usage = issuer.key_usage().ok().flatten();
        // Certificates before X.509 v3 have no CA flag.
        let is_ca = issuer.is_ca() || (is_root && issuer.version() != X509Version::V3);
        if certificate::check_validity_period(issuer, self.now).is_err() {
            let (from, to) = (issuer.validity().not_before, issuer.validity().not_after);
            let fault = format!("is a CA that is valid only from {from} to {to}");
            return Err(reissue(issuer, &fault, "with a current validity period"));
        }
        let (fault, fix) = if !is_ca {
            (
                "signed another certificate but is not a CA",
                "with basicConstraints=CA:TRUE if it should be one",
            )
        } else if key_usage.is_some_and(|it| !it.value.key_cert_sign()) {
            (
                "may not sign certificates",
                "with keyCertSign in keyUsage if it should",
            )
        } else if path_length.is_some_and(|max| below > max as usize) {
            (
                "has too many CAs below it",
                "with a larger pathlen, or shorten the chain",
            )
        } else {
            return Ok(());
        };
        Err(reissue(issuer, fault, fix))
    }
}
