//! Runs `conclave dev` for one test.
//!
//! A test process may be killed, and must not leave a server behind. So the server runs as
//! `conclave dev -- cat`, with a pipe from this process as its input. However that pipe closes,
//! `cat` exits, and `conclave dev` then stops the server and removes its data.

use std::{
    env,
    ffi::OsStr,
    io::{self, BufRead as _, BufReader},
    process::{Child, ChildStdin, Command, Stdio},
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use crate::client::Client;

/// How many ports to try.
const ATTEMPTS_MAX: usize = 10;

/// A one-member cluster without any data, on a free port. It stops when it is dropped, or when this
/// process ends. It starts in a fraction of a second, so give each test its own.
#[derive(Debug)]
#[must_use = "the server stops when this is dropped"]
pub struct Server {
    endpoint: String,
    _input: Option<ChildStdin>,
}

impl Server {
    /// Starts the program that `CONCLAVE_BINARY` names, or else `conclave` from the `PATH`. Blocks
    /// until the server is ready, or for 30 seconds at most.
    pub fn start() -> io::Result<Server> {
        let named = env::var_os("CONCLAVE_BINARY").filter(|it| !it.is_empty());
        Server::start_program(named.unwrap_or_else(|| "conclave".into()))
    }

    /// Like [`Server::start`], with the `conclave` at this path.
    pub fn start_program(program: impl AsRef<OsStr>) -> io::Result<Server> {
        let attempt = || Server::when_ready(spawn(program.as_ref())?);
        for _ in 1..ATTEMPTS_MAX {
            match attempt() {
                Err(error) if error.to_string().contains("in use") => {}
                started => return started,
            }
        }
        attempt()
    }

    /// The address for clients, such as `127.0.0.1:4711`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// A new client of this server.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn client(&self) -> Client {
        Client::connect([self.endpoint()]).expect("the server prints a valid address")
    }

    fn when_ready(mut child: Child) -> io::Result<Server> {
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("it is piped")).read_line(&mut line)?;
        let Some(endpoint) = line.trim_end().strip_prefix("ready endpoints=") else {
            let errors = child.wait_with_output()?.stderr;
            let errors = String::from_utf8_lossy(&errors);
            return Err(io::Error::other(format!(
                "`conclave dev` did not start: {line}{errors}"
            )));
        };
        let server = Server {
            endpoint: endpoint.to_owned(),
            _input: child.stdin.take(),
        };
        thread::spawn(move || child.wait_with_output());
        Ok(server)
    }
}

fn spawn(program: &OsStr) -> io::Result<Child> {
    // The developer's own settings must not reach the server.
    let is_setting = |name: &OsStr| {
        let name = name.to_string_lossy();
        name.starts_with("CONCLAVE_") || name.starts_with("ETCD_")
    };
    let spawned = Command::new(program)
        .args([
            "dev",
            "--nodes=1",
            &format!("--port={}", next_port()),
            "--",
            "cat",
        ])
        .env_clear()
        .envs(env::vars_os().filter(|(name, _)| !is_setting(name)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    spawned.map_err(|error| {
        let advice = "put conclave on the PATH, or its path in CONCLAVE_BINARY";
        let message = format!("cannot run {}: {error}; {advice}", program.display());
        io::Error::new(error.kind(), message)
    })
}

/// An even port from 3000 to 11998, since the server also uses the next one. They are counted from
/// a random start, so that the concurrent tests of one process never choose the same.
fn next_port() -> u32 {
    static NEXT: LazyLock<AtomicU32> =
        LazyLock::new(|| getrandom::u32().unwrap_or_default().into());
    3_000 + 2 * (NEXT.fetch_add(1, Ordering::Relaxed) % 4_500)
}
