//! Reads and writes `issuer-keys.json`, which has the keys that were last fetched from each issuer.
//!
//! With it, a member that restarts while an issuer is down still accepts that issuer's tokens. It is
//! only a cache: a file that is missing, damaged or of another format counts as empty.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use crate::{auth::issuers::keys::ListedKey, storage};

const FILE: &str = "issuer-keys.json";
const FORMAT: u64 = 1;

#[derive(Deserialize, Serialize)]
struct Contents {
    format: u64,
    issuers: Vec<SavedKeys>,
}

/// The result of one issuer's last successful fetch.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct SavedKeys {
    pub(crate) url: String,
    /// The URL or the file from which they came.
    pub(crate) source: String,
    pub(crate) fetched_ms: u64,
    pub(crate) keys: Vec<ListedKey>,
}

pub(crate) fn read(data_dir: &Path) -> Vec<SavedKeys> {
    let bytes = fs::read(data_dir.join(FILE)).unwrap_or_default();
    match serde_json::from_slice(&bytes) {
        Ok(Contents {
            format: FORMAT,
            issuers,
        }) => issuers,
        _ => Vec::new(),
    }
}

/// Replaces the file atomically.
pub(crate) fn write(data_dir: &Path, issuers: Vec<SavedKeys>) -> io::Result<()> {
    let contents = Contents {
        format: FORMAT,
        issuers,
    };
    storage::replace_file(&data_dir.join(FILE), &serde_json::to_vec(&contents)?)
}
