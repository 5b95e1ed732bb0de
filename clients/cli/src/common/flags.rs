//! Parsers for the values of flags and arguments.

use std::{
    convert::Infallible,
    ffi::OsString,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
};

use clap::{
    Arg,
    builder::{OsStringValueParser, TypedValueParser},
};

/// The mark before a word that begins with a dash. No process argument can contain this character.
pub(crate) const MARK: char = '\0';

/// Parses a text argument, and removes the mark.
pub(crate) fn text(word: &str) -> Result<String, Infallible> {
    Ok(word.strip_prefix(MARK).unwrap_or(word).to_owned())
}

/// Parses an argument with any bytes, and removes the mark.
pub(crate) fn bytes() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().map(|word| {
        let bytes = word.as_bytes();
        let bytes = bytes.strip_prefix(&[MARK as u8]).unwrap_or(bytes);
        OsString::from_vec(bytes.to_vec())
    })
}

/// Parses the value of a switch that also tells whether it was given.
pub(crate) fn switch(text: &str) -> Result<bool, &'static str> {
    boolean(text).ok_or("it must be true or false")
}

/// Whether a flag without `=` takes the next word as its value.
pub(crate) fn takes_next(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

/// Parses a boolean like Go's package `flag`.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The entries of a list, without spaces, empty entries and duplicates.
pub(crate) fn entries(list: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    for entry in list.split(',').map(str::trim) {
        if !entry.is_empty() && !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    entries
}
