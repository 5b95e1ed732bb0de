//! Signal handling and exit codes, following shell conventions.

use std::{ffi::OsString, fs, future::poll_fn, io, process::ExitStatus, task::Poll};

use rustix::process::{Pid, Resource, Signal, getrlimit, setrlimit};
use tokio::{
    process::{Child, Command},
    signal::unix::{self, SignalKind},
};

use crate::common::failure::{Failure, GENERAL, NOT_EXECUTABLE, NOT_FOUND};

/// Signals forwarded to a command.
const FORWARDED: [Signal; 6] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

/// Receives the signals to forward to a command. While this exists, they do not kill this process.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(crate) fn new() -> io::Result<Signals> {
        let mut signals = Signals(Vec::new());
        for signal in FORWARDED {
            signals.listen_for(signal)?;
        }
        Ok(signals)
    }

    /// Also listens for `signal`. A signal ignored at startup stays ignored, and commands inherit
    /// that; `nohup` and background jobs in shells rely on this.
    pub(crate) fn listen_for(&mut self, signal: Signal) -> io::Result<()> {
        if ignored() >> (signal.as_raw() - 1) & 1 == 0 {
            let arrivals = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            self.0.push((signal, arrivals));
        }
        Ok(())
    }

    /// The next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, arrivals) in &mut self.0 {
                if arrivals.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// The next termination signal.
    pub(crate) async fn end(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if is_termination(signal) {
                return signal;
            }
        }
    }
}

/// Whether the signal requests termination.
pub(crate) fn is_termination(signal: Signal) -> bool {
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT].contains(&signal)
}

/// The mask of signals that this process ignores; bit 0 is signal 1.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default()
}

/// The exit code of a process killed by this signal.
pub(crate) fn signal_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

/// Converts an exit status to a shell exit code.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt as _;
    match (status.code(), status.signal()) {
        (Some(code), _) => u8::try_from(code).unwrap_or(u8::MAX),
        (None, Some(signal)) => signal_code(signal),
        (None, None) => GENERAL,
    }
}

/// The PID of a child that has not been reaped yet.
pub(crate) fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// Raises the soft limit on open files so that commands can use this many, up to the hard limit.
pub(crate) fn allow_descriptors(for_commands: u64) {
    const OTHER: u64 = 64;
    let mut limit = getrlimit(Resource::Nofile);
    let needed = for_commands + OTHER;
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(needed.min(limit.maximum.unwrap_or(needed)));
        setrlimit(Resource::Nofile, limit).ok();
    }
}

/// Builds a command from a non-empty argument list.
pub(crate) fn command(words: &[OsString]) -> Command {
    let (program, arguments) = words.split_first().expect("the command is not empty");
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

/// The failure for a command that could not be spawned, with the shell's exit code.
pub(crate) fn not_started(program: &OsString, error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::NotFound => NOT_FOUND,
        _ => NOT_EXECUTABLE,
    };
    Failure::new(code, format!("cannot run `{}`: {error}", program.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn exit_codes_follow_the_conventions_of_a_shell() {
        assert_eq!(exit_code(ExitStatus::from_raw(0)), 0);
        assert_eq!(exit_code(ExitStatus::from_raw(7 << 8)), 7);
        assert_eq!(exit_code(ExitStatus::from_raw(9)), 137);
        let missing = io::Error::from(io::ErrorKind::NotFound);
        assert_eq!(not_started(&"x".into(), &missing).code, 127);
        let forbidden = io::Error::from(io::ErrorKind::PermissionDenied);
        assert_eq!(not_started(&"x".into(), &forbidden).code, 126);
    }
}
