//! Remembers that a server which replaces itself was a learner.
//!
//! Such a server first has its former member removed, and then a new one added. If it restarted
//! between the two, it would join as a voter, and writes might have to wait for a distant site. So
//! the file `learner` has the cluster's ID from before the removal until the server is a member.

use std::{fs, io, path::Path};

use super::{remove_file, replace_file};

pub(super) const FILE: &str = "learner";

/// Records that this server must join `cluster` as a learner.
pub(crate) fn record(data_dir: &Path, cluster: u64) -> io::Result<()> {
    replace_file(&data_dir.join(FILE), format!("{cluster:x}").as_bytes())
}

/// Whether that was recorded.
pub(crate) fn is_recorded(data_dir: &Path, cluster: u64) -> io::Result<bool> {
    match fs::read(data_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        read => Ok(read? == format!("{cluster:x}").as_bytes()),
    }
}

pub(crate) fn forget(data_dir: &Path) -> io::Result<()> {
    remove_file(data_dir, FILE)
}
