//! Reports the requests that this member has received, to its clients and to other members.

use std::{cmp::Reverse, sync::Arc, time::Instant};

use conclave_core::{ids::NodeId, node::Handle, payloads::Store};
use conclave_primitives::Coordinator;
use conclave_proto::v1;

use super::{callers::Callers, context::ServiceContext};
use crate::{metrics::Metrics, peers::Reporter};

/// Callers per report. The busiest ones explain a member's load, and the report stays small enough
/// to send over the peer links.
const CALLERS_MAX: usize = 100;

/// The parts of a member that know its load.
#[derive(Debug)]
pub(crate) struct Load {
    member: NodeId,
    callers: Callers,
    metrics: Arc<Metrics>,
    handle: Handle<Coordinator>,
    payloads: Arc<Store>,
}

impl Load {
    pub(crate) fn of(context: &ServiceContext) -> Self {
        Self {
            member: context.settings.topology.own().id,
            callers: context.callers.clone(),
            metrics: Arc::clone(&context.metrics),
            handle: context.handle.clone(),
            payloads: Arc::clone(&context.bodies.store),
        }
    }

    /// Lists the busiest callers, or only those of one user.
    pub(crate) fn report(&self, only: Option<&str>) -> v1::MemberLoad {
        let (loads, interval) = self.callers.report(Instant::now());
        let loads = loads.into_iter();
        let loads = loads.filter(|((_, user), _)| only.is_none_or(|it| it == user));
        let mut callers = Vec::from_iter(loads.map(|((address, user), methods)| {
            v1::CallerLoad {
                user,
                address,
                requests: methods.values().sum(),
                methods: methods
                    .into_iter()
                    .map(|(name, count)| (name.to_owned(), count))
                    .collect(),
            }
        }));
        callers.sort_by_key(|it| Reverse(it.requests));
        callers.truncate(CALLERS_MAX);
        v1::MemberLoad {
            member_id: self.member.0,
            callers,
            interval_ms: interval.as_millis() as u64,
            requests: self.metrics.requests(),
            latencies: latencies(&self.metrics),
            applied_index: self.handle.status().applied,
            queue_disk: Some(queue_disk(&self.handle, &self.payloads)),
        }
    }
}

/// For the other members' surveys.
pub(crate) fn reporter(context: &ServiceContext) -> Reporter {
    let load = Load::of(context);
    Arc::new(move |only| load.report(only))
}

pub(crate) fn latencies(metrics: &Metrics) -> Vec<v1::LatencyBucket> {
    let buckets = metrics.latencies.buckets();
    Vec::from_iter(buckets.map(|(up_to_us, count)| v1::LatencyBucket { up_to_us, count }))
}

pub(super) fn queue_disk(handle: &Handle<Coordinator>, payloads: &Store) -> v1::QueueDiskStatus {
    let space = handle.space();
    let usage = payloads.usage();
    let room = space.payloads;
    v1::QueueDiskStatus {
        used_bytes: room.used_bytes(),
        limit_bytes: room.limit_bytes(),
        limited_by_free_space: room.is_bound_by_free_space(),
        is_short: space.is_disk_short,
        is_full: room.is_full(),
        file_bytes: usage.file_bytes,
        free_bytes: handle.free_bytes(),
        missing_bodies: usage.missing as u64,
    }
}
