//! A program that runs in the background on a machine.
//!
//! To enter a PID namespace, `nsenter` forks. It reports the program's exit, but passes no signal
//! on. So the program tells its ID inside the namespace, and signals are sent from there.

use std::{
    fs::File,
    process::{Child, Stdio},
    time::Duration,
};

use super::{
    becomes_true,
    namespaces::{Namespaces, first_line},
};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A process that is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Process {
    namespaces: Namespaces,
    nsenter: Child,
    pid: String,
}

impl Process {
    pub(super) fn start<'a>(
        namespaces: Namespaces,
        line: &[&str],
        variables: impl IntoIterator<Item = (String, &'a str)>,
        log: File,
    ) -> Self {
        let mut command = namespaces.enter();
        command.args(["sh", "-c", r#"echo $$; exec "$@" >&2"#, "-"]);
        command.args(line).envs(variables);
        let started = command.stdout(Stdio::piped()).stderr(log).spawn();
        let mut nsenter = started.expect("nsenter starts");
        let pid = first_line(&mut nsenter).expect("a process ID");
        assert!(!pid.is_empty(), "cannot enter the machine");
        Self {
            namespaces,
            nsenter,
            pid: pid.trim().to_owned(),
        }
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.nsenter.try_wait(), Ok(None))
    }

    /// Sends a signal such as `TERM`. Returns whether the process has then exited in time.
    pub(super) fn end(&mut self, signal: &str) -> bool {
        if self.is_running() {
            let kill = format!("kill -{signal} {}", self.pid);
            // It may have exited meanwhile.
            self.namespaces.run(&["sh", "-c", &kill]).ok();
        }
        becomes_true(EXIT_TIMEOUT, || !self.is_running())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end("KILL");
    }
}
