//! Hard memory limits, as a container runtime sets them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_testkit::in_repository;

/// A control group below this process's own. It is removed on drop, once its processes have ended.
pub struct Cap(PathBuf);

impl Cap {
    /// `None` if this user may not create one.
    pub fn new(name: &str, bytes: u64) -> Option<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let name = format!("conclave-{}-{name}", std::process::id());
        groups.lines().find_map(|line| {
            let (mount, file, swap, own) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
                [_, "memory", own] => {
                    ("/memory", "memory.limit_in_bytes", "memory.swappiness", own)
                }
                [_, "", own] => ("", "memory.max", "memory.swap.max", own),
                _ => return None,
            };
            let own = PathBuf::from(format!("/sys/fs/cgroup{mount}{own}"));
            own.join(file).exists().then_some(())?;
            fs::create_dir(own.join(&name)).ok()?;
            let cap = Self(own.join(&name));
            fs::write(cap.0.join(file), bytes.to_string()).ok()?;
            // The file is missing if the kernel has no swap.
            fs::write(cap.0.join(swap), "0").ok();
            Some(cap)
        })
    }

    /// The program to run instead of the server; see [`Cap::apply`].
    pub fn program() -> PathBuf {
        in_repository("tests/system/operations/memory/in_cgroup")
    }

    pub fn apply(&self, command: &mut Command, server: &Path) {
        command.env("CGROUP", &self.0);
        command.env("CGROUP_PROGRAM", server);
    }
}

impl Drop for Cap {
    fn drop(&mut self) {
        fs::remove_dir(&self.0).ok();
    }
}
