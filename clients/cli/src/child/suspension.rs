//! Ctrl-Z: suspends and resumes a command together with the `conclave` that runs it.
//!
//! A suspended `conclave` does not renew its session, so others may get the lock. Its command must
//! not work meanwhile.

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::child::{group::Group, stat::Stat};

/// Stops the command and this process. When this process is continued, the command continues if
/// `may_go_on` allows it; otherwise it is killed.
pub(crate) fn suspend(command: Group, may_go_on: impl FnOnce() -> bool) {
    if !is_job() {
        return;
    }
    command.stop();
    if let Err(error) = kill_process(getpid(), Signal::STOP) {
        tracing::debug!(%error, "this process cannot be stopped");
    }
    match may_go_on() {
        true => command.signal(Signal::CONT),
        false => command.kill(),
    }
}

/// Whether a shell can continue this process: it needs an ancestor in the same session but in
/// another process group. Without one, the system ignores Ctrl-Z, too.
fn is_job() -> bool {
    let Some(own) = Stat::of(getpid()) else {
        return false;
    };
    let parent = |stat: &Stat| Pid::from_raw(stat.parent).and_then(Stat::of);
    let mut ancestor = parent(&own);
    while let Some(stat) = ancestor.filter(|stat| stat.session == own.session) {
        if stat.group != own.group {
            return true;
        }
        ancestor = parent(&stat);
    }
    false
}
