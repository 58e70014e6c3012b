//! A memory cgroup for each node, with which the kernel enforces the limit.

use super::Result;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The nodes' cgroups. They are removed when this value is dropped, which must be after the nodes
/// have ended.
pub(super) struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    pub fn create(parent: Option<&Path>, nodes: u32, bytes: u64) -> Result<Cgroups> {
        let (parent, mut all) = (parent.map_or_else(own, |it| Ok(it.into()))?, Cgroups(Vec::new()));
        for node in 1..=nodes {
            let dir = parent.join(format!("tercet-soak-{}-{node}", std::process::id()));
            let failed = |why| {
                format!(
                    "cannot limit memory in {}: {why}. Run as root, and see --cgroup",
                    dir.display()
                )
            };
            fs::create_dir(&dir).map_err(failed)?;
            all.0.push(dir.clone());
            let is_v1 = dir.join("memory.limit_in_bytes").exists();
            let (limit, swap) = if is_v1 {
                ("memory.limit_in_bytes", "memory.swappiness")
            } else {
                ("memory.max", "memory.swap.max")
            };
            fs::write(dir.join(limit), bytes.to_string()).map_err(failed)?;
            // A kernel without swap lacks the file.
            let _ = fs::write(dir.join(swap), "0");
        }
        Ok(all)
    }

    /// Writes a script that runs `tercetd` in the cgroup of its `--node`.
    pub fn write_wrapper(&self, script: &Path, tercetd: &Path) -> Result<()> {
        let word = |path: &Path| wire::text::shell_word(path.as_os_str().as_encoded_bytes());
        let mut text = String::from("#!/bin/sh -e\ncase \" $* \" in\n");
        for (node, dir) in (1..).zip(&self.0) {
            text += &format!(
                "*\" --node {node} \"*) echo $$ >{} ;;\n",
                word(&dir.join("cgroup.procs"))
            );
        }
        fs::write(script, format!("{text}*) exit 1 ;;\nesac\nexec {} \"$@\"\n", word(tercetd)))?;
        Ok(fs::set_permissions(script, fs::Permissions::from_mode(0o755))?)
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        self.0.iter().for_each(|dir| _ = fs::remove_dir(dir));
    }
}

/// This process's memory cgroup.
fn own() -> Result<PathBuf> {
    let text = fs::read_to_string("/proc/self/cgroup")?;
    let find = |marker: &str, root: &str| {
        text.lines().find_map(|line| Some(Path::new(root).join(line.split_once(marker)?.1)))
    };
    Ok(find(":memory:/", "/sys/fs/cgroup/memory")
        .or_else(|| find("0::/", "/sys/fs/cgroup"))
        .ok_or("this process has no cgroup")?)
}
