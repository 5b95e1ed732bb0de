//! Reads the state of a process from `/proc/PID/stat`.

use std::{fs::File, io::Read as _};

use rustix::process::Pid;

/// The state of a process. IDs of processes in an outer container are 0.
#[derive(Debug)]
pub(crate) struct Stat {
    pub(crate) name: String,
    state: char,
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    threads: u32,
    /// Start time, in clock ticks since boot.
    pub(crate) started: u64,
}

impl Stat {
    /// Reads the state; `None` if the process does not exist.
    pub(crate) fn of(process: Pid) -> Option<Stat> {
        // Use a single read, since there may be thousands of processes to check.
        let mut stat = [0; 1024];
        let mut file = File::open(format!("/proc/{process}/stat")).ok()?;
        let length = file.read(&mut stat).ok()?;
        Stat::read(&String::from_utf8_lossy(&stat[..length]))
    }

    /// Parses `4711 (the name) S ...`. The name can contain any character, including parentheses.
    fn read(stat: &str) -> Option<Stat> {
        let (head, rest) = stat.rsplit_once(") ")?;
        let (_, name) = head.split_once('(')?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let id = |n: usize| fields.get(n)?.parse().ok();
        Some(Stat {
            name: name.to_owned(),
            state: fields.first()?.chars().next()?,
            parent: id(1)?,
            group: id(2)?,
            session: id(3)?,
            threads: fields.get(17)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
        })
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state == 'T'
    }

    /// Whether the process has exited. Zombies count, except that a process whose main thread has
    /// exited also appears as a zombie while its other threads run.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zombie_with_running_threads_has_not_exited() {
        let read = |name: &str, state: char, threads: u32| {
            let line =
                format!("7 ({name}) {state} 1 2 3 0 -1 4 0 0 0 0 0 0 0 0 20 0 {threads} 0 89 0");
            let stat = Stat::read(&line).unwrap();
            assert_eq!(stat.name, name);
            assert_eq!((stat.parent, stat.group, stat.session), (1, 2, 3));
            assert_eq!(stat.started, 89);
            stat.has_ended()
        };
        assert!(!read("sh", 'S', 1));
        assert!(!read("a) Z 1 (b", 'T', 1));
        assert!(!read("server", 'Z', 4));
        assert!(read("sh", 'Z', 1));
        assert!(Stat::read("7 (sh) S 1").is_none());
        assert!(Stat::read("").is_none());
    }
}
