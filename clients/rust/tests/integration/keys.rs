//! Tests keys, watches and leases against fake servers with injected faults.

use std::{collections::BTreeMap, time::Duration};

use conclave_client::{Client, Error, Event, Get, KeyRange, LossReason, Put, Status, Watch};
use conclave_testkit::{Link, Proxy};
use tokio::time::timeout;

use crate::fake_etcd::{Fault, Servers};

/// A timeout that only a hang exceeds.
const LONG: Duration = Duration::from_secs(20);

fn client(servers: &Servers) -> Client {
    Client::connect(&servers.addresses).unwrap()
}

#[tokio::test]
async fn a_write_is_retried_only_if_it_was_certainly_not_applied() {
    let servers = Servers::start(2).await;
    let kv = client(&servers).kv();
    servers.inject(&[Fault::NoLeader, Fault::NoLeader, Fault::NoLeader]);
    let written = kv.put(Put::new("a", "1")).await.unwrap();
    assert_eq!((written.revision, servers.state().history.len()), (2, 1));
    servers.inject(&[Fault::NoLeader, Fault::Unknown]);
    let error = kv.put(Put::new("a", "2")).await.unwrap_err();
    assert!(error.may_have_applied() && error.is_retryable(), "{error}");
    assert_eq!(servers.state().history.len(), 2);
}

#[tokio::test]
async fn a_read_is_retried_after_an_unknown_outcome() {
    let servers = Servers::start(2).await;
    let kv = client(&servers).kv();
    servers.inject(&[Fault::Unknown, Fault::Unknown]);
    kv.get("a").await.unwrap();
    servers.compact(5);
    let old = kv.get(Get::new("a").at_revision(3)).await;
    assert!(matches!(old, Err(Error::Compacted { .. })));
}

#[tokio::test]
async fn a_write_succeeds_while_servers_stop_one_after_the_other() {
    let servers = Servers::start(2).await;
    let kv = client(&servers).kv();
    servers.inject(&[Fault::Stopping, Fault::Stopping]);
    kv.put(Put::new("a", "1")).await.unwrap();
    assert_eq!(servers.state().history.len(), 1);
}

#[tokio::test]
async fn a_read_goes_to_another_server_when_one_hangs() {
    let servers = Servers::start(2).await;
    servers.hang(0);
    for read in [Get::new("a"), Get::new(KeyRange::prefix("a"))] {
        // A new client starts with the hung server.
        let kv = client(&servers).kv();
        timeout(LONG, kv.get(read)).await.unwrap().unwrap();
    }
    let leases = client(&servers).leases();
    let renewed = timeout(LONG, leases.renew(1)).await.unwrap();
    assert!(matches!(renewed, Err(Error::LeaseNotFound)));
}

#[tokio::test]
async fn many_unread_watch_messages_do_not_break_the_connection() {
    const WATCHES: usize = 100;
    let servers = Servers::start(1).await;
    let client = client(&servers);
    let mut unread = Vec::new();
    for _ in 0..WATCHES {
        unread.push(client.watch(Watch::new("k")).await.unwrap());
    }
    for change in 1..=150 {
        servers.change(1);
        servers
            .until(|state| state.reported == change * WATCHES)
            .await;
    }
    client.kv().get("a").await.unwrap();
    for mut watching in unread {
        let events = timeout(LONG, watching.next()).await.unwrap().unwrap();
        assert_eq!(places(&events), [(2, 0)]);
    }
    assert_eq!(servers.state().watches, BTreeMap::from([(0, WATCHES)]));
}

#[tokio::test]
async fn unread_watches_do_not_block_other_calls() {
    let servers = Servers::start(1).await;
    let client = client(&servers);
    let mut unread = Vec::new();
    for _ in 0..10 {
        unread.push(client.watch(Watch::new("k")).await.unwrap());
    }
    // 2 MiB for each watch.
    for _ in 0..32 {
        let key = vec![b'k'; 64 << 10];
        client.kv().put(Put::new(key, "")).await.unwrap();
    }
    client.kv().get("a").await.unwrap();
    for mut watching in unread {
        let events = timeout(LONG, watching.next()).await.unwrap().unwrap();
        assert_eq!(events[0].kv.mod_revision, 2);
    }
}

#[tokio::test]
async fn a_read_without_a_response_fails_as_unreachable() {
    let servers = Servers::start(1).await;
    servers.hang(0);
    let kv = client(&servers).kv();
    let error = timeout(LONG, kv.get("a")).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(&servers.addresses[0]), "{error}");
}

#[tokio::test]
async fn a_watch_switches_away_from_a_silent_server() {
    let servers = Servers::start(2).await;
    // The server is silent before the watch has started...
    servers.mute(&[0]);
    let client = client(&servers);
    let watching = timeout(LONG, client.watch(Watch::new("k"))).await;
    let mut watching = watching.unwrap().unwrap();
    servers.change(1);
    let events = timeout(LONG, watching.next()).await.unwrap().unwrap();
    assert_eq!(places(&events), [(2, 0)]);
    // ...or falls silent later, while the watch is idle.
    servers.mute(&[1]);
    let (reported, ()) = tokio::join!(timeout(LONG, watching.next()), async {
        servers.until(|state| state.watches[&0] == 2).await;
        servers.change(1);
    });
    assert_eq!(places(&reported.unwrap().unwrap()), [(3, 0)]);
}

