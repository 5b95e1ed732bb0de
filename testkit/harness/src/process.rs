//! Runs a command in the background, and collects its output.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use conclave_testkit::{Child, TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::Value;

/// The exit code and output of a process.
#[derive(Debug)]
pub struct Ended {
    /// The exit code as a shell reports it: 128+n for signal n.
    pub code: i32,
    /// All that it wrote to stdout.
    pub stdout: String,
    /// All that it wrote to stderr.
    pub stderr: String,
}

impl Ended {
    /// Asserts success and parses stdout as JSON.
    pub fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        serde_json::from_str(&self.stdout).unwrap()
    }

    /// Returns the one-line error message.
    pub fn error_message(&self) -> &str {
        let lines = self.stderr.lines();
        let reported: Vec<&str> = lines.filter_map(|l| l.strip_prefix("conclave: ")).collect();
        assert_eq!(reported.len(), 1, "{self:?}");
        assert!(self.stderr.trim_end().ends_with(reported[0]), "{self:?}");
        reported[0]
    }
}

/// A process that is killed on drop. Its output is redirected to files.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Starts a command, with two new files in `directory` for its output.
    pub fn start(directory: &Path, command: &mut Command) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let stdout = directory.join(format!("{count}.stdout"));
        let stderr = directory.join(format!("{count}.stderr"));
        command
            .stdout(File::create(&stdout).unwrap())
            .stderr(File::create(&stderr).unwrap());
        Self {
            child: Child::spawn(command).unwrap(),
            stdout,
            stderr,
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal).unwrap();
    }

    /// Returns stdout so far.
    pub fn stdout(&self) -> String {
        fs::read_to_string(&self.stdout).unwrap()
    }

    /// Returns stderr so far.
    pub fn stderr(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap()
    }

    /// Waits until stdout contains `text`.
    pub async fn printed(&self, text: &str) {
        eventually(text, || async {
            self.stdout().contains(text).then_some(())
        })
        .await;
    }

    /// Waits for the process to exit.
    pub async fn ended(self) -> Ended {
        self.ended_within(TIMEOUT).await
    }

    /// Like [`Process::ended`], with another timeout.
    pub async fn ended_within(mut self, timeout: Duration) -> Ended {
        let code = self.child.exit_code_within(timeout).await;
        Ended {
            code: code.expect("gave up waiting for an exit"),
            stdout: self.stdout(),
            stderr: self.stderr(),
        }
    }
}

/// Waits until the process has written this text to stderr.
pub async fn reported(process: &Process, text: &str) {
    eventually(text, || async {
        process.stderr().contains(text).then_some(())
    })
    .await;
}
