//! Splits DER into its elements, where the certificate parser cannot be relied on.
//!
//! The parser ends some lists at their first malformed item, and reports no error. It reads the
//! subject `CN=root, (an empty set), CN=alice` as `CN=root`, although the last name is the user.
//! [`elements`] instead returns every element, and `None` for what it cannot decode.

use std::iter;

use x509_parser::{asn1_rs::Any, prelude::FromDer as _};

/// The elements that follow each other in `der`. An undecodable rest is a final `None`.
pub(crate) fn elements(mut der: &[u8]) -> impl Iterator<Item = Option<Any<'_>>> {
    iter::from_fn(move || {
        if der.is_empty() {
            return None;
        }
        let (rest, element) = Any::from_der(der).ok().unzip();
        der = rest.unwrap_or_default();
        Some(element)
    })
}
