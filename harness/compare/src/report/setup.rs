//! The machine and the settings of a run.

use crate::options::Options;
use serde::Serialize;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

/// The machine and the settings with which a comparison ran.
#[derive(Default, Serialize)]
pub struct Setup {
    pub started_unix_seconds: u64,
    /// The output of `tercetd --version`, which includes the commit.
    pub tercetd: String,
    pub cpu: String,
    pub cpus: usize,
    pub kernel: String,
    /// The type of the file system that stores the servers' data.
    pub file_system: String,
    /// A description of each node's volume, if the nodes do not share that file system.
    pub volume: Option<String>,
    pub rounds: u32,
    pub seconds: f64,
    pub connections: u16,
    pub threads: u16,
}

impl Setup {
    /// Describes this machine. What cannot be read is reported as "unknown".
    pub fn here(options: &Options) -> Setup {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let known = |text: Option<&str>| text.unwrap_or("unknown").trim().to_string();
        let (cpu_info, mounts) = (read("/proc/cpuinfo"), read("/proc/mounts"));
        let model = cpu_info.lines().find(|line| line.starts_with("model name"));
        let data_dir = options.data_dir.canonicalize().unwrap_or_default();
        let tercetd = Command::new(&options.tercetd).arg("--version").output().ok();
        Setup {
            started_unix_seconds: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            tercetd: known(tercetd.as_ref().and_then(|output| str::from_utf8(&output.stdout).ok())),
            cpu: known(model.and_then(|line| Some(line.split_once(':')?.1))),
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            file_system: known(file_system(&mounts, &data_dir)),
            volume: options.volume.map(|volume| volume.to_string()),
            rounds: options.rounds,
            seconds: options.seconds,
            connections: options.connections,
            threads: options.threads,
        }
    }
}

/// Returns the type of the innermost mount that contains `dir`, given the text of `/proc/mounts`.
pub fn file_system<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().zip(fields.next())
    });
    let around = mounts.filter(|(point, _)| dir.starts_with(point));
    around.max_by_key(|(point, _)| point.len()).map(|(_, kind)| kind)
}
