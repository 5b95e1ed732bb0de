//! The names in a certificate, parsed and matched as in Go, and therefore etcd.

use std::net::IpAddr;

use x509_parser::{
    asn1_rs::{Any, Class, Tag},
    prelude::{FromDer as _, GeneralName, X509Certificate},
};

use crate::elements::elements;

/// The encoded OID 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// The encoded OID 2.5.4.10.
const ORGANIZATION: &[u8] = &[0x55, 4, 10];
/// The tag of a URI among the subject alternative names.
const URI: Tag = Tag(6);

/// The identity that a certificate was issued to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The subject's common name; the last one if there are several.
    pub common_name: Option<String>,
    /// The subject's organization; the last one if there are several.
    pub organization: Option<String>,
    /// The DNS names among the subject alternative names, including wildcards.
    pub dns: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub ips: Vec<IpAddr>,
    /// The URIs among the subject alternative names, including malformed ones.
    pub uris: Vec<String>,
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
                GeneralName::URI(uri) => names.uris.push((*uri).to_owned()),
                GeneralName::Invalid(URI, bytes) => {
                    names.uris.push(String::from_utf8_lossy(bytes).into_owned());
                }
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

/// Reads the common name and the organization, and no hosts. Returns `None` if either is malformed,
/// or if an attribute's type is undecodable, since that attribute may be one of them.
pub(crate) fn of_subject(certificate: &X509Certificate<'_>) -> Option<Names> {
    let mut names = Names::default();
    for set in elements(raw_subject(certificate)?) {
        let set = set?;
        for attribute in elements(set.data) {
            let attribute = attribute?;
            let mut parts = elements(attribute.data);
            let kind = parts.next()??;
            let name = match kind.data {
                COMMON_NAME => &mut names.common_name,
                ORGANIZATION => &mut names.organization,
                _ => continue,
            };
            if [set.tag(), attribute.tag(), kind.tag()] != [Tag::Set, Tag::Sequence, Tag::Oid] {
                return None;
            }
            *name = Some(text(&parts.next()??)?);
        }
    }
    Some(names)
}

/// The encoded contents of the subject, which the parser may have [cut short](crate::elements).
fn raw_subject<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    let signed = elements(certificate.tbs_certificate.as_ref()).flatten();
    let fields = signed.flat_map(|it| elements(it.data)).flatten();
    // It follows the optional version, the serial number, the algorithm, the issuer and the dates.
    let mut fields = fields.skip_while(|it| it.class() != Class::Universal);
    Some(fields.nth(4)?.data)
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

/// Decodes a value in a distinguished name; `None` if it is not a valid string of its type.
pub(crate) fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let latin_1 = |is_valid: fn(&u8) -> bool| {
        let chars = bytes
            .iter()
            .map(|byte| is_valid(byte).then_some(char::from(*byte)));
        chars.collect()
    };
    match value.tag() {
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
