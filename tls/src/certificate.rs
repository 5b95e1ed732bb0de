//! Checks on a single certificate, at any position in a chain.

use std::collections::BTreeSet;

use rustls::{CertificateError, Error, pki_types::UnixTime};
use x509_parser::oid_registry::OID_PKIX_AUTHORITY_INFO_ACCESS;
use x509_parser::prelude::{
    FromDer as _, GeneralName, ParsedExtension, PolicyMapping, X509Certificate, X509Extension,
    X509Version,
};

use crate::{
    explain::reissue,
    names::{self, alternative_names},
};

/// The encoded OID prefix 2.5.29 of the standard extensions.
const STANDARD: &[u8] = &[0x55, 0x1d];
/// Key usage, alternative names, basic and name constraints, CRL distribution points, policies,
/// policy mappings and constraints, extended key usage, and "inhibit any policy".
const SUPPORTED_EXTENSIONS: [u8; 10] = [15, 17, 19, 30, 31, 32, 33, 36, 37, 54];
/// The subject and authority key identifiers, which must not be critical.
const KEY_IDENTIFIERS: [u8; 2] = [14, 35];

/// The role of the side that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Usage {
    Client,
    Server,
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// The last common name is the user, so a malformed part of the subject could hide the real one.
pub(crate) fn check_subject(leaf: &X509Certificate<'_>) -> Result<(), Error> {
    match names::of_subject(leaf) {
        Some(_) => Ok(()),
        None => Err(reissue(leaf, "has a malformed subject", "with a valid one")),
    }
}

/// Runs all checks that are independent of the time and of other certificates.
pub(crate) fn check(certificate: &X509Certificate<'_>, usage: Usage) -> Result<(), Error> {
    check_fields(certificate)?;
    for extension in certificate.extensions() {
        if let Some(fault) = extension_fault(extension) {
            let fault = format!("has the extension {}, which {fault}", extension.oid);
            return Err(reissue(certificate, &fault, "without that extension"));
        }
    }
    check_usage(certificate, usage)
}

fn check_fields(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let mut subject = certificate.subject().iter_attributes();
    let has_valid_version = match certificate.version() {
        X509Version::V1 | X509Version::V2 => certificate.extensions().is_empty(),
        version => version == X509Version::V3,
    };
    let (fault, fix) = if !has_valid_version {
        ("has an invalid version", "as X.509 v3")
    } else if certificate
        .raw_serial()
        .first()
        .is_none_or(|byte| *byte >= 0x80)
    {
        ("has a negative serial number", "with a positive one")
    } else if certificate.extensions_map().is_err() {
        ("has a duplicate extension", "without the duplicate")
    } else if subject.any(|it| names::text(it.attr_value()).is_none()) {
        ("has an invalid string in its subject", "with UTF8String")
    } else if alternative_names(certificate).iter().any(is_malformed) {
        ("has a malformed subjectAltName", "with ASCII names")
    } else {
        return Ok(());
    };
    Err(reissue(certificate, fault, fix))
}

fn is_malformed(name: &GeneralName<'_>) -> bool {
    match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
            !name.is_ascii()
        }
        GeneralName::IPAddress(bytes) => names::ip(bytes).is_none(),
        name => matches!(name, GeneralName::Invalid(..)),
    }
}

/// Whether a name is of a type that is matched against hosts or name constraints.
pub(crate) fn is_understood(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

fn extension_fault(extension: &X509Extension<'_>) -> Option<&'static str> {
    let number = extension.oid.as_bytes().strip_prefix(STANDARD);
    let is_among = |numbers: &[u8]| matches!(number, Some([it]) if numbers.contains(it));
    match extension.parsed_extension() {
        _ if extension.critical && !is_among(&SUPPORTED_EXTENSIONS) => {
            Some("is critical and unsupported")
        }
        ParsedExtension::ParseError { .. }
            if is_among(&SUPPORTED_EXTENSIONS)
                || is_among(&KEY_IDENTIFIERS)
                || extension.oid == OID_PKIX_AUTHORITY_INFO_ACCESS =>
        {
            Some("is malformed")
        }
        ParsedExtension::SubjectAlternativeName(names)
            if extension.critical && !names.general_names.iter().any(is_understood) =>
        {
            Some("is critical and has only unsupported names")
        }
        ParsedExtension::NameConstraints(it) if extension.critical => {
            let mut subtrees = it
                .permitted_subtrees
                .iter()
                .chain(&it.excluded_subtrees)
                .flatten();
            subtrees
                .any(|it| !is_understood(&it.base))
                .then_some("is critical and constrains unsupported names")
        }
        ParsedExtension::CertificatePolicies(policies) => {
            let distinct = BTreeSet::from_iter(policies.iter().map(|it| it.policy_id.as_bytes()));
            (distinct.len() < policies.len()).then_some("has a duplicate policy")
        }
        _ => None,
    }
}

/// Policies are not evaluated, which is correct as long as none is required. As in etcd, the
/// policies of CA file entries are ignored.
pub(crate) fn check_policies(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let mut extensions = certificate.extensions().iter();
    let fault = extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::PolicyConstraints(it) if it.require_explicit_policy.is_some() => {
            Some("requires an explicit policy")
        }
        ParsedExtension::PolicyMappings(it) if it.mappings.iter().any(maps_any_policy) => {
            Some("maps anyPolicy")
        }
        _ => None,
    });
    fault.map_or(Ok(()), |fault| {
        Err(reissue(certificate, fault, "without that"))
    })
}

fn maps_any_policy(mapping: &PolicyMapping<'_>) -> bool {
    let policies = [
        &mapping.issuer_domain_policy,
        &mapping.subject_domain_policy,
    ];
    policies.iter().any(|it| it.to_id_string() == "2.5.29.32.0")
}

fn check_usage(certificate: &X509Certificate<'_>, usage: Usage) -> Result<(), Error> {
    let Ok(Some(usages)) = certificate.extended_key_usage() else {
        return Ok(());
    };
    let (is_listed, name) = match usage {
        Usage::Client => (usages.value.client_auth, "clientAuth"),
        Usage::Server => (usages.value.server_auth, "serverAuth"),
    };
    if is_listed || usages.value.any {
        return Ok(());
    }
    let fix = format!("with {name} in extendedKeyUsage");
    Err(reissue(certificate, "is not valid for this purpose", &fix))
}

pub(crate) fn check_validity_period(
    certificate: &X509Certificate<'_>,
    time: UnixTime,
) -> Result<(), Error> {
    let validity = certificate.validity();
    let [not_before, not_after] = [validity.not_before, validity.not_after].map(|date| {
        let seconds = date.timestamp().try_into().unwrap_or(0);
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds))
    });
    if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else {
        Ok(())
    }
}
