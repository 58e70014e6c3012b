//! Starts the servers for a comparison: one Valkey that syncs every write, and one or more Tercet
//! clusters. All of them run for the whole comparison, on loopback, with their data under one
//! directory.

use super::program::{Program, find, version};
use crate::cli::Failure;
use crate::cli::cluster::{NodeArguments, create_data_dir};
use crate::cluster::launch::{sibling_program, usable_cpus};
use crate::cluster::resp::{Reply, Resp, layout_flag};
use crate::cluster::usage::Usage;
use crate::cluster::{Cluster, ClusterConfig, ClusterError, Credentials, reserve};
use clap::Args;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};
use volumes::Confinement;
use wire::cache::redis::KeyLayout;

/// The time limit for a server to start or reply, and for a sample to overrun its expected length.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The servers count as idle once they use fewer CPU seconds than this in one [`QUIET_INTERVAL`].
const QUIET_CPU_SECONDS: f64 = 0.025;
const QUIET_INTERVAL: Duration = Duration::from_millis(80);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub(super) struct SystemsArguments {
    /// The directory that contains tercetd [default: this program's directory]
    #[arg(long, value_name = "DIR", conflicts_with = "tercetd")]
    programs: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArguments,
}

/// The running servers. A `side` argument selects among them: 0 is Valkey, and `n` is
/// `clusters[n - 1]`.
pub(super) struct Systems {
    pub clusters: Vec<Cluster>,
    pub valkey_address: SocketAddr,
    /// The servers' versions and settings.
    pub description: String,
    valkey: Program,
    _valkey_volume: Confinement,
    // This field is last, so that the servers stop before their directory is removed.
    dir: TemporaryDir,
}

/// The Tercet port to which the load is sent.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Port {
    Native,
    Redis(KeyLayout),
}

struct TemporaryDir {
    path: PathBuf,
    is_kept: bool,
}

/// Parses a node count. Only 1 and 3 are accepted, because goals are defined only for those sizes.
pub(super) fn nodes(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|nodes| [1, 3].contains(nodes)).ok_or("expected 1 or 3")
}

impl Systems {
    /// Starts Valkey and a Tercet cluster of each size, and waits until the clusters reach the
    /// highest feature level.
    pub fn start(
        arguments: &SystemsArguments,
        sizes: &[u32],
        port: Port,
    ) -> Result<Systems, Failure> {
        let SystemsArguments { programs, node } = arguments;
        let tercetd = programs.as_ref().map(|dir| dir.join("tercetd")).or(node.tercetd.clone());
        let tercetd = tercetd.or_else(|| sibling_program("tercetd"));
        let missing =
            "cannot find tercetd. Run `make release`, or name its directory with --programs";
        let tercetd = tercetd.filter(|it| it.is_file()).ok_or(Failure::Compared(missing.into()))?;
        let (server, name) = (find("server")?, format!("pair-{}", std::process::id()));
        let path = create_data_dir(node.data_dir.as_ref().map(|dir| dir.join(name)))?;
        let dir = TemporaryDir { path, is_kept: node.keep };

        let valkey_dir = create_data_dir(Some(dir.path.join("valkey")))?;
        let volume = Confinement::new(&node.limits(), std::slice::from_ref(&valkey_dir))
            .map_err(|why| ClusterError::Io { what: "limiting Valkey".into(), why })?;
        let (valkey, valkey_address) = start_valkey(&server, &valkey_dir, &volume)?;

        let layout = if let Port::Redis(layout) = port { layout } else { KeyLayout::default() };
        let mut config = node.config(1, &dir.path);
        config.tercetd = Some(tercetd.clone());
        config.resp = port != Port::Native;
        config.flags.extend(layout_flag(layout));
        let mut clusters = Vec::new();
        for (number, &nodes) in sizes.iter().enumerate() {
            let data_dir = dir.path.join(format!("tercet-{number}"));
            let cluster = Cluster::start(ClusterConfig { nodes, data_dir, ..config.clone() })?;
            let level = cluster.status(1).and_then(|status| status["level_max"].as_u64());
            let level =
                level.ok_or(Failure::Compared("node 1 did not report its feature level".into()))?;
            cluster.wait_level(level as u32)?;
            cluster.wait_resp_layout(layout)?;
            clusters.push(cluster);
        }
        let flags = [&[format!("--cores {}", config.cores)], &config.flags[..]].concat().join(" ");
        let (ours, theirs, cpus) = (version(&tercetd), version(&server), usable_cpus().len());
        let mut description = format!(
            "{ours} ({flags}), {theirs} (appendfsync always) and the client share {cpus} CPUs."
        );
        description.extend(node.volume.map(|it| format!(" Each server has {it}.")));
        Ok(Systems { clusters, valkey_address, description, valkey, _valkey_volume: volume, dir })
    }

    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// Returns the CPU time of the servers on one side of the comparison. For Valkey, this includes
    /// the child processes that rewrote its log.
    pub fn cpu_seconds(&self, side: usize) -> f64 {
        if side > 0 {
            return super::cpu_seconds(&self.clusters[side - 1]);
        }
        let valkey = Usage::of(self.valkey.pid());
        valkey.cpu_seconds + valkey.children_cpu_seconds
    }

    /// Waits until the background work of the previous sample ends, but no longer than
    /// [`QUIET_WAIT_MAX`].
    pub fn wait_until_quiet(&self) {
        let total = || (0..=self.clusters.len()).map(|side| self.cpu_seconds(side)).sum::<f64>();
        let begun = Instant::now();
        while begun.elapsed() < QUIET_WAIT_MAX {
            let before = total();
            sleep(QUIET_INTERVAL);
            if total() - before < QUIET_CPU_SECONDS {
                return;
            }
        }
    }

    pub fn check_running(&mut self) -> Result<(), Failure> {
        for cluster in &mut self.clusters {
            (1..=cluster.nodes().len() as u32).try_for_each(|node| cluster.check(node))?;
        }
        self.valkey
            .status()
            .map_or(Ok(()), |it| Err(self.valkey.failure(&format!("ended with {it}"))))
    }
}

fn start_valkey(
    server: &Path,
    dir: &Path,
    volume: &Confinement,
) -> Result<(Program, SocketAddr), Failure> {
    let mut reserved = Vec::new();
    let io = |why| ClusterError::Io { what: "binding Valkey's port".into(), why };
    let address = reserve(0, &mut reserved).map_err(io)?;
    let (port, data) = (address.port().to_string(), dir.to_string_lossy());
    let place = ["--bind", "127.0.0.1", "--port", &port, "--dir", &data];
    let durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
    let mut command = volume.prefix();
    command.push(server.to_string_lossy().into_owned());
    let words = Vec::from_iter(command.iter().map(String::as_str).chain(place).chain(durable));
    let mut valkey = Program::start(Path::new(words[0]), &words[1..], dir.with_extension("log"))?;
    let ping = || Resp::connect(address, Credentials::none(), TIMEOUT)?.call(&["PING"]);
    let begun = Instant::now();
    while !matches!(ping(), Ok(Reply::Text(_))) {
        if valkey.status().is_some() || begun.elapsed() > TIMEOUT {
            return Err(valkey.failure("did not become ready"));
        }
        sleep(POLL_INTERVAL);
    }
    Ok((valkey, address))
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        if !self.is_kept {
            // Ignore errors, because a leftover directory only takes disk space.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
