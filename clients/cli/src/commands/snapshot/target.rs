//! Where `snapshot save` writes: a file or object that appears once it is complete, or a stream.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Write},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::Path,
    thread,
    time::Duration,
};

use conclave_server::storage::snapshot::{Draft, Piped, Saved, link_target};
use tokio::{sync::oneshot, time::timeout};

/// A server gives up on a download after as long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) enum Target {
    File(Draft),
    /// Standard output, another descriptor, a named pipe or a device.
    Stream(Box<Piped>),
}

impl Target {
    /// Also returns whether the target is stdout, which then must not get any text.
    pub(super) async fn open(path: &Path) -> io::Result<(Self, bool)> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let is_descriptor = link_target(path)?.is_none();
        let is_stdout = path == "-" || is_descriptor && is_same(path, &stdout);
        let is_special = fs::metadata(path).is_ok_and(|it| !it.is_file() && !it.is_dir());
        let stream = if is_stdout {
            stdout
        } else if is_descriptor || is_special {
            // A named pipe waits for its reader.
            let path = path.to_owned();
            off_thread(|| File::options().append(true).open(path)).await?
        } else {
            return Ok((Self::File(Draft::create(path)?), false));
        };
        if stream.is_terminal() {
            let text = "it is a terminal; redirect it, or name a file";
            return Err(io::Error::other(text));
        }
        Ok((Self::Stream(Box::new(Piped::new(stream))), is_stdout))
    }

    /// For work that blocks anyway.
    pub(super) fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::File(draft) => draft.writer(),
            Self::Stream(piped) => piped,
        }
    }

    pub(super) async fn write(self, piece: impl AsRef<[u8]> + Send + 'static) -> io::Result<Self> {
        match self {
            Self::File(mut draft) => {
                let is_remote = draft.is_remote();
                let write = move || {
                    draft
                        .writer()
                        .write_all(piece.as_ref())
                        .map(|()| Self::File(draft))
                };
                if is_remote {
                    // This thread must keep answering the member's pings.
                    off_thread(write).await
                } else {
                    write()
                }
            }
            Self::Stream(mut piped) => {
                let write = move || piped.write_all(piece.as_ref()).map(|()| piped);
                unless_stalled(write).await.map(Self::Stream)
            }
        }
    }

    /// Verifies the snapshot and completes it. Also returns a warning if a check was not permitted.
    pub(super) async fn finish(self) -> io::Result<(Saved, Option<String>)> {
        match self {
            Self::File(draft) => draft.publish()?.check(),
            Self::Stream(piped) => {
                let (bytes, hash) = off_thread(|| piped.finish()).await?;
                Ok((Saved::unread(bytes, hash), None))
            }
        }
    }
}

fn is_same(path: &Path, file: &File) -> bool {
    let id = |found: io::Result<fs::Metadata>| found.ok().map(|it| (it.dev(), it.ino()));
    id(fs::metadata(path)).is_some_and(|named| Some(named) == id(file.metadata()))
}

async fn unless_stalled<T: Send + 'static>(
    write: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let stalled = |_| io::Error::other(format!("its reader has stalled for {STALL_TIMEOUT:?}"));
    timeout(STALL_TIMEOUT, off_thread(write))
        .await
        .map_err(stalled)?
}

/// Runs work that may block for ever. The runtime would wait for a blocking task at its shutdown.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    thread::Builder::new().spawn(|| drop(done.send(work())))?;
    result.await.map_err(io::Error::other)?
}
