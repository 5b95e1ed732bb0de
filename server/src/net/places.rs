//! Limits the connections of clients, and knows which address holds the most.
//!
//! Each connection is an open file. A program that leaks connections would use up the limit of open
//! files, and the log could then open no new segment. So clients get only the *places* that a
//! reserve leaves: 65,280 under a limit of 65,536.
//!
//! Once those are taken, the clients that are turned away are rarely the ones at fault. So the
//! places are counted by address, and the warning names the address that has the most.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// File descriptors reserved for the log, checkpoints and peer links, so that a flood of client
/// connections cannot make their opens fail. The alert `ConclaveOpenFiles` has this number too.
const FILES_RESERVED: usize = 256;
/// The minimum interval between warnings. At the limit, clients reconnect all the time.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Raises the limit of open files as far as allowed, and returns how many of them clients may take.
pub(super) fn files_for_clients() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    let limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => maximum,
        Err(_) => current,
    };
    let files = limit.and_then(|it| usize::try_from(it).ok());
    let files = files.unwrap_or(usize::MAX);
    files - FILES_RESERVED.min(files / 2)
}

/// The places of all client listeners of a server.
#[derive(Debug)]
pub(crate) struct Places {
    max: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    total: usize,
    /// No count is 0. `None` stands for Unix sockets.
    by_address: BTreeMap<Option<IpAddr>, usize>,
    warned_at: Option<Instant>,
}

/// A connection's place, which is free again once this is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    places: Arc<Places>,
    from: Option<IpAddr>,
}

impl Places {
    /// As many as the limit of open files allows, after raising it.
    pub(crate) fn for_clients() -> Arc<Self> {
        Self::new(files_for_clients())
    }

    pub(super) fn new(max: usize) -> Arc<Self> {
        let taken = Mutex::default();
        Arc::new(Self { max, taken })
    }

    /// `None` if all places are taken.
    pub(super) fn take(self: &Arc<Self>, from: Option<IpAddr>) -> Option<Place> {
        let mut taken = self.taken();
        if taken.total >= self.max {
            return None;
        }
        taken.total += 1;
        *taken.by_address.entry(from).or_default() += 1;
        let places = Arc::clone(self);
        Some(Place { places, from })
    }

    /// Logs that connections are turned away, unless it has done so recently.
    pub(super) fn warn(&self) {
        let mut taken = self.taken();
        if taken.warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        taken.warned_at = Some(Instant::now());
        let connections = taken.total;
        let most = taken.most();
        // Release the lock, since writing the log may block.
        drop(taken);
        let name =
            |from: Option<IpAddr>| from.map_or_else(|| "unix".to_owned(), |it| it.to_string());
        tracing::warn!(
            connections,
            most_from = most.map(|(from, _)| name(from)),
            its_connections = most.map(|(_, count)| count),
            "connection limit reached: look for a client that leaks connections, or raise the \
             open file limit"
        );
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Taken {
    /// The address with the most places, and their number.
    fn most(&self) -> Option<(Option<IpAddr>, usize)> {
        let all = self.by_address.iter().map(|(from, count)| (*from, *count));
        all.max_by_key(|(_, count)| *count)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.taken();
        taken.total -= 1;
        if let Entry::Occupied(mut count) = taken.by_address.entry(self.from) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_connections_count_for_an_address() {
        let (places, address) = (Places::new(3), Some(IpAddr::from([10, 0, 0, 1])));
        let mut held = Vec::from_iter([None, address, address].map(|it| places.take(it).unwrap()));
        assert!(places.take(None).is_none());
        assert_eq!(places.taken().most(), Some((address, 2)));
        held.truncate(1);
        assert_eq!(places.taken().most(), Some((None, 1)));
        held.clear();
        assert!(places.taken().by_address.is_empty() && places.take(None).is_some());
    }
}
