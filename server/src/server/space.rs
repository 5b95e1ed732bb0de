//! Logs [what a lack of space rejects](crate::node::space) when that begins, and again while it lasts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use conclave_proto::v1::SpaceNotice;
use tokio::time::{self, Instant};

use crate::{
    api::native::queue,
    metrics::{queue_bytes, queue_disk_bytes},
    node::context::ServiceContext,
};

const CHECK_EVERY: Duration = Duration::from_millis(500);
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);

/// Must run as the member, which may read all queues.
pub(super) async fn warn_while_short(context: Arc<ServiceContext>) {
    let mut logged = BTreeMap::<_, Instant>::new();
    loop {
        time::sleep(CHECK_EVERY).await;
        logged.retain(|_, at| at.elapsed() < WARN_EVERY);
        for notice in context.space_notices() {
            let subject = (
                notice.kind.clone(),
                notice.limit.clone(),
                notice.members.clone(),
            );
            // The leader logs a compaction as it proposes it.
            let is_due = notice.kind != "history" && !logged.contains_key(&subject);
            if is_due && context.handle.knows_users() {
                logged.insert(subject, Instant::now());
                warn(&context, &notice).await;
            }
        }
    }
}

async fn warn(context: &ServiceContext, notice: &SpaceNotice) {
    let size = |queue: &_| match &*notice.limit {
        "quota" => queue_bytes(queue),
        "queue_disk_bytes" => queue_disk_bytes(queue),
        _ => queue_bytes(queue) + queue_disk_bytes(queue),
    };
    let queues = queue::largest(context, |_| ()).await.shown;
    let (largest, disk) = (
        queues.iter().max_by_key(|it| size(it)),
        context.queue_disk(),
    );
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
