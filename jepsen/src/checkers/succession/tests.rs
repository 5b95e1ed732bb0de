use super::*;

const TTL_MS: u64 = 100;

fn writes(session: i64, token: u64) -> Change {
    let key = Key {
        token,
        is_delay: false,
    };
    Change {
        keys: [((0, session), Some(key))].into(),
        ..Change::default()
    }
}

/// The first token of each session is its ID.
fn campaigns(session: i64, priority: u32) -> Change {
    let campaign = Campaign {
        has_request_id: true,
        priority,
        preempt_after_ms: Some(50),
        wait_ms: None,
        ttl_ms: TTL_MS,
    };
    Change {
        campaign: Some(campaign),
        ..writes(session, session.cast_unsigned())
    }
}

fn transfers(successor: i64) -> Change {
    Change {
        transfers: vec![(successor, 10)],
        ..asks()
    }
}

fn asks() -> Change {
    Change {
        asked: vec![1],
        ..Change::default()
    }
}

fn forces_out() -> Change {
    let mut change = writes(1, 1);
    change
        .keys
        .values_mut()
        .flatten()
        .for_each(|key| key.is_delay = true);
    change
}

/// Deletes the key of the first leader, and tells the winner.
fn elects(began: u64, token: u64) -> Change {
    Change {
        keys: [((0, 1), None)].into(),
        resolved: vec![(began, Some(token))],
        ..Change::default()
    }
}

/// Session 1 leads, and session 2 waits. Then come these entries, each with its time.
fn found<const N: usize>(entries: [(u64, Vec<Change>); N]) -> Option<&'static str> {
    let leads = Change {
        resolved: vec![(1, Some(1))],
        ..campaigns(1, 0)
    };
    let mut checker = Succession::default();
    let mut entries = [(0, vec![leads, campaigns(2, 0)])]
        .into_iter()
        .chain(entries);
    let verdict = entries.try_for_each(|(ms, it)| checker.entry(ms, &(0..).zip(it).collect()));
    verdict.err().map(|it| it.checker)
}

#[test]
fn finds_a_better_candidate_that_stays_behind() {
    assert_eq!(found([(1, vec![campaigns(3, 1), writes(2, 4)])]), None);
    assert_eq!(found([(1, vec![campaigns(3, 1)])]), Some(BEST));
    assert_eq!(
        found([(1, vec![campaigns(3, 0), transfers(3)])]),
        Some(BEST)
    );
}

#[test]
fn finds_moves_without_a_reason_and_around_an_etcd_candidate() {
    assert_eq!(
        found([(1, vec![campaigns(3, 0), writes(2, 4)])]),
        Some(MOVES)
    );
    for session in [2, 3] {
        let changes = vec![writes(3, 3), campaigns(4, 1), writes(session, 5)];
        assert_eq!(found([(1, changes)]), Some(MOVES));
    }
    let for_a_transfer = vec![campaigns(3, 0), writes(4, 4), transfers(3), writes(2, 6)];
    assert_eq!(found([(1, for_a_transfer)]), None);
}

#[test]
fn finds_a_deadline_or_a_lock_delay_that_ends_early_or_late() {
    let run = |forced_ms, elected_ms| {
        found([
            (0, vec![transfers(2)]),
            (forced_ms, vec![forces_out()]),
            (elected_ms, vec![elects(2, 2)]),
        ])
    };
    assert_eq!(run(11, 12 + TTL_MS), None);
    assert_eq!(run(9, 12 + TTL_MS), Some(EARLY));
    assert_eq!(run(11, 10 + TTL_MS), Some(EARLY));
    assert_eq!(found([(0, vec![transfers(2)]), (11, vec![])]), Some(TIMERS));
}

#[test]
fn finds_a_preemption_that_is_early_or_missing() {
    let overtakes = || (0, vec![campaigns(3, 1), writes(2, 4)]);
    assert_eq!(found([overtakes(), (51, vec![asks()])]), None);
    assert_eq!(found([overtakes(), (49, vec![asks()])]), Some(EARLY));
    assert_eq!(found([(51, vec![asks()])]), Some(EARLY));
    let idle = |ms| (ms, vec![]);
    assert_eq!(found([overtakes(), idle(51), idle(52)]), Some(TIMERS));
}

#[test]
fn finds_a_wrong_response_and_a_term_that_does_not_grow() {
    let resigns = |change| Change {
        resigned: vec![1],
        ..change
    };
    assert_eq!(found([(1, vec![resigns(elects(2, 2))])]), None);
    assert_eq!(found([(1, vec![resigns(elects(2, 3))])]), Some(TOLD));
    let mut checker = Succession::default();
    checker.terms.insert(5, 9);
    let verdict = checker.entry(0, &[(0, writes(1, 4))].into());
    assert_eq!(verdict.unwrap_err().checker, TERMS);
}
