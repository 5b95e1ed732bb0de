//! Replaces the job bodies that are missing or corrupt on this member with those of other members.

use std::{sync::Arc, time::Duration};

use tokio::{task, time};

use crate::node::context::ServiceContext;

/// How often the count of missing bodies is checked. The check is cheap, and verifying the packs
/// finds new damage only once per second.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause doubles after each pass that recovers no body, up to this. Lost bodies then cause
/// little traffic, and a member that returns with them is asked within a minute.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Missing bodies are logged as an error once the pause has reached this, after three passes
/// without success. A member that has just caught up lacks bodies whose jobs are about to finish.
const ERROR_FROM_PAUSE: Duration = Duration::from_secs(8);

pub(super) async fn keep_repairing(context: Arc<ServiceContext>) {
    let missing = || context.bodies.store.usage().missing;
    let mut pause = CHECK_EVERY;
    loop {
        time::sleep(pause).await;
        let bytes = match missing() {
            0 => 0,
            _ => repair(&context).await,
        };
        if bytes > 0 {
            tracing::warn!(
                bytes,
                "replaced missing or corrupt job bodies from other members"
            );
        }
        if missing() == 0 || bytes > 0 {
            pause = CHECK_EVERY;
            continue;
        }
        pause = RETRY_AFTER_MAX.min(2 * pause);
        if pause >= ERROR_FROM_PAUSE {
            let first = context.bodies.store.missing_after(0);
            tracing::error!(
                jobs = missing(),
                first_jobs = ?&first[..first.len().min(10)],
                "job bodies are missing or corrupt, and no other member has supplied them; start \
                 any members that are down, or cancel the jobs"
            );
        }
    }
}

/// Tries once for each missing body. Returns the size of those that it got.
async fn repair(context: &ServiceContext) -> u64 {
    let store = &context.bodies.store;
    let mut bytes = 0;
    for member in context.peers.connected() {
        let mut after = 0;
        while let ids @ [.., last] = &store.missing_after(after)[..] {
            after = *last;
            let fetch = async {
                let incoming = context.peers.request_payloads(&member, ids.to_vec());
                incoming.await?.store(store).await
            };
            match fetch.await {
                Ok(more) => bytes += more,
                Err(error) => {
                    tracing::warn!(peer = member.name, %error, "cannot fetch job bodies");
                    break;
                }
            }
        }
    }
    // Read the corrupt bodies again, since a read may have failed for a reason that has passed.
    let store = Arc::clone(store);
    task::spawn_blocking(move || store.reread_corrupt())
        .await
        .ok();
    bytes
}
