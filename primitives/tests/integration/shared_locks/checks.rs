//! Compares all queries and the stored state with the model.

use std::collections::BTreeSet;

use conclave_core::{keyspace::KeyRange, state::State};
use conclave_primitives::{
    Coordinator,
    contention::{Contender, Grant, Query, QueryResult, Standing},
};

use super::{
    LOCKS,
    model::{Key, Model},
};
use crate::harness::ask;

pub(super) fn all(state: &State<Coordinator>, model: &Model) {
    for lock in LOCKS {
        listing(state, model, lock);
    }
    grants(state, model);
    nothing_leaks(state, model);
    deadlocks(state, model);
}

fn listing(state: &State<Coordinator>, model: &Model, lock: &str) {
    let query = Query::Locks {
        name: Some(lock.to_owned()),
        after: String::new(),
        limit: 0,
    };
    let QueryResult::Locks { locks, .. } = ask(state, query) else {
        panic!("not a list of locks");
    };
    let listed = locks.iter().flat_map(|it| {
        let holders = std::iter::once(&it.holder).chain(&it.other_holders);
        holders.chain(&it.waiters)
    });
    let listed: Vec<&Contender> = listed.collect();
    assert_eq!(listed.len(), model.queue(lock).count(), "{listed:?}");
    let mut place = 0;
    for (it, key) in listed.into_iter().zip(model.queue(lock)) {
        place += usize::from(!model.is_admitted(key));
        let holds = key
            .native()
            .or_else(|| key.delay())
            .map_or(1, |it| it.holds.len());
        let delay_until = key.delay().and_then(|it| it.delay_until);
        assert_eq!(
            (&it.key, it.token, it.place, it.mode, it.standing, it.holds),
            (
                &key.who.key(),
                key.token,
                place,
                key.mode,
                model.standing(key),
                holds
            )
        );
        assert_eq!(it.delay_left_ms, delay_until.map(|end| end - model.now));
        let (name, token) = (lock.to_owned(), key.token);
        let is_held = model.held_as(lock, token).is_some();
        assert_eq!(
            ask(state, Query::Check { name, token }),
            QueryResult::Checked(is_held)
        );
    }
}

/// A session learns of each request once, and not of a lost one.
fn grants(state: &State<Coordinator>, model: &Model) {
    let mut listed = BTreeSet::new();
    for (session, _) in state.sessions().iter() {
        let QueryResult::Grants {
            grants, waiting, ..
        } = ask(state, Query::GrantsOf(session))
        else {
            panic!("not a list of grants");
        };
        let shown = |it: Grant, holds| (session, it.key, it.other_locks, holds);
        listed.extend(grants.into_iter().map(|it| shown(it.grant, true)));
        listed.extend(waiting.into_iter().map(|it| shown(it.contends, false)));
    }
    let expected = model.keys.iter().filter_map(|key| {
        let standing = model.standing(key);
        let others = key.set.iter().skip(1).map(|it| it.lock.to_owned());
        let holds = standing == Standing::Holds;
        let shown = (key.lease?, key.who.key(), others.collect(), holds);
        (key.is_first() && standing != Standing::Lost).then_some(shown)
    });
    assert_eq!(listed, expected.collect());
}

fn nothing_leaks(state: &State<Coordinator>, model: &Model) {
    let companions = model
        .keys
        .iter()
        .filter(|key| key.companion.is_some() || key.is_joined);
    assert_eq!(
        state.keyspace().len(),
        model.keys.len() + companions.count()
    );
    let members = model.keys.iter().filter(|key| !key.set.is_empty());
    let record_of = |key: &Key| [b"lock-set/", &key.token.to_be_bytes()[..]].concat();
    let all = KeyRange::prefix(b"");
    let stored = state.records().range(&all).map(|it| it.key.to_vec());
    assert_eq!(
        stored.collect::<BTreeSet<_>>(),
        members.map(record_of).collect()
    );
    assert!(
        state
            .records()
            .range(&all)
            .all(conclave_primitives::is_well_formed)
    );
}

/// A cycle is reported exactly if a party is stuck, and has only parties that are.
fn deadlocks(state: &State<Coordinator>, model: &Model) {
    let QueryResult::Deadlocks {
        deadlocks,
        is_truncated: false,
        ..
    } = ask(state, Query::Deadlocks)
    else {
        panic!("not a complete list of deadlocks");
    };
    let stuck = model.stuck();
    assert_eq!(deadlocks.is_empty(), stuck.keys.is_empty(), "{deadlocks:?}");
    let key_of = |it: &Contender| {
        let found = stuck.keys.iter().find(|key| key.who.key() == it.key);
        found.expect("a reported contender is stuck")
    };
    for cycle in deadlocks {
        assert!(cycle.len() > 1, "{cycle:?}");
        for (wait, next) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
            let (waiter, blocker) = (key_of(&wait.waiter), key_of(&wait.blocker));
            assert_eq!([waiter.who.lock, blocker.who.lock], [&wait.lock; 2]);
            assert!(blocker.place() < waiter.place() && !stuck.is_admitted(waiter));
            assert!(blocker.is_same_party(key_of(&next.waiter)), "{cycle:?}");
        }
    }
}
