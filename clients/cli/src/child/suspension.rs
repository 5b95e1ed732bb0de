//! Handles Ctrl-Z by suspending and resuming a command together with its parent `conclave`.
//!
//! While suspended, the session is not renewed and the lock may be lost, so the command must stop.

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::child::{group::Group, stat::Stat};

/// Suspends the command and this process. On resume, continues the command if `may_resume` returns
/// true, and kills it otherwise.
pub(crate) fn suspend(command: Group, may_resume: impl Fn() -> bool) {
    suspend_all(&[(command, may_resume)]);
}

/// Like [`suspend`], for several commands.
pub(crate) fn suspend_all(commands: &[(Group, impl Fn() -> bool)]) {
    if !is_job() {
        return;
    }
    commands.iter().for_each(|(command, _)| command.stop());
    if let Err(error) = kill_process(getpid(), Signal::STOP) {
        tracing::debug!(%error, "failed to suspend this process");
    }
    for (command, may_resume) in commands {
        if may_resume() {
            command.signal(Signal::CONT);
        } else {
            command.kill();
        }
    }
}

/// Whether a shell can resume this process, which requires an ancestor in the same session but in
/// another process group. Without one, the kernel ignores Ctrl-Z too.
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
