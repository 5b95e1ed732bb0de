//! Reads and writes the files of imports and exports.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Read, Write as _},
    os::unix::fs::{MetadataExt as _, fchown},
    path::Path,
};

use conclave_client::config::{Entries, FILE_BYTES_MAX, Format, VALUES_MAX};
use tempfile::NamedTempFile;

use super::args::FileFormat;
use crate::common::{
    failure::{Failure, GENERAL, USAGE},
    output,
};

/// Extensions that promise a format which exports cannot write.
const OTHER_FORMATS: [&str; 14] = [
    "toml",
    "ini",
    "properties",
    "xml",
    "plist",
    "csv",
    "tsv",
    "hcl",
    "tf",
    "tfvars",
    "sh",
    "py",
    "js",
    "sql",
];

pub(super) fn is_stdio(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdout")
}

pub(super) fn read(
    path: &Path,
    given: Option<FileFormat>,
    document: Option<u32>,
) -> Result<Entries, Failure> {
    let (name, file) = if is_stdio(path) {
        if io::stdin().is_terminal() {
            output::report_line("reading from stdin; end with Ctrl-D");
        }
        ("stdin".to_owned(), bounded(io::stdin()))
    } else {
        (
            path.display().to_string(),
            File::open(path).and_then(bounded),
        )
    };
    let file = file.map_err(|error| Failure::new(USAGE, format!("cannot read {name}: {error}")))?;
    let format = format_of(path, given);
    let parser = format.unwrap_or(Format::Json);
    let parsed = match document {
        Some(number) => parser.parse_document(&file, number as usize),
        None => parser.parse(&file),
    };
    parsed.map_err(|error| {
        let hint = if error.has_several_documents() {
            "; choose one with --document N"
        } else if format.is_none() && error.line().is_some() {
            "; if it is not JSON, set --format"
        } else {
            ""
        };
        Failure::new(USAGE, format!("{name}: {error}{hint}"))
    })
}

pub(super) fn write(
    path: &Path,
    given: Option<FileFormat>,
    entries: &Entries,
) -> Result<(), Failure> {
    let extension = path.extension().unwrap_or_default();
    let is_other = |other: &&str| extension.eq_ignore_ascii_case(other);
    if let (None, Some(other)) = (given, OTHER_FORMATS.into_iter().find(is_other)) {
        let message =
            format!("cannot write .{other} files; use .json, .yaml or .env, or set --format");
        return Err(Failure::new(USAGE, message));
    }
    let text = format_of(path, given)
        .unwrap_or(Format::Json)
        .write(entries);
    let text = text.map_err(|error| Failure::new(GENERAL, error.to_string()))?;
    if text.len() > FILE_BYTES_MAX || entries.len() > VALUES_MAX {
        output::report_line(
            "an import reads at most 64 MiB and a million keys; export narrower prefixes",
        );
    }
    if is_stdio(path) {
        return Ok(output::text(&text)?);
    }
    replace(path, text.as_bytes())
        .map_err(|error| Failure::new(GENERAL, format!("cannot write {}: {error}", path.display())))
}

fn format_of(path: &Path, given: Option<FileFormat>) -> Option<Format> {
    match given {
        Some(FileFormat::Json) => Some(Format::Json),
        Some(FileFormat::Yaml) => Some(Format::Yaml),
        Some(FileFormat::Env) => Some(Format::Env),
        None => Format::of_path(path),
    }
}

/// Reads just enough for the parser to reject a file that is too large.
fn bounded(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Replaces a regular file atomically, keeping its owner, permissions and symbolic links.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let old = fs::metadata(path).ok();
    let path = match &old {
        Some(old) if !old.is_file() => return fs::write(path, bytes),
        Some(_) => fs::canonicalize(path)?,
        None => std::path::absolute(path)?,
    };
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    file.write_all(bytes)?;
    if let Some(old) = old {
        // Only root may give a file away.
        fchown(&file, Some(old.uid()), Some(old.gid())).ok();
        file.as_file().set_permissions(old.permissions())?;
    }
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}
