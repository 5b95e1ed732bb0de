//! Name constraints, which let a CA restrict the alternative names of all certificates below it.

use std::{mem, net::IpAddr};

use rustls::Error;
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::prelude::{
    FromDer as _,
    GeneralName::{self, DNSName, DirectoryName, IPAddress, RFC822Name, URI},
    GeneralSubtree, X509Certificate,
};

use crate::{
    certificate::is_understood,
    elements::elements,
    explain::reissue,
    names::{alternative_names, ip},
};

/// Enough for 1,000 names under 1,000 constraints. Without a limit, the 64 KiB of one handshake
/// could ask for a billion comparisons, since it can hold dozens of chains.
const COMPARISONS_MAX: usize = 1_000_000;

/// Checks a complete chain, leaf first, and adds to the handshake's count of `comparisons`.
pub(crate) fn check(chain: &[&X509Certificate<'_>], comparisons: &mut usize) -> Result<(), Error> {
    for (index, ca) in chain.iter().enumerate().skip(1) {
        let Ok(Some(constraints)) = ca.name_constraints() else {
            continue;
        };
        let permitted = constraints
            .value
            .permitted_subtrees
            .as_deref()
            .unwrap_or_default();
        let excluded = constraints
            .value
            .excluded_subtrees
            .as_deref()
            .unwrap_or_default();
        let is_unsupported = |subtree: &GeneralSubtree<'_>| match &subtree.base {
            DirectoryName(_) | GeneralName::Invalid(..) => true,
            IPAddress(network) => ![8, 32].contains(&network.len()),
            base => constraints.critical && !is_understood(base),
        };
        let count = permitted.len() + excluded.len();
        if count_encoded(ca) != Some(count) {
            return Err(reissue(
                ca,
                "has malformed name constraints",
                "with valid ones",
            ));
        }
        if count == 0 || permitted.iter().chain(excluded).any(is_unsupported) {
            let fix = "with constraints on DNS, IP, email and URI names only";
            return Err(reissue(ca, "has unsupported name constraints", fix));
        }
        for certificate in &chain[..index] {
            let mut names = alternative_names(certificate).iter();
            *comparisons = comparisons.saturating_add(names.len().saturating_mul(count));
            if *comparisons > COMPARISONS_MAX {
                let fault = "has too many names to compare with its CA's name constraints";
                return Err(reissue(certificate, fault, "with fewer names"));
            }
            if let Some(name) = names.find(|name| !is_allowed(name, permitted, excluded)) {
                let fault = format!("names {name}, which its CA's name constraints forbid");
                return Err(reissue(certificate, &fault, "without that name"));
            }
        }
    }
    Ok(())
}

/// The parser drops the whole list of excluded names if one of them is malformed.
fn count_encoded(ca: &X509Certificate<'_>) -> Option<usize> {
    let extension = ca
        .get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS)
        .ok()??;
    let (_, lists) = Any::from_der(extension.value).ok()?;
    elements(lists.data)
        .map(|list| Some(elements(list?.data).count()))
        .sum()
}

fn is_allowed(
    name: &GeneralName<'_>,
    permitted: &[GeneralSubtree<'_>],
    excluded: &[GeneralSubtree<'_>],
) -> bool {
    if !is_understood(name) {
        return true;
    }
    let applies = |it: &GeneralSubtree<'_>| mem::discriminant(&it.base) == mem::discriminant(name);
    // Only once, since a name may be as long as its certificate.
    let domain = domain(name);
    let contains = |it: &GeneralSubtree<'_>| is_within(name, domain, &it.base);
    let is_comparable = matches!(name, IPAddress(_)) || domain.is_some();
    let is_permitted = !permitted.iter().any(applies) || permitted.iter().any(contains);
    let is_excluded = excluded
        .iter()
        .any(|it| contains(it) || is_valid_within(name, &it.base));
    is_comparable && is_permitted && !is_excluded
}

fn is_within(name: &GeneralName<'_>, domain: Option<&str>, base: &GeneralName<'_>) -> bool {
    match (name, base) {
        (IPAddress(address), IPAddress(network)) if network.len() == 2 * address.len() => {
            let (prefix, mask) = network.split_at(address.len());
            (0..address.len()).all(|i| (address[i] ^ prefix[i]) & mask[i] == 0)
        }
        (RFC822Name(mailbox), RFC822Name(base)) if base.contains('@') => {
            mailbox.eq_ignore_ascii_case(base)
                && mailbox.split('@').next() == base.split('@').next()
        }
        (DNSName(_), DNSName(base)) | (RFC822Name(_), RFC822Name(base)) | (URI(_), URI(base)) => {
            domain.is_some_and(|domain| is_in_domain(domain, base))
        }
        _ => false,
    }
}

/// A base with a leading dot matches only subdomains.
fn is_in_domain(domain: &str, base: &str) -> bool {
    let at = domain.len().checked_sub(base.len());
    at.and_then(|at| domain.split_at_checked(at))
        .is_some_and(|(rest, end)| {
            end.eq_ignore_ascii_case(base)
                && (base.is_empty()
                    || base.starts_with('.')
                    || rest.is_empty()
                    || rest.ends_with('.'))
        })
}

/// Whether a name is valid for a host within `base` that is spelled differently: `::ffff:10.0.0.1`
/// is valid for `10.0.0.1`, and both `a.example` and `*.example` are valid for `a.example.`.
fn is_valid_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    match (name, base) {
        (IPAddress(bytes), _) => match ip(bytes).map(|it| it.to_canonical()) {
            Some(IpAddr::V4(address)) => is_within(&IPAddress(&address.octets()), None, base),
            _ => false,
        },
        (DNSName(name), DNSName(base)) => match base.strip_suffix('.') {
            None | Some("") => wildcard_covers(name, base),
            Some(base) => wildcard_covers(name, base) || is_in_domain(name, base),
        },
        _ => false,
    }
}

/// `*.example` is not within `a.example`, but is valid for it.
fn wildcard_covers(name: &str, base: &str) -> bool {
    let parents = name.strip_prefix("*.").zip(base.split_once('.'));
    parents.is_some_and(|(domain, (_, parent))| domain.eq_ignore_ascii_case(parent))
}

/// The domain part of a name, if it has a comparable one.
fn domain<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    let domain = match *name {
        DNSName(name) => name,
        RFC822Name(mailbox) => mailbox.rsplit_once('@')?.1,
        URI(uri) => {
            let authority = uri.split_once("://")?.1.split(['/', '?', '#']).next()?;
            let host = authority.rsplit('@').next()?.split(':').next()?;
            let is_name = !host.contains(['[', '%']) && host.parse::<IpAddr>().is_err();
            is_name.then_some(host)?
        }
        _ => return None,
    };
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_graphic());
    domain.split('.').all(is_label).then_some(domain)
}
