//! The nodes' small volumes, and their faults: a ballast file fills one, or it is frozen.

use super::ChaosError;
use crate::cluster::ClusterConfig;
use rustix::fs::FallocateFlags;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use volumes::{Confinement, FileSystem, Limits, VolumeSpec};

/// The size of a node's disk for each of its engines: enough for all WAL segments, snapshots, the
/// topic's largest backlog, and a split beside them.
const DISK_BYTES_PER_ENGINE: u64 = 384 << 20;
/// The WAL segment size. It is near the server's minimum, so that nodes allocate space often.
pub const SEGMENT: &str = "20MiB";
/// The maximum number of WAL segments per engine.
pub const SEGMENTS_MAX: &str = "6";
/// The name of the file that is written to use up a disk's free space.
const BALLAST: &str = "ballast";
/// The smallest allocation when filling a disk, in bytes.
const CRUMB_BYTES: u64 = 4096;

/// Returns `spec` with the size of a chaos run's volume, unless it has a size.
pub fn sized(spec: VolumeSpec, engines: u32) -> VolumeSpec {
    let size_bytes = spec.size_bytes.unwrap_or(DISK_BYTES_PER_ENGINE * u64::from(engines));
    VolumeSpec { size_bytes: Some(size_bytes), ..spec }
}

/// Returns a small volume that this host can mount: ext4 if it has loop devices, and otherwise
/// tmpfs.
///
/// # Errors
/// If neither can be mounted, usually for lack of privileges.
pub fn mountable(config: &ClusterConfig) -> io::Result<VolumeSpec> {
    let try_mount = |file_system| {
        let spec = sized(VolumeSpec { file_system, ..VolumeSpec::default() }, config.cores);
        let limits = Limits { volume: Some(spec), ..Limits::default() };
        Confinement::new(&limits, &[config.data_dir.join("trial")]).map(|_| spec)
    };
    try_mount(FileSystem::Ext4).or_else(|_| try_mount(FileSystem::Tmpfs))
}

/// Fills the volume at `dir` with a file that takes all its free space.
///
/// # Errors
/// [`ChaosError::Tool`] if the volume cannot be filled.
pub fn fill(dir: &Path) -> Result<(), ChaosError> {
    let path = dir.join(BALLAST);
    let io = |why| ChaosError::Tool { what: format!("filling {}", path.display()), why };
    let file = File::options().create(true).append(true).open(&path).map_err(io)?;

    let mut step = DISK_BYTES_PER_ENGINE;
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

/// Frees the space that [`fill`] took.
///
/// # Errors
/// [`ChaosError::Tool`] if the file that fills the volume cannot be removed.
pub fn free(dir: &Path) -> Result<(), ChaosError> {
    let path = dir.join(BALLAST);
    match fs::remove_file(&path) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => {
            Err(ChaosError::Tool { what: format!("removing {}", path.display()), why })
        }
        _ => Ok(()),
    }
}

/// A volume on which all writes hang, until this is dropped.
#[derive(Debug)]
pub struct Frozen(String);

impl Frozen {
    /// Freezes the volume at `dir`. Returns `None` if its file system cannot be frozen.
    pub fn new(dir: &Path) -> Option<Frozen> {
        let dir = dir.display().to_string();
        super::tool::tool(&["fsfreeze", "--freeze", &dir]).ok().map(|()| Frozen(dir))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(why) = super::tool::tool(&["fsfreeze", "--unfreeze", &self.0]) {
            eprintln!("{why}");
        }
    }
}
