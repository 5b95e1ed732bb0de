//! Counts this member's recent requests by address, user and method.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::methods::Method;

/// A report covers the current interval and the previous one, and so up to a minute: long enough to
/// even out bursts, and short enough to show who causes the current load.
const INTERVAL: Duration = Duration::from_secs(30);
/// Callers per thread and interval. The rest count as [`OTHERS`], which bounds the memory if there
/// are very many addresses.
const CALLERS_MAX: usize = 4_096;
const OTHERS: &str = "others";

/// Requests by the method's name, for each address and user.
pub(crate) type Loads = BTreeMap<(String, String), BTreeMap<&'static str, u64>>;

/// One thread's counts, so that threads share no lock, and access to those of the others.
#[derive(Clone, Debug)]
pub(crate) struct Callers {
    own: Arc<Mutex<Recent>>,
    all: Arc<Mutex<Vec<Arc<Mutex<Recent>>>>>,
    started: Instant,
}

#[derive(Debug, Default)]
struct Recent {
    /// The number of intervals before the current one.
    interval: u64,
    current: Counts,
    previous: Counts,
}

#[derive(Debug, Default)]
struct Counts {
    by_address: BTreeMap<String, BTreeMap<String, Vec<(Method, u64)>>>,
    callers: usize,
}

impl Callers {
    pub(crate) fn new(started: Instant) -> Self {
        let own = Arc::<Mutex<Recent>>::default();
        let all = Arc::new(Mutex::new(vec![Arc::clone(&own)]));
        Self { own, all, started }
    }

    /// Counts for another thread, which are reported together with these.
    pub(crate) fn for_another_thread(&self) -> Self {
        let own = Arc::<Mutex<Recent>>::default();
        locked(&self.all).push(Arc::clone(&own));
        Self {
            own,
            all: Arc::clone(&self.all),
            started: self.started,
        }
    }

    pub(crate) fn count(&self, address: &str, user: &str, method: Method, now: Instant) {
        let mut recent = locked(&self.own);
        recent.advance(self.interval_at(now));
        recent.current.add(address, user, method);
    }

    /// The counts of all threads, and the time that they cover.
    pub(crate) fn report(&self, now: Instant) -> (Loads, Duration) {
        let interval = self.interval_at(now);
        let mut loads = Loads::new();
        for recent in locked(&self.all).iter() {
            let mut recent = locked(recent);
            recent.advance(interval);
            recent.previous.add_to(&mut loads);
            recent.current.add_to(&mut loads);
        }
        let since = Duration::from_secs(INTERVAL.as_secs() * interval.saturating_sub(1));
        (loads, now.duration_since(self.started + since))
    }

    fn interval_at(&self, now: Instant) -> u64 {
        now.duration_since(self.started).as_secs() / INTERVAL.as_secs()
    }
}

impl Recent {
    fn advance(&mut self, interval: u64) {
        for _ in (self.interval..interval).take(2) {
            self.previous = mem::take(&mut self.current);
        }
        self.interval = self.interval.max(interval);
    }
}

impl Counts {
    fn add(&mut self, address: &str, user: &str, method: Method) {
        let known = self.by_address.get_mut(address);
        let methods = match known.and_then(|users| users.get_mut(user)) {
            Some(methods) => methods,
            None => {
                self.callers += 1;
                let is_full = self.callers > CALLERS_MAX;
                let (address, user) = if is_full {
                    (OTHERS, "")
                } else {
                    (address, user)
                };
                let users = self.by_address.entry(address.to_owned()).or_default();
                users.entry(user.to_owned()).or_default()
            }
        };
        match methods.iter_mut().find(|(it, _)| *it == method) {
            Some((_, count)) => *count += 1,
            None => methods.push((method, 1)),
        }
    }

    fn add_to(&self, loads: &mut Loads) {
        for (address, users) in &self.by_address {
            for (user, methods) in users {
                let load = loads.entry((address.clone(), user.clone())).or_default();
                for (method, count) in methods {
                    *load.entry(method.label()).or_default() += count;
                }
            }
        }
    }
}

/// Ignores poisoning: nothing panics in the middle of an update.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_sums_the_threads_and_forgets_old_requests() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let first = Callers::new(start);
        let second = first.for_another_thread();
        first.count("10.0.0.1", "ann", Method::QueuePut, at(1));
        second.count("10.0.0.1", "ann", Method::QueuePut, at(31));
        let puts = |seconds| {
            let (loads, covered) = first.report(at(seconds));
            let puts: u64 = loads.values().map(|it| it["Queue/Put"]).sum();
            (loads.len(), puts, covered.as_secs())
        };
        assert_eq!(puts(59), (1, 2, 59));
        assert_eq!(puts(61), (1, 1, 31));
        assert_eq!(puts(500), (0, 0, 50));
    }

    #[test]
    fn callers_beyond_the_limit_count_as_others() {
        let now = Instant::now();
        let callers = Callers::new(now);
        for address in 0..CALLERS_MAX + 10 {
            callers.count(&address.to_string(), "", Method::QueuePut, now);
        }
        let (loads, _) = callers.report(now);
        assert_eq!(loads.len(), CALLERS_MAX + 1);
        assert_eq!(loads[&(OTHERS.to_owned(), String::new())]["Queue/Put"], 10);
    }
}
