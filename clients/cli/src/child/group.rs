//! The processes of a command: the command itself, and all that it has started.
//!
//! A shell may end long before its children, so a command has ended only when none of its processes
//! run. They belong to the process group that the command joins at its start. Some programs, such
//! as `timeout` or a shell with job control, move processes to another group; those are found by a
//! variable in their environment. A process that also leaves the session, as with `setsid`, is not
//! tracked.

use std::{fs, io, pin::pin, process::ExitStatus, thread, time::Duration};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::{
    child::stat::Stat,
    common::{
        output,
        process::{asks_to_end, exit_code, pid},
    },
};

/// The environment variable with the id of the group's leader, to find processes that have left the
/// group.
pub(crate) const VARIABLE: &str = "CONCLAVE_WATCHDOG";
/// The first pause between two checks for processes. Each pause is twice as long as the last.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause between two checks.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// After this many consecutive checks without a process, all count as ended, even if other
/// processes keep starting on the machine.
const EMPTY_LOOKS: u32 = 20;
/// How many times to check whether all processes have stopped before sending SIGSTOP.
const STOP_LOOKS: u32 = 50;
/// The pause between two of these checks.
const STOP_PAUSE: Duration = Duration::from_millis(10);
/// How long processes may outlive the command before a message names them.
const MOMENT: Duration = Duration::from_secs(1);
/// How many processes that message names.
const SHOWN: usize = 5;

/// A process group, with the processes that have left it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    leader: Pid,
    /// The session of the leader, which is that of this process.
    session: i32,
    /// When the leader started. Older processes do not belong to the group.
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

    /// Makes the command join the group when it starts.
    pub(crate) fn enrol(self, command: &mut Command) {
        command
            .process_group(self.leader.as_raw_nonzero().get())
            .env(VARIABLE, self.leader.to_string());
    }

    /// Sends a signal to all processes, including the leader.
    pub(crate) fn signal(self, signal: Signal) {
        let moved = self.moved();
        // A stopped process, for example one that tried to read from a terminal, would not receive
        // the signal.
        for signal in [signal]
            .into_iter()
            .chain(asks_to_end(signal).then_some(Signal::CONT))
        {
            signal_each(&moved, signal);
            self.send_near(signal);
        }
    }

    /// Sends a signal to the process group only, not to processes that have left it.
    fn send_near(self, signal: Signal) {
        if let Err(error) = kill_process_group(self.leader, signal) {
            tracing::debug!(%error, "the process group has ended");
        }
    }

    /// Stops all processes but the leader. Sends SIGTSTP first, so that another `conclave` among
    /// them can stop its own command.
    pub(crate) fn stop(self) {
        self.signal(Signal::TSTP);
        for look in 0..2 * STOP_LOOKS {
            let running = self.running(|stat| !stat.is_stopped());
            if running.is_empty() {
                return;
            }
            if look >= STOP_LOOKS {
                signal_each(&running, Signal::STOP);
            }
            thread::sleep(STOP_PAUSE);
        }
    }

    /// Kills all processes, and the leader last.
    pub(crate) fn kill(self) {
        let mut killed = Vec::new();
        // Processes may start others during the search, so repeat it until it finds no new one.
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

    /// Kills the leader, after all others have ended.
    pub(crate) fn end(self) {
        self.send_near(Signal::KILL);
    }

    /// Resolves with the exit code of the command when all processes that it started have ended,
    /// too. If they take longer than the command, prints a message that names them and says what
    /// `waiting` for them means.
    pub(crate) async fn finished(self, command: &mut Child, waiting: &str) -> io::Result<u8> {
        let code = exit_code(ended(command).await?);
        self.outlasted(waiting).await;
        Ok(code)
    }

    /// Resolves when the processes that an ended command has left behind have ended, too.
    pub(crate) async fn outlasted(self, waiting: &str) {
        let mut emptied = pin!(self.emptied());
        if timeout(MOMENT, &mut emptied).await.is_err() {
            if let Some(left) = self.described() {
                output::complain(&format!(
                    "the command has ended, but processes that it started still run: {left}; \
                     {waiting}"
                ));
            }
            emptied.await;
        }
    }

    /// Resolves when only the leader still runs.
    async fn emptied(self) {
        let mut pause = PAUSE_MIN;
        let mut empty_looks = 0;
        while empty_looks < EMPTY_LOOKS {
            let newest = newest_process();
            // While this process runs, there is no need to search for others.
            if let Some(process) = self.members().first() {
                empty_looks = 0;
                while self.member(*process).is_some() {
                    sleep(pause).await;
                    pause = PAUSE_MAX.min(pause * 2);
                }
            } else if newest_process() == newest {
                return;
            } else {
                // Another process has started during the search. It may belong to the group and
                // have been missed, since its parent may have ended before it was checked; daemons
                // start like that.
                empty_looks += 1;
                sleep(PAUSE_MIN).await;
            }
        }
    }

    /// The running processes but the leader, for messages: `4711 (make), 4712 (cc)`.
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

    /// All running processes but the leader. Finds none without `/proc`, or with the `/proc` of an
    /// outer container. The processes left in the group are then killed together with the watchdog.
    fn members(self) -> Vec<Pid> {
        self.running(|_| true)
    }

    /// The members that have left the process group.
    fn moved(self) -> Vec<Pid> {
        self.running(|stat| !self.leads(stat))
    }

    fn running(self, is_asked_for: impl Fn(&Stat) -> bool) -> Vec<Pid> {
        let own = fs::read_link("/proc/self").unwrap_or_default();
        if own.as_os_str() != getpid().to_string().as_str() {
            return Vec::new();
        }
        let listed = fs::read_dir("/proc").into_iter().flatten();
        listed
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .filter_map(Pid::from_raw)
            .filter(|process| *process != self.leader)
            .filter(|process| {
                self.member(*process)
                    .is_some_and(|stat| is_asked_for(&stat))
            })
            .collect()
    }

    /// The process, if it runs and belongs to the group.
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

/// The id that the system gave out last, to a process or a thread.
fn newest_process() -> Option<String> {
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    load.split_whitespace().last().map(str::to_owned)
}

/// Waits for the command itself. Prints a message if it is stopped, since it would seem to hang.
pub(crate) async fn ended(command: &mut Child) -> io::Result<ExitStatus> {
    let id = pid(command);
    let is_stopped = || id.and_then(Stat::of).is_some_and(|stat| stat.is_stopped());
    while !is_stopped() {
        if let Ok(status) = timeout(MOMENT, command.wait()).await {
            return status;
        }
    }
    output::complain("the command is stopped; it may be that it cannot read from a terminal");
    command.wait().await
}

fn signal_each(processes: &[Pid], signal: Signal) {
    for process in processes {
        if let Err(error) = kill_process(*process, signal) {
            tracing::debug!(%process, %error, "the process has ended");
        }
    }
}
