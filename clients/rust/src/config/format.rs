//! File formats for entries.

mod encoding;
mod env;
mod json;
#[cfg(test)]
mod tests;
mod tree;
#[cfg(feature = "yaml")]
mod yaml;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    path::Path,
};

use bytes::Bytes;

use crate::config::{Entries, error::text};

/// The maximum size of a file, and of its entries once nested keys and aliases are expanded.
pub const FILE_BYTES_MAX: usize = 64 << 20;
/// The maximum number of values in a file.
pub const VALUES_MAX: usize = 1_000_000;

/// A file format for [`Entries`].
///
/// Values are text: `01`, `no`, `1.10`, `null` and `$HOME` are kept as written. In JSON and YAML,
/// nested maps and lists become keys such as `db/hosts/0`; empty ones become the values `{}` and
/// `[]`. Whatever [`Format::write`] returns, [`Format::parse`] reads back exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// A JSON object, with comments and trailing commas allowed. A binary value is written as
    /// `{"$base64": "..."}`. Keys must be UTF-8.
    Json,
    /// One YAML document, with aliases and merge keys. Binary keys and values are tagged
    /// `!!binary`. Requires the `yaml` feature.
    #[cfg(feature = "yaml")]
    Yaml,
    /// Lines of `NAME=value`, with comments, `export` and quotes. Names consist of letters, digits
    /// and `_.-/:`. Values must be UTF-8, with no control characters but tabs and line breaks.
    Env,
}

/// Why a file cannot be parsed, or entries cannot be written in a format. It names keys, but does
/// not quote values, which may be secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatError {
    line: Option<usize>,
    message: String,
    has_several_documents: bool,
}

impl Format {
    /// The format that a file name implies, such as `app.json`, `app.yml` or `.env.production`.
    pub fn of_path(path: impl AsRef<Path>) -> Option<Format> {
        let name = path.as_ref().file_name()?.to_string_lossy().to_lowercase();
        name.split('.')
            .skip(1)
            .fold(None, |format, part| match part {
                "json" | "jsonc" => Some(Format::Json),
                #[cfg(feature = "yaml")]
                "yaml" | "yml" => Some(Format::Yaml),
                "env" => Some(Format::Env),
                _ => format,
            })
    }

    /// Parses a file in UTF-8 or UTF-16, with or without a byte order mark, and with LF or CRLF.
    ///
    /// # Errors
    /// If the file is malformed or ambiguous, defines a key twice, or has more than
    /// [`FILE_BYTES_MAX`] bytes or a million values.
    pub fn parse(self, file: &[u8]) -> Result<Entries, FormatError> {
        self.read(file, None)
    }

    /// Like [`Format::parse`], for one of the documents that `---` separates in a YAML file. They
    /// are numbered from 1, not counting empty ones. A file in another format is one document.
    ///
    /// # Errors
    /// As [`Format::parse`], and if there is no such document.
    pub fn parse_document(self, file: &[u8], number: usize) -> Result<Entries, FormatError> {
        self.read(file, Some(number))
    }

    fn read(self, file: &[u8], document: Option<usize>) -> Result<Entries, FormatError> {
        if file.len() > FILE_BYTES_MAX {
            return Err(FormatError::new("the file is larger than 64 MiB"));
        }
        let text = encoding::decode(file)?;
        match (self, document) {
            #[cfg(feature = "yaml")]
            (Format::Yaml, _) => yaml::parse(&text, document),
            (_, Some(number @ (0 | 2..))) => Err(FormatError::no_document(number, 1)),
            (Format::Json, _) => json::parse(&text),
            (Format::Env, _) => env::parse(&text),
        }
    }

    /// Writes entries as a flat map, sorted by key. Control characters are escaped.
    ///
    /// # Errors
    /// If the format cannot represent a key or value. YAML can represent all.
    pub fn write(self, entries: &Entries) -> Result<String, FormatError> {
        match self {
            Format::Json => json::write(entries),
            #[cfg(feature = "yaml")]
            Format::Yaml => Ok(yaml::write(entries)),
            Format::Env => env::write(entries),
        }
    }
}

impl FormatError {
    fn new(message: impl Into<String>) -> FormatError {
        FormatError {
            line: None,
            message: message.into(),
            has_several_documents: false,
        }
    }

    fn at(line: usize, message: impl Into<String>) -> FormatError {
        FormatError {
            line: Some(line),
            ..FormatError::new(message)
        }
    }

    fn duplicate(key: &[u8], first: usize, second: usize) -> FormatError {
        let message = format!("duplicate key `{}`, also on line {first}", text(key));
        FormatError::at(second, message)
    }

    fn no_document(number: usize, count: usize) -> FormatError {
        FormatError::new(format!(
            "there is no document {number}; the file has {count}"
        ))
    }

    /// Whether the file has several documents, of which [`Format::parse_document`] can read one.
    pub fn has_several_documents(&self) -> bool {
        self.has_several_documents
    }

    /// The line of the file that the error is on, starting at 1.
    pub fn line(&self) -> Option<usize> {
        self.line
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for FormatError {}

/// The entries parsed so far, with their lines.
#[derive(Default)]
struct Parsed(BTreeMap<Bytes, (Bytes, usize)>);

impl Parsed {
    fn add(&mut self, key: Bytes, value: Bytes, line: usize) -> Result<(), FormatError> {
        if self.0.len() == VALUES_MAX {
            return Err(too_many_values(line));
        }
        match self.0.entry(key) {
            Entry::Occupied(first) => Err(FormatError::duplicate(first.key(), first.get().1, line)),
            Entry::Vacant(vacant) => {
                vacant.insert((value, line));
                Ok(())
            }
        }
    }

    fn into_entries(self) -> Entries {
        let entries = self.0.into_iter();
        entries.map(|(key, (value, _))| (key, value)).collect()
    }
}

fn too_many_values(line: usize) -> FormatError {
    FormatError::at(line, "the file has more than a million values")
}
