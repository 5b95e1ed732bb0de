//! Intentional differences from etcd. `docs/reference/etcd.md` describes them for users.

use conclave_proto::etcd::etcdserverpb::{RangeRequest, TxnRequest, request_op::Request};

use crate::{
    side::Side,
    step::{Step, with_nested},
};

/// An intentional difference and its reason.
pub struct KnownDifference {
    pub name: &'static str,
    pub reason: &'static str,
    pub seen: Detection,
}

/// How a difference is recognized.
pub enum Detection {
    /// By comparing etcd's response with ours, which must differ in nothing else. If there is no
    /// request, the two strings are watch events.
    InResponses(After, fn(Option<&Step>, &str, &str) -> bool),
    /// By prediction, because its effects are arbitrary. The case ends before any step that may
    /// trigger it on etcd, given the preceding steps.
    Predicted(fn(&Side, &[Step], &Step) -> bool),
}

/// Whether the two servers still have the same state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum After {
    InSync,
    Diverged,
}

/// Returns the differences that must occur with this etcd version, and those that may. A required
/// difference that no longer occurs fails the test and should be removed.
pub fn for_version(version: &str) -> [&'static [KnownDifference]; 2] {
    match version {
        "3.4." => [KNOWN, &[]],
        "3.7." => [SINCE_3_7, KNOWN],
        _ => [&[], KNOWN],
    }
}

/// Differences from etcd 3.4. Newer versions are closer to Conclave.
const KNOWN: &[KnownDifference] = &[
    KnownDifference {
        name: "an undefined sort order",
        reason: "3.4 and 3.5.1 take it for none; newer ones refuse it, and an undefined target, \
                 which kills 3.4",
        seen: Detection::InResponses(After::Diverged, |step, _, ours| {
            format!("{step:?}").contains("sort_order: 7")
                && ours == "InvalidArgument: etcdserver: invalid sort option"
        }),
    },
    KnownDifference {
        name: "names of locks and elections",
        reason: "ours have 1 to 1,024 bytes of UTF-8; etcd takes any, and none",
        seen: Detection::InResponses(After::Diverged, |_, _, ours| {
            ours.contains("etcdserver: a name has 1 to 1024 bytes of UTF-8")
        }),
    },
    KnownDifference {
        name: "a lease with a lock and a campaign of one name",
        reason: "there is one key for both",
        seen: Detection::InResponses(After::Diverged, |_, _, ours| {
            ours.contains("the lease contends for a lock and an election of one name")
        }),
    },
    KnownDifference {
        name: "keys of the service in counts",
        reason: "what a waiting call needs lies under `_conclave/`, and is counted",
        seen: Detection::Predicted(counts_service_keys),
    },
    KnownDifference {
        name: "a contender whose key is deleted",
        reason: "etcd tells it that it is elected, or has the lock, if all in front of it goes \
                 with it",
        seen: Detection::InResponses(After::Diverged, |_, theirs, ours| {
            let (theirs, ours) = (theirs.split_once("and call"), ours.split_once("and call"));
            let granted =
                |call: &str| ["CampaignResponse", "LockResponse"].map(|r| call.contains(r));
            theirs.is_some_and(|(_, theirs)| granted(theirs).contains(&true))
                && ours.is_some_and(|(_, ours)| ours.contains("mutex: session is expired"))
        }),
    },
    KnownDifference {
        name: "the header of a campaign",
        reason: "ours is of when it was won, or its value proclaimed; etcd's of when it began",
        seen: Detection::InResponses(After::InSync, |_, theirs, ours| {
            theirs.contains("CampaignResponse")
                && without_all(ours, "revision") == without_all(theirs, "revision")
        }),
    },
    KnownDifference {
        name: "a call again for what one has waited for",
        reason: "ours notes whose call is the newest, or that it was told that it holds, which \
                 takes a revision: so that an earlier call that is dropped leaves it the key",
        seen: Detection::Predicted(waited_before),
    },
    KnownDifference {
        name: "a put undone by its own transaction",
        reason: "watches are told what the revision left; etcd tells the put and the delete",
        seen: Detection::Predicted(may_undo_what_is_watched),
    },
    KnownDifference {
        name: "a watch of one key from below the compacted revision",
        reason: "it is served if that key has not changed since; etcd cancels it",
        seen: Detection::Predicted(may_have_missed_nothing),
    },
    KnownDifference {
        name: "the revision of a hash",
        reason: "HashKV tells it since 3.6",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::HashKv { .. })) && without(ours, "hash_revision") == theirs
        }),
    },
    KnownDifference {
        name: "a hash at the compacted revision",
        reason: "3.4 refuses it, newer ones answer",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::HashKv { .. }))
                && theirs.ends_with("mvcc: required revision has been compacted")
                && ours.starts_with("HashKvResponse")
        }),
    },
    KnownDifference {
        name: "a hash at a negative revision",
        reason: "etcd answers with the hash of nothing",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::HashKv { revision }) if *revision < 0)
                && theirs.starts_with("HashKvResponse")
                && ours.ends_with("mvcc: required revision has been compacted")
        }),
    },
    KnownDifference {
        name: "a header of alarms",
        reason: "it has one since 3.5",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::Alarms))
                && theirs.starts_with("AlarmResponse")
                && ours.starts_with("AlarmResponse { header: Some(")
        }),
    },
    KnownDifference {
        name: "AuthStatus",
        reason: "since 3.5",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::AuthStatus))
                && theirs.starts_with("Unimplemented")
                && ours.starts_with("AuthStatusResponse")
        }),
    },
    KnownDifference {
        name: "versions and sizes in Status",
        reason: "ours are 3.7.0, with fields that 3.4 has not",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::Status))
                && theirs.starts_with("StatusResponse")
                && ours.starts_with("StatusResponse")
                && ours.contains("version: \"3.7.0\"")
        }),
    },
    KnownDifference {
        name: "a watch from below zero",
        reason: "3.4 creates it and cancels it then; newer ones refuse it at once",
        seen: Detection::InResponses(After::Diverged, |step, theirs, ours| {
            let below = |step: &Step| matches!(step, Step::Watch { create, .. } if create.start_revision < 0);
            step.is_some_and(below)
                && theirs.contains("created: true")
                && ours.contains("watch_id: -1, created: true, canceled: true")
        }),
    },
];

