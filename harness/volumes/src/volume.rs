//! A mounted file system for one server's data.

use crate::janitor::Janitor;
use crate::{FileSystem, VolumeSpec, context};
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Removes the volume at `$1`, and its image `$2` unless the data is kept. Unmounting also frees
/// the loop device.
const REMOVE_EXT4: &str = r#"
if mountpoint -q "$1"; then retry umount "$1" || umount -l "$1"; fi
[ -n "$told" ] || rm -f "$2"
rmdir "$1"
"#;

/// Removes the tmpfs at `$1`, after copying it to `$2` if the data is kept.
const REMOVE_TMPFS: &str = r#"
[ -z "$told" ] || cp -aT "$1" "$2"
if mountpoint -q "$1"; then retry umount "$1" || umount -l "$1"; fi
rmdir "$1"
"#;

/// The number of a block device. It is displayed as `MAJOR:MINOR`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Device(pub u64);

/// A mounted volume. It is unmounted when this value is dropped.
#[derive(Debug)]
pub(crate) struct Volume {
    device: Device,
    janitor: Janitor,
}

impl Volume {
    /// Mounts a volume at `dir`, which is created if necessary. An image that an earlier run kept
    /// is mounted again, with its data and its size.
    pub fn mount(dir: &Path, spec: &VolumeSpec) -> io::Result<Volume> {
        let failed = context(format!("cannot mount a volume at {}", dir.display()));
        Volume::try_mount(dir, spec).map_err(failed)
    }

    pub fn device(&self) -> Device {
        self.device
    }

    pub fn keep_data(&mut self) {
        self.janitor.tell();
    }

    fn try_mount(dir: &Path, spec: &VolumeSpec) -> io::Result<Volume> {
        fs::create_dir_all(dir)?;
        let dir = dir.canonicalize()?;

        // The janitor unmounts whatever it finds there.
        if device_of(&dir)? != device_of(&dir.join(".."))? {
            return Err(io::Error::other("it is a mount point already. Choose another directory"));
        }

        let janitor = match spec.file_system {
            FileSystem::Ext4 => mount_ext4(&dir, spec)?,
            FileSystem::Tmpfs => mount_tmpfs(&dir, spec)?,
        };
        Ok(Volume { device: device_of(&dir)?, janitor })
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", rustix::fs::major(self.0), rustix::fs::minor(self.0))
    }
}

fn mount_ext4(dir: &Path, spec: &VolumeSpec) -> io::Result<Janitor> {
    let image = beside(dir, ".ext4");
    let mut janitor = Janitor::start(REMOVE_EXT4, &[dir, &image])?;

    let was_kept = image.exists();
    if !was_kept {
        File::create(&image)?.set_len(spec.size())?;
        // The kernel would otherwise write the inode tables during the measurement.
        let flags = ["-q", "-F", "-m", "0", "-E", "lazy_itable_init=0"];
        run(Command::new("mkfs.ext4").args(flags).arg(&image))?;
    }

    // A cloud volume has no write cache to flush. With barriers, each sync would also wait for the
    // host's disk, which all the volumes share.
    let options = if spec.is_limited() { "loop,nobarrier" } else { "loop" };
    let mounted = run(Command::new("mount").args(["-o", options]).args([&image, dir]));
    if mounted.is_err() && was_kept {
        janitor.tell();
    }
    mounted?;

    // A node refuses a data directory that contains foreign files.
    let _ = fs::remove_dir(dir.join("lost+found"));
    Ok(janitor)
}

fn mount_tmpfs(dir: &Path, spec: &VolumeSpec) -> io::Result<Janitor> {
    let janitor = Janitor::start(REMOVE_TMPFS, &[dir, &beside(dir, ".kept")])?;

    let size = format!("size={}", spec.size());
    run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tercet"]).arg(dir))?;
    Ok(janitor)
}

fn beside(dir: &Path, suffix: &str) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn device_of(path: &Path) -> io::Result<Device> {
    Ok(Device(path.metadata()?.dev()))
}

fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(context(format!("cannot run {program}")))?;
    if output.status.success() {
        return Ok(());
    }

    let said = String::from_utf8_lossy(&output.stderr);
    let said = said.lines().next().unwrap_or_default().trim_end_matches('.');
    Err(io::Error::other(format!("{program} ended with {} ({said})", output.status)))
}
