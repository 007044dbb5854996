//! The memory of the machine, from which the relay derives its default budget.

use std::fs;

/// The memory that this process may use, in bytes: that of the machine, or of its control group if that is less. `None`
/// on systems that do not tell.
pub(crate) fn memory() -> Option<u64> {
    memory_by(|path| fs::read_to_string(path).ok()).filter(|_| super::IS_LINUX)
}

/// As [`memory`], with a function that reads the system's files.
fn memory_by(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let total = read("/proc/meminfo")?
        .lines()
        .find_map(|line| {
            line.strip_prefix("MemTotal:")?
                .strip_suffix("kB")?
                .trim()
                .parse()
                .ok()
        })
        .map(|kib: u64| kib << 10)?;

    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let limits = groups.lines().flat_map(|line| limits(line, &read));
    Some(limits.fold(total, u64::min))
}

/// The memory limits of a control group and of those above it. `group` is a line of `/proc/self/cgroup`.
fn limits(group: &str, read: impl Fn(&str) -> Option<String>) -> Vec<u64> {
    // The line is `ID:CONTROLLERS:PATH`. Version 2 of control groups lists no controllers, and version 1 has a
    // separate hierarchy for memory.
    let mut fields = group.splitn(3, ':').skip(1);
    let (folder, file) = match fields.next() {
        Some("") => ("/sys/fs/cgroup", "memory.max"),
        Some(controllers) if controllers.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };

    let mut limits = Vec::new();
    let mut path = fields.next().map(|path| path.trim_end_matches('/'));
    while let Some(group) = path {
        // A group without a limit has a word in this file, or a number that no machine has.
        let limit = read(&format!("{folder}{group}/{file}"));
        limits.extend(limit.and_then(|limit| limit.trim().parse::<u64>().ok()));
        path = group.rsplit_once('/').map(|(above, _)| above);
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::memory_by;

    /// The memory of a machine with these files.
    fn memory(files: &[(&str, &str)]) -> Option<u64> {
        memory_by(|path| {
            let file = files.iter().find(|(name, _)| *name == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemFree: 1 kB\nMemTotal:       2048000 kB\n");

    #[test]
    fn relay_18_the_memory_is_that_of_the_machine_or_of_the_smallest_control_group() {
        assert_eq!(memory(&[]), None);
        assert_eq!(memory(&[MACHINE]), Some(2_048_000 << 10));
        let group = ("/proc/self/cgroup", "0::/relays/one\n");
        let own = |limit| ("/sys/fs/cgroup/relays/one/memory.max", limit);
        let above = ("/sys/fs/cgroup/relays/memory.max", "1000000\n");
        assert_eq!(memory(&[MACHINE, group, own("max\n")]), Some(2_048_000 << 10));
        assert_eq!(memory(&[MACHINE, group, own("5000\n")]), Some(5000));
        assert_eq!(memory(&[MACHINE, group, own("max\n"), above]), Some(1_000_000));
        // In a container the group is often the root.
        let root = [
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "7000"),
        ];
        assert_eq!(memory(&[&[MACHINE], &root[..]].concat()), Some(7000));
        let first = [
            ("/proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/x\n"),
            (
                "/sys/fs/cgroup/memory/x/memory.limit_in_bytes",
                "9223372036854771712",
            ),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "8000"),
        ];
        assert_eq!(memory(&[&[MACHINE], &first[..]].concat()), Some(8000));
    }
}
