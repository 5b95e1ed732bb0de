//! Tests slots through the Rust client.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::pending,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use conclave_client::{Client, Error, Put, SessionOptions, Slot, SlotMember, Slots};
use conclave_harness::Cluster;
use conclave_testkit::{Link, Proxy, TIMEOUT, eventually, soon, within};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use crate::support::client::{MEDIUM, options, reason};

fn shards(client: &Client, count: u32) -> Slots {
    client.slots("shards", count).session_options(options())
}

/// What the work of all instances has seen.
#[derive(Default)]
struct Ledger {
    /// The instance that works on each slot.
    working: BTreeMap<u32, String>,
    terms: BTreeMap<u32, u64>,
    /// The instance of each call, in order.
    starts: Vec<String>,
    /// A panic in the work would only be logged.
    violations: Vec<String>,
}

#[derive(Clone, Default)]
struct Service(Arc<Mutex<Ledger>>);

struct Instance {
    stop: oneshot::Sender<()>,
    served: JoinHandle<Result<(), Error>>,
}

/// Records the end of a call, also if it is dropped.
struct Working(Service, u32);

impl Drop for Working {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().working.remove(&self.1);
    }
}

impl Service {
    fn begin(&self, slot: &Slot, name: &str) -> Working {
        let mut ledger = self.0.lock().unwrap();
        let other = ledger.working.insert(slot.index(), name.to_owned());
        let earlier = ledger.terms.insert(slot.index(), slot.term());
        if other.is_some() || earlier >= Some(slot.term()) {
            let violation = format!("{name} got {} after {other:?} {earlier:?}", slot.name());
            ledger.violations.push(violation);
        }
        ledger.starts.push(name.to_owned());
        Working(self.clone(), slot.index())
    }

    fn start(&self, slots: Slots, name: &str) -> Instance {
        let (stop, stopped) = oneshot::channel();
        let (service, name, value) = (self.clone(), name.to_owned(), name.to_owned());
        let work = move |slot: Slot| {
            let working = service.begin(&slot, &name);
            async move {
                slot.stepping_down().await;
                drop(working);
                Ok::<(), Infallible>(())
            }
        };
        let stopped = async { stopped.await.unwrap_or_default() };
        let served = tokio::spawn(async move { slots.serve_until(value, stopped, work).await });
        Instance { stop, served }
    }

    /// Waits until this many members work on all slots, with shares that differ by at most one.
    /// Returns them, and the calls that have started since the last time.
    async fn settled(&self, client: &Client, members: usize) -> (Vec<SlotMember>, Vec<String>) {
        within(TIMEOUT * 4, "even shares", || async {
            let info = client.slots_info("shards").await.ok()??;
            let shares = || info.members.iter().map(|it| it.slots.len());
            let mut ledger = self.0.lock().unwrap();
            assert_eq!(ledger.violations, [""; 0]);
            let works = |member: &SlotMember| {
                let is_its = |index| {
                    ledger
                        .working
                        .get(index)
                        .is_some_and(|it| member.value == *it)
                };
                member.slots.iter().all(is_its)
            };
            let is_settled = (info.members.len(), info.owned) == (members, info.count)
                && info.stepping_down == 0
                && shares().max()? - shares().min()? <= 1
                && info.members.iter().all(works);
            is_settled.then(|| (info.members.clone(), std::mem::take(&mut ledger.starts)))
        })
        .await
    }
}

