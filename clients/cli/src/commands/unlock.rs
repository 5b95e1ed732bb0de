//! `conclave unlock`.

use crate::{
    child::blocker::{blocking_key_message, minimum_hold_message},
    commands::{list::contender, locks::contenders},
    common::{
        connect::connect,
        duration,
        failure::{Failure, GENERAL, USAGE},
        global::Global,
        output::{self, Format, session_hex},
    },
};
use clap::Args;
use conclave_client::{Contender, Error, LockInfo};
use serde_json::json;

pub(crate) const UNLOCK_HELP: &str = "\
The holder is notified of the reason, and its token is stale immediately. The next waiter
acquires the lock once the holder has stopped, or at the latest after the holder's TTL or 30s,
whichever is less. A longer lock-delay applies instead. With --skip-delay it does not wait,
so only the fencing token stops a holder that is still running.
If the holder acquired several locks together, the others stay blocked until it releases
them, or until they are force-released too. A `reserved` lock's request is cancelled.
A minimum hold (--at-least) outlasts its holder. Once that is gone, --skip-delay ends it.

Examples:
  conclave unlock deploy --force --reason 'host is being replaced'
  conclave unlock gpus --force --token 1842 --reason 'job hangs'   one of several holders";

#[derive(Debug, Args)]
pub(crate) struct UnlockArgs {
    /// The lock.
    pub(crate) name: String,
    /// Confirm that the holder may still be running.
    #[arg(long, required = true)]
    pub(crate) force: bool,
    /// Reason sent to the holder.
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    /// Release only the holder with this token, as `conclave locks` shows it. Required if the lock
    /// has several holders.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    token: Option<u64>,
    /// Wait neither for the holder to stop nor for its lock-delay. Also ends such a wait, or a
    /// minimum hold whose holder is gone.
    #[arg(long)]
    pub(crate) skip_delay: bool,
}

/// `conclave unlock`. Sends the current holder's token, so that a later holder is never evicted.
pub(crate) async fn run(args: UnlockArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let not_held = || Failure::new(GENERAL, format!("`{}` is not held", args.name));
    let lock = client.lock_info(&args.name).await?.ok_or_else(not_held)?;
    let holder = listed_holder(&lock, args.token)?;
    let token = args.token.or_else(|| holder.map(|holder| holder.token));
    let released = match (args.skip_delay, holder.and_then(|it| it.delay_left_ms)) {
        (true, _) => {
            client
                .force_release_at_once(&args.name, &args.reason, token)
                .await
        }
        (false, Some(left_ms)) => return Err(delayed(&lock, left_ms)),
        (false, None) => client.force_release(&args.name, &args.reason, token).await,
    };
    let released = match (released, holder) {
        (Err(Error::NotHeld | Error::NotHolder { .. }), Some(holder)) => {
            let lock = client.lock_info(&args.name).await?;
            let first = lock.and_then(|lock| lock.holder);
            if first.is_some_and(|first| first.token == holder.token) {
                let text = blocking_key_message(&args.name, &holder.key);
                return Err(Failure::new(GENERAL, text));
            }
            // An earlier attempt of this call released the lock, or the holder did.
            holder.clone()
        }
        (released, _) => released?,
    };
    match global.output {
        Format::Json => {
            output::json(&json!({ "lock": args.name, "released": contender(&released) }))?;
        }
        Format::Table if released.key.ends_with(b"/~at-least") => {
            let name = output::plain(&args.name);
            let token = released.token;
            output::text(&format!(
                "ended the minimum hold of `{name}`, token {token}\n"
            ))?;
        }
        Format::Table => output::text(&format!(
            "released `{}` from session {}, token {}\n",
            output::plain(&args.name),
            format!(
                "{} {}",
                session_hex(released.session_id),
                output::plain(&released.session_name)
            )
            .trim_end(),
            released.token
        ))?,
    }
    if let Ok(Some(lock)) = client.lock_info(&args.name).await
        && let Some(message) = minimum_hold_message(&lock).or_else(|| awaited(&lock, &released))
    {
        output::report_line(&format!(
            "{message}; unlock it again with --skip-delay to end that now"
        ));
    }
    Ok(0)
}

/// Says so if the former holder still blocks the lock.
fn awaited(lock: &LockInfo, released: &Contender) -> Option<String> {
    let former = contenders(lock).find(|it| it.token == released.token)?;
    let left = duration::show(former.delay_left_ms?);
    Some(format!(
        "the next holder waits until this one has stopped, for at most {left}"
    ))
}

/// The holder with this token, or the only one. `None` if the list does not have the token.
fn listed_holder(lock: &LockInfo, token: Option<u64>) -> Result<Option<&Contender>, Failure> {
    if token.is_none() && lock.other_holders_total != 0 {
        let name = output::plain(&lock.name);
        let holders = lock.other_holders_total + 1;
        let text = format!(
            "`{name}` has {holders} holders: choose one with --token; `conclave locks` lists them"
        );
        return Err(Failure::new(USAGE, text));
    }
    let mut holders = contenders(lock).filter(|contender| contender.place == 0);
    Ok(holders.find(|holder| token.is_none_or(|token| holder.token == token)))
}

fn delayed(lock: &LockInfo, delay_left_ms: u64) -> Failure {
    let (cause, left_ms) = match lock.at_least_left_ms {
        Some(left_ms) if left_ms >= delay_left_ms => ("minimum hold", left_ms),
        _ => ("lock-delay", delay_left_ms),
    };
    let name = &lock.name;
    let left = duration::show(left_ms);
    let text =
        format!("`{name}` is not held: its {cause} ends in {left}; --skip-delay ends it now");
    Failure::new(GENERAL, text)
}
