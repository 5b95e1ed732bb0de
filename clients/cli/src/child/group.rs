//! Tracks a command and all its descendants.
//!
//! A shell may exit long before its children, so a command is finished only when all its processes
//! have exited. They share the process group that the command joins at startup. Processes moved to
//! another group (by `timeout`, or a shell with job control) are found by an environment variable.
//! A process that also leaves the session, as with `setsid`, is not tracked.

use std::{fs, io, pin::pin, process::ExitStatus, thread, time::Duration};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::{
    child::stat::Stat,
    common::{
        namespace, output,
        process::{exit_code, is_termination, pid},
    },
};

/// Environment variable that holds the group leader's PID; identifies processes that left the
/// group.
pub(crate) const VARIABLE: &str = "CONCLAVE_WATCHDOG";
/// Initial poll interval; doubles after each poll.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Consecutive empty scans after which the group counts as empty, even if processes keep starting.
const EMPTY_SCANS_MAX: u32 = 20;
/// Number of polls before escalating from SIGTSTP to SIGSTOP.
const STOP_POLLS: u32 = 50;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long descendants may outlive the command before they are reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of processes listed in that report.
const SHOWN: usize = 5;

/// A process group, including the processes that have left it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    leader: Pid,
    /// The leader's session, which is also this process's.
    session: i32,
    /// The leader's start time. Older processes cannot belong to the group.
    started: u64,
}

impl Group {
    pub(crate) fn led_by(leader: Pid) -> Group {
        let stat = Stat::of(leader);
        let (session, started) = stat.map_or((0, 0), |stat| (stat.session, stat.started));
        Group {
            leader,
            session,
            started,
        }
    }

    pub(crate) fn leader(self) -> Pid {
        self.leader
    }

    /// Makes the command join the group, and inherit the namespace, when it starts.
    pub(crate) fn enroll(self, command: &mut Command) {
        namespace::pass_on(command);
        command
            .process_group(self.leader.as_raw_nonzero().get())
            .env(VARIABLE, self.leader.to_string());
    }

    /// Sends a signal to all processes, including the leader.
    pub(crate) fn signal(self, signal: Signal) {
        let moved = self.moved();
        // A stopped process (one that tried to read from a terminal, say) needs SIGCONT to exit.
        for signal in [signal]
            .into_iter()
            .chain(is_termination(signal).then_some(Signal::CONT))
        {
            signal_each(&moved, signal);
            self.signal_process_group(signal);
        }
    }

    /// Sends a signal to the process group only, not to processes that have left it.
    fn signal_process_group(self, signal: Signal) {
        if let Err(error) = kill_process_group(self.leader, signal) {
            tracing::debug!(%error, "the process group has ended");
        }
    }

    /// Suspends all processes except the leader. Sends SIGTSTP first, so that a nested `conclave`
    /// can suspend its own command.
    pub(crate) fn stop(self) {
        self.signal(Signal::TSTP);
        for look in 0..2 * STOP_POLLS {
            let running = self.running(|stat| !stat.is_stopped());
            if running.is_empty() {
                return;
            }
            if look >= STOP_POLLS {
                signal_each(&running, Signal::STOP);
            }
            thread::sleep(STOP_POLL_INTERVAL);
        }
    }

    /// Kills all processes, and the leader last.
    pub(crate) fn kill(self) {
        // A full scan is slow if hundreds of watchdogs run it at once. The command's PID usually
        // follows the leader's closely, so this pass kills it early.
        let leader = self.leader.as_raw_nonzero();
        for process in self.others() {
            if process.as_raw_nonzero() > leader
                && Stat::of(process).is_some_and(|stat| self.leads(&stat))
            {
                signal_each(&[process], Signal::KILL);
            }
        }
        let mut killed = Vec::new();
        // Processes may fork during the scan, so repeat until it finds no new ones.
        loop {
            let mut found = self.moved();
            found.retain(|process| !killed.contains(process));
            if found.is_empty() {
                break;
            }
            signal_each(&found, Signal::KILL);
            killed.append(&mut found);
        }
        self.end();
    }

    /// Kills the leader once all other processes have exited.
    pub(crate) fn end(self) {
        self.signal_process_group(Signal::KILL);
    }

    /// Returns the command's exit code once all its descendants have exited too. Any that outlive
    /// the command are reported, followed by the `waiting` text.
    pub(crate) async fn finished(self, command: &mut Child, waiting: &str) -> io::Result<u8> {
        let code = exit_code(ended(command).await?);
        self.wait_for_descendants(waiting).await;
        Ok(code)
    }

