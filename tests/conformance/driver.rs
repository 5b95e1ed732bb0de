//! Starts a client's driver, and sends it commands.

use std::{
    collections::HashMap,
    env,
    ffi::OsString,
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{ChildStdin, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use conclave_harness::conclave_at;
use conclave_testkit::{Child, TIMEOUT, in_repository, require};
use rustix::process::Signal;
use tokio::{sync::oneshot, time::timeout};

use super::way::Protocol;

/// The value after `ok`, or the reason after `error`.
pub type Reply = Result<String, String>;

/// A driver's command line.
pub struct Program {
    pub language: &'static str,
    pub protocol: Protocol,
    path: PathBuf,
    arguments: Vec<OsString>,
}

impl Program {
    /// `CONCLAVE_DRIVER` replaces it with the driver of a client from outside this repository.
    /// Set `CONCLAVE_DRIVER_JSON` if that uses JSON, for which nginx has a port of its own.
    pub fn rust() -> Option<Self> {
        if let Some(path) = env::var_os("CONCLAVE_DRIVER").map(PathBuf::from) {
            assert!(
                path.is_absolute() && path.is_file(),
                "CONCLAVE_DRIVER must be the absolute path of a file"
            );
            let json = env::var_os("CONCLAVE_DRIVER_JSON");
            let protocol = json.map_or(Protocol::Grpc, |_| Protocol::Json);
            return Self::new("yours", protocol, path, []);
        }
        let arguments = [
            "conformance::rust_driver::process",
            "--exact",
            "--ignored",
            "--nocapture",
        ];
        Self::new(
            "rust",
            Protocol::Grpc,
            env::current_exe().unwrap(),
            arguments.map(Into::into),
        )
    }

    pub fn python() -> Option<Self> {
        let driver = in_repository("clients/python/tests/driver.py").into();
        Self::new(
            "python",
            Protocol::Json,
            in_repository("target/tools/python-driver/bin/python3"),
            [driver],
        )
    }

    pub fn go() -> Option<Self> {
        Self::new(
            "go",
            Protocol::Grpc,
            in_repository("target/tools/go-driver"),
            [],
        )
    }

    pub fn java() -> Option<Self> {
        require(&in_repository("clients/java/target/classpath"))?;
        // The class path points there, and outlasts `cargo clean`.
        require(&in_repository("target/tools/maven"))?;
        Self::new(
            "java",
            Protocol::Json,
            in_repository("clients/java/driver"),
            [],
        )
    }

    pub fn typescript() -> Option<Self> {
        require(&in_repository("clients/typescript/build/driver.js"))?;
        let driver = in_repository("clients/typescript/tests/driver");
        Self::new("typescript", Protocol::Json, driver, [])
    }

    /// `None` if any is missing.
    pub fn all() -> Option<Vec<Self>> {
        let all = [
            Self::rust,
            Self::python,
            Self::go,
            Self::java,
            Self::typescript,
        ];
        all.into_iter().map(|program| program()).collect()
    }

    fn new(
        language: &'static str,
        protocol: Protocol,
        path: PathBuf,
        arguments: impl Into<Vec<OsString>>,
    ) -> Option<Self> {
        require(&path)?;
        let arguments = arguments.into();
        Some(Self {
            language,
            protocol,
            path,
            arguments,
        })
    }

    pub fn start(&self, endpoints: &[String], ttl: Duration) -> Driver {
        self.start_as("", endpoints, ttl)
    }

    /// `user` is `NAME:PASSWORD`.
    pub fn start_as(&self, user: &str, endpoints: &[String], ttl: Duration) -> Driver {
        let mut child = conclave_at(&self.path)
            .args(&self.arguments)
            .env("CONCLAVE_ENDPOINTS", endpoints.join(","))
            .envs((!user.is_empty()).then_some(("CONCLAVE_USER", user)))
            .env("DRIVER_TTL_MS", ttl.as_millis().to_string())
            .env("PYTHONPATH", in_repository("clients/python/src"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let pending = Arc::<Mutex<HashMap<u64, oneshot::Sender<Reply>>>>::default();
        let (replies, waiting) = (child.stdout.take().unwrap(), Arc::clone(&pending));
        thread::spawn(move || {
            let lines = BufReader::new(replies).lines().map_while(Result::ok);
            for (id, reply) in lines.filter_map(|line| parse(&line)) {
                let caller = waiting.lock().unwrap().remove(&id);
                caller.expect("one reply per command").send(reply).ok();
            }
        });
        let (log, language) = (child.stderr.take().unwrap(), self.language);
        #[expect(clippy::print_stderr, reason = "shown if the test fails")]
        thread::spawn(move || {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                eprintln!("{language}: {line}");
            }
        });
        Driver {
            input: child.stdin.take().unwrap(),
            child: child.into(),
            pending,
            last_id: 0,
        }
    }
}

/// `None` for a line that is not a reply.
fn parse(line: &str) -> Option<(u64, Reply)> {
    let mut words = line.splitn(3, ' ');
    let (id, outcome) = (words.next()?.parse().ok()?, words.next()?);
    let text = words.next().unwrap_or_default().to_owned();
    Some((id, if outcome == "ok" { Ok(text) } else { Err(text) }))
}

/// A running driver, which is killed on drop.
pub struct Driver {
    child: Child,
    input: ChildStdin,
    pending: Arc<Mutex<HashMap<u64, oneshot::Sender<Reply>>>>,
    last_id: u64,
}

/// A command in progress.
pub struct Call {
    pub id: u64,
    command: String,
    reply: oneshot::Receiver<Reply>,
}

/// A lock or leadership that a driver has acquired.
pub struct Grant {
    pub id: u64,
    pub token: u64,
}

impl Driver {
    pub fn send(&mut self, command: impl Into<String>) -> Call {
        self.last_id += 1;
        let (id, command, (sender, reply)) = (self.last_id, command.into(), oneshot::channel());
        self.pending.lock().unwrap().insert(id, sender);
        self.input
            .write_all(format!("{id} {command}\n").as_bytes())
            .unwrap();
        Call { id, command, reply }
    }

    pub async fn ok(&mut self, command: impl Into<String>) -> String {
        self.send(command).ok().await
    }

    /// Returns the reason.
    pub async fn fails(&mut self, command: impl Into<String>) -> String {
        self.send(command).reply().await.unwrap_err()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub async fn exited(&mut self) {
        let code = self.child.exit_code_within(TIMEOUT).await;
        code.expect("gave up waiting for the driver's exit");
    }

    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal).unwrap();
    }
}

impl Call {
    pub async fn reply(self) -> Reply {
        let reply = timeout(2 * TIMEOUT, self.reply).await;
        reply
            .unwrap_or_else(|_| panic!("no reply to `{}`", self.command))
            .unwrap()
    }

    pub async fn ok(self) -> String {
        let command = self.command.clone();
        self.reply()
            .await
            .unwrap_or_else(|reason| panic!("`{command}` failed: {reason}"))
    }

    pub async fn granted(self) -> Grant {
        Grant {
            id: self.id,
            token: self.ok().await.parse().unwrap(),
        }
    }
}
