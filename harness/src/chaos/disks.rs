//! Gives each node a small file system, which can be filled with a dummy file to simulate a full
//! disk.
//!
//! It uses ext4 in a file on a loop device if the host allows that, and tmpfs otherwise.

use super::ChaosError;
use super::tool::{is_running, tool};
use rustix::fs::FallocateFlags;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The size of a node's disk: enough for all WAL segments, snapshots, the topic's largest backlog,
/// and a split beside them.
const DISK_MIB: u64 = 384;
/// The WAL segment size. It is near the server's minimum, so that nodes allocate space often.
pub const SEGMENT: &str = "20MiB";
/// The maximum number of WAL segments per node.
pub const SEGMENTS_MAX: &str = "6";
/// The name of the file that is written to use up a disk's free space.
const BALLAST: &str = "ballast";
/// The smallest allocation when filling a disk, in bytes.
const CRUMB_BYTES: u64 = 4096;

/// The kind of file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Ext4 in a file, on a loop device.
    Ext4,
    /// An in-memory file system (tmpfs).
    Tmpfs,
}

/// The nodes' file systems. They are unmounted when this value is dropped.
#[derive(Debug)]
pub struct Disks {
    mounted: Vec<PathBuf>,
    /// The kind of file system.
    pub kind: Kind,
}

impl Disks {
    /// Mounts a file system at each node's data directory in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`], usually for lack of privileges. Nothing stays mounted.
    pub fn mount(dir: &Path, nodes: u32) -> Result<Disks, ChaosError> {
        Disks::mount_as(Kind::Ext4, dir, nodes, DISK_MIB)
            .or_else(|_| Disks::mount_as(Kind::Tmpfs, dir, nodes, DISK_MIB))
    }

    pub(crate) fn mount_as(
        kind: Kind,
        dir: &Path,
        nodes: u32,
        mib: u64,
    ) -> Result<Disks, ChaosError> {
        sweep(dir);
        let mut disks = Disks { mounted: Vec::new(), kind };
        for node in 1..=nodes {
            let at = dir.join(format!("node-{node}"));
            let io = |why| ChaosError::Tool { what: format!("making {}", at.display()), why };
            fs::create_dir_all(&at).map_err(io)?;
            let place = at.to_string_lossy();
            if kind == Kind::Tmpfs {
                let size = format!("size={mib}m");
                tool(&["mount", "-t", "tmpfs", "-o", &size, "tercet-chaos", &place])?;
            } else {
                let image = dir.join(format!("node-{node}.ext4"));
                let file = File::create(&image).map_err(io)?;
                file.set_len(mib << 20).map_err(io)?;
                let image = image.to_string_lossy();
                tool(&["mkfs.ext4", "-q", "-F", "-m", "0", &image])?;
                tool(&["mount", "-o", "loop", &image, &place])?;
                // Remove `lost+found`, because a node refuses a data directory that contains
                // foreign files.
                let _ = fs::remove_dir(at.join("lost+found"));
            }
            disks.mounted.push(at);
        }
        Ok(disks)
    }

    /// Fills a node's disk with a file that takes all its free space.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the disk cannot be filled.
    pub fn fill(&self, node: u32) -> Result<(), ChaosError> {
        let path = self.ballast(node);
        let io = |why| ChaosError::Tool { what: format!("filling {}", path.display()), why };
        let file = File::options().create(true).append(true).open(&path).map_err(io)?;
        let mut step = DISK_MIB << 20;
        while step >= CRUMB_BYTES {
            let at = file.metadata().map_err(io)?.len();
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), at, step) {
                Ok(()) => {}
                Err(rustix::io::Errno::NOSPC) => step /= 2,
                Err(why) => return Err(io(why.into())),
            }
        }
        Ok(())
    }

    /// Frees the space that [`Disks::fill`] took.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the file that fills the disk cannot be removed.
    pub fn free(&self, node: u32) -> Result<(), ChaosError> {
        let path = self.ballast(node);
        match fs::remove_file(&path) {
            Err(why) if why.kind() != std::io::ErrorKind::NotFound => {
                Err(ChaosError::Tool { what: format!("removing {}", path.display()), why })
            }
            _ => Ok(()),
        }
    }

    /// Copies the contents of each tmpfs next to its mount point, for debugging a failed run. Ext4
    /// images survive anyway.
    pub fn keep(&self) {
        for at in self.mounted.iter().filter(|_| self.kind == Kind::Tmpfs) {
            let kept = at.with_extension("kept");
            let _ = tool(&["cp", "-a", &at.to_string_lossy(), &kept.to_string_lossy()]);
        }
    }

    fn ballast(&self, node: u32) -> PathBuf {
        self.mounted[node as usize - 1].join(BALLAST)
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for at in &self.mounted {
            unmount(at);
        }
    }
}

fn unmount(at: &Path) {
    let at = at.to_string_lossy();
    if tool(&["umount", &at]).is_err() {
        // The mount is busy, so detach it lazily.
        let _ = tool(&["umount", "-l", &at]);
    }
}

/// Unmounts the file systems that earlier, dead runs left mounted in directories next to `dir`.
fn sweep(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let Some(beside) = dir.canonicalize().ok().and_then(|dir| Some(dir.parent()?.to_owned()))
    else {
        return;
    };
    for at in mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new) {
        let run = at.strip_prefix(&beside).ok().and_then(|rest| rest.iter().next()?.to_str());
        let ours = at.file_name().is_some_and(|name| name.to_string_lossy().starts_with("node-"));
        if ours && run.is_some_and(|pid| pid.parse::<u32>().is_ok() && !is_running(pid)) {
            unmount(at);
        }
    }
}
