//! Feeds the job body to a command's stdin and captures its output.

use std::{io, os::fd::AsFd};

use conclave_client::Bytes;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, ChildStdin, ChildStdout},
    sync::SetOnce,
    task::{spawn_blocking, spawn_local},
};

use crate::common::output;

/// Maximum command output that can become a job body.
pub(super) const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Bytes retained from the end of stderr.
const ERRORS_BYTES_MAX: usize = 1_200;
const CHUNK_BYTES: usize = 8 << 10;
/// Exceeds the capacity of a pipe.
const CHUNKS_LEFT_MAX: usize = 256;

/// Copies a command's output to that of this process.
type Echo = fn(&[u8]) -> io::Result<()>;

#[derive(Debug, Default)]
pub(super) struct Printed {
    /// Longer than [`OUTPUT_BYTES_MAX`] if truncated.
    pub(super) output: Vec<u8>,
    pub(super) errors: Vec<u8>,
    /// Why some of the output could not be echoed.
    pub(super) echo_error: Option<io::Error>,
}

/// A command's standard streams.
pub(super) struct Pipes {
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    /// Whether stdout is echoed. Stderr always is.
    shows_output: bool,
}

impl Pipes {
    pub(super) fn of(child: &mut Child, shows_output: bool) -> Pipes {
        Pipes {
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            shows_output,
        }
    }

    /// Drives the pipes until `finished` resolves. Does not wait for EOF, since a daemon started by
    /// the command may keep them open.
    pub(super) async fn carry<T>(
        self,
        body: Bytes,
        finished: impl Future<Output = T>,
    ) -> (T, Printed) {
        let mut printed = Printed::default();
        let is_over = SetOnce::new();
        let finished = async {
            let result = finished.await;
            is_over.set(()).ok();
            result
        };
        let write = async {
            let Some(mut stdin) = self.stdin else { return };
            tokio::select! {
                // The command may close stdin without reading the job.
                _ = stdin.write_all(&body) => {}
                () = is_over.wait() => {}
            }
        };
        let echo_output: Echo = output::pass_on_output;
        let echo_output = self.shows_output.then_some(echo_output);
        let output = pump(self.stdout, &is_over, echo_output, |bytes| {
            if printed.output.len() <= OUTPUT_BYTES_MAX {
                printed.output.extend_from_slice(bytes);
            }
        });
        let echo_errors: Echo = |bytes| {
            output::pass_on(bytes);
            Ok(())
        };
        let errors = pump(self.stderr, &is_over, Some(echo_errors), |bytes| {
            let errors = &mut printed.errors;
            errors.extend_from_slice(bytes);
            errors.drain(..errors.len().saturating_sub(ERRORS_BYTES_MAX));
        });
        let (result, (), echoed, _) = tokio::join!(finished, write, output, errors);
        printed.echo_error = echoed.err();
        (result, printed)
    }
}

/// Reads a pipe until EOF, or until it is empty after the command has exited. Returns the
/// first error of `echo`.
async fn pump(
    pipe: Option<impl AsyncRead + AsFd + Unpin + 'static>,
    is_over: &SetOnce<()>,
    echo: Option<Echo>,
    mut keep: impl FnMut(&[u8]),
) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    let mut echoed = Ok(());
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut chunks_left = CHUNKS_LEFT_MAX;
    while chunks_left > 0 {
        let read = tokio::select! {
            biased;
            () = is_over.wait() => {
                chunks_left -= 1;
                // Tokio has made the pipe non-blocking.
                rustix::io::read(&pipe, &mut chunk[..]).ok()
            }
            read = pipe.read(&mut chunk) => read.ok(),
        };
        match read {
            Some(0) => return echoed,
            Some(length) => {
                keep(&chunk[..length]);
                echoed = echoed.and(pass_on(echo, &chunk[..length]).await);
            }
            None => break,
        }
    }
    // A daemon holds the write end; closing the pipe would kill it with SIGPIPE.
    spawn_local(async move {
        while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
            pass_on(echo, &chunk[..length]).await.ok();
        }
    });
    echoed
}

/// Writes on another thread, so that a slow reader blocks the command but not the session.
async fn pass_on(echo: Option<Echo>, bytes: &[u8]) -> io::Result<()> {
    let Some(echo) = echo else { return Ok(()) };
    let bytes = bytes.to_vec();
    spawn_blocking(move || echo(&bytes)).await?
}