    /// Waits for the remaining descendants of a command that has exited.
    pub(crate) async fn wait_for_descendants(self, waiting: &str) {
        let mut emptied = pin!(self.wait_until_empty());
        if timeout(REPORT_AFTER, &mut emptied).await.is_err() {
            if let Some(left) = self.described() {
                output::report_line(&format!(
                    "the command has exited, but its child processes are still running: {left}; \
                     {waiting}"
                ));
            }
            emptied.await;
        }
    }

    /// Waits until only the leader is running.
    async fn wait_until_empty(self) {
        let mut pause = POLL_INTERVAL_MIN;
        let mut empty_looks = 0;
        while empty_looks < EMPTY_SCANS_MAX {
            let newest = newest_process();
            // No need to rescan while this process is running.
            if let Some(process) = self.members().first() {
                empty_looks = 0;
                while self.member(*process).is_some() {
                    sleep(pause).await;
                    pause = POLL_INTERVAL_MAX.min(pause * 2);
                }
            } else if newest_process() == newest {
                return;
            } else {
                // A process started during the scan. It may be a member that was missed because its
                // parent exited before being checked, as when a daemon forks.
                empty_looks += 1;
                sleep(POLL_INTERVAL_MIN).await;
            }
        }
    }

    /// Lists the running members for messages: `4711 (make), 4712 (cc)`.
    fn described(self) -> Option<String> {
        let members = self.members();
        let shown = members.iter().take(SHOWN).map(|process| {
            let name = Stat::of(*process).map(|stat| stat.name);
            format!("{process} ({})", output::plain(&name.unwrap_or_default()))
        });
        let shown = shown.collect::<Vec<_>>().join(", ");
        match members.len().saturating_sub(SHOWN) {
            _ if members.is_empty() => None,
            0 => Some(shown),
            more => Some(format!("{shown} and {more} more")),
        }
    }

    /// All running processes except the leader. Empty if `/proc` is missing or belongs to an outer
    /// container; processes left in the group are then killed along with the watchdog.
    fn members(self) -> Vec<Pid> {
        self.running(|_| true)
    }

    /// The members that have left the process group.
    fn moved(self) -> Vec<Pid> {
        self.running(|stat| !self.leads(stat))
    }

    fn running(self, is_selected: impl Fn(&Stat) -> bool) -> Vec<Pid> {
        let mut running = self.others();
        running.retain(|process| self.member(*process).is_some_and(|stat| is_selected(&stat)));
        running
    }

    /// Every process of the system except the leader.
    fn others(self) -> Vec<Pid> {
        let own = fs::read_link("/proc/self").unwrap_or_default();
        if own.as_os_str() != getpid().to_string().as_str() {
            return Vec::new();
        }
        let listed = fs::read_dir("/proc").into_iter().flatten();
        listed
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .filter_map(Pid::from_raw)
            .filter(|process| *process != self.leader)
            .collect()
    }

    /// Returns the process's state if it is running and belongs to the group.
    fn member(self, process: Pid) -> Option<Stat> {
        let stat = Stat::of(process).filter(|stat| !stat.has_ended())?;
        let may_be_marked = stat.session == self.session && stat.started >= self.started;
        (self.leads(&stat) || (may_be_marked && self.has_marked(process))).then_some(stat)
    }

    fn leads(self, stat: &Stat) -> bool {
        stat.group == self.leader.as_raw_nonzero().get()
    }

    fn has_marked(self, process: Pid) -> bool {
        let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
        let mark = format!("{VARIABLE}={}", self.leader);
        environment
            .split(|byte| *byte == 0)
            .any(|variable| variable == mark.as_bytes())
    }
}

/// The most recently allocated process or thread ID.
fn newest_process() -> Option<String> {
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    load.split_whitespace().last().map(str::to_owned)
}

/// Waits for the command itself. Reports if it is suspended, since it would appear to hang.
pub(crate) async fn ended(command: &mut Child) -> io::Result<ExitStatus> {
    let id = pid(command);
    let is_stopped = || id.and_then(Stat::of).is_some_and(|stat| stat.is_stopped());
    while !is_stopped() {
        if let Ok(status) = timeout(REPORT_AFTER, command.wait()).await {
            return status;
        }
    }
    output::report_line(
        "the command is suspended, by a signal or because it cannot read from the terminal",
    );
    command.wait().await
}

fn signal_each(processes: &[Pid], signal: Signal) {
    for process in processes {
        if let Err(error) = kill_process(*process, signal) {
            tracing::debug!(%process, %error, "failed to signal the process");
        }
    }
}
