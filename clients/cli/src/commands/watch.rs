//! `conclave watch`: runs a command for each change of a key.

use std::{
    collections::{HashSet, VecDeque},
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    pin::pin,
    process::Stdio,
    time::Duration,
};

use conclave_client::{Event, WatchStream};
use rustix::process::Signal;
use tokio::{io::AsyncWriteExt as _, process::Child, time::timeout};

use crate::{
    child::{group::Group, watchdog::Watchdog},
    commands::kv::{args::WatchArgs, gone, show, watch_of},
    common::{
        connect::{connect, signals_after_prompt},
        failure::{Failure, GENERAL},
        global::Global,
        output::{self, session_hex},
        process::{Signals, command, is_termination, not_started, signal_code},
    },
};

/// Maximum value size to pass in the environment; the kernel rejects much larger ones.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

/// Runs the command once for each change, sequentially.
pub(crate) async fn run(args: WatchArgs, global: Global) -> Result<u8, Failure> {
    let mut signals = signals_after_prompt(&global)?;
    let client = connect(&global)?;
    let mut watching = tokio::select! {
        begun = client.watch(watch_of(&args.watched)) => begun?,
        signal = signals.end() => return Ok(signal_code(signal.as_raw())),
    };
    let watchdog = Watchdog::start().await?;
    let outcome = serve(&mut watching, &args, watchdog.group(), &mut signals).await;
    watchdog.end().await;
    outcome
}

async fn serve(
    watching: &mut WatchStream,
    args: &WatchArgs,
    group: Group,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let mut left = args.watched.events.unwrap_or(u64::MAX);
    let mut waiting: VecDeque<Event> = VecDeque::new();
    while left > 0 {
        if waiting.is_empty() {
            tokio::select! {
                events = watching.next() => waiting.extend(events.map_err(gone)?),
                signal = signals.end() => return Ok(signal_code(signal.as_raw())),
            }
        }
        if args.latest {
            // Collect all changes that have already arrived, without waiting for more.
            while let Ok(events) = timeout(Duration::ZERO, watching.next()).await {
                waiting.extend(events.map_err(gone)?);
            }
            waiting = latest(waiting);
        }
        let event = waiting.pop_front().expect("an event is pending");
        let mut child = start(&event, args, group)?;
        let (code, ended_by) = finish(&mut child, &event, group, signals).await?;
        if let Some(signal) = ended_by {
            return Ok(signal_code(signal.as_raw()));
        }
        if code != 0 && args.fail_fast {
            return Ok(code);
        }
        if code != 0 {
            let kind = show::kind(&event);
            let key = output::shown(&event.kv.key);
            output::report_line(&format!("exit code {code} for the {kind} of `{key}`"));
        }
        left -= 1;
    }
    Ok(0)
}

/// Keeps the last change of each key, in order.
fn latest(events: VecDeque<Event>) -> VecDeque<Event> {
    let mut seen = HashSet::new();
    let mut kept = VecDeque::new();
    for event in events.into_iter().rev() {
        if seen.insert(event.kv.key.clone()) {
            kept.push_front(event);
        }
    }
    kept
}

fn start(event: &Event, args: &WatchArgs, group: Group) -> Result<Child, Failure> {
    let mut command = command(&args.command);
    group.enroll(&mut command);
    command
        .stdin(Stdio::piped())
        .env("CONCLAVE_EVENT", show::kind(event))
        .env("CONCLAVE_REVISION", event.kv.mod_revision.to_string())
        .env(
            "CONCLAVE_CREATE_REVISION",
            event.kv.create_revision.to_string(),
        )
        .env("CONCLAVE_VERSION", event.kv.version.to_string());
    let previous = event.previous.as_ref().map(|kv| &kv.value[..]);
    let lease = (event.kv.lease != 0).then(|| session_hex(event.kv.lease));
    let fits = |bytes: &[u8]| bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0);
    for (name, bytes) in [
        ("CONCLAVE_KEY", Some(&event.kv.key[..])),
        ("CONCLAVE_VALUE", Some(&event.kv.value[..])),
        ("CONCLAVE_PREV_VALUE", previous),
        ("CONCLAVE_LEASE", lease.as_deref().map(str::as_bytes)),
    ] {
        match bytes {
            Some(bytes) if fits(bytes) => command.env(name, OsStr::from_bytes(bytes)),
            Some(_) if !args.stdin || name == "CONCLAVE_PREV_VALUE" => {
                return Err(unfit(name, event));
            }
            _ => command.env_remove(name),
        };
    }
    command
        .spawn()
        .map_err(|error| not_started(&args.command[0], &error))
}

/// The command would take a missing variable for an empty one.
fn unfit(variable: &str, event: &Event) -> Failure {
    let key = output::shown(&event.kv.key);
    let revision = event.kv.mod_revision;
    let remedy = match variable {
        "CONCLAVE_PREV_VALUE" => "omit --prev, and continue with",
        _ => "let the command read the value from stdin, and continue with --stdin",
    };
    let text = format!(
        "cannot set {variable} for `{key}`: it would have NUL bytes or exceed 64 KiB; {remedy} \
         --rev {revision}"
    );
    Failure::new(GENERAL, text)
}

/// Writes the value to the command's stdin and waits for it and its descendants, forwarding
/// signals. Returns the exit code and the termination signal received, if any.
async fn finish(
    child: &mut Child,
    event: &Event,
    group: Group,
    signals: &mut Signals,
) -> Result<(u8, Option<Signal>), Failure> {
    let mut stdin = child.stdin.take().expect("its stdin is a pipe");
    let value = event.kv.value.clone();
    let feed = tokio::spawn(async move {
        if let Err(error) = stdin.write_all(&value).await {
            tracing::debug!(%error, "failed to write the value to the command's stdin");
        }
    });
    let mut end = None;
    let mut finished = pin!(group.finished(child, "`conclave watch` is waiting for them"));
    let code = loop {
        tokio::select! {
            code = &mut finished => break code?,
            signal = signals.next() => {
                group.signal(signal);
                if is_termination(signal) {
                    end = Some(signal);
                }
            }
        }
    };
    // A process that has left the session may still hold the pipe open.
    feed.abort();
    Ok((code, end))
}

#[cfg(test)]
mod tests {
    use conclave_client::{EventKind, KeyValue};

    use super::*;

    #[test]
    fn only_the_last_change_of_each_key_is_kept_in_order() {
        let event = |key: &'static str, mod_revision| Event {
            kind: EventKind::Put,
            kv: KeyValue {
                key: key.into(),
                mod_revision,
                ..KeyValue::default()
            },
            previous: None,
        };
        let events = [("a", 1), ("b", 2), ("a", 3), ("c", 4), ("b", 5)];
        let kept = latest(events.into_iter().map(|(key, at)| event(key, at)).collect());
        let revisions: Vec<i64> = kept.iter().map(|event| event.kv.mod_revision).collect();
        assert_eq!(revisions, [3, 4, 5]);
    }
}
