//! Confines a server to a volume of its own and to an amount of memory. The kernel enforces the
//! limits, so they apply to any program alike. Setting them up needs root.
//!
//! # How it works
//!
//! A volume is ext4 in a sparse file on a loop device. A cgroup (v1 or v2) limits the server's
//! writes to that device, and its memory. The server enters the cgroup through a command prefix.
//!
//! # Invariants
//!
//! No mount, loop device or cgroup outlives this process for long, however it ends. Each is removed
//! by a janitor process, which waits for the end of a pipe.
//!
//! # Left out
//!
//! The latency of a network volume: a write within the limit returns at once. Reads are not
//! limited, nor are the writes of ext4's own journal. Cgroup v1 also exempts background writeback.

mod cgroup;
mod janitor;
mod spec;
mod volume;

pub use spec::{FileSystem, VolumeSpec};

use cgroup::{Cgroup, Rule};
use std::io;
use std::path::PathBuf;
use volume::Volume;

/// The limits of one server. The default has none, and needs no privileges.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The volume for the server's data. `None` leaves the data on the host's disk.
    pub volume: Option<VolumeSpec>,
    /// The server's memory, including its page cache, in bytes.
    pub memory_bytes: Option<u64>,
    /// The cgroup under which the server's cgroup is created. `None` uses the one nearest to this
    /// process.
    pub cgroup: Option<PathBuf>,
}

/// The volumes and the cgroup of one server. Dropping it removes them, so the server must have
/// ended by then.
#[derive(Default, Debug)]
pub struct Confinement {
    cgroup: Cgroup,
    volumes: Vec<Volume>,
}

impl Confinement {
    /// Mounts a volume at each of `dirs` if `limits` asks for one, and creates the cgroup. Each
    /// volume has the full limits to itself.
    ///
    /// # Errors
    /// If the host refuses, usually for lack of root. Nothing is left behind.
    pub fn new(limits: &Limits, dirs: &[PathBuf]) -> io::Result<Confinement> {
        Confinement::create(limits, dirs).map_err(|why| {
            let user = rustix::process::geteuid();
            if user.is_root() {
                return why;
            }
            let remedy = "Volumes and memory limits need root";
            io::Error::other(format!("{why}. {remedy}, and this is user {}", user.as_raw()))
        })
    }

    /// Returns the words to put before a command, so that it runs under the limits. The process
    /// keeps its id.
    pub fn prefix(&self) -> Vec<String> {
        self.cgroup.prefix()
    }

    /// Puts this process itself under the limits, until `self` is dropped.
    ///
    /// # Errors
    /// If the kernel refuses to move the process.
    pub fn enter(&mut self) -> io::Result<()> {
        self.cgroup.enter()
    }

    /// Preserves the data beside each directory `DIR`: as the image `DIR.ext4`, or for a tmpfs as
    /// the copy `DIR.kept`.
    pub fn keep_data(&mut self) {
        self.volumes.iter_mut().for_each(Volume::keep_data);
    }

    fn create(limits: &Limits, dirs: &[PathBuf]) -> io::Result<Confinement> {
        let mut volumes = Vec::new();
        let mut rules = Vec::from_iter(limits.memory_bytes.map(|bytes| Rule::Memory { bytes }));
        if let Some(spec) = &limits.volume {
            for dir in dirs {
                let volume = Volume::mount(dir, spec)?;
                let device = volume.device();
                rules.extend(spec.writes_per_s.map(|per_s| Rule::Writes { device, per_s }));
                rules.extend(spec.bytes_per_s.map(|per_s| Rule::Bytes { device, per_s }));
                volumes.push(volume);
            }
        }

        let cgroup = Cgroup::create(limits.cgroup.as_deref(), &rules)?;
        Ok(Confinement { cgroup, volumes })
    }
}

/// Returns a function that puts a description of the failed step before an error.
fn context(step: String) -> impl Fn(io::Error) -> io::Error {
    move |why| io::Error::new(why.kind(), format!("{step}: {why}"))
}
