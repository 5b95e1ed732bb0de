//! Checks the owners of slots, at every revision of the log.

use std::collections::BTreeMap;

use conclave_core::limits::SLOT_JOINS_GATHERED_MS;

use super::{Verdict, broken, one_holder::OneHolder, succession::Change};

const OWNER: &str = "slot_owner";
pub(crate) const TAKEN: &str = "slot_taken";
pub(crate) const SHARES: &str = "slot_shares";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) token: u64,
    session: i64,
    is_asked: bool,
}

/// How often each situation occurred.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    /// A slot was granted after its last owner had been asked to step down.
    pub(crate) moves: u64,
    /// The slots came to rest with several members and a remainder.
    pub(crate) even: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// What the clients believe, in real time.
    pub(crate) holders: OneHolder,
    pub(crate) coverage: Coverage,
    count: usize,
    /// By session: whether it is draining.
    members: BTreeMap<i64, bool>,
    owners: BTreeMap<u32, Owner>,
    former_owners: BTreeMap<u32, Owner>,
    /// The slots that wait for their former owners to stop, and until when.
    stopping: BTreeMap<u32, u64>,
    newest_token: u64,
    last_join_ms: u64,
    is_at_rest: bool,
}

impl Slots {
    pub(crate) fn owners(&self) -> &BTreeMap<u32, Owner> {
        &self.owners
    }

    /// Checks the changes of an entry with this log time.
    pub(crate) fn entry(&mut self, now_ms: u64, changes: &BTreeMap<u64, Change>) -> Verdict {
        // Steps are taken at the start of an entry, so what its commands change waits for the next.
        let mut is_disturbed = false;
        for change in changes.values() {
            is_disturbed |= self.change(now_ms, change)?;
        }
        let is_quiet = !is_disturbed
            && self.stopping.is_empty()
            && now_ms >= self.last_join_ms + SLOT_JOINS_GATHERED_MS;
        let was_at_rest = std::mem::take(&mut self.is_at_rest);
        if is_quiet && self.active() > 0 {
            self.check_shares()?;
            self.is_at_rest = self.owners.values().all(|it| !it.is_asked);
            let has_remainder = !self.count.is_multiple_of(self.active());
            self.coverage.even += u64::from(self.is_at_rest && !was_at_rest && has_remainder);
        }
        Ok(())
    }

    /// Returns whether it may have made another step necessary.
    fn change(&mut self, now_ms: u64, change: &Change) -> Result<bool, super::Violation> {
        change
            .forced
            .iter()
            .for_each(|token| self.holders.forced(*token));
        let mut is_disturbed = false;
        if let Some((session, count)) = change.joined {
            self.members.entry(session).or_default();
            (self.count, self.last_join_ms) = (count as usize, now_ms);
        }
        for (session, is_draining) in &mut self.members {
            if change.draining.contains(session) {
                (*is_draining, is_disturbed) = (true, true);
            }
        }
        for session in &change.gone {
            is_disturbed |= self.members.remove(session).is_some();
        }
        for (&(index, session), key) in &change.keys {
            match key {
                Some(key) if key.is_delay => self.forced_out(index, now_ms, change)?,
                Some(key) => self.written(index, session, key.token, change)?,
                None => self.deleted(index, now_ms, change)?,
            }
            is_disturbed |= key.is_none();
        }
        change
            .asked
            .iter()
            .try_for_each(|token| self.asked(*token))?;
        let mut owners = self.owners.values();
        if let Some(owner) = owners.find(|it| change.frees(it.session, it.token)) {
            broken(OWNER, format!("{owner:?} let go, but keeps its slot"))?;
        }
        Ok(is_disturbed)
    }

    fn written(&mut self, index: u32, session: i64, token: u64, change: &Change) -> Verdict {
        let problem = match self.owners.get(&index) {
            Some(owner) if owner.token == token => return Ok(()),
            Some(_) => "it has an owner",
            None if self.stopping.contains_key(&index) => "its former owner may still be stopping",
            None if index as usize >= self.count => "it is beyond the count",
            None if self.members.get(&session) != Some(&false) => "that is no active member",
            None if token <= self.newest_token => "its token is not the highest",
            None if !change.granted.contains(&token) => "the member got no event",
            None => {
                let former = self.former_owners.get(&index);
                self.coverage.moves += u64::from(former.is_some_and(|it| it.is_asked));
                self.newest_token = token;
                let owner = Owner {
                    token,
                    session,
                    is_asked: false,
                };
                self.owners.insert(index, owner);
                return Ok(());
            }
        };
        let what = format!("slot {index} went to {session:x} with token {token}, but {problem}");
        broken(OWNER, what)
    }

    fn forced_out(&mut self, index: u32, now_ms: u64, change: &Change) -> Verdict {
        match self.owners.remove(&index) {
            Some(owner) if change.waits_for(owner.token) => {
                self.former_owners.insert(index, owner);
                self.stopping.insert(index, now_ms + change.stopping_ms);
                Ok(())
            }
            owner => broken(TAKEN, format!("slot {index} was taken from {owner:?}")),
        }
    }

