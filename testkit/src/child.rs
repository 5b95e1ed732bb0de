//! Starts, signals and inspects processes.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{self, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::{TIMEOUT, wait::POLL_INTERVAL};

/// Returns a command that has no input, and inherits no `CONCLAVE_*` or `ETCD_*` variable.
pub fn clean_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CONCLAVE_") || name.starts_with("ETCD_") {
            command.env_remove(&*name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// A process that is killed on drop, so that no failed test leaves one behind.
#[derive(Debug)]
pub struct Child(process::Child);

impl Child {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    /// Starts a server, which appends all its output to `log`.
    pub fn spawn_with_log(command: &mut Command, log: &Path) -> io::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        Self::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    /// Its process ID.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends a signal. Fails with `SRCH` once [`Child::exit_code`] has reported the exit.
    pub fn signal(&self, signal: Signal) -> rustix::io::Result<()> {
        kill_process(Pid::from_child(&self.0), signal)
    }

    /// Blocks until SIGSTOP has taken effect. Until the thread that got the signal is scheduled,
    /// the others keep running.
    pub fn wait_until_stopped(&self) {
        let until = Instant::now() + TIMEOUT;
        while !is_stopped(self.id()) {
            assert!(Instant::now() < until, "gave up waiting for a stop");
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// `None` while it runs. After signal n the code is 128+n, as a shell reports it.
    pub fn exit_code(&mut self) -> Option<i32> {
        let status = self.0.try_wait().expect("it is a child of this process")?;
        status.code().or_else(|| Some(128 + status.signal()?))
    }

    /// Waits for the exit code. Returns `None` on timeout.
    pub async fn exit_code_within(&mut self, timeout: Duration) -> Option<i32> {
        let until = Instant::now() + timeout;
        while self.exit_code().is_none() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
        self.exit_code()
    }
}

/// For a process whose pipes the test has taken.
impl From<process::Child> for Child {
    fn from(child: process::Child) -> Self {
        Self(child)
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Returns whether a process exists and is not a zombie.
pub fn runs(id: u32) -> bool {
    state(Path::new(&format!("/proc/{id}"))).is_some_and(|it| it != 'Z')
}

/// The state of the process or thread with this directory in `/proc`, if it exists.
fn state(directory: &Path) -> Option<char> {
    let stat = fs::read_to_string(directory.join("stat")).ok()?;
    stat.rsplit(") ").next()?.chars().next()
}

/// Whether no thread of a process can run.
fn is_stopped(id: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{id}/task"))
        .expect("/proc is readable")
        .flatten();
    let mut states = threads.filter_map(|thread| state(&thread.path()));
    states.all(|it| matches!(it, 'T' | 't' | 'Z'))
}

/// Returns the PIDs of processes whose command line contains `text`.
pub fn running(text: &str) -> Vec<u32> {
    fs::read_dir("/proc")
        .expect("/proc is readable")
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|id| {
            let line = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
            runs(*id) && String::from_utf8_lossy(&line).contains(text)
        })
        .collect()
}
