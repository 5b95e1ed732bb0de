//! The names in a certificate, parsed and matched as in Go, and therefore etcd.

use std::net::IpAddr;

use x509_parser::{
    asn1_rs::{Class, Oid, Tag},
    oid_registry::{OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME},
    prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate},
};

use crate::elements::{elements, items};

/// The identity that a certificate was issued to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Names {
    /// The subject's common name; the last one if there are several.
    pub common_name: Option<String>,
    /// The subject's organization; the last one if there are several.
    pub organization: Option<String>,
    /// The DNS names among the subject alternative names, including wildcards.
    pub dns: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub ips: Vec<IpAddr>,
}

impl Names {
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        Some(Self::of(&X509Certificate::from_der(der).ok()?.1))
    }

    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        let mut names = of_subject(certificate).unwrap_or_default();
        for name in alternative_names(certificate) {
            match name {
                GeneralName::DNSName(name) => names.dns.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => names.ips.extend(ip(bytes)),
                _ => {}
            }
        }
        names
    }

    /// The DNS names, followed by the IP addresses.
    pub fn hosts(&self) -> Vec<String> {
        let ips = self.ips.iter().map(IpAddr::to_string);
        self.dns.iter().cloned().chain(ips).collect()
    }

    /// Whether the certificate is valid for a host name or IP address. Ignores the common name.
    pub fn covers(&self, host: &str) -> bool {
        match host.parse::<IpAddr>() {
            Ok(ip) => self
                .ips
                .iter()
                .any(|it| it.to_canonical() == ip.to_canonical()),
            Err(_) => self.dns.iter().any(|pattern| matches(pattern, host)),
        }
    }
}

/// The common name and the organization. `None` if a part of the subject is undecodable that is, or
/// may be, one of those.
pub(crate) fn of_subject(certificate: &X509Certificate<'_>) -> Option<Names> {
    let signed = elements(certificate.tbs_certificate.as_ref()).flatten();
    let fields = signed.flat_map(|it| elements(it.data)).flatten();
    // It follows the optional version, the serial number, the algorithm, the issuer and the dates.
    let subject = fields
        .skip_while(|it| it.class() != Class::Universal)
        .nth(4)?;
    let mut names = Names::default();
    for attribute in items(&subject) {
        let mut parts = elements(attribute?.data);
        let kind = Oid::new(parts.next()??.data.into());
        let name = if kind == OID_X509_COMMON_NAME {
            &mut names.common_name
        } else if kind == OID_X509_ORGANIZATION_NAME {
            &mut names.organization
        } else {
            continue;
        };
        *name = Some(text(&AttributeTypeAndValue::new(kind, parts.next()??))?);
    }
    Some(names)
}

/// A wildcard matches exactly one label, the first.
fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix("*."), relative.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(host) || pattern.eq_ignore_ascii_case(relative),
    }
}

pub(crate) fn alternative_names<'a>(certificate: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        _ => &[],
    }
}

pub(crate) fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Decodes an attribute of a distinguished name; `None` if it is not a valid string of its type.
pub(crate) fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    let latin_1 = |is_valid: fn(&u8) -> bool| {
        let chars = bytes
            .iter()
            .map(|byte| is_valid(byte).then_some(char::from(*byte)));
        chars.collect()
    };
    match attribute.attr_value().tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::T61String => latin_1(|_| true),
        Tag::Ia5String => latin_1(u8::is_ascii),
        Tag::NumericString => latin_1(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::PrintableString => {
            latin_1(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        Tag::BmpString => {
            let units = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).chunks(2);
            units
                .map(|unit| char::from_u32(u16::from_be_bytes(unit.try_into().ok()?).into()))
                .collect()
        }
        _ => None,
    }
}