/// Differences from etcd 3.7 only, where Conclave behaves like earlier versions.
const SINCE_3_7: &[KnownDifference] = &[
    KnownDifference {
        name: "the lease of a key without its value",
        reason: "3.7 leaves it out: it reads such keys from its index, which has no leases",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            format!("{step:?}").contains("keys_only: true")
                && without_all(ours, "lease") == without_all(theirs, "lease")
        }),
    },
    KnownDifference {
        name: "which error of a transaction is told",
        reason: "of several, 3.7 tells that of the first operation; ours begins with those of puts",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::Txn(_)))
                && [theirs, ours].into_iter().all(is_rejected_by_state)
        }),
    },
    KnownDifference {
        name: "a hash that is remembered",
        reason: "3.7 keeps the hashes of its last compactions, and answers with them",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::HashKv { revision }) if *revision > 0)
                && theirs.starts_with("HashKvResponse")
                && (ours.ends_with("mvcc: required revision has been compacted")
                    || without(ours, "compact_revision") == without(theirs, "compact_revision"))
        }),
    },
    KnownDifference {
        name: "progress behind a compaction",
        reason: "3.7 tells no progress on a stream with a watch that is behind or compacted away",
        seen: Detection::InResponses(After::Diverged, |step, theirs, ours| {
            matches!(step, Some(Step::Progress { .. }))
                && theirs == "no answer"
                && ours.contains("watch_id: -1, cancel_reason: \"\"")
        }),
    },
];

/// Returns whether a transaction was rejected because of the state of keys, leases or revisions.
fn is_rejected_by_state(reply: &str) -> bool {
    [
        "etcdserver: requested lease not found",
        "etcdserver: key not found",
        "etcdserver: mvcc: required revision has been compacted",
        "etcdserver: mvcc: required revision is a future revision",
    ]
    .iter()
    .any(|error| reply.ends_with(error))
}

/// Matches a lock or campaign whose lease has already waited for the same name. A campaign reuses
/// the key of a lock with its name, and etcd writes that key only if the value changes.
fn waited_before(side: &Side, _: &[Step], step: &Step) -> bool {
    let waited = |name, lease, is_lock| side.contending.has_waited(name, lease, is_lock);
    match step {
        Step::Lock { name, lease } => waited(name, *lease, true),
        Step::Campaign { name, lease, value } => {
            waited(name, *lease, false) || value.is_empty() && waited(name, *lease, true)
        }
        _ => false,
    }
}

/// Matches a range that covers Conclave's internal keys while some may exist.
fn counts_service_keys(side: &Side, _: &[Step], step: &Step) -> bool {
    let in_it = |range: &RangeRequest| {
        let service = b"_conclave/".as_slice();
        let end = range.range_end.as_ref();
        range.key.as_ref() < service && (end == b"\0" || end > service)
    };
    matches!(step, Step::Range(range) if side.contending.has_any() && in_it(range))
}

/// Matches a watched transaction that may delete its own put, or a watch that may replay one.
fn may_undo_what_is_watched(side: &Side, before: &[Step], step: &Step) -> bool {
    let may_undo = |step: &Step| matches!(step, Step::Txn(txn) if may_undo(txn));
    match step {
        Step::Txn(_) => side.streams.iter().any(Option::is_some) && may_undo(step),
        Step::Watch { create, .. } => create.start_revision != 0 && before.iter().any(may_undo),
        _ => false,
    }
}

/// Matches a single-key watch from a revision that may have been compacted.
fn may_have_missed_nothing(_: &Side, before: &[Step], step: &Step) -> bool {
    let Step::Watch { create, .. } = step else {
        return false;
    };
    let overtaken =
        |step: &Step| matches!(step, Step::Compact(to) if to.revision > create.start_revision);
    create.range_end.is_empty() && create.start_revision > 0 && before.iter().any(overtaken)
}

/// Returns whether a transaction may delete a key that it put. Such a transaction is rejected
/// unless the delete range is open-ended.
fn may_undo(txn: &TxnRequest) -> bool {
    let (mut put, mut deleted_from) = (Vec::new(), Vec::new());
    for txn in with_nested(txn) {
        let ops = txn.success.iter().chain(&txn.failure);
        for request in ops.filter_map(|op| op.request.as_ref()) {
            match request {
                Request::RequestPut(request) => put.push(&request.key),
                Request::RequestDeleteRange(delete) if delete.range_end.as_ref() == b"\0" => {
                    deleted_from.push(&delete.key);
                }
                _ => {}
            }
        }
    }
    put.iter().max() >= deleted_from.iter().min() && !deleted_from.is_empty()
}

/// Removes all numeric fields named `field` from debug output.
fn without_all(text: &str, field: &str) -> String {
    let less = without(text, field);
    if less == text {
        less
    } else {
        without_all(&less, field)
    }
}

/// Removes the first numeric field named `field` from debug output.
fn without(text: &str, field: &str) -> String {
    let start = format!(", {field}: ");
    match text.split_once(&start) {
        Some((before, after)) => {
            let rest = after.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
            format!("{before}{rest}")
        }
        None => text.to_owned(),
    }
}
