//! Snapshots in streams, which can be neither renamed nor read twice.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use aws_lc_rs::digest::{Context, SHA256};

use super::{BUFFER_BYTES, HASH_BYTES, Snapshot, bolt, first_format, hex, invalid};

/// The most symbolic links that are followed, as in Linux, so that a cycle ends.
const LINKS_MAX: usize = 40;
/// How far a stream may exceed the size that its header announces, so that an endless one cannot
/// fill the disk. etcd's database file grows in steps, which leaves unused pages at its end.
const SPARE_BYTES_MAX: u64 = 64 << 20;

/// The path at the end of a chain of symbolic links, which need not exist. `None` if the chain leads
/// to an open file descriptor, as `/dev/stdout` does: its owner would not see a file renamed there.
pub fn link_target(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else {
            return Ok(Some(path));
        };
        let directory = path.with_file_name(".").canonicalize()?;
        if directory.starts_with("/proc") {
            return Ok(None);
        }
        path = directory.join(target);
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// Passes a snapshot on, and verifies it on the way. The trailing hash is withheld until it has
/// matched, so the reader of a failed transfer never gets a valid file.
pub struct Piped<W = File> {
    to: W,
    sum: Context,
    /// The last bytes so far, which may be the hash.
    withheld: Vec<u8>,
    bytes: u64,
}

impl Piped {
    /// Writes to a pipe, a device or an open file.
    pub fn new(to: File) -> Self {
        Self::to(to)
    }

    /// Ends the snapshot. Returns its size and [hash](Snapshot::hash).
    pub fn finish(self) -> io::Result<(u64, String)> {
        let (file, bytes, hash) = self.end()?;
        if file.metadata()?.is_file() {
            file.sync_all()?;
        }
        Ok((bytes, hash))
    }
}

impl<W: Write> Piped<W> {
    pub(super) fn to(to: W) -> Self {
        Self {
            to,
            sum: Context::new(&SHA256),
            withheld: Vec::new(),
            bytes: 0,
        }
    }

    /// Writes the hash if it matches. Returns the writer, the size and the hash.
    pub(super) fn end(mut self) -> io::Result<(W, u64, String)> {
        let sum = self.sum.finish();
        if sum.as_ref() != self.withheld {
            return Err(invalid("it does not end with its hash"));
        }
        self.to.write_all(&self.withheld)?;
        Ok((self.to, self.bytes, hex(sum.as_ref())))
    }
}

impl<W: Write> Write for Piped<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.withheld.extend_from_slice(bytes);
        let passed = self.withheld.len().saturating_sub(HASH_BYTES as usize);
        self.to.write_all(&self.withheld[..passed])?;
        self.sum.update(self.withheld.drain(..passed).as_slice());
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl<W> std::fmt::Debug for Piped<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Piped").finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Copies a stream to an unnamed file in `directory`, and adds to `read_bytes` meanwhile. Fails
    /// early if the stream does not start like a snapshot, or does not end like one.
    pub fn spool(from: impl Read, directory: &Path, read_bytes: &AtomicU64) -> io::Result<File> {
        let in_directory = |error: io::Error| {
            let text = format!("cannot keep a copy in {}: {error}", directory.display());
            io::Error::new(error.kind(), text)
        };
        let mut file = tempfile::tempfile_in(directory).map_err(in_directory)?;
        let mut from = from.take(0);
        let mut piece = Vec::new();
        let mut copy_piece = |file: &mut File| {
            piece.clear();
            from.set_limit(BUFFER_BYTES as u64);
            let bytes = from.read_to_end(&mut piece)? as u64;
            file.write_all(&piece).map_err(in_directory)?;
            read_bytes.fetch_add(bytes, Ordering::Relaxed);
            io::Result::Ok(bytes)
        };
        let mut bytes = copy_piece(&mut file)?;
        let bytes_max = match bytes {
            0 => return Err(invalid("it is empty")),
            _ if first_format::is_one(&file) => u64::MAX,
            _ => bolt::Reader::announced_bytes(&file)?.saturating_add(SPARE_BYTES_MAX),
        };
        while let more @ 1.. = copy_piece(&mut file)? {
            bytes += more;
            if bytes > bytes_max {
                return Err(invalid("it goes on far beyond the end of a snapshot"));
            }
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::digest;
    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn only_an_intact_snapshot_is_passed_on_with_its_hash() {
        let scratch = Scratch::new("piped");
        let whole = [&[7; 100], digest(&SHA256, &[7; 100]).as_ref()].concat();
        for (sent, is_intact) in [(&whole[..], true), (&whole[1..], false), (&[], false)] {
            let path = scratch.join("file");
            let mut piped = Piped::new(File::create(&path).unwrap());
            sent.chunks(13).for_each(|it| piped.write_all(it).unwrap());
            assert_eq!(piped.finish().is_ok(), is_intact);
            assert_eq!(fs::read(path).unwrap() == whole, is_intact);
        }
    }
}
