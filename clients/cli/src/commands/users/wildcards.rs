//! Grants take no wildcards, but names may contain `*` and `?`.
//!
//! `queue: mail-*` is therefore valid, and covers neither `mail-eu` nor `mail-us`.
//!
//! Such a grant is made as written, with a warning that names the prefix that was probably meant.

use conclave_client::Resource;

use crate::common::output::{self, plain, shown};

/// Each wildcard in a key, and in a percent-encoded name under [`RESERVED`].
const WILDCARDS: [(&str, &str); 2] = [("*", "%2A"), ("?", "%3F")];
const RESERVED: &str = "_conclave/";

/// Warns if the resource looks like a pattern.
pub(super) fn warn(role: &str, resource: &Resource) {
    let key = shown(&resource.clone().into_bounds().0);
    let found = WILDCARDS.iter().filter_map(|(wildcard, encoded)| {
        let in_name = key.find(encoded).filter(|_| key.starts_with(RESERVED));
        Some((in_name.or_else(|| key.find(wildcard))?, wildcard))
    });
    let Some((at, wildcard)) = found.min() else {
        return;
    };
    let remedy = match &key[..at] {
        "" => "`everything`".to_owned(),
        prefix => format!("the prefix `{prefix}`"),
    };
    output::report_line(&plain(&format!(
        "warning: role `{role}`: `{wildcard}` is taken literally, not as a wildcard; to cover many \
         names, grant {remedy}"
    )));
}