impl Instance {
    fn stop(self) -> impl Future<Output = ()> {
        self.stop.send(()).unwrap();
        async { soon(self.served).await.unwrap().unwrap() }
    }
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn a_hundred_instances_share_1024_slots_with_few_moves_and_restart_in_turn() {
    let cluster = Cluster::ready("slots-many", 1).await;
    let (client, service) = (cluster.client(), Service::default());
    let start = |name: String| service.start(shards(&cluster.client(), 1_024), &name);
    let mut instances = vec![start("old-0".to_owned())];
    service.settled(&client, 1).await;
    instances.extend((1..100).map(|n| start(format!("old-{n}"))));
    service.settled(&client, 100).await;
    for line in ["locks", "elections"] {
        let listed = cluster.run([line, "-o", "json"]).await.json();
        assert_eq!(listed[line], serde_json::json!([]));
    }

    let newcomer = start("newcomer".to_owned());
    let (members, starts) = service.settled(&client, 101).await;
    assert_eq!(starts, vec!["newcomer"; members[100].slots.len()]);
    newcomer.stop().await;
    let (_, moved) = service.settled(&client, 100).await;
    assert_eq!(moved.len(), starts.len());

    for batch in 0..4 {
        let stopping = Vec::from_iter(instances.drain(..25).map(Instance::stop));
        for stopped in stopping {
            stopped.await;
        }
        instances.extend((0..25).map(|n| start(format!("new-{batch}-{n}"))));
        service.settled(&client, 100).await;
    }
    let members = shards(&client, 1_024).members().await.unwrap();
    assert!(members.iter().all(|it| it.value.starts_with(b"new-")));
}

#[tokio::test]
async fn a_member_catches_up_after_a_reconnect_and_joins_again_after_a_lost_session() {
    let cluster = Cluster::ready("slots-outage", 1).await;
    let (client, service) = (cluster.client().namespace("app/"), Service::default());
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let cut_off = Client::connect(&proxy.endpoints).unwrap().namespace("app/");
    let a = service.start(shards(&cut_off, 6), "a");
    let b = service.start(shards(&client, 6), "b");
    service.settled(&client, 2).await;
    let owned = async |total: u32, stepping_down: u32| {
        let info = client.all_slots().await.ok()?.pop()?;
        assert_eq!(info.name, "shards");
        (info.owned == total && info.stepping_down == stepping_down).then_some(())
    };

    proxy.set(Link::Down);
    b.stop().await;
    eventually("grants", || owned(6, 0)).await;
    proxy.set(Link::Up);
    assert_eq!(service.settled(&client, 1).await.1, ["a"; 3]);
    proxy.set(Link::Down);
    let c = service.start(shards(&client, 6), "c");
    eventually("requests to step down", || owned(6, 3)).await;
    proxy.set(Link::Up);
    assert_eq!(service.settled(&client, 2).await.1, ["c"; 3]);

    // Dropping the call leaves too.
    c.served.abort();
    let lost = service.settled(&client, 1).await.0[0].session_id;
    client.leases().revoke(lost).await.unwrap();
    assert_ne!(service.settled(&client, 1).await.0[0].session_id, lost);
    let owner = shards(&client, 6).owner(5).await.unwrap().unwrap();
    assert_eq!(owner.value, "a");
    a.stop().await;
    eventually("no members", || async {
        client.all_slots().await.ok()?.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_keeps_its_lost_session_until_that_could_expire() {
    let cluster = Cluster::ready("slots-lost", 1).await;
    let proxy = Proxy::start(cluster.endpoints().remove(0)).await;
    let cut_off = Client::connect(&proxy.endpoints).unwrap();
    let ttl = MEDIUM;
    let slots = shards(&cut_off, 1).session_options(SessionOptions { ttl, ..options() });
    let (sender, mut calls) = mpsc::unbounded_channel();
    let work = move |slot: Slot| {
        sender.send(slot).unwrap();
        pending::<Result<(), Infallible>>()
    };
    let _served = tokio::spawn(async move { slots.serve("a", work).await });
    let slot = soon(calls.recv()).await.unwrap();

    // The renewals still arrive, so this ends the session only for the client.
    proxy.set(Link::Mute);
    soon(slot.lost()).await;
    let lost = Instant::now();
    proxy.set(Link::Up);
    let next = soon(calls.recv()).await.unwrap();
    // A lower bound, which no load can break.
    assert!(lost.elapsed() > ttl.mul_f64(0.15) && next.term() > slot.term());
}

#[tokio::test]
async fn work_that_fails_or_loses_its_slot_starts_again_once_it_has_ended() {
    let cluster = Cluster::ready("slots-work", 1).await;
    let client = cluster.client();
    let (sender, mut calls) = mpsc::unbounded_channel();
    let work = move |slot: Slot| {
        let (end, ended) = oneshot::channel();
        sender.send((slot, end)).unwrap();
        async { ended.await.expect("the test makes the work panic") }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let slots = shards(&client, 1).grace(Duration::MAX);
    let stopped = async { stopped.await.unwrap() };
    let served = tokio::spawn(async move { slots.serve_until("a", stopped, work).await });
    let (first, end) = soon(calls.recv()).await.unwrap();
    end.send(Err("broken")).unwrap();
    let (second, end) = soon(calls.recv()).await.unwrap();
    drop(end);
    let (third, end) = soon(calls.recv()).await.unwrap();
    assert!(first.term() < second.term() && second.term() < third.term());

    client
        .force_release("shards/0", "stuck", None)
        .await
        .unwrap();
    soon(third.lost()).await;
    assert_eq!(client.leader("shards/0").await.unwrap(), None);
    assert!(calls.is_empty());
    end.send(Ok(())).unwrap();
    let (fourth, end) = soon(calls.recv()).await.unwrap();
    assert!(fourth.term() > third.term());

    stop.send(()).unwrap();
    soon(fourth.stepping_down()).await;
    let guarded = client.kv().guarded(fourth.name(), fourth.term());
    guarded.put(Put::new("last", "write")).await.unwrap();
    assert!(!served.is_finished());
    end.send(Ok(())).unwrap();
    soon(served).await.unwrap().unwrap();
    assert_eq!(client.leader("shards/0").await.unwrap(), None);
}

#[tokio::test]
async fn bad_arguments_end_serving_and_leave_no_session() {
    let cluster = Cluster::ready("slots-bad", 1).await;
    let (client, service) = (cluster.client(), Service::default());
    let _a = service.start(shards(&client, 2), "a");
    service.settled(&client, 1).await;
    for (name, count, expected) in [
        ("shards", 3, "INVALID_COUNT"),
        ("other", 0, "INVALID_COUNT"),
        ("", 1, "INVALID_NAME"),
    ] {
        let slots = client.slots(name, count);
        let served = slots.serve("b", |_| pending::<Result<(), Infallible>>());
        assert_eq!(reason(soon(served).await), expected);
    }
    assert_eq!(
        reason(shards(&client, 2).owner(2).await),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        reason(shards(&client, 2).transfer(2).await),
        "INVALID_ARGUMENT"
    );
    eventually("closed sessions", || async {
        (client.sessions().await.ok()?.len() == 1).then_some(())
    })
    .await;
}
