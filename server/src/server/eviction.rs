//! Takes the budget back from stalled readers while others need it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time;

use crate::{budget::stall::HeldMemory, node::context::ServiceContext};

/// How often stalled readers are looked for. Each check visits all of them, and the interval is
/// small next to the seconds by which a client may fall behind.
const CHECK_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn evict_stalled_readers(context: Arc<ServiceContext>) {
    let budget = &context.budget;
    loop {
        time::sleep(CHECK_EVERY).await;
        budget.prune();
        let lacks_budget = budget.is_contended();
        let lacks_events = context.handle.watch_buffer().waiting > 0;
        let responses = budget.readers.evict(Instant::now(), |held| match held {
            HeldMemory::Budget => lacks_budget,
            HeldMemory::Events => lacks_events,
            HeldMemory::Both => lacks_budget || lacks_events,
        });
        if responses > 0 {
            tracing::warn!(
                responses,
                "ended responses that were read too slowly, since other calls need their memory"
            );
        }
    }
}
