//! The soak test: three nodes under a kernel memory limit and on small ext4 volumes, for many
//! minutes.
//!
//! The nodes hold a standing [`Stock`]. [`witnesses`] use every service on every port, and remember
//! what was acknowledged. Two [`floods`] run at all times. In each cycle of floods, node 2 or 3 is
//! killed. Once, a node's disk is wiped, and once the shards split. Node 1 is never restarted, so
//! that a leak shows.
//!
//! With [`Plan::WIDE`], the floods and the witnesses are two tenants. The cluster is backed up
//! under the floods and after them, loses all its disks, and is restored. [`Plan::TYPED`] ends that
//! way too, and has large [`collections`].

mod collections;
mod floods;
mod ports;
mod usage;
mod witnesses;

use crate::cluster::ask::http_status;
use crate::cluster::http::Http;
use crate::cluster::launch::sibling_program;
use crate::cluster::{Cluster, ClusterConfig, Keep, Servers};
use crate::crowds::Figure;
use crate::crowds::stock::{self, Stock};
use client::namespaces::{OnFull, Policy};
use collections::Collections;
use node::host::environment::{disk_bytes, disk_free_bytes};
use ports::Ports;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use usage::Sample;
use wire::auth::{Permission, Quota, Verb};
use witnesses::Witnesses;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The number of nodes.
pub const NODES: u32 = 3;
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(60);
const METRICS_MAX: Duration = Duration::from_secs(10);
const DOWN_FOR: Duration = Duration::from_secs(5);
/// The time in which an operator's command must succeed, under the floods.
const COMMAND_MAX: Duration = Duration::from_secs(480);

/// The limits, the state and the length of a run.
pub struct Plan {
    /// The time for which the floods run.
    pub length: Duration,
    memory_mib: u64,
    disk_mib: u64,
    stock: Stock,
    /// The number of elements of a list and of a sorted set, if the run has them.
    elements: Option<u64>,
    /// The number of shards before the split.
    shards: u32,
    /// The lowest number of data threads of a node.
    cores_min: u32,
    /// True if the floods and the witnesses are two tenants of a secured cluster.
    has_tenants: bool,
    /// True if the run ends with a backup and its restore.
    is_restored: bool,
    flags: &'static [(&'static str, &'static str)],
}

impl Plan {
    /// Small nodes with the default settings.
    pub const SMALL: Plan = Plan {
        length: Duration::from_secs(600),
        memory_mib: 256,
        disk_mib: 256,
        stock: Stock { keys: 40_000, messages: 100_000, locks: 10_000 },
        elements: None,
        shards: 3,
        cores_min: 1,
        has_tenants: false,
        is_restored: false,
        flags: &[],
    };
    /// Nodes whose cache takes almost half of their memory.
    pub const LARGE: Plan = Plan {
        length: Duration::from_secs(1_800),
        memory_mib: 2_048,
        disk_mib: 4_096,
        stock: Stock::LARGE,
        flags: &[("--cache-size", "310MiB")],
        ..Plan::SMALL
    };
    /// Nodes with 16 engines and two tenants, which are restored from a backup.
    pub const WIDE: Plan = Plan {
        length: Duration::from_secs(600),
        memory_mib: 1_024,
        disk_mib: 4_096,
        stock: Plan::SMALL.stock,
        elements: None,
        shards: 16,
        cores_min: 4,
        has_tenants: true,
        is_restored: true,
        flags: &[("--engines", "16")],
    };
    /// Nodes with a list and a sorted set of a million elements, which are restored from a backup.
    pub const TYPED: Plan = Plan {
        memory_mib: 2_048,
        disk_mib: 4_096,
        elements: Some(1_000_000),
        is_restored: true,
        flags: Plan::LARGE.flags,
        ..Plan::SMALL
    };

    /// Adds the plan's limits and flags to a configuration.
    fn applied_to(&self, mut config: ClusterConfig) -> Result<ClusterConfig> {
        let volume = config.limits.volume.get_or_insert_default();
        if volume.size_bytes.is_some() {
            return Err("it chooses the size of its volumes. Remove size= from --volume".into());
        }
        volume.size_bytes = Some(self.disk_mib << 20);
        config.limits.memory_bytes = Some(self.memory_mib << 20);

        config.add_default_flags(self.flags);
        config.cores = config.cores.max(self.cores_min);
        if self.has_tenants {
            config = config.secured()?;
        }
        Ok(ClusterConfig { shards: Some(self.shards), resp: true, keep: Keep::Data, ..config })
    }

    /// Returns the ports for the tenant `name`, which may use all data. It is anonymous unless the
    /// plan has tenants.
    fn ports_for(&self, cluster: &Cluster, name: &str) -> Result<Ports> {
        if !self.has_tenants {
            return Ok(Ports::of(cluster, cluster.credentials().clone()));
        }

        let verbs = Verb::ALL.iter().filter(|it| it.takes_prefix() || **it == Verb::ScriptRun);
        let permissions = Vec::from_iter(verbs.map(|verb| Permission::new(*verb, "")));
        Ok(Ports::of(cluster, cluster.add_tenant(name, &permissions, Quota::default())?))
    }
}

