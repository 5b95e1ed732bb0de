//! Reads past events: a watch that ends at a given revision.

use std::time::Duration;

use conclave_proto::etcd::etcdserverpb::{
    self, StatusRequest, WatchProgressRequest, WatchRequest, maintenance_client::MaintenanceClient,
    watch_request::RequestUnion,
};
use tokio::time::{Instant, timeout};

use super::{Watch, Watcher};
use crate::{
    error::Error,
    kv::{Kv, keys::Event, watch_state::Step},
    transport::{CALL_TIMEOUT, READ_TIMEOUT, impl_with_header},
};

impl_with_header!(Etcd, etcdserverpb: StatusResponse);

/// How often to ask whether all past events were sent. A server responds only once they are.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the server can tell when a watch has received all past events, which [`replay`] needs.
/// One that hides its version from this user is trusted, since only later versions do that.
pub(crate) async fn can_replay(kv: &Kv) -> Result<bool, Error> {
    let call = |line| async move { MaintenanceClient::new(line).status(StatusRequest {}).await };
    match kv.transport.read(CALL_TIMEOUT, READ_TIMEOUT, call).await {
        Ok(status) => Ok(reports_progress_correctly(&status.version)),
        Err(error @ Error::Unreachable { .. }) => Err(error),
        Err(_) => Ok(true),
    }
}

/// Older versions of etcd report progress ahead of the events (etcd-io/etcd#15220), or never to a
/// watch without events (etcd-io/etcd#17557).
fn reports_progress_correctly(version: &str) -> bool {
    let numbers = version.split(['.', '-']).map_while(|it| it.parse().ok());
    !matches!(
        Vec::<u32>::from_iter(numbers)[..],
        [3, ..=3, ..] | [3, 4, ..=30] | [3, 5, ..=12]
    )
}

/// Passes the watch's events to `each`, in order, up to and including revision `last`, which the
/// cluster must have reached. Unlike a live watch, this fails if no server is reachable.
pub(crate) async fn replay(
    kv: &Kv,
    watch: Watch,
    last: i64,
    mut each: impl FnMut(Event),
) -> Result<(), Error> {
    let mut watcher = Watcher::open(kv.transport.clone(), kv.namespace.clone(), watch).await?;
    let mut connected = Instant::now();
    while watcher.state.progress() < last {
        if let Step::Events(events) = step(&mut watcher).await? {
            let events = kv.namespace.stripped(events).into_iter();
            let past = events.take_while(|event| event.kv.mod_revision <= last);
            past.for_each(&mut each);
        }
        // No progress request may go unanswered until the server has created the watch.
        if watcher.stream.is_some() && watcher.state.unanswered_max() > 0 {
            connected = Instant::now();
        } else if connected.elapsed() >= CALL_TIMEOUT {
            let cause = watcher.broken.take().unwrap_or_default();
            return Err(watcher.transport.unreachable(cause));
        }
    }
    Ok(())
}

/// Handles the next message, or requests a progress notification if there is none.
async fn step(watcher: &mut Watcher) -> Result<Step, Error> {
    let Some(requests) = watcher.stream.as_ref().map(|open| open.requests.clone()) else {
        return watcher.step().await;
    };
    let stepped = timeout(PROBE_INTERVAL, watcher.step()).await;
    stepped.unwrap_or_else(|_| {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        // If the channel is full, a request is already on its way.
        requests.try_send(WatchRequest { request_union }).ok();
        Ok(Step::Nothing)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_versions_of_etcd_are_distrusted() {
        for version in ["3.3.27", "3.4.30", "3.5.0-alpha.0", "3.5.12"] {
            assert!(!reports_progress_correctly(version), "{version}");
        }
        for version in ["3.4.31", "3.5.13", "3.6.0", "4.0.0", ""] {
            assert!(reports_progress_correctly(version), "{version}");
        }
    }
}
