//! `conclave bench sessions`.

use std::{thread, time::Duration};

use conclave_client::{Client, Session, SessionOptions, Status};
use serde_json::json;
use tokio::{
    runtime::Builder,
    sync::oneshot,
    task::LocalSet,
    time::{Instant, sleep, sleep_until},
};

use super::{clients, close, open};
use crate::{
    commands::bench::args::BenchSessions,
    common::{
        failure::{Failure, GENERAL},
        global::Global,
        output::{self, Format},
    },
};

/// Maximum allowed delay between the end of the TTL and the last expiry.
const EXPIRED_WITHIN: Duration = Duration::from_secs(5);
/// How long past the TTL to wait for all sessions to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Results of the renewal phase.
#[derive(Clone, Copy, Debug)]
struct RenewalStats {
    opened_in: Duration,
    lost: usize,
    /// Sessions that are alive but were not renewed in the last two thirds of the TTL.
    suspect: usize,
    left_at: Instant,
}

/// Runs the benchmark and prints the results.
pub(super) async fn run(load: BenchSessions, global: Global) -> Result<u8, Failure> {
    // Distinguishes these sessions from others.
    let name = format!("bench {}", std::process::id());
    let kept = if load.vanish {
        vanish(&load, &global, &name).await?
    } else {
        LocalSet::new()
            .run_until(async {
                let clients = clients(&global, load.connections).await?;
                let (sessions, kept) = keep(&clients, &load, &name).await?;
                close(sessions).await?;
                Ok::<_, Failure>(kept)
            })
            .await?
    };
    let expired_in = if load.vanish {
        expired(&global, &name, kept.left_at, &load).await?
    } else {
        None
    };
    report(&load, &kept, expired_in, global.output)
}

/// Opens the sessions and renews them until the run ends.
async fn keep(
    clients: &[Client],
    load: &BenchSessions,
    name: &str,
) -> Result<(Vec<Session>, RenewalStats), Failure> {
    let began = Instant::now();
    let options = SessionOptions {
        ttl: load.ttl,
        name: name.to_owned(),
        ..SessionOptions::default()
    };
    let sessions = open(clients, load.sessions as usize, &options).await?;
    let opened_in = began.elapsed();
    sleep(load.seconds).await;
    let (mut lost, mut suspect) = (0, 0);
    for session in &sessions {
        match session.status() {
            Status::Active => {}
            Status::Suspect { .. } => suspect += 1,
            Status::Lost(_) => lost += 1,
        }
    }
    let left_at = Instant::now();
    let kept = RenewalStats {
        opened_in,
        lost,
        suspect,
        left_at,
    };
    Ok((sessions, kept))
}

/// Renews the sessions on a thread that then exits without closing them. This simulates a power
/// loss, except that the connections are reset.
async fn vanish(
    load: &BenchSessions,
    global: &Global,
    name: &str,
) -> Result<RenewalStats, Failure> {
    let (done, result) = oneshot::channel();
    let load = load.clone();
    let global = global.clone();
    let name = name.to_owned();
    thread::spawn(move || {
        let kept = (|| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let local = LocalSet::new();
            local.block_on(&runtime, async {
                let clients = clients(&global, load.connections).await?;
                let (sessions, kept) = keep(&clients, &load, &name).await?;
                // Dropping the sessions would close them.
                std::mem::forget(sessions);
                Ok::<_, Failure>(kept)
            })
        })();
        // Sending fails only if the run was aborted.
        done.send(kept).ok();
    });
    result
        .await
        .map_err(|_| Failure::new(GENERAL, "the client holding the sessions stopped early"))?
}

/// Returns the time from abandonment until the last session expired, or `None` if some did not.
async fn expired(
    global: &Global,
    name: &str,
    left_at: Instant,
    load: &BenchSessions,
) -> Result<Option<Duration>, Failure> {
    let watcher = clients(global, 1).await?.remove(0);
    // Listing sessions is expensive for the cluster, so wait until they can have expired.
    sleep_until(left_at + load.ttl).await;
    while left_at.elapsed() < load.ttl + EXPIRY_TIMEOUT {
        let sessions = watcher.sessions().await?;
        if sessions.iter().all(|session| session.name != name) {
            return Ok(Some(left_at.elapsed()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

fn report(
    load: &BenchSessions,
    kept: &RenewalStats,
    expired_in: Option<Duration>,
    format: Format,
) -> Result<u8, Failure> {
    let RenewalStats {
        opened_in,
        lost,
        suspect,
        ..
    } = *kept;
    let expired_ms = expired_in.map(|time| time.as_millis());
    match format {
        Format::Json => output::json(&json!({
            "bench": "sessions",
            "sessions": load.sessions,
            "connections": load.connections,
            "ttl_ms": load.ttl.as_millis(),
            "seconds": load.seconds.as_secs_f64(),
            "opened_ms": opened_in.as_millis(),
            "lost": lost,
            "suspect": suspect,
            "vanished": load.vanish,
            "expired_ms": expired_ms,
        }))?,
        Format::Table => {
            output::text(&format!(
                "{} sessions opened in {:.1} s, kept for {} s: lost {lost}, suspect {suspect}\n",
                load.sessions,
                opened_in.as_secs_f64(),
                load.seconds.as_secs_f64(),
            ))?;
            if load.vanish {
                output::text(&match expired_in {
                    Some(time) => format!("vanished; all expired within {:?}\n", time),
                    None => "vanished; they did not all expire\n".to_owned(),
                })?;
            }
        }
    }
    let is_expired = expired_in.is_some_and(|time| time <= load.ttl + EXPIRED_WITHIN);
    if lost == 0 && (is_expired || !load.vanish) {
        Ok(0)
    } else {
        Ok(GENERAL)
    }
}