struct Run<'a> {
    cluster: Cluster,
    began: Instant,
    samples: Vec<Sample>,
    /// The nodes that were killed, and have not been ready since.
    restarting: BTreeSet<u32>,
    interrupted: &'a AtomicBool,
}

/// Runs the test on the [`NODES`] nodes that `config` describes, and returns its figures.
///
/// # Errors
/// If the limits cannot be set up, a node ends by itself, or an operation does not finish.
pub fn run(plan: &Plan, config: ClusterConfig, interrupted: &AtomicBool) -> Result<Vec<Figure>> {
    assert_eq!(config.nodes, NODES);
    let cluster = Cluster::start(plan.applied_to(config)?)?;
    cluster.wait_level(engine::level::Level::LENDING.0)?;
    protect_stock(&cluster)?;

    let ports = plan.ports_for(&cluster, "steady")?;
    let flood_ports = plan.ports_for(&cluster, "flooding")?;
    let client = ports.client(DEADLINE)?;
    let _held = plan.stock.store(&client)?;
    let collections = plan.elements.map(|it| Collections::store(&ports, it)).transpose()?;
    let (witnesses, is_over) = (Witnesses::new(&ports)?, &AtomicBool::new(false));
    let (samples, restarting) = Default::default();
    let mut run = Run { cluster, began: Instant::now(), samples, restarting, interrupted };
    let tally = floods::Tally::default();
    std::thread::scope(|scope| {
        witnesses.spawn(scope, is_over);
        if let Some(collections) = &collections {
            scope.spawn(|| collections.keep_changing(is_over));
        }
        floods::spawn(scope, &flood_ports, plan.stock, &tally, is_over);
        let done = run.operate(plan).inspect_err(|_| run.save_metrics());
        is_over.store(true, Relaxed);
        done
    })?;

    // Back up before the checks, which consume the stock's messages.
    run.command(&["cluster", "status"])?;
    let shards = run.cluster.wait_leaders()?.shards;
    let backup = plan.is_restored.then(|| run.back_up("last.backup")).transpose()?;

    let Stock { keys, messages, locks } = plan.stock.count_lost(&client)?;
    let mut figures = vec![Figure::at_most(
        "keys, messages and locks lost from the stock",
        (keys + messages + locks) as f64,
        0.0,
    )];
    figures.extend(witnesses.figures()?.into_iter().chain(tally.figures()));
    if let Some(collections) = &collections {
        figures.extend(collections.figures("at the end")?);
    }
    client.close();

    if let Some(backup) = backup {
        run.restore(&backup, shards)?;

        // A restore frees all locks.
        let Stock { keys, messages, .. } = plan.stock.count_lost(&ports.client(DEADLINE)?)?;
        let lost = (keys + messages) as f64;
        figures.push(Figure::at_most("keys and messages lost in the restore", lost, 0.0));
        if let Some(collections) = &collections {
            figures.extend(collections.figures("after the restore")?);
        }
    }

    figures.extend(usage::figures(&run.samples, plan));
    figures.push(Figure::at_most(
        "replicas that diverged",
        run.cluster.diverged().len() as f64,
        0.0,
    ));
    Ok(figures)
}

/// Forbids the eviction of the stock's keys.
fn protect_stock(cluster: &Cluster) -> Result<()> {
    let admin = cluster.servers().config().deadline(DEADLINE).connect()?;
    let namespaces = admin.cache().namespaces();
    namespaces.set_with(stock::NAMESPACE, Policy::DEFAULT, OnFull::Refuse).wait()?;
    admin.close();
    Ok(())
}