#[tokio::test]
async fn a_watch_without_events_stays_on_its_server() {
    let (talkative, terse) = (Servers::start(2).await, Servers::start(2).await);
    terse.state().withholds_progress = true;
    let (talkative_client, terse_client) = (client(&talkative), client(&terse));
    let begun = tokio::join!(
        talkative_client.watch(Watch::new("k")),
        terse_client.watch(Watch::new("k")),
        terse_client.watch(Watch::new("k").from_revision(9)),
    );
    let (mut one, mut two, mut three) = (begun.0.unwrap(), begun.1.unwrap(), begun.2.unwrap());
    // Longer than any of the client's silence timeouts.
    let long = Duration::from_secs(14);
    let nothing = tokio::join!(
        timeout(long, one.next()),
        timeout(long, two.next()),
        timeout(long, three.next()),
    );
    assert!(nothing.0.is_err() && nothing.1.is_err() && nothing.2.is_err());
    assert_eq!(talkative.state().watches, BTreeMap::from([(0, 1)]));
    assert_eq!(terse.state().watches, BTreeMap::from([(0, 2)]));
}

#[tokio::test]
async fn an_idle_watch_switches_away_from_a_hanging_server() {
    let servers = Servers::start(2).await;
    servers.state().withholds_progress = true;
    let mut watching = client(&servers).watch(Watch::new("k")).await.unwrap();
    servers.hang(0);
    servers.mute(&[0]);
    let (reported, ()) = tokio::join!(timeout(LONG, watching.next()), async {
        servers.until(|state| state.watches.contains_key(&1)).await;
        servers.change(1);
    });
    assert_eq!(places(&reported.unwrap().unwrap()), [(2, 0)]);
}

