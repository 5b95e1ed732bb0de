//! `conclave service register`.

use std::{cell::Cell, ffi::OsString, io, pin::pin, time::Duration};

use clap::Args;
use conclave_client::NewInstance;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    check::Check,
    presence::{Presence, State},
};
use crate::{
    child::{
        group::{Group, ended},
        suspension::suspend,
        watchdog::Watchdog,
    },
    common::{
        connect::connect,
        duration,
        failure::Failure,
        flags,
        global::Global,
        output::Format,
        process::{Signals, command, exit_code, is_termination, not_started, pid, signal_code},
    },
};

pub(super) const HELP: &str = "\
The instance stays registered until SIGINT or SIGTERM, or until the command and all its
descendants exit. If the command fails, its descendants are stopped. While it runs, SIGHUP
is only passed on to it.
The instance registers again after an outage, or if its key is deleted or changed. With
--check, it is registered only after a check has passed, and not while checks fail.
The command keeps running in all these cases.

On a termination signal, the instance is deregistered first, and the command gets the
signal after --drain. A second signal skips the wait. The command is killed if `conclave`
is killed. It gets CONCLAVE_SERVICE_NAME and CONCLAVE_SERVICE_ADDRESS, and cannot read from
a terminal.

Changes are reported on stderr; with -o json and no command, as JSON lines on stdout.

Examples:
  conclave service register services/web 10.0.0.7:8080 -- ./server
  conclave service register services/db 10.0.0.7:5432 --check 'pg_isready -q'
  conclave service register services/web 10.0.0.7:8080 --metadata '{\"zone\":\"a\"}'

Exit codes:
  the command's exit code, or 128+n if killed by signal n; 0 without a command
  1 registration rejected   64 usage   69 cluster unreachable at startup
  126, 127 command not executable, not found";

const TTL_MIN: Duration = Duration::from_secs(2);
const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Time between SIGTERM and SIGKILL if the registration is rejected or the command fails.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct RegisterArgs {
    /// Service name: 1 to 1,024 bytes.
    #[arg(value_parser = flags::text)]
    name: String,
    /// Where clients reach this instance: HOST:PORT, or a URL.
    #[arg(value_parser = flags::text)]
    address: String,
    /// JSON value to publish with the address.
    #[arg(long, value_name = "JSON", value_parser = metadata)]
    metadata: Option<Value>,
    /// How long the instance stays registered if this process dies: 2s to 24h, rounded up to whole
    /// seconds.
    #[arg(long, default_value = "10s", value_parser = ttl)]
    ttl: Duration,
    #[command(flatten)]
    check: Check,
    /// Time between deregistering and signalling the command, for clients to move away.
    #[arg(long, default_value = "1s", value_parser = duration::parse, value_name = "TIME", requires = "command")]
    drain: Duration,
    /// Command to run.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) async fn run(args: RegisterArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let mut signals = Signals::new()?;
    let instance = NewInstance::new(&args.address)?.ttl(args.ttl);
    let key = format!("{}/{}", args.name, args.address);
    let mut presence = Presence {
        service: client.service(args.name)?,
        address: args.address,
        instance: instance.metadata(args.metadata),
        check: args.check,
        // The command owns stdout.
        format: if args.command.is_empty() {
            global.output
        } else {
            Format::Table
        },
        state: State::default(),
    };
    // Fail on wrong endpoints or credentials before anything runs.
    let kv = client.kv();
    tokio::select! {
        read = kv.get(key) => drop(read?),
        signal = signals.end() => return Ok(signal_code(signal.as_raw())),
    }
    if !args.command.is_empty() {
        let watchdog = Watchdog::start().await?;
        let group = watchdog.group();
        let code = supervise(&mut presence, &args.command, args.drain, group, signals).await;
        watchdog.end().await;
        return code;
    }
    tokio::select! {
        Err(failure) = presence.maintain() => return Err(failure),
        _ = signals.end() => {}
    }
    presence.withdraw().await;
    Ok(0)
}

/// Keeps the instance registered while the command runs.
async fn supervise(
    presence: &mut Presence,
    words: &[OsString],
    drain: Duration,
    group: Group,
    mut signals: Signals,
) -> Result<u8, Failure> {
    signals.listen_for(Signal::TSTP)?;
    let mut command = command(words);
    group.enroll(&mut command);
    let child = command
        .env("CONCLAVE_SERVICE_NAME", presence.service.name())
        .env("CONCLAVE_SERVICE_ADDRESS", &presence.address)
        .spawn();
    let mut child = child.map_err(|error| not_started(&words[0], &error))?;
    let waiting = "`conclave service register` is waiting for them";
    let running = Cell::new(pid(&child));
    let has_failed = Notify::new();
    let mut finished = pin!(async {
        let code = exit_code(ended(&mut child).await?);
        running.set(None);
        if code != 0 {
            has_failed.notify_one();
        }
        group.wait_for_descendants(waiting).await;
        io::Result::Ok(code)
    });
    let mut signal = tokio::select! {
        code = &mut finished => {
            presence.withdraw().await;
            return Ok(code?);
        }
        Err(failure) = presence.maintain() => {
            terminate(group, finished).await.ok();
            return Err(failure);
        }
        // Exit, so that a supervisor can restart the server despite what it left behind.
        () = has_failed.notified() => {
            presence.withdraw().await;
            return Ok(terminate(group, finished).await?);
        }
        signal = termination(&mut signals, group, &running) => signal,
    };
    let drained = async {
        if presence.withdraw().await {
            sleep(drain).await;
        }
    };
    tokio::select! {
        () = drained => {}
        second = termination(&mut signals, group, &running) => signal = second,
    }
    loop {
        group.signal(signal);
        tokio::select! {
            code = &mut finished => return Ok(code?),
            next = termination(&mut signals, group, &running) => signal = next,
        }
    }
}

/// Returns the next termination signal, and forwards other signals. `running` is the command's
/// process until it exits.
async fn termination(signals: &mut Signals, group: Group, running: &Cell<Option<Pid>>) -> Signal {
    loop {
        match (signals.next().await, running.get()) {
            (Signal::TSTP, _) => suspend(group, || true),
            // Many servers reload on SIGHUP, which their workers would not survive.
            (Signal::HUP, Some(command)) => drop(kill_process(command, Signal::HUP)),
            (signal, _) if is_termination(signal) => return signal,
            (signal, _) => group.signal(signal),
        }
    }
}

async fn terminate(
    group: Group,
    mut finished: impl Future<Output = io::Result<u8>> + Unpin,
) -> io::Result<u8> {
    group.signal(Signal::TERM);
    loop {
        match timeout(GRACE, &mut finished).await {
            Ok(code) => return code,
            Err(_) => group.kill(),
        }
    }
}

fn metadata(text: &str) -> Result<Value, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("expected JSON, such as '{{\"zone\":\"a\"}}': {error}"))
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = Some(duration::parse_hold(text)?).filter(|ttl| (TTL_MIN..=TTL_MAX).contains(ttl));
    ttl.ok_or_else(|| "must be between 2s and 24h".to_owned())
}
