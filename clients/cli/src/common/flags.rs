//! Value parsers for flags and arguments.

use std::{
    convert::Infallible,
    ffi::OsString,
    num::{NonZeroUsize, ParseIntError},
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
};

use clap::{
    Arg,
    builder::{OsStringValueParser, TypedValueParser},
};
use conclave_server::storage::snapshot::Series;

/// Marks an argument that begins with a dash. No process argument can contain this character.
pub(crate) const MARK: char = '\0';

/// Parses a text argument, stripping the marker.
pub(crate) fn text(word: &str) -> Result<String, Infallible> {
    Ok(word.strip_prefix(MARK).unwrap_or(word).to_owned())
}

/// Parses an argument of arbitrary bytes, stripping the marker.
pub(crate) fn bytes() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().map(|word| {
        let bytes = word.as_bytes();
        let bytes = bytes.strip_prefix(&[MARK as u8]).unwrap_or(bytes);
        OsString::from_vec(bytes.to_vec())
    })
}

/// Parses a count that must not be 0.
pub(crate) fn positive(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        count => count.map_err(|error: ParseIntError| error.to_string()),
    }
}

/// Parses how many snapshots to keep. As with etcd's `--max-snapshots`, 0 is unlimited.
pub(crate) fn snapshots_to_keep(text: &str) -> Result<NonZeroUsize, ParseIntError> {
    Ok(NonZeroUsize::new(text.parse()?).unwrap_or(Series::KEEP_ALL))
}

/// Parses the value of an optional boolean flag.
pub(crate) fn switch(text: &str) -> Result<bool, &'static str> {
    boolean(text).ok_or("must be true or false")
}

/// Whether a flag without `=` takes the next word as its value.
pub(crate) fn takes_next(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

/// Parses a boolean like Go's `flag` package.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Splits a comma-separated list, trimming spaces and dropping empty and duplicate entries.
pub(crate) fn entries(list: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    for entry in list.split(',').map(str::trim) {
        if !entry.is_empty() && !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    entries
}
