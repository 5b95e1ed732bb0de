//! Where `snapshot save` writes: a file that appears once it is complete, or a stream.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Write},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::Path,
};

use conclave_server::snapshot::{PartFile, Piped, link_target};

pub(super) enum Target {
    File(PartFile),
    /// Standard output, another descriptor, a named pipe or a device.
    Stream(Box<Piped>),
}

/// A complete snapshot.
pub(super) struct Saved {
    pub(super) bytes: u64,
    pub(super) hash: String,
    /// `None` for a stream, which cannot be read back.
    pub(super) is_possibly_stale: Option<bool>,
}

impl Target {
    /// Also returns whether the target is stdout, which then must not get any text.
    pub(super) fn open(path: &Path) -> io::Result<(Self, bool)> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let is_stdout = path == "-" || is_same(path, &stdout);
        let is_special = fs::metadata(path).is_ok_and(|it| !it.is_file() && !it.is_dir());
        let stream = if is_stdout {
            stdout
        } else if is_special || link_target(path)?.is_none() {
            File::options().append(true).open(path)?
        } else {
            return Ok((Self::File(PartFile::create(path)?), false));
        };
        if stream.is_terminal() {
            return Err(io::Error::other(
                "it is a terminal; redirect it, or name a file",
            ));
        }
        Ok((Self::Stream(Box::new(Piped::new(stream))), is_stdout))
    }

    pub(super) fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::File(part) => &mut part.file,
            Self::Stream(piped) => piped,
        }
    }

    /// Verifies the snapshot and completes it.
    pub(super) fn finish(self) -> io::Result<Saved> {
        match self {
            Self::File(part) => part.finish().map(|snapshot| Saved {
                bytes: snapshot.bytes,
                hash: snapshot.hash,
                is_possibly_stale: Some(snapshot.is_possibly_stale),
            }),
            Self::Stream(piped) => piped.finish().map(|(bytes, hash)| Saved {
                bytes,
                hash,
                is_possibly_stale: None,
            }),
        }
    }
}

fn is_same(path: &Path, file: &File) -> bool {
    let id = |found: io::Result<fs::Metadata>| found.ok().map(|it| (it.dev(), it.ino()));
    id(fs::metadata(path)).is_some_and(|named| Some(named) == id(file.metadata()))
}
