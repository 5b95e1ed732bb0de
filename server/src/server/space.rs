//! Logs [what a lack of space rejects](crate::node::space) when that begins, and again while it lasts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use conclave_proto::v1::SpaceNotice;
use tokio::time::{self, Instant};

use crate::{
    api::native::queue,
    metrics::{queue_bytes, queue_disk_bytes},
    node::context::ServiceContext,
};

/// How often the notices are checked: twice for each measurement of the disks, so that a shortage
/// is logged as it begins.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How often a lasting shortage is logged again. It may last for hours, and the status shows it
/// meanwhile.
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);
/// The minimum interval between warnings of a shortage that comes and goes, as it does while a
/// queue hovers at its limit.
const WARN_ANEW_AFTER: Duration = Duration::from_secs(60);

/// Must run as the member, which may read all queues.
pub(super) async fn warn_while_short(context: Arc<ServiceContext>) {
    let mut logged = BTreeMap::<_, Instant>::new();
    loop {
        time::sleep(CHECK_EVERY).await;
        let notices = context.space_notices();
        logged.retain(|known, at| {
            if notices.iter().any(|it| subject(it) == *known) {
                at.elapsed() < WARN_EVERY
            } else {
                at.elapsed() < WARN_ANEW_AFTER
            }
        });
        // Skip the notices about history, since the leader logs a compaction as it proposes it.
        for notice in notices.iter().filter(|it| it.kind != "history") {
            if !logged.contains_key(&subject(notice)) && context.handle.takes_calls() {
                logged.insert(subject(notice), Instant::now());
                warn(&context, notice).await;
            }
        }
    }
}

/// What makes a notice new: its effect and its cause, but not the figures after the colon.
fn subject(notice: &SpaceNotice) -> (String, String, Vec<String>) {
    let effect = notice.summary.split(':').next().unwrap_or_default();
    (
        effect.to_owned(),
        notice.limit.clone(),
        notice.members.clone(),
    )
}

async fn warn(context: &ServiceContext, notice: &SpaceNotice) {
    let size = |queue: &_| match &*notice.limit {
        "quota" => queue_bytes(queue),
        "queue_disk_bytes" => queue_disk_bytes(queue),
        _ => queue_bytes(queue) + queue_disk_bytes(queue),
    };
    let queues = queue::largest(context, |_| ()).await.shown;
    let largest = queues.iter().max_by_key(|it| size(it));
    let disk = context.queue_disk();
    tracing::warn!(
        members = Some(notice.members.join(",")).filter(|it| !it.is_empty()),
        largest_queue = largest.map(|it| &it.name),
        its_bytes = largest.map(size),
        projected_bytes = context.handle.space().projected_bytes,
        quota = context.settings.quota_bytes,
        used_bytes = disk.used_bytes,
        limit_bytes = disk.limit_bytes,
        free_bytes = disk.free_bytes,
        "{}; {}",
        notice.summary,
        notice.remedy
    );
}
