//! Cheaply detects whether an exited command may have left processes behind.
//!
//! Scanning `/proc` is linear in the number of processes, which grows with `--jobs`. This process
//! therefore acts as a subreaper: if it has adopted no children, no scan is needed.

use std::{cell::RefCell, collections::HashSet, fs};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

use crate::child::stat::Stat;

/// Tracks this process's children, which must all be spawned on the main thread.
#[derive(Debug)]
pub(super) struct Orphans {
    adopts: bool,
    /// Children spawned directly, rather than adopted.
    own: RefCell<HashSet<Pid>>,
}

impl Orphans {
    pub(super) fn adopt() -> Orphans {
        // An outer container's `/proc` has different PIDs.
        let own = fs::read_link("/proc/self").unwrap_or_default();
        let has_proc = own.as_os_str() == getpid().to_string().as_str();
        Orphans {
            adopts: has_proc && children().is_some() && become_subreaper(),
            own: RefCell::default(),
        }
    }

    /// Records a newly spawned child.
    pub(super) fn started(&self, child: Pid) {
        self.own.borrow_mut().insert(child);
    }

    /// Records that a spawned child has been reaped.
    pub(super) fn ended(&self, child: Pid) {
        self.own.borrow_mut().remove(&child);
    }

    /// Signals a spawned child unless it has been reaped, after which its PID may be reused.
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

    /// Reaps exited orphans, as `init` would.
    pub(super) fn reap(&self) {
        for orphan in self.all().unwrap_or_default() {
            waitpid(Some(orphan), WaitOptions::NOHANG).ok();
        }
    }

    fn all(&self) -> Option<Vec<Pid>> {
        let listed = self.adopts.then(children)??;
        let own = self.own.borrow();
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
