//! The description of a volume, and its text form.

use std::fmt;
use std::str::FromStr;
use wire::text::size;

/// The size of a volume whose description gives none. The image is sparse.
const SIZE_BYTES: u64 = 16 << 30;
/// The smallest size that the text form accepts.
const SIZE_BYTES_MIN: u64 = 64 << 20;
/// The lowest bandwidth that the text form accepts. A lower one usually lacks its unit.
const BYTES_PER_S_MIN: u64 = 1 << 20;
/// The lowest limit on writes per second. Cgroup v2 refuses 1, and v1 takes 0 for no limit.
const WRITES_PER_S_MIN: u32 = 2;

const EXAMPLE: &str = "Write cloud, or settings such as iops=3000,bandwidth=125MiB,size=16GiB";

/// The kind of a volume's file system.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum FileSystem {
    /// Ext4 in a file, on a loop device.
    #[default]
    Ext4,
    /// A file system in memory, for a host without loop devices. Its writes cannot be limited.
    Tmpfs,
}

/// The description of a volume. The default has no limit but its size.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct VolumeSpec {
    /// The limit on writes per second.
    pub writes_per_s: Option<u32>,
    /// The limit on the bytes that are written per second.
    pub bytes_per_s: Option<u64>,
    /// The size in bytes. `None` selects 16 GiB.
    pub size_bytes: Option<u64>,
    /// The kind of file system.
    pub file_system: FileSystem,
}

impl VolumeSpec {
    /// The help text of a flag that takes the text form.
    pub const HELP: &str = "Put each node on a volume of its own, with limited writes; needs root. \
        cloud is a default cloud volume, and stands for iops=3000,bandwidth=125MiB. A later setting \
        overrides an earlier one, as in cloud,iops=6000,size=32GiB";

    pub(crate) fn size(&self) -> u64 {
        self.size_bytes.unwrap_or(SIZE_BYTES)
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.writes_per_s.is_some() || self.bytes_per_s.is_some()
    }

    fn set(&mut self, setting: &str) -> Result<(), String> {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        let value = value.trim();
        match (name.trim().to_ascii_lowercase().as_str(), value) {
            ("cloud", "") => {
                self.writes_per_s = Some(3_000);
                self.bytes_per_s = Some(125 << 20);
            }
            ("iops", _) => {
                // The decimal units of sizes have the same factors as those of counts.
                let count = size(&format!("{value}B")).ok().and_then(|it| it.try_into().ok());
                let count = count.filter(|count| *count >= WRITES_PER_S_MIN);
                let wrong = || {
                    format!("iops is a whole number of at least {WRITES_PER_S_MIN}, not {value:?}")
                };
                self.writes_per_s = Some(count.ok_or_else(wrong)?);
            }
            ("bandwidth", _) => {
                let amount = value.strip_suffix("/s").unwrap_or(value);
                self.bytes_per_s = Some(at_least("bandwidth", amount, BYTES_PER_S_MIN)?);
            }
            ("size", _) => self.size_bytes = Some(at_least("size", value, SIZE_BYTES_MIN)?),
            _ => return Err(format!("{setting:?} is not a setting of a volume. {EXAMPLE}")),
        }
        Ok(())
    }
}

impl FromStr for VolumeSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<VolumeSpec, String> {
        let mut spec = VolumeSpec::default();
        for setting in text.split(',').map(str::trim).filter(|setting| !setting.is_empty()) {
            spec.set(setting)?;
        }

        if spec == VolumeSpec::default() {
            return Err(format!("the description of the volume is empty. {EXAMPLE}"));
        }
        Ok(spec)
    }
}

impl fmt::Display for VolumeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file_system = match self.file_system {
            FileSystem::Ext4 => "ext4 on a loop device",
            FileSystem::Tmpfs => "tmpfs",
        };
        write!(f, "{} MiB of {file_system}", self.size() >> 20)?;

        if let Some(count) = self.writes_per_s {
            write!(f, ", at most {count} writes/s")?;
        }
        if let Some(bytes) = self.bytes_per_s {
            write!(f, ", at most {:.0} MiB/s", bytes as f64 / f64::from(1 << 20))?;
        }
        Ok(())
    }
}

fn at_least(name: &str, text: &str, bytes_min: u64) -> Result<u64, String> {
    let bytes = size(text).map_err(|why| format!("{name}: {why}"))?;
    if bytes < bytes_min {
        return Err(format!(
            "{name} is at least {}MiB, but {text} is {bytes} bytes",
            bytes_min >> 20
        ));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(text: &str) -> Result<String, String> {
        text.parse().map(|spec: VolumeSpec| spec.to_string())
    }

    #[test]
    fn cloud_stands_for_settings_that_later_ones_override() {
        assert_eq!(described("iops=3k"), described("iops=3000"));
        assert_eq!(described("cloud"), described("iops=3000, bandwidth=125 MiB/s"));
        assert_eq!(
            described("cloud,IOPS=6000,size=1GiB").unwrap(),
            "1024 MiB of ext4 on a loop device, at most 6000 writes/s, at most 125 MiB/s"
        );
    }

    #[test]
    fn a_wrong_setting_is_named() {
        for (text, part) in [
            ("", "is empty"),
            ("1", "\"1\" is not a setting"),
            ("cloud=1", "\"cloud=1\" is not a setting"),
            ("iops=0", "not \"0\""),
            ("iops", "not \"\""),
            ("bandwidth=125", "125 is 125 bytes"),
            ("size=big", "size: \"big\" is not a size"),
        ] {
            let error = described(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
