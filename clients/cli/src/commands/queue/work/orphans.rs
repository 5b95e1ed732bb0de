//! Tells cheaply whether an ended command may have left processes behind.
//!
//! A search of `/proc` costs as much as there are processes, which grow with `--jobs`. So this
//! process adopts the orphans among its descendants: if it has no child that it did not start
//! itself, nothing is left to search for.

use std::{cell::RefCell, collections::HashSet, fs};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

use crate::child::stat::Stat;

/// The children of this process. It must start them all on its main thread.
#[derive(Debug)]
pub(super) struct Orphans {
    adopts: bool,
    /// The children that it started itself.
    own: RefCell<HashSet<Pid>>,
}

impl Orphans {
    pub(super) fn adopt() -> Orphans {
        // The `/proc` of an outer container has other ids.
        let own = fs::read_link("/proc/self").unwrap_or_default();
        let has_proc = own.as_os_str() == getpid().to_string().as_str();
        Orphans {
            adopts: has_proc && children().is_some() && become_subreaper(),
            own: RefCell::default(),
        }
    }

    /// Notes a child that was just started.
    pub(super) fn started(&self, child: Pid) {
        self.own.borrow_mut().insert(child);
    }

    /// Notes that such a child has been waited for.
    pub(super) fn ended(&self, child: Pid) {
        self.own.borrow_mut().remove(&child);
    }

    /// Signals such a child unless it has been waited for, after which its id may be reused.
    pub(super) fn signal(&self, child: Pid, signal: Signal) {
        if self.own.borrow().contains(&child) {
            kill_process(child, signal).ok();
        }
    }

    /// Whether there may be an orphan that started at this clock tick or later.
    pub(super) fn any_since(&self, started: u64) -> bool {
        let is_recent = |it| Stat::of(it).is_none_or(|stat| stat.started >= started);
        self.all().is_none_or(|all| all.into_iter().any(is_recent))
    }

    /// Collects the orphans that have ended, as `init` would.
    pub(super) fn reap(&self) {
        for orphan in self.all().unwrap_or_default() {
            waitpid(Some(orphan), WaitOptions::NOHANG).ok();
        }
    }

    fn all(&self) -> Option<Vec<Pid>> {
        let (listed, own) = (self.adopts.then(children)??, self.own.borrow());
        let all = listed
            .split_whitespace()
            .filter_map(|id| Pid::from_raw(id.parse().ok()?));
        Some(all.filter(|child| !own.contains(child)).collect())
    }
}

fn become_subreaper() -> bool {
    #[cfg(target_os = "linux")]
    return rustix::process::set_child_subreaper(Some(getpid())).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

/// Not every kernel has this file.
fn children() -> Option<String> {
    fs::read_to_string(format!("/proc/self/task/{}/children", getpid())).ok()
}
