//! Keeps a link to each instance of a service, and decides which links get calls.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{self, Channel, Endpoint};

use super::{instance::Instance, link::Link, watch::ServiceWatch};
use crate::kv::lease::Leases;

/// How long an instance whose lease has expired remains a fallback.
const FALLBACK_FOR: Duration = Duration::from_secs(60);
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);
const LEASE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type MakeEndpoint =
    Box<dyn Fn(&Instance) -> Result<Endpoint, transport::Error> + Send + Sync>;

/// The links of a channel.
#[derive(Debug, Default)]
pub(super) struct Pool {
    registered: Vec<Arc<Link>>,
    /// Instances that may have lost only their connection to the cluster.
    expired: Vec<Arc<Link>>,
    /// The links that get calls.
    pub(super) ready: Vec<(Arc<Link>, Channel)>,
}

impl Pool {
    /// Must be called after a link has gone up or down.
    pub(super) fn refresh(&mut self) {
        let up = |links: &[Arc<Link>]| -> Vec<_> {
            let with_channel = |link: &Arc<Link>| Some((Arc::clone(link), link.state().ok()?));
            links.iter().filter_map(with_channel).collect()
        };
        self.ready = up(&self.registered);
        if self.ready.is_empty() {
            self.ready = up(&self.expired);
        }
    }

    /// Explains why no link is ready.
    pub(super) fn problem(&self) -> String {
        let reason = |link: &Arc<Link>| Some(format!("{}: {}", link.address, link.state().err()?));
        match self.registered.iter().find_map(reason) {
            Some(reason) => format!("has no reachable instance ({reason})"),
            None => "has no instances".to_owned(),
        }
    }
}

/// Updates a [`Pool`] as instances come and go.
pub(super) struct Manager {
    pool: watch::Sender<Pool>,
    leases: Leases,
    endpoint: MakeEndpoint,
    /// By address, so that an address with several keys gets no more calls than others.
    registered: BTreeMap<String, Member>,
    /// Each with the time at which it is dropped.
    expired: Vec<(Member, Instant)>,
}

struct Member {
    instance: Instance,
    link: Arc<Link>,
    _probes: Option<AbortOnDropHandle<()>>,
}

impl Manager {
    pub(super) fn new(pool: watch::Sender<Pool>, leases: Leases, endpoint: MakeEndpoint) -> Self {
        Manager {
            pool,
            leases,
            endpoint,
            registered: BTreeMap::new(),
            expired: Vec::new(),
        }
    }

    pub(super) async fn run(mut self, mut watch: ServiceWatch) {
        loop {
            tokio::select! {
                list = watch.next() => {
                    let departed = self.replace(list.instances);
                    self.publish();
                    self.keep_expired(departed).await;
                }
                () = sleep(PRUNE_INTERVAL), if !self.expired.is_empty() => {}
            }
            self.publish();
        }
    }

    /// Sets the registered instances, and returns those that have left.
    fn replace(&mut self, instances: Vec<Instance>) -> Vec<Member> {
        let mut before = mem::take(&mut self.registered);
        for instance in instances {
            if self.registered.contains_key(&instance.address) {
                continue;
            }
            let address = instance.address.clone();
            let member = match before.remove(&address) {
                Some(member) if member.instance.metadata == instance.metadata => {
                    Member { instance, ..member }
                }
                _ => self.connect(instance),
            };
            self.registered.insert(address, member);
        }
        before.into_values().collect()
    }

    fn connect(&self, instance: Instance) -> Member {
        let link = Arc::new(Link::new(instance.address.clone()));
        let endpoint = (self.endpoint)(&instance).inspect_err(|error| {
            tracing::warn!(?instance.address, ?error, "skipping an instance with an invalid endpoint");
            link.fail(format!("invalid endpoint: {error}"));
        });
        let probes = endpoint.ok().map(|endpoint| {
            let link = Arc::clone(&link);
            let pool = self.pool.clone();
            let on_up = move || pool.send_modify(Pool::refresh);
            tokio::spawn(async move { link.maintain(endpoint, on_up).await })
        });
        Member {
            instance,
            link,
            _probes: probes.map(AbortOnDropHandle::new),
        }
    }

    /// Keeps the members whose lease is gone. One whose key was deleted first wants no more calls.
    async fn keep_expired(&mut self, departed: Vec<Member>) {
        let leases = &self.leases;
        let queries = departed.into_iter().map(|member| async move {
            let lease = Some(member.instance.lease).filter(|lease| *lease != 0)?;
            let info = timeout(LEASE_QUERY_TIMEOUT, leases.info(lease, false)).await;
            matches!(info, Ok(Ok(None))).then(|| (member, Instant::now() + FALLBACK_FOR))
        });
        let expired = join_all(queries).await;
        self.expired.extend(expired.into_iter().flatten());
    }

    fn publish(&mut self) {
        self.expired.retain(|(member, until)| {
            Instant::now() < *until
                && member.link.state().is_ok()
                && !self.registered.contains_key(&member.link.address)
        });
        let link = |member: &Member| Arc::clone(&member.link);
        self.pool.send_modify(|pool| {
            pool.registered = self.registered.values().map(link).collect();
            pool.expired = self.expired.iter().map(|(it, _)| link(it)).collect();
            pool.refresh();
        });
    }
}
