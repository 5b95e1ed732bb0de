//! The file that tells a restored member how long to hold back grants; see `node::grants`.
//!
//! The wait is not in the first checkpoint, which the release that wrote the data must be able to read.
//! The file has a number of milliseconds. It is written by a restore, and deleted once they have passed.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
    time::Duration,
};

use conclave_proto::internal::checkpoint_record::Record;

use super::{remove_file, replace_file};

pub(super) const FILE: &str = "former-holders";
/// How long the clients of a lost cluster may trust their locks: no native client has a longer TTL by
/// default. This does not cover etcd's lock clients, whose default is 60 s.
pub(crate) const WAIT_MIN: Duration = Duration::from_secs(30);
/// One session with a TTL of a day must not prolong an outage by as much.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// The wait that a record of the old cluster calls for.
pub(super) fn wait_for(record: &Record) -> Duration {
    match record {
        // A lease has neither.
        Record::Session(session) if !session.secret.is_empty() || !session.name.is_empty() => {
            Duration::from_millis(session.ttl_ms).min(WAIT_MAX)
        }
        _ => Duration::ZERO,
    }
}

pub(crate) fn write(data_dir: &Path, wait: Duration) -> io::Result<()> {
    let text = format!("{}\n", wait.as_millis());
    replace_file(&data_dir.join(FILE), text.as_bytes())
}

/// Returns `None` without a file, and the shortest wait for one that cannot be read.
pub(crate) fn read(data_dir: &Path) -> Option<Duration> {
    match fs::read_to_string(data_dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        text => {
            let wait_ms = text.ok().and_then(|it| it.trim().parse().ok());
            Some(wait_ms.map_or(WAIT_MIN, Duration::from_millis))
        }
    }
}

pub(crate) fn remove(data_dir: &Path) -> io::Result<()> {
    remove_file(data_dir, FILE)
}
