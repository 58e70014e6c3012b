//! A cgroup that limits a server's memory and its writes to some devices.
//!
//! Cgroup v1 has a hierarchy for each controller, so a server may need a directory in each of two.
//! Cgroup v2 has one hierarchy, in which a parent must delegate a controller to its children. Only
//! the root and cgroups without processes can do that, so the parent is the nearest ancestor of
//! this process's cgroup that does.

use crate::context;
use crate::janitor::Janitor;
use crate::volume::Device;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

const ROOT: &str = "/sys/fs/cgroup";
/// The file that lists the controllers which a cgroup of version 2 delegates to its children.
const DELEGATED: &str = "cgroup.subtree_control";
const REMOVE: &str = r#"[ ! -d "$1" ] || retry rmdir "$1""#;
/// Moves the shell into the cgroup `$0`, and replaces it with the command.
const ENTER: &str = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;

/// The cgroups in which this process started. They are read once, because [`Cgroup::enter`] changes
/// them.
static MEMBERSHIPS: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string("/proc/self/cgroup").unwrap_or_default());

/// One limit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    Memory { bytes: u64 },
    Writes { device: Device, per_s: u32 },
    Bytes { device: Device, per_s: u64 },
}

/// A cgroup. It is removed when this value is dropped.
#[derive(Default, Debug)]
pub(crate) struct Cgroup {
    dirs: BTreeMap<PathBuf, Directory>,
    has_this_process: bool,
}

/// The cgroup's part in one hierarchy.
#[derive(Debug)]
struct Directory {
    /// The cgroup in which this process started, in the same hierarchy.
    own: PathBuf,
    _janitor: Janitor,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    V1,
    V2,
}

/// The hierarchy that has a controller.
struct Hierarchy {
    version: Version,
    root: PathBuf,
    /// The cgroup in which this process started.
    own: PathBuf,
}

impl Cgroup {
    /// Creates a cgroup with `rules`, under `parent` if that is given. Without rules, nothing is
    /// created.
    pub fn create(parent: Option<&Path>, rules: &[Rule]) -> io::Result<Cgroup> {
        Cgroup::create_in(Path::new(ROOT), &MEMBERSHIPS, parent, rules)
    }

    pub fn prefix(&self) -> Vec<String> {
        let enter = |dir: &PathBuf| ["sh", "-c", ENTER, &dir.to_string_lossy()].map(String::from);
        self.dirs.keys().flat_map(enter).collect()
    }

    pub fn enter(&mut self) -> io::Result<()> {
        self.has_this_process = true;
        let pid = std::process::id().to_string();
        self.dirs.keys().try_for_each(|dir| move_process(&pid, dir))
    }

    fn create_in(
        root: &Path,
        memberships: &str,
        parent: Option<&Path>,
        rules: &[Rule],
    ) -> io::Result<Cgroup> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let name = format!("tercet-{}-{number}", std::process::id());

        let mut cgroup = Cgroup::default();
        for rule in rules {
            let hierarchy = Hierarchy::of(root, memberships, rule)?;
            let dir = hierarchy.parent(parent, rules)?.join(&name);
            let failed = context(format!("cannot set up the cgroup {}", dir.display()));

            if !cgroup.dirs.contains_key(&dir) {
                let _janitor = Janitor::start(REMOVE, &[&dir]).map_err(&failed)?;
                fs::create_dir(&dir).map_err(&failed)?;
                cgroup.dirs.insert(dir.clone(), Directory { own: hierarchy.own, _janitor });
            }
            rule.apply(&dir, hierarchy.version).map_err(&failed)?;
        }
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if !self.has_this_process {
            return;
        }

        // The children that this process started meanwhile are in the cgroup too, and would keep it
        // from being removed. Moving one fails if it has just ended.
        for (dir, Directory { own, .. }) in &self.dirs {
            let processes = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
            processes.lines().for_each(|pid| _ = move_process(pid, own));
        }
    }
}

impl Rule {
    fn controller(&self, version: Version) -> &'static str {
        match (self, version) {
            (Rule::Memory { .. }, _) => "memory",
            (_, Version::V1) => "blkio",
            (_, Version::V2) => "io",
        }
    }

    fn apply(&self, dir: &Path, version: Version) -> io::Result<()> {
        use Version::{V1, V2};
        let (file, text) = match (*self, version) {
            (Rule::Memory { bytes }, V1) => ("memory.limit_in_bytes", bytes.to_string()),
            (Rule::Memory { bytes }, V2) => ("memory.max", bytes.to_string()),
            (Rule::Writes { device, per_s }, V1) => {
                ("blkio.throttle.write_iops_device", format!("{device} {per_s}"))
            }
            (Rule::Bytes { device, per_s }, V1) => {
                ("blkio.throttle.write_bps_device", format!("{device} {per_s}"))
            }
            (Rule::Writes { device, per_s }, V2) => ("io.max", format!("{device} wiops={per_s}")),
            (Rule::Bytes { device, per_s }, V2) => ("io.max", format!("{device} wbps={per_s}")),
        };
        fs::write(dir.join(file), text).map_err(context(format!("writing {file}")))?;

        if let Rule::Memory { .. } = self {
            let swap = if version == V1 { "memory.swappiness" } else { "memory.swap.max" };
            // A kernel without swap lacks the file.
            let _ = fs::write(dir.join(swap), "0");
        }
        Ok(())
    }
}

