//! Keeps namespaces alive, and runs programs in them.
//!
//! A namespace lasts as long as a process is in it, and a test that is killed cannot clean up. So
//! each set of namespaces is held by a `cat` that reads a pipe from the test. The kernel closes the
//! pipe however the test ends. The network's `cat` is process 1 of the PID namespace in which all
//! programs run, so the kernel kills them when it exits.

use std::{
    env,
    io::{self, BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

/// The timeout of a program that is expected to finish, in seconds.
const RUN_TIMEOUT: &str = "30";

/// The process that keeps namespaces alive until this is dropped.
#[derive(Debug)]
pub(super) struct Holder(Child);

impl Holder {
    /// Appends a shell to `unshare`, a command that creates namespaces, and runs `setup` in it.
    pub(super) fn start(mut unshare: Command, setup: &str) -> io::Result<Self> {
        unshare.args(["sh", "-ec", &format!("{setup}\necho; exec cat")]);
        unshare.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = unshare.stderr(Stdio::piped()).spawn()?;
        if !first_line(&mut child)?.is_empty() {
            return Ok(Self(child));
        }
        let complaint = child.wait_with_output()?.stderr;
        Err(io::Error::other(String::from_utf8_lossy(&complaint).trim()))
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // This closes the pipe first.
        self.0.wait().ok();
    }
}

/// The namespaces in which a program runs, named by the processes that hold them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Namespaces {
    /// Holds the PID namespace.
    pub(super) network: u32,
    /// Holds the user, network and mount namespaces.
    pub(super) machine: u32,
}

impl Namespaces {
    /// A command to which the caller appends a program and its arguments.
    pub(super) fn enter(self) -> Command {
        let mut nsenter = enter_without_pids(self.machine);
        nsenter.arg(format!("--pid=/proc/{}/ns/pid_for_children", self.network));
        nsenter
    }

    /// Runs a program to its end. Returns its output, or what it has complained about.
    pub(super) fn run(self, line: &[&str]) -> Result<String, String> {
        self.run_within(RUN_TIMEOUT, line)
    }

    pub(super) fn run_within(self, seconds: &str, line: &[&str]) -> Result<String, String> {
        let mut command = self.enter();
        command.args(["timeout", "--signal=KILL", seconds]);
        let output = command.args(line).output().expect("nsenter starts");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(format!("{line:?}: {}", text(&output.stderr)))
        }
    }
}

/// Like [`Namespaces::enter`], but the program stays in the test's PID namespace, as its child.
pub(super) fn enter_without_pids(holder: u32) -> Command {
    let mut nsenter = command("nsenter");
    nsenter.args(["--target", &holder.to_string()]);
    nsenter.args(["--user", "--preserve-credentials", "--net", "--mount"]);
    nsenter
}

/// A command without the test's variables. Only root has `ip` on the usual `PATH`.
pub(super) fn command(program: &str) -> Command {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    let mut command = Command::new(program);
    command.env_clear().env("PATH", path).stdin(Stdio::null());
    command
}

/// Reads a line from a child's piped output. It is empty if the child has exited without one.
pub(super) fn first_line(child: &mut Child) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().expect("a pipe")).read_line(&mut line)?;
    Ok(line)
}

/// A path as an argument.
pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}
