//! Kills a command when its parent `conclave` exits for any reason.
//!
//! The watchdog is a second process of this binary. It starts first and leads the process group
//! that the command joins, so the command never runs unsupervised. It reads from a pipe whose write
//! end only the parent holds. On EOF, it kills the whole group, including itself.

use std::{
    env, fs,
    io::{self, Read as _, Write as _},
    path::Path,
    process::Stdio,
};

use rustix::process::getpid;
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
    signal::unix::{self, SignalKind},
};

use crate::{
    child::group::{self, Group},
    common::{
        failure::{Failure, GENERAL},
        process::pid,
    },
};

/// A distinct process name, or `killall -9 conclave` would kill both and leave the command running.
const NAME: &str = "watchdog";
/// Sent by the watchdog once only SIGKILL can terminate it.
const READY: &[u8] = b"+";
const SIGNAL_MAX: i32 = 64;

/// A running watchdog. It kills its group when this process exits.
#[derive(Debug)]
pub(crate) struct Watchdog {
    child: Child,
    group: Group,
}

impl Watchdog {
    /// Starts a watchdog in a new process group, and waits until it is ready.
    pub(crate) async fn start() -> Result<Watchdog, Failure> {
        let mut watchdog = Watchdog::spawn()?;
        watchdog.ready().await?;
        Ok(watchdog)
    }

    /// Starts a watchdog. No command may join its group before [`Watchdog::ready`].
    pub(crate) fn spawn() -> io::Result<Watchdog> {
        // This link still works after an upgrade has replaced the binary.
        let link = Path::new("/proc/self/exe");
        let binary = if link.exists() {
            link.to_owned()
        } else {
            env::current_exe()?
        };
        let child = Command::new(binary)
            .arg0(NAME)
            .arg("watchdog")
            // If this `conclave` runs under another watchdog, the new one must outlive it.
            .env_remove(group::VARIABLE)
            .process_group(0)
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let leader = pid(&child).ok_or_else(|| io::Error::other("the watchdog exited early"))?;
        let group = Group::led_by(leader);
        Ok(Watchdog { child, group })
    }

    pub(crate) async fn ready(&mut self) -> io::Result<()> {
        if let Some(mut stdout) = self.child.stdout.take() {
            stdout.read_exact(&mut [0]).await?;
        }
        Ok(())
    }

    /// The process group for the command.
    pub(crate) fn group(&self) -> Group {
        self.group
    }

    /// Stops the watchdog after the command has exited.
    pub(crate) async fn end(mut self) {
        self.group.end();
        if let Err(error) = self.child.wait().await {
            tracing::debug!(%error, "failed to wait for the watchdog");
        }
    }
}

/// Entry point of the watchdog process.
pub(crate) fn run() -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _within = runtime.enter();
    // Signals for the command also reach this process, so ignore all that can be caught.
    for number in 1..=SIGNAL_MAX {
        drop(unix::signal(SignalKind::from_raw(number)));
    }
    if let Err(error) = fs::write("/proc/self/comm", NAME) {
        tracing::debug!(%error, "failed to set the watchdog's process name");
    }
    io::stdout().write_all(READY)?;
    io::stdout().flush()?;
    // Nothing is written to this pipe; it closes when the parent exits.
    let end = io::stdin().read_to_end(&mut Vec::new());
    tracing::debug!(?end, "the parent process has exited");
    Group::led_by(getpid()).kill();
    Ok(GENERAL)
}
