//! The memory limit that the kernel enforces on this process, with cgroup version 1 or 2.

use std::path::{Path, PathBuf};

/// The lowest memory limit of a process's cgroups.
pub(super) struct Limit {
    pub bytes: u64,
    /// The directory of the cgroup that reports the limit.
    dir: PathBuf,
}

impl Limit {
    /// Reads this process's limit, if it has one.
    pub fn of_process() -> Option<Limit> {
        let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
        Limit::lowest(Path::new("/sys/fs/cgroup"), &groups)
    }

    /// Finds the lowest limit of the listed cgroups and their ancestors.
    fn lowest(root: &Path, groups: &str) -> Option<Limit> {
        let paths = groups.lines().filter_map(|line| line.split_once(":/"));
        let groups = paths.flat_map(|(_, path)| Path::new(path).ancestors());

        let limits = groups.flat_map(|group| {
            let (v1, v2) = (root.join("memory").join(group), root.join(group));
            let limits = [
                (number(&v2, "memory.max"), &v2),
                (number(&v2, "memory.high"), &v2),
                (number(&v1, "memory.limit_in_bytes"), &v1),
                // This includes the cgroups above a container, whose directories it cannot see.
                (statistic(&v1, "hierarchical_memory_limit"), &v1),
            ];
            limits.map(|(bytes, dir)| Some(Limit { bytes: bytes?, dir: dir.clone() }))
        });

        // A limit is inherited downwards, and what counts against it is known highest up.
        limits.flatten().min_by_key(|limit| (limit.bytes, limit.dir.components().count()))
    }

    /// The size of the files in memory, such as those on a tmpfs, that count against the limit.
    pub fn file_bytes(&self) -> u64 {
        let of_version_1 = statistic(&self.dir, "total_shmem");
        of_version_1.or_else(|| statistic(&self.dir, "shmem")).unwrap_or(0)
    }

    /// The size of the socket buffers that count against the limit. Version 1 charges none.
    pub fn socket_bytes(&self) -> u64 {
        statistic(&self.dir, "sock").unwrap_or(0)
    }
}

/// Reads a cgroup's file that has one number. A limit of `max` is none.
fn number(dir: &Path, file: &str) -> Option<u64> {
    std::fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

/// Reads one line of a cgroup's `memory.stat`.
fn statistic(dir: &Path, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(dir.join("memory.stat")).ok()?;
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(key, _)| *key == name)?.1.parse().ok()
}

#[test]
fn the_lowest_limit_of_a_control_group_and_of_those_above_it_counts() {
    let root = crate::testing::TempDir::new();
    for (file, text) in [
        ("pod/memory.max", "512\n"),
        ("pod/memory.stat", "sock 7\nshmem 40\nshmem_thp 0\n"),
        ("pod/unit/memory.high", "128\n"),
        ("pod/box/memory.max", "max\n"),
        ("memory/old/memory.limit_in_bytes", "256\n"),
        ("memory/old/memory.stat", "shmem 1\ntotal_shmem 30\n"),
        ("memory/old/box/memory.stat", "hierarchical_memory_limit 256\ntotal_shmem 20\n"),
        ("memory/boxed/memory.limit_in_bytes", "900\n"),
        ("memory/boxed/memory.stat", "hierarchical_memory_limit 64\ntotal_shmem 10\n"),
    ] {
        let file = root.path().join(file);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
    }

    for (groups, expected) in [
        ("0::/pod/box", Some((512, 40, 7))),
        ("0::/pod/unit", Some((128, 0, 0))),
        ("4:memory:/old/box", Some((256, 30, 0))),
        ("4:memory:/boxed", Some((64, 10, 0))),
        ("0::/", None),
    ] {
        let limit = Limit::lowest(root.path(), groups);
        let read = limit.map(|it| (it.bytes, it.file_bytes(), it.socket_bytes()));
        assert_eq!(read, expected, "{groups}");
    }
}
