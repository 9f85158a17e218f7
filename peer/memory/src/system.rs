//! Reads the memory of the host and of this process's cgroups.

use std::fs::read_to_string;
use std::path::Path;

/// The host's memory that counts as taken. It is more than the kubelet's eviction thresholds, of which AKS has the highest with 750 MiB.
const HOST_RESERVE_BYTES: u64 = 1 << 30;

/// The memory of the host, or of a cgroup with a limit.
#[derive(Debug)]
pub(crate) struct Memory {
    pub total_bytes: u64,
    pub spare_bytes: u64,
}

/// Of the host and of this process's cgroups. Empty if the host's memory is unknown.
pub(crate) fn memories(root: &Path) -> Vec<Memory> {
    host_memory(root).into_iter().flat_map(|host| cgroup_memories(root).into_iter().chain([host])).collect()
}

/// The kubelet counts active file pages as used, so they are not spare here either.
fn host_memory(root: &Path) -> Option<Memory> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let bytes = |name| Some(field(&text, name)? << 10);
    let spare_bytes = bytes("MemAvailable:")?.min(bytes("MemFree:")? + bytes("Inactive(file):")?);
    Some(Memory {
        total_bytes: bytes("MemTotal:")?,
        spare_bytes: spare_bytes.saturating_sub(HOST_RESERVE_BYTES),
    })
}

/// This process's cgroup and its ancestors, in version 1 or 2. In a container, only the mount's root may exist.
///
/// Unwritten pages count as used. The kernel frees them only at the disk's rate, and stops every allocation until then.
fn cgroup_memories(root: &Path) -> Vec<Memory> {
    let (own, mut found) = (read_to_string(root.join("proc/self/cgroup")).unwrap_or_default(), Vec::new());
    for (controllers, path) in own.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let (mount, limits, used) = match controllers {
            "" => (
                "sys/fs/cgroup",
                &["memory.max", "memory.high"][..],
                ["anon", "shmem", "file_dirty", "file_writeback"],
            ),
            _ if controllers.split(',').any(|name| name == "memory") => (
                "sys/fs/cgroup/memory",
                &["memory.limit_in_bytes"][..],
                ["total_rss", "total_shmem", "total_dirty", "total_writeback"],
            ),
            _ => continue,
        };
        found.extend(Path::new(path.trim_start_matches('/')).ancestors().filter_map(|group| {
            let read = |name: &str| read_to_string(root.join(mount).join(group).join(name)).ok();
            // Version 1 has a huge number where version 2 has "max".
            let limits = limits.iter().filter_map(|name| read(name)?.trim().parse::<u64>().ok());
            let (total_bytes, stat) = (limits.filter(|bytes| *bytes < 1 << 60).min()?, read("memory.stat")?);
            let used_bytes: u64 = used.iter().filter_map(|name| field(&stat, name)).sum();
            Some(Memory { total_bytes, spare_bytes: total_bytes.saturating_sub(used_bytes) })
        }));
    }
    found
}

fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next()? == name).then(|| words.next()?.parse().ok())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryBudget;

    const MIB: u64 = 1 << 20;

    /// The write buffer's limit in MiB on a host of 64 GiB.
    fn limit(free_mib: u64, buffered_mib: u64, files: &[(&str, &str)]) -> u64 {
        let (root, free) = (tempfile::tempdir().unwrap(), free_mib << 10);
        let host = format!(
            "MemTotal: 67108864 kB\nMemFree: {free} kB\nMemAvailable: 60000000 kB\nInactive(file): 0 kB\n"
        );
        for (path, text) in files.iter().chain(&[("proc/meminfo", &*host)]) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        MemoryBudget::default().resize(&memories(root.path()), buffered_mib * MIB) / MIB
    }

    #[test]
    fn buffer_shrinks_with_the_hosts_spare_memory() {
        for (free, buffered, expected) in
            [(50_000, 0, 4096), (5024, 0, 1000), (4024, 1000, 1000), (900, 0, 0)]
        {
            assert_eq!(limit(free, buffered, &[]), expected, "{free} MiB free");
        }
    }

    #[test]
    fn buffer_follows_the_tightest_cgroup() {
        let v2 = [
            ("proc/self/cgroup", "0::/pod/peer\n"),
            ("sys/fs/cgroup/pod/peer/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/memory.max", "1073741824\n"),
            ("sys/fs/cgroup/pod/memory.stat", "anon 104857600\nanon_thp 0\nshmem 0\n"),
        ];
        assert_eq!(limit(50_000, 0, &v2), 128);
        let v1_in_a_container = [
            ("proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/kubepods/peer\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n"),
            ("sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_rss 868884224\ntotal_dirty 100000000\n"),
        ];
        assert_eq!(limit(50_000, 0, &v1_in_a_container), 25);
    }
}