impl Hierarchy {
    /// Finds the hierarchy with a rule's controller. `memberships` is the text of
    /// `/proc/self/cgroup`, whose lines are `NUMBER:CONTROLLERS:PATH`.
    fn of(root: &Path, memberships: &str, rule: &Rule) -> io::Result<Hierarchy> {
        let path_for = |controller: &str| {
            memberships.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers.split(',').any(|it| it == controller).then_some(path)
            })
        };

        // The line of cgroup v2 names no controller.
        let controller = rule.controller(Version::V1);
        let (version, root, path) = match (path_for(controller), path_for("")) {
            (Some(path), _) => (Version::V1, root.join(controller), path),
            (None, Some(path)) => (Version::V2, root.to_owned(), path),
            (None, None) => {
                return Err(io::Error::other(format!("this host has no {controller} cgroups")));
            }
        };

        // A container may have only its own cgroup mounted, at the root.
        let own = Some(root.join(path)).filter(|own| own.is_dir()).unwrap_or_else(|| root.clone());
        Ok(Hierarchy { version, root, own })
    }

    /// Returns the cgroup under which a new one can have `rules`.
    fn parent(&self, wanted: Option<&Path>, rules: &[Rule]) -> io::Result<PathBuf> {
        let wanted = wanted.map(|dir| {
            dir.canonicalize().map_err(context(format!("cannot find the cgroup {}", dir.display())))
        });
        let wanted = wanted.transpose()?;
        if self.version == Version::V1 {
            let wanted = wanted.filter(|dir| dir.starts_with(&self.root));
            return Ok(wanted.unwrap_or_else(|| self.own.clone()));
        }

        // A process is in only one cgroup of a hierarchy, which must have all the controllers.
        let controllers = BTreeSet::from_iter(rules.iter().map(|it| it.controller(Version::V2)));
        let delegates = |dir: &Path| {
            let delegated = fs::read_to_string(dir.join(DELEGATED)).unwrap_or_default();
            controllers.is_subset(&delegated.split_whitespace().collect())
        };
        let mut ancestors = self.own.ancestors().take_while(|dir| dir.starts_with(&self.root));
        let nearest = ancestors.find(|dir| delegates(dir)).unwrap_or(&self.root);
        let parent = wanted.unwrap_or_else(|| nearest.to_owned());

        if !delegates(&parent) {
            let change = Vec::from_iter(controllers.iter().map(|it| format!("+{it}"))).join(" ");
            let file = parent.join(DELEGATED);
            fs::write(&file, &change).map_err(|why| {
                let remedy =
                    "With --cgroup, name a cgroup that has these controllers and no process";
                io::Error::other(format!(
                    "cannot write {change} to {}: {why}. {remedy}",
                    file.display()
                ))
            })?;
        }
        Ok(parent)
    }
}

fn move_process(pid: &str, dir: &Path) -> io::Result<()> {
    let failed = context(format!("cannot enter the cgroup {}", dir.display()));
    fs::write(dir.join("cgroup.procs"), pid).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Rule = Rule::Memory { bytes: 4096 };

    fn writes() -> Rule {
        Rule::Writes { device: Device(rustix::fs::makedev(7, 3)), per_s: 3_000 }
    }

    /// Creates a cgroup in a directory that imitates `/sys/fs/cgroup`, and returns the settings
    /// that were written, as `PARENT/FILE: TEXT`.
    fn settings(name: &str, delegated: &[(&str, &str)], memberships: &str) -> Vec<String> {
        let root = std::env::temp_dir().join(format!("cgroups-{name}-{}", std::process::id()));
        for (dir, controllers) in delegated {
            fs::create_dir_all(root.join(dir)).unwrap();
            fs::write(root.join(dir).join(DELEGATED), controllers).unwrap();
        }

        let cgroup = Cgroup::create_in(&root, memberships, None, &[MEMORY, writes()]).unwrap();
        let mut found = Vec::new();
        for dir in cgroup.dirs.keys() {
            let parent = dir.parent().unwrap().strip_prefix(&root).unwrap();
            for file in dir.read_dir().unwrap().map(Result::unwrap) {
                let text = fs::read_to_string(file.path()).unwrap();
                found.push(format!("{}: {text}", parent.join(file.file_name()).display()));
            }
        }

        fs::remove_dir_all(root).unwrap();
        found.sort();
        found
    }

    #[test]
    fn version_1_has_a_cgroup_for_each_controller() {
        let memberships = "7:blkio:/docker/not-mounted\n4:memory:/box\n0::/\n";
        assert_eq!(
            settings("v1", &[("blkio", ""), ("memory/box", "")], memberships),
            [
                "blkio/blkio.throttle.write_iops_device: 7:3 3000",
                "memory/box/memory.limit_in_bytes: 4096",
                "memory/box/memory.swappiness: 0",
            ]
        );
    }

    #[test]
    fn version_2_has_one_cgroup_under_the_nearest_parent_that_delegates_all_its_controllers() {
        let delegated = [
            ("", "io memory"),
            ("users", "cpu io memory"),
            ("users/me", "memory"),
            ("users/me/shell", ""),
        ];
        assert_eq!(
            settings("v2", &delegated, "0::/users/me/shell\n"),
            ["users/io.max: 7:3 wiops=3000", "users/memory.max: 4096", "users/memory.swap.max: 0"]
        );
    }
}
