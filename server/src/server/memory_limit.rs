//! Compares the memory limit of this process's control group with what a member may need.

use std::{fs, path::Path};

use crate::config::options::Settings;

/// The kernel kills a member without a trace in its log, and probably all members at once.
pub(crate) fn warn_if_too_low(settings: &Settings) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let needed = settings.allowance().limit_bytes();
    if let Some(limit) = limit_bytes(&groups, Path::new("/sys/fs/cgroup"))
        && limit < needed
    {
        tracing::warn!(
            limit_mib = limit >> 20,
            needed_mib = needed.div_ceil(1 << 20),
            quota_mib = settings.quota_bytes >> 20,
            "the memory limit is below what this member may need, so it may be killed under load; \
             raise the limit, or lower --quota-backend-bytes (see \"Sizing\" in the manual)"
        );
    }
}

/// The lowest limit of the listed groups and their ancestors, in cgroup v1 or v2. A container may
/// see its own group at the mount point, although the list has its path on the host.
fn limit_bytes(groups: &str, mounts: &Path) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => ("", "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let read = |group: &Path| {
            let text = fs::read_to_string(mounts.join(mount).join(group).join(file));
            // Without a limit, v2 has the word `max`.
            text.ok()?.trim().parse::<u64>().ok()
        };
        let group = Path::new(group.trim_start_matches('/'));
        group.ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mounts = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mounts.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        limit_bytes(groups, mounts.path())
    }

    #[test]
    fn the_lowest_limit_among_the_ancestors_counts() {
        let files = [
            ("a/memory.max", "700\n"),
            ("a/b/memory.max", "900\n"),
            ("a/b/c:d/memory.max", "max\n"),
            ("other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/a/b/c:d\n", &files), Some(700));
        assert_eq!(limit("0::/\n", &files), None);
        assert_eq!(limit("", &files), None);
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        assert_eq!(limit("0::/\n", &[("memory.max", "5\n")]), Some(5));
        let v1 = [("memory/memory.limit_in_bytes", "6\n")];
        let groups = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n";
        assert_eq!(limit(groups, &v1), Some(6));
    }
}