#[tokio::test]
async fn a_slow_range_read_succeeds_while_the_server_is_responsive() {
    let servers = Servers::start(1).await;
    servers.state().range_delay = Duration::from_secs(7);
    let kv = client(&servers).kv();
    let read = kv.get(KeyRange::prefix("a"));
    timeout(LONG, read).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_slow_response_does_not_time_out_while_data_keeps_arriving() {
    let servers = Servers::start(1).await;
    servers.state().value = vec![b'.'; 700 << 10];
    let read = async |read: Get| {
        // This takes 7 s, which exceeds the client's silence timeout.
        let proxy = Proxy::start(servers.addresses[0].clone()).await;
        proxy.set(Link::Slow(100 << 10));
        let found = Client::connect(&proxy.endpoints)
            .unwrap()
            .kv()
            .get(read)
            .await;
        assert_eq!(found.unwrap().kvs[0].value.len(), 700 << 10);
    };
    let reads = async { tokio::join!(read(Get::new("a")), read(KeyRange::prefix("a").into())) };
    timeout(LONG, reads).await.unwrap();
}

#[tokio::test]
async fn a_retried_compaction_or_revoke_succeeds_if_the_first_attempt_was_applied() {
    let servers = Servers::start(2).await;
    let client = client(&servers);
    let (kv, leases) = (client.kv(), client.leases());
    servers.inject(&[Fault::Unknown]);
    kv.compact(3, false).await.unwrap();
    let again = kv.compact(3, false).await;
    assert!(matches!(again, Err(Error::Compacted { .. })), "{again:?}");
    let (id, _) = leases.grant(Duration::from_secs(60), 0).await.unwrap();
    servers.inject(&[Fault::Unknown]);
    leases.revoke(id).await.unwrap();
    let again = leases.revoke(id).await;
    assert!(matches!(again, Err(Error::LeaseNotFound)), "{again:?}");
}

#[tokio::test]
async fn the_ttl_of_a_lease_counts_from_the_attempt_that_granted_it() {
    let servers = Servers::start(1).await;
    servers.state().may_grant = false;
    let client = client(&servers);
    let granting = client.lease(Duration::from_secs(1));
    let (granted, ()) = tokio::join!(granting, async {
        // Longer than the lease's TTL.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        servers.state().may_grant = true;
    });
    assert_eq!(granted.unwrap().status(), Status::Active);
}

/// Returns the revision and key index of each event.
fn places(events: &[Event]) -> Vec<(i64, u8)> {
    let place = |event: &Event| (event.kv.mod_revision, event.kv.key[1]);
    events.iter().map(place).collect()
}

#[tokio::test]
async fn a_watch_over_broken_streams_neither_loses_nor_duplicates_events() {
    for breaks_after in 3..12 {
        let servers = Servers::start(3).await;
        servers.change(1);
        servers.state().breaks_after = breaks_after;
        let mut watching = client(&servers).watch(Watch::new("k")).await.unwrap();
        let begin = watching.revision();
        assert_eq!(begin, 2);
        let sizes = [1, 2, 1, 1, 1, 2, 1, 2, 1, 1];
        // All fragments of a two-revision batch must fit on one stream.
        if breaks_after < 5 {
            sizes.iter().for_each(|_| servers.change(1));
        } else {
            sizes.iter().for_each(|size| servers.change(*size));
        }
        let history = servers.state().history.clone();
        let expected: Vec<Event> = history
            .into_iter()
            .filter(|(at, _)| *at > begin)
            .flat_map(|(_, events)| events)
            .map(Event::from)
            .collect();
        let mut reported: Vec<Event> = Vec::new();
        while reported.len() < expected.len() {
            let events = timeout(LONG, watching.next()).await.unwrap().unwrap();
            let (first, last) = (&events[0], &events[events.len() - 1]);
            reported.extend_from_slice(&events);
            // All events of a revision arrive together.
            let size = |event: &Event| {
                let same = |other: &&Event| other.kv.mod_revision == event.kv.mod_revision;
                (
                    events.iter().filter(same).count(),
                    expected.iter().filter(same).count(),
                )
            };
            for event in [first, last] {
                let (here, all) = size(event);
                assert_eq!(here, all, "{event:?}");
            }
        }
        assert_eq!(places(&reported), places(&expected));
        assert_eq!(watching.revision(), servers.state().revision);
        assert!(
            servers.state().watches.len() > 1,
            "another server was asked"
        );
    }
}

#[tokio::test]
async fn a_watch_from_a_compacted_revision_reports_the_first_available_one() {
    let servers = Servers::start(1).await;
    (0..9).for_each(|_| servers.change(1));
    servers.compact(7);
    let watch = Watch::new("k").from_revision(3);
    let mut watching = client(&servers).watch(watch).await.unwrap();
    for _ in 0..2 {
        let error = watching.next().await.unwrap_err();
        assert!(
            matches!(error, Error::Compacted { compacted: 7 }),
            "{error}"
        );
        assert!(error.to_string().contains("before revision 7"), "{error}");
    }
}

#[tokio::test]
async fn a_watch_fails_if_no_server_starts_it() {
    let servers = Servers::start(1).await;
    servers.hang(0);
    let client = client(&servers);
    let watch = client.watch(Watch::new("k"));
    let error = timeout(LONG, async { watch.await.unwrap_err() })
        .await
        .unwrap();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn a_lease_is_renewed_until_its_handle_is_dropped_and_then_revoked() {
    let servers = Servers::start(2).await;
    let lease = client(&servers)
        .lease(Duration::from_secs(1))
        .await
        .unwrap();
    let id = lease.id();
    servers.until(|state| state.leases[&id].1 >= 2).await;
    assert_eq!(lease.status(), Status::Active);
    // The other server takes over.
    servers.hang(0);
    let renewed = servers.state().leases[&id].1;
    servers
        .until(|state| state.leases[&id].1 >= renewed + 4)
        .await;
    assert_eq!(lease.status(), Status::Active);
    drop(lease);
    servers.until(|state| state.leases.is_empty()).await;
}

#[tokio::test]
async fn a_lease_that_cannot_be_renewed_is_reported_as_lost() {
    let servers = Servers::start(1).await;
    let lease = client(&servers)
        .lease(Duration::from_secs(1))
        .await
        .unwrap();
    let mut changes = lease.changes();
    servers.hang(0);
    timeout(LONG, changes.changed()).await.unwrap().unwrap();
    assert!(matches!(
        *changes.borrow_and_update(),
        Status::Suspect { .. }
    ));
    let reason = timeout(LONG, lease.lost()).await.unwrap();
    assert_eq!(reason, LossReason::SessionExpired);
    assert_eq!(lease.remaining(), Duration::ZERO);
}

#[tokio::test]
async fn a_lease_revoked_on_the_server_is_reported_as_lost() {
    let servers = Servers::start(1).await;
    let client = client(&servers);
    let granted = client
        .leases()
        .grant(Duration::from_secs(1), 0)
        .await
        .unwrap();
    let lease = client.leases().keep(granted.0).await.unwrap();
    client.leases().revoke(lease.id()).await.unwrap();
    assert_eq!(
        timeout(LONG, lease.lost()).await.unwrap(),
        LossReason::LeaseGone
    );
    assert!(matches!(lease.revoke().await, Err(Error::SessionLost(_))));
    let gone = client.leases().keep(granted.0).await;
    assert!(matches!(gone, Err(Error::LeaseNotFound)));
}

#[tokio::test]
async fn a_lease_that_the_client_did_not_create_survives_its_handle() {
    let servers = Servers::start(1).await;
    let client = client(&servers);
    let (id, _) = client
        .leases()
        .grant(Duration::from_secs(60), 0)
        .await
        .unwrap();
    drop(client.leases().keep(id).await.unwrap());
    let other = client.lease(Duration::from_secs(60)).await.unwrap();
    let other_id = other.id();
    other.leave();
    drop(client.lease(Duration::from_secs(60)).await.unwrap());
    servers.until(|state| state.leases.len() == 2).await;
    let left: Vec<i64> = servers.state().leases.keys().copied().collect();
    assert_eq!(left, [id, other_id]);
}