impl Run<'_> {
    /// Kills a node in each cycle. The first cycles wipe a node and split the shards instead.
    fn operate(&mut self, plan: &Plan) -> Result<()> {
        let length = plan.length;
        for cycle in (0..).take_while(|cycle| floods::CYCLE * *cycle < length) {
            // Slow commands delay the cycles. Only the wipe and the split may extend the run.
            if cycle > 2 && self.began.elapsed() >= length {
                break;
            }
            // Move through the cycle, so that the kills meet different floods.
            self.watch_until(
                (floods::CYCLE * cycle + floods::CYCLE * (1 + cycle % 4) / 6).min(length),
            )?;
            let node = 2 + cycle % 2;
            if cycle == 2 {
                let shards = (2 * plan.shards).to_string();
                self.command(&["cluster", "split", "--shards", &shards, "--timeout", "60s"])?;
                continue;
            }
            self.command(&["cluster", "status"])?;
            self.cluster.kill(node)?;
            self.restarting.insert(node);
            self.say(&format!("killed node {node}"));
            self.watch_until(self.began.elapsed() + DOWN_FOR)?;
            if cycle == 1 {
                self.wipe(node)?;
            } else {
                self.cluster.spawn(node, &[])?;
            }
        }
        self.watch_until(length)?;

        if plan.is_restored {
            self.back_up("flooded.backup")?;
        }
        Ok(())
    }

    /// Makes a backup in the file `name`, and returns its path.
    fn back_up(&mut self, name: &str) -> Result<String> {
        let path = self.cluster.data_dir().join(name).display().to_string();
        self.command(&["cluster", "backup", &path])?;
        self.say(&format!("{name} has {} MiB", std::fs::metadata(&path)?.len() >> 20));
        Ok(path)
    }

    /// Wipes all nodes, and starts them from a backup under the same limits.
    fn restore(&mut self, backup: &str, shards: u32) -> Result<()> {
        for node in 1..=NODES {
            self.cluster.kill(node)?;
            self.cluster.lose_disk(node)?;
            self.restarting.insert(node);
        }

        let flags = ["--restore-from", backup, "--shards", &shards.to_string()];
        for node in 1..=NODES {
            self.cluster.spawn(node, &flags)?;
        }
        self.command(&["cluster", "status"])
    }

    fn wipe(&mut self, node: u32) -> Result<()> {
        let address = self.cluster.nodes()[node as usize - 1].address.to_string();
        self.cluster.lose_disk(node)?;
        // The other nodes usually choose the direct writer. This one depends on the page cache,
        // which the limit includes.
        self.cluster.spawn(node, &["--wal", "mapped"])?;
        self.command(&["cluster", "replace-node", &node.to_string(), &address, "--timeout", "60s"])
    }

    /// Repeats a command of the tool until it succeeds, as an operator would.
    fn command(&mut self, words: &[&str]) -> Result<()> {
        let (tool, since) =
            (sibling_program("tercet").ok_or("tercet is not built")?, Instant::now());
        let mut node_1 = self.cluster.servers();
        node_1.addresses.truncate(1);
        let log = self.cluster.data_dir().join("tool.log");
        while since.elapsed() < COMMAND_MAX {
            let log = std::fs::File::options().create(true).append(true).open(&log)?;
            let mut child = Command::new(&tool)
                .env(Servers::VARIABLE, node_1.connection_string())
                .args(words)
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()?;
            while child.try_wait()?.is_none() {
                self.watch_until(self.began.elapsed() + SAMPLE_EVERY)
                    .inspect_err(|_| _ = child.kill())?;
            }
            if child.wait()?.success() {
                self.say(&format!("{} succeeded after {:.0?}", words[1], since.elapsed()));
                return Ok(());
            }
        }
        Err(format!("`tercet {}` did not succeed: see {}", words.join(" "), log.display()).into())
    }

    /// Samples the nodes until `end`, and fails if one has ended.
    fn watch_until(&mut self, end: Duration) -> Result<()> {
        while self.began.elapsed() < end {
            std::thread::sleep(SAMPLE_EVERY);
            (1..=NODES).try_for_each(|node| self.cluster.check(node))?;
            if self.interrupted.load(Relaxed) {
                return Err("interrupted".into());
            }
            self.sample();
        }
        Ok(())
    }

    fn sample(&mut self) {
        let at = self.began.elapsed();
        for ((node, process), usage) in (1..).zip(self.cluster.nodes()).zip(self.cluster.usages()) {
            let dir = &process.data_dir;
            let disk = disk_bytes(dir) - disk_free_bytes(dir).unwrap_or(0);
            let mib = [usage.rss_anon_bytes, disk].map(|bytes| (bytes >> 20) as f64);
            let is_restarting = self.restarting.contains(&node);
            self.samples.push(Sample { node, at, mib, is_restarting });
            if is_restarting
                && matches!(http_status(process.http, "/readyz", SAMPLE_EVERY), Ok(200))
            {
                self.restarting.remove(&node);
            }
        }
    }

    /// Saves each node's metrics beside its log. They show what its memory is used for, which the
    /// log does not.
    fn save_metrics(&self) {
        for (node, process) in (1..).zip(self.cluster.nodes()) {
            let path = self.cluster.data_dir().join(format!("node-{node}.metrics"));
            let saved = Http::connect_as(process.http, self.cluster.credentials(), METRICS_MAX)
                .and_then(|mut http| http.ask("GET /metrics", b""))
                .and_then(|answer| std::fs::write(path, answer.body));
            if let Err(why) = saved {
                eprintln!("cannot save the metrics of node {node}: {why}");
            }
        }
    }

    fn say(&self, text: &str) {
        let last = self.samples.rchunks(NODES as usize).next().unwrap_or_default();
        eprintln!(
            "{:5} s  {text}; memory and disk in MiB: {:.0?}",
            self.began.elapsed().as_secs(),
            Vec::from_iter(last.iter().map(|it| it.mib))
        );
    }
}
