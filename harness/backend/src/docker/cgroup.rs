//! Reads a container's state from its cgroup, independently of the Docker engine. Linux only.

use std::{fs, io, path::Path};

use procfs::process::Process;

/// Reads a file of a process's cgroup: `files[0]` of `controller` on cgroup v1, or `files[1]` on v2. Returns `None` if
/// neither is readable.
pub(super) fn read_cgroup_file(pid: u32, controller: &str, files: [&str; 2]) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let mut on_host = groups.lines().filter_map(|line| file_of(line, controller, files));
    let text = on_host.find_map(|file| fs::read_to_string(file).ok());
    text.or_else(|| read_in_container(pid, controller, files))
}

/// A harness in a container cannot see the host's cgroups, but Docker mounts each container's own inside it.
fn read_in_container(pid: u32, controller: &str, [v1, v2]: [&str; 2]) -> Option<String> {
    let process = Process::new(pid.try_into().ok()?).ok()?;
    // `root` is the kernel's link to the process's file system (proc_pid_root(5)).
    let open = |file: &str| {
        process
            .open_relative(Path::new("root").join("sys/fs/cgroup").join(file))
            .ok()
    };
    io::read_to_string(open(&format!("{controller}/{v1}")).or_else(|| open(v2))?).ok()
}

/// Returns whether a process's cgroup is frozen, or `None` if that cannot be read.
pub(super) fn is_frozen(pid: u32) -> Option<bool> {
    read_cgroup_file(pid, "freezer", ["freezer.state", "cgroup.events"]).map(|text| parse_frozen(&text))
}

/// Returns whether a process belongs to `container`, based on its cgroup name.
pub(super) fn is_in(pid: u32, container: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(container))
}

/// Returns the v1 or v2 file path for one line of /proc/PID/cgroup.
fn file_of(line: &str, controller: &str, [v1, v2]: [&str; 2]) -> Option<String> {
    let (_, rest) = line.split_once(':')?;
    match rest.split_once(':')? {
        ("", path) => Some(format!("/sys/fs/cgroup{path}/{v2}")),
        (all, path) if all.split(',').any(|one| one == controller) => {
            Some(format!("/sys/fs/cgroup/{controller}{path}/{v1}"))
        }
        _ => None,
    }
}

fn parse_frozen(text: &str) -> bool {
    text.lines().any(|line| matches!(line.trim(), "FROZEN" | "frozen 1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supports_cgroup_v1_and_v2() {
        let freezer = |line| file_of(line, "freezer", ["freezer.state", "cgroup.events"]);
        let v1 = freezer("6:freezer:/docker/a8").unwrap();
        assert_eq!(v1, "/sys/fs/cgroup/freezer/docker/a8/freezer.state");
        let v2 = freezer("0::/system.slice/docker-a8.scope").unwrap();
        assert_eq!(v2, "/sys/fs/cgroup/system.slice/docker-a8.scope/cgroup.events");
        assert_eq!(freezer("8:pids:/docker/a8"), None);
        let several = file_of("4:cpu,cpuacct:/docker/a8", "cpu", ["cpu.cfs_quota_us", "cpu.max"]);
        assert_eq!(several.unwrap(), "/sys/fs/cgroup/cpu/docker/a8/cpu.cfs_quota_us");
        assert!(parse_frozen("FROZEN\n") && parse_frozen("populated 1\nfrozen 1\n"));
        assert!(!parse_frozen("THAWED\n") && !parse_frozen("FREEZING\n") && !parse_frozen("populated 1\nfrozen 0\n"));
        assert_ne!(is_frozen(std::process::id()), Some(true));
        assert!(!is_in(std::process::id(), "no such container"));
    }
}