    fn deleted(&mut self, index: u32, now_ms: u64, change: &Change) -> Verdict {
        if let Some(until_ms) = self.stopping.remove(&index) {
            let former = self.former_owners[&index];
            if now_ms < until_ms && !change.ends_delay(former.session, former.token) {
                return broken(TAKEN, format!("slot {index} has not waited for {former:?}"));
            }
            return Ok(());
        }
        match self.owners.remove(&index) {
            Some(owner)
                if change.frees(owner.session, owner.token) && !change.waits_for(owner.token) =>
            {
                self.former_owners.insert(index, owner);
                Ok(())
            }
            owner => broken(TAKEN, format!("slot {index} was taken from {owner:?}")),
        }
    }

    /// Only a member above its share is asked to step down.
    fn asked(&mut self, token: u64) -> Verdict {
        let share = self.count / self.active().max(1);
        let found = self.owners.iter().find(|(_, it)| it.token == token);
        let has_excess = |owner: &Owner| {
            self.members.get(&owner.session) == Some(&true) || self.kept(owner.session) > share
        };
        match found.filter(|(_, it)| has_excess(it)) {
            Some((&index, &owner)) => {
                let is_asked = true;
                self.owners.insert(index, Owner { is_asked, ..owner });
                Ok(())
            }
            None => self.uneven(&format!("{token} was asked to step down")),
        }
    }

    /// Every slot is owned, and the members keep shares that will be even once all have resigned.
    fn check_shares(&self) -> Verdict {
        let (share, remainder) = (self.count / self.active(), self.count % self.active());
        let excess = self.members.iter().map(|(session, is_draining)| {
            let kept = self.kept(*session);
            if *is_draining && kept > 0 {
                usize::MAX
            } else {
                kept.saturating_sub(share)
            }
        });
        let excess = Vec::from_iter(excess.filter(|it| *it > 0));
        let is_even = excess.len() <= remainder && excess.iter().all(|it| *it == 1);
        if is_even && self.owners.len() == self.count {
            Ok(())
        } else {
            self.uneven("the shares stay uneven")
        }
    }

    fn uneven(&self, what: &str) -> Verdict {
        let (count, members, owners) = (self.count, &self.members, &self.owners);
        broken(SHARES, format!("{what}: {count}, {members:?}, {owners:?}"))
    }

    fn active(&self) -> usize {
        self.members.values().filter(|it| !**it).count()
    }

    fn kept(&self, session: i64) -> usize {
        let owners = self.owners.values();
        owners
            .filter(|it| it.session == session && !it.is_asked)
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::succession::Key, *};

    fn joins(session: i64) -> Change {
        Change {
            joined: Some((session, 4)),
            ..Change::default()
        }
    }

    fn grants(index: u32, session: i64, token: u64) -> Change {
        let is_delay = false;
        Change {
            keys: [((index, session), Some(Key { token, is_delay }))].into(),
            granted: vec![token],
            ..Change::default()
        }
    }

    fn asks(token: u64) -> Change {
        Change {
            asked: vec![token],
            ..Change::default()
        }
    }

    fn frees(resigned: Vec<u64>) -> Change {
        Change {
            keys: [((3, 2), None)].into(),
            resigned,
            ..Change::default()
        }
    }

    /// Two members own two slots each, and a third has joined. Then comes this entry.
    fn found(changes: Vec<Change>) -> Option<&'static str> {
        let mut checker = Slots::default();
        let owned = [(0, 1, 1), (1, 1, 2), (2, 2, 3), (3, 2, 4)];
        let owned = owned.map(|(index, session, token)| grants(index, session, token));
        let first = [joins(1), joins(2), joins(3)].into_iter().chain(owned);
        checker.entry(0, &(0..).zip(first).collect()).unwrap();
        let verdict = checker.entry(SLOT_JOINS_GATHERED_MS, &(0..).zip(changes).collect());
        verdict.err().map(|it| it.checker)
    }

    #[test]
    fn a_slot_moves_only_after_its_owner_let_go() {
        assert_eq!(found(vec![asks(4), frees(vec![4]), grants(3, 3, 5)]), None);
        assert_eq!(found(vec![asks(4), frees(vec![])]), Some(TAKEN));
        assert_eq!(found(vec![asks(4), grants(3, 3, 5)]), Some(OWNER));
        assert_eq!(found(vec![frees(vec![4]), grants(3, 3, 4)]), Some(OWNER));
    }

    #[test]
    fn finds_uneven_shares_and_a_needless_move() {
        assert_eq!(found(vec![asks(4)]), None);
        assert_eq!(found(vec![]), Some(SHARES));
        assert_eq!(found(vec![asks(4), asks(3)]), Some(SHARES));
    }
}
