//! Starts, kills, restarts, measures and stops real `tercetd` processes on this host.
//!
//! # How it works
//!
//! Free ports are found by binding port 0, and stay reserved until the cluster is dropped. Each
//! node has its own data directory and log under a common directory. A node is ready when
//! `GET /readyz` returns 200. The cluster is ready when every shard has a leader.
//!
//! With [`ClusterConfig::limits`], each node's data directory is a volume of its own, and the node
//! runs in a cgroup. Both last as long as the cluster, so they survive the node's restarts.
//!
//! A cluster with a [`Secret`] requires TLS and credentials. The methods of `Cluster` then
//! authenticate as the administrator.
//!
//! # Invariants
//!
//! - No node outlives its [`Cluster`], because dropping the cluster stops the nodes. The kernel
//!   also stops a node when the thread that started it exits, so start and restart nodes on a
//!   thread that lives as long as the cluster.
//! - Every wait has a timeout, whose error includes the last lines of the node's log.

pub mod ask;
mod config;
mod credentials;
mod homes;
pub mod http;
pub mod containers;
pub mod launch;
mod members;
pub mod place;
pub mod resp;
mod secret;
mod socket;
mod system;
mod tenants;
#[cfg(test)]
mod tests;
pub mod usage;

pub use config::{ClusterConfig, ClusterError, Home, Keep};
pub use credentials::{Credentials, Servers};
pub use secret::Secret;
pub use socket::Socket;
pub use system::{CLIENTS_PORT, file_system, reserve};

use ask::{Ask, Topology};
use http::{Answer, Http};
use launch::{Launch, sibling_program};
use members::INITIAL_MEMBERS_MAX;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::thread::sleep;
use std::time::{Duration, Instant};
use system::{addresses, addresses_at, resp_address, with_files_max};
use usage::{Usage, disk_bytes};
use volumes::Confinement;
use wire::cache::redis::KeyLayout;

/// The time limit for a node to start, and for a cluster to elect its leaders.
pub const START_MAX: Duration = Duration::from_secs(30);
/// The time limit for a graceful stop, after which the node is killed.
pub const STOP_MAX: Duration = Duration::from_secs(10);
/// The timeout of one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The number of lines from the end of a node's log that are shown when the node fails.
const LOG_TAIL_LINES: usize = 20;

/// One node's process.
#[derive(Debug)]
pub struct Process {
    /// The node's id, from 1.
    pub node: u32,
    /// The address of the node's client port.
    pub address: SocketAddr,
    /// The address of the node's HTTP port.
    pub http: SocketAddr,
    /// The address of the node's Redis port, if the cluster serves the Redis protocol.
    pub resp: Option<SocketAddr>,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The path of the node's log file.
    pub log: PathBuf,
    /// The time from the node's latest start until it was ready, in milliseconds.
    pub startup_ms: f64,
    child: Option<Child>,
    /// The process id of `tercetd` if it runs in a container. In that case `child` is the
    /// `docker run` process, not the server.
    server: Option<u32>,
    started: Instant,
    /// The node's volume and cgroup, once they are set up.
    confinement: Option<Confinement>,
}

impl Process {
    fn new(dir: &Path, node: u32, address: SocketAddr, http: SocketAddr) -> Process {
        Process {
            node,
            address,
            http,
            resp: None,
            data_dir: dir.join(format!("node-{node}")),
            log: dir.join(format!("node-{node}.log")),
            startup_ms: 0.0,
            child: None,
            server: None,
            started: Instant::now(),
            confinement: None,
        }
    }

    /// Returns the node's entry in `--peers`.
    fn as_peer(&self) -> String {
        format!("{}={}", self.node, self.address)
    }
}

/// A cluster of local nodes.
#[derive(Debug)]
pub struct Cluster {
    config: ClusterConfig,
    launcher: Option<PathBuf>,
    tercetd: PathBuf,
    /// The initial members, in the format of `--peers`.
    peers: String,
    nodes: Vec<Process>,
    /// Bound sockets that reserve the nodes' ports, even while a node is down.
    reserved: Vec<OwnedFd>,
    /// The pause between two checks of a node's readiness.
    ready_poll: Duration,
    /// The time from the last node's start until every shard had a leader, in milliseconds.
    pub leaders_ms: f64,
}

impl Cluster {
    /// Starts all nodes and waits until every shard has a leader.
    ///
    /// # Errors
    /// [`ClusterError`] if a node fails to start, or the leaders are not elected in time. No node
    /// is left running.
    pub fn start(config: ClusterConfig) -> Result<Cluster, ClusterError> {
        Cluster::start_polling_every(POLL_INTERVAL, config)
    }

    /// Like [`Cluster::start`], but with another pause between the checks of a node's readiness. A
    /// longer pause saves the nodes CPU time, and makes the measured startup times coarser.
    ///
    /// # Errors
    /// As for [`Cluster::start`].
    pub fn start_polling_every(
        ready_poll: Duration,
        mut config: ClusterConfig,
    ) -> Result<Cluster, ClusterError> {
        assert!(config.nodes > 0, "a cluster has at least one node");
        let initial = config.nodes.min(INITIAL_MEMBERS_MAX);
        if config.nodes > initial {
            // The server's default has a shard for each engine of only the initial members.
            config.shards.get_or_insert(config.nodes * config.cores);
        }

        let tercetd = config.tercetd.clone().or_else(|| sibling_program("tercetd"));
        let tercetd = tercetd.ok_or(ClusterError::NoServer)?;
        let mut reserved = Vec::new();
        let ports = match config.homes.as_slice() {
            [] => addresses(config.nodes, config.first_port, &mut reserved),
            homes => Ok(addresses_at(homes)),
        };
        let ports = ports
            .map_err(|why| ClusterError::Io { what: "binding the nodes' ports".into(), why })?;
        let (clients, https) = ports.split_at(config.nodes as usize);
        let nodes: Vec<Process> = (1..=config.nodes)
            .zip(clients.iter().zip(https))
            .map(|(node, (address, http))| Process::new(&config.data_dir, node, *address, *http))
            .collect();
        let peers: Vec<String> = nodes[..initial as usize].iter().map(Process::as_peer).collect();
        let launcher = sibling_program("tercet-bench");
        let peers = peers.join(",");
        let mut cluster = Cluster {
            config,
            launcher,
            tercetd,
            peers,
            nodes,
            reserved,
            ready_poll,
            leaders_ms: 0.0,
        };
        // Set up all volumes first, so that no node's startup time includes that.
        for node in 1..=cluster.config.nodes {
            cluster.confine(node)?;
        }
        for node in 1..=initial {
            cluster.spawn(node, &[])?;
        }
        let since = Instant::now();
        for node in 1..=initial {
            // `node` may fail to become ready because another node has exited. So check all nodes
            // for exits before returning the error in `ready`: the exited node's log has the cause.
            let ready = cluster.wait_ready(node);
            (1..=cluster.config.nodes).try_for_each(|other| cluster.check(other))?;
            ready?;
        }
        cluster.wait_leaders()?;
        cluster.leaders_ms = since.elapsed().as_secs_f64() * 1e3;

        (initial + 1..=cluster.config.nodes).try_for_each(|node| cluster.add_member(node))?;
        Ok(cluster)
    }

    /// Returns the nodes in order of id. Node 1 is at index 0.
    pub fn nodes(&self) -> &[Process] {
        &self.nodes
    }

    /// Returns the client addresses of all nodes, including stopped ones.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Returns the administrator's credentials, which are empty if the cluster runs without
    /// security.
    pub fn credentials(&self) -> &Credentials {
        self.config.secret.as_ref().map_or(Credentials::none(), |secret| &secret.admin)
    }

    /// Returns the nodes' client addresses, together with the administrator's credentials.
    pub fn servers(&self) -> Servers {
        Servers { addresses: self.addresses(), credentials: self.credentials().clone() }
    }

    /// Returns the node secret of a secure cluster.
    pub fn secret(&self) -> Option<&Secret> {
        self.config.secret.as_ref()
    }

    /// Uses this node secret for all later node starts, and its administrator's credentials for all
    /// later requests.
    pub fn secure_with(&mut self, secret: Secret) {
        self.config.secret = Some(secret);
    }

    /// Returns the directory that contains the nodes' data and logs.
    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    /// Returns true if each node's data directory is a volume of its own.
    pub fn has_volumes(&self) -> bool {
        self.config.limits.volume.is_some()
    }

    /// Keeps the data and logs when the cluster is dropped, overriding `ClusterConfig::keep`.
    pub fn keep_data(&mut self) {
        self.config.keep = Keep::Data;
    }

    /// Returns a node's response to `GET /status`, if it answers.
    pub fn status(&self, node: u32) -> Option<serde_json::Value> {
        let answer = self.ask_status(node).ok()?;
        serde_json::from_slice(&answer.body).ok().filter(|_| answer.status == 200)
    }

    fn ask_status(&self, node: u32) -> std::io::Result<Answer> {
        Http::connect_as(self.process(node).http, self.credentials(), REQUEST_TIMEOUT)?
            .ask("GET /status", b"")
    }

    /// Sets the `tercetd` binary that is used whenever a node is started from now on.
    pub fn serve_with(&mut self, tercetd: PathBuf) {
        self.tercetd = tercetd;
    }

    /// Sends a signal to a node, if the node is running. For SIGSTOP, waits until all of the node's
    /// threads have stopped.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the signal cannot be sent.
    pub fn signal(&self, node: u32, signal: Signal) -> Result<(), ClusterError> {
        let Some(child) = &self.process(node).child else { return Ok(()) };
        let io = |why| ClusterError::Io { what: format!("a signal to node {node}"), why };
        system::signal(child, signal).map_err(io)
    }

    /// Returns a node's process id, or `None` if the node is not running.
    pub fn pid(&self, node: u32) -> Option<u32> {
        self.process(node).child.as_ref().map(Child::id)
    }

    /// Ends a node with SIGKILL and waits until it is gone.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if killing the process or waiting for it fails.
    pub fn kill(&mut self, node: u32) -> Result<(), ClusterError> {
        let Some(mut child) = self.process_mut(node).child.take() else { return Ok(()) };
        let io = |why| ClusterError::Io { what: format!("killing node {node}"), why };
        child.kill().map_err(io)?;
        child.wait().map_err(io)?;
        Ok(())
    }

    /// Stops a node with SIGTERM and returns its exit status. If it still runs after [`STOP_MAX`],
    /// kills it with SIGKILL and returns `None`.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if signalling the node or waiting for its exit fails.
    pub fn stop_node(&mut self, node: u32) -> Result<Option<ExitStatus>, ClusterError> {
        self.signal(node, Signal::TERM)?;
        self.wait_ended(node)
    }

    /// Waits for a signalled node to exit. After [`STOP_MAX`], kills it and returns `None`.
    fn wait_ended(&mut self, node: u32) -> Result<Option<ExitStatus>, ClusterError> {
        let io = |why| ClusterError::Io { what: format!("stopping node {node}"), why };
        let Some(child) = &mut self.process_mut(node).child else { return Ok(None) };
        let until = Instant::now() + STOP_MAX;
        while Instant::now() < until {
            if let Some(status) = child.try_wait().map_err(io)? {
                self.process_mut(node).child = None;
                return Ok(Some(status));
            }
            sleep(POLL_INTERVAL);
        }
        self.kill(node)?;
        Ok(None)
    }

    /// Starts a stopped node and waits until it is ready. `flags` override the configured ones.
    /// Returns the startup time.
    ///
    /// # Errors
    /// [`ClusterError`] if the node cannot be started, exits, or is not ready in time.
    pub fn restart(&mut self, node: u32, flags: &[&str]) -> Result<Duration, ClusterError> {
        assert!(self.process(node).child.is_none(), "node {node} runs already");
        self.spawn(node, flags)?;
        self.wait_ready(node)
    }

    /// Starts an additional node on the loopback interface, and returns its id at once. The node
    /// waits to be added to the cluster.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the node's process cannot be set up or started.
    pub fn spawn_another(&mut self) -> Result<u32, ClusterError> {
        self.spawn_another_with(&[])
    }

    /// Like [`Cluster::spawn_another`], but passes additional command-line flags to the node.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the node's process cannot be set up or started.
    pub fn spawn_another_with(&mut self, flags: &[&str]) -> Result<u32, ClusterError> {
        let ports = addresses(1, None, &mut self.reserved);
        let ports = ports
            .map_err(|why| ClusterError::Io { what: "binding the node's ports".into(), why })?;
        let node = self.nodes.len() as u32 + 1;
        let process = Process::new(&self.config.data_dir, node, ports[0], ports[1]);
        self.nodes.push(process);
        self.spawn(node, flags)?;
        Ok(node)
    }

    /// Removes the data directory of a stopped node. A volume is emptied, and stays mounted.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the directory cannot be removed.
    pub fn lose_disk(&mut self, node: u32) -> Result<(), ClusterError> {
        assert!(self.process(node).child.is_none(), "node {node} runs");
        let io = |why| ClusterError::Io { what: format!("removing node {node}'s data"), why };
        match fs::remove_dir_all(&self.process(node).data_dir) {
            Err(why) if why.kind() == std::io::ErrorKind::ResourceBusy => Ok(()),
            removed => removed.map_err(io),
        }
    }

    /// Starts a node without waiting for it to become ready.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the node's process cannot be set up or started.
    pub fn spawn(&mut self, node: u32, flags: &[&str]) -> Result<(), ClusterError> {
        let io = |what: &str, why| ClusterError::Io { what: format!("{what} of node {node}"), why };
        self.confine(node)?;
        let process = &mut self.nodes[node as usize - 1];
        if self.config.resp && process.resp.is_none() {
            let address = resp_address(process.address, &self.config, &mut self.reserved);
            process.resp = Some(address.map_err(|why| io("binding the Redis port", why))?);
        }
        let process = self.process(node);
        let dir = &process.data_dir;
        fs::create_dir_all(dir).map_err(|why| io("making the data directory", why))?;
        let home = self.config.homes.get(node as usize - 1);
        // The cgroup comes first, because entering a network namespace hides the cgroups.
        let mut words = process.confinement.as_ref().map_or_else(Vec::new, Confinement::prefix);
        words.extend(self.config.files_max.map_or_else(Vec::new, with_files_max));
        words.extend(home.map_or_else(Vec::new, |home| home.enter.clone()));
        words.push(self.tercetd.to_string_lossy().into_owned());
        words.extend(self.arguments(process, flags));
        let launch = Launch {
            program: PathBuf::from(words.remove(0)),
            arguments: words,
            log: process.log.clone(),
            cpus: self.config.cpus.get(node as usize - 1).cloned().unwrap_or_default(),
        };
        let started = Instant::now();
        let child = launch.start(self.launcher.as_deref());
        let child = child.map_err(|why| io("starting the process", why))?;
        let process = self.process_mut(node);
        process.child = Some(child);
        process.started = started;
        Ok(())
    }

    /// Sets up a node's volume and cgroup, unless it has them already.
    fn confine(&mut self, node: u32) -> Result<(), ClusterError> {
        let process = &mut self.nodes[node as usize - 1];
        if process.confinement.is_some() {
            return Ok(());
        }

        let dirs = std::slice::from_ref(&process.data_dir);
        let mut confinement = Confinement::new(&self.config.limits, dirs)
            .map_err(|why| ClusterError::Io { what: format!("limiting node {node}"), why })?;

        // Do this now, because `drop` does not run if this process is killed.
        if self.config.keep == Keep::Data {
            confinement.keep_data();
        }
        process.confinement = Some(confinement);
        Ok(())
    }

    /// Waits until the node's `/readyz` returns 200. Returns the time since the node was started.
    ///
    /// # Errors
    /// [`ClusterError`] if the node exits, or is not ready within `START_MAX`.
    pub fn wait_ready(&mut self, node: u32) -> Result<Duration, ClusterError> {
        loop {
            self.check(node)?;
            let process = self.process_mut(node);
            let took = process.started.elapsed();
            if matches!(ask::http_status(process.http, "/readyz", REQUEST_TIMEOUT), Ok(200)) {
                process.startup_ms = took.as_secs_f64() * 1e3;
                return Ok(took);
            }
            if took > START_MAX {
                return Err(self.late(node, format!("node {node} was not ready")));
            }
            sleep(self.ready_poll);
        }
    }

    /// Waits until some node reports a running leader for every shard.
    ///
    /// # Errors
    /// [`ClusterError`] if a shard still has no running leader after `START_MAX`.
    pub fn wait_leaders(&mut self) -> Result<Topology, ClusterError> {
        let until = Instant::now() + START_MAX;
        loop {
            for node in 1..=self.nodes.len() as u32 {
                let Ok(topology) = self.topology_of(node) else { continue };
                let lives = |shard| {
                    topology.leader_of(shard).is_some_and(|leader| self.pid(leader).is_some())
                };
                if topology.complete() && topology.placement.iter().map(|row| row.shard).all(lives)
                {
                    return Ok(topology);
                }
            }
            if Instant::now() > until {
                let first = self.nodes.iter().find(|n| n.child.is_some()).map_or(1, |n| n.node);
                return Err(self.late(first, "not every shard had a leader".into()));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Waits until every node knows that the cluster has reached a feature level.
    ///
    /// # Errors
    /// [`ClusterError::Late`] if a node does not report `level` within `START_MAX`.
    pub fn wait_level(&self, level: u32) -> Result<(), ClusterError> {
        let until = Instant::now() + START_MAX;
        for node in 1..=self.nodes.len() as u32 {
            while self.status(node).and_then(|it| it["level"].as_u64()) < Some(level.into()) {
                if Instant::now() > until {
                    return Err(self.late(node, format!("feature level {level} was not reached")));
                }
                sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Waits until every node serves the Redis databases in a layout.
    pub fn wait_resp_layout(&self, layout: KeyLayout) -> Result<(), ClusterError> {
        let until = Instant::now() + START_MAX;
        for node in 1..=self.nodes.len() as u32 {
            // A node that reports no layout has only the default one.
            let serves = |status: serde_json::Value| match status.get("resp_layout") {
                Some(it) => it["serving"] == layout.name(),
                None => layout == KeyLayout::default(),
            };
            while !self.status(node).is_some_and(serves) {
                if Instant::now() > until {
                    return Err(self.late(node, format!("the layout {layout} was not reached")));
                }
                sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Returns the log lines in which a node reports that replicas have different states or logs. A
    /// status would not do, because a diverged replica is rebuilt.
    pub fn diverged(&self) -> BTreeSet<String> {
        const REPORTS: [&str; 3] =
            ["a replica's state differs", "that its leader lacks", "a second node claims to lead"];
        let logs = self.nodes.iter().filter_map(|node| std::fs::read(&node.log).ok());
        let mut found = BTreeSet::new();
        for log in logs {
            let log = String::from_utf8_lossy(&log);
            let reports = log.lines().filter(|line| REPORTS.iter().any(|it| line.contains(it)));
            found.extend(reports.map(String::from));
        }
        found
    }

    /// Returns the topology as one node sees it.
    ///
    /// # Errors
    /// When the node is not reached.
    pub fn topology_of(&self, node: u32) -> Result<Topology, ask::AskError> {
        Ask::connect_as(
            self.process(node).address,
            self.credentials(),
            0,
            [0; 16],
            REQUEST_TIMEOUT,
        )?
        .0
        .topology()
    }

    /// Asks the running nodes for the shard's leader, and returns the first answer that names a
    /// running node.
    pub fn leader_of(&self, shard: u32) -> Option<u32> {
        let living = self.nodes.iter().filter(|node| node.child.is_some());
        let says = |node: &Process| self.topology_of(node.node).ok()?.leader_of(shard);
        living.filter_map(says).find(|leader| self.pid(*leader).is_some())
    }

    /// Returns each node's resource usage so far, in order of id. It is zero for a stopped node.
    pub fn usages(&self) -> Vec<Usage> {
        let usage = |node: &Process| node.server.or(self.pid(node.node)).map(Usage::of);
        self.nodes.iter().map(|node| usage(node).unwrap_or_default()).collect()
    }

    /// Returns the size of each node's WAL on disk, in bytes.
    pub fn wal_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| disk_bytes(&node.data_dir, "wal")).collect()
    }

    /// Preserves the data and logs after a failure, and saves each node's `/status` next to them.
    /// Returns the directory.
    pub fn save_evidence(&mut self) -> &Path {
        self.config.keep = Keep::Data;
        for node in &self.nodes {
            let body = self.ask_status(node.node);
            let body = body.map_or_else(|error| error.to_string().into_bytes(), |it| it.body);
            let file = self.config.data_dir.join(format!("node-{}.status.json", node.node));
            if let Err(error) = fs::write(&file, body) {
                eprintln!("{} can't be written: {error}", file.display());
            }
        }
        &self.config.data_dir
    }

    /// Returns each node's longest stall due to a snapshot, in milliseconds of CPU time. A core
    /// encodes a snapshot in small steps, and serves no requests during a step. The stall is the
    /// longest step on any core.
    pub fn snapshot_stalls_ms(&self) -> Vec<f64> {
        let of_node = |node: &Process| {
            let status = self.status(node.node)?;
            let cores = status["cores"].as_array()?.iter();
            cores.filter_map(|core| core["snapshot_us_max"].as_f64()).reduce(f64::max)
        };
        self.nodes.iter().map(|node| of_node(node).unwrap_or(f64::NAN) / 1e3).collect()
    }

    /// Returns the size of each node's data directory, in bytes.
    pub fn data_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| disk_bytes(&node.data_dir, "")).collect()
    }

    /// The last lines of a node's log.
    pub fn log_tail(&self, node: u32) -> String {
        let text = fs::read_to_string(&self.process(node).log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Stops all nodes gracefully, and returns those that had to be killed.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if signalling a node or waiting for its exit fails.
    pub fn stop(&mut self) -> Result<Vec<u32>, ClusterError> {
        let all = 1..=self.nodes.len() as u32;
        for node in all.clone() {
            self.signal(node, Signal::TERM)?;
        }
        let mut killed = Vec::new();
        for node in all {
            let ran = self.pid(node).is_some();
            if ran && self.wait_ended(node)?.is_none() {
                killed.push(node);
            }
        }
        Ok(killed)
    }

    fn arguments(&self, process: &Process, flags: &[&str]) -> Vec<String> {
        let mut peers = self.peers.clone();
        if process.node > self.config.nodes.min(INITIAL_MEMBERS_MAX) {
            // The list of a further node has the same limit, and includes the node itself.
            let members = Vec::from_iter(peers.split(',').take(INITIAL_MEMBERS_MAX as usize - 1));
            peers = format!("{},{}", members.join(","), process.as_peer());
        }
        let mut arguments: Vec<String> = vec![
            "--node".into(),
            process.node.to_string(),
            "--http".into(),
            process.http.to_string(),
            "--data-dir".into(),
            process.data_dir.to_string_lossy().into_owned(),
        ];
        let flags: Vec<String> = flags.iter().map(|flag| flag.to_string()).collect();
        let given = |flag: &str, among: &[String]| among.iter().any(|it| name_of(it) == flag);
        let mut set = |flag: &str, value: String| {
            if !given(flag, &flags) && !given(flag, &self.config.flags) {
                arguments.extend([flag.to_string(), value]);
            }
        };
        set("--listen", process.address.to_string());
        set("--peers", peers);
        set("--cores", self.config.cores.to_string());
        if let Some(resp) = process.resp {
            set("--resp", resp.to_string());
        }
        if let Some(shards) = self.config.shards {
            set("--shards", shards.to_string());
        }
        if let Some(secret) = &self.config.secret {
            set("--node-secret", secret.file.to_string_lossy().into_owned());
        }
        // Always pass `--pin`. The nodes share this host, so each must use the CPUs that the
        // harness assigned to it, or stay unpinned.
        let cpus = self.config.cpus.get(process.node as usize - 1);
        set("--pin", cpus.filter(|c| !c.is_empty()).map_or("none".into(), |c| place::list(c)));
        let mut all = self.config.flags.iter().peekable();
        while let Some(flag) = all.next() {
            let value = all.next_if(|next| !next.starts_with("--"));
            if !given(name_of(flag), &flags) {
                arguments.extend([Some(flag), value].into_iter().flatten().cloned());
            }
        }
        arguments.extend(flags);
        arguments
    }

    /// Checks that a started node is still running.
    ///
    /// # Errors
    /// [`ClusterError::Ended`] if the node has exited. The error includes the last lines of its
    /// log.
    pub fn check(&mut self, node: u32) -> Result<(), ClusterError> {
        let Some(child) = &mut self.process_mut(node).child else { return Ok(()) };
        let Ok(Some(status)) = child.try_wait() else { return Ok(()) };
        self.process_mut(node).child = None;
        Err(ClusterError::Ended { node, status, tail: self.log_tail(node) })
    }

    fn late(&self, node: u32, what: String) -> ClusterError {
        ClusterError::Late { what, node, tail: self.log_tail(node) }
    }

    fn process(&self, node: u32) -> &Process {
        &self.nodes[node as usize - 1]
    }

    fn process_mut(&mut self, node: u32) -> &mut Process {
        &mut self.nodes[node as usize - 1]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A failure can be ignored: the kernel stops the remaining nodes when this process exits.
        let _ = self.stop();

        // After a panic, the data and logs help to diagnose the failed test.
        let is_kept = self.config.keep == Keep::Data || std::thread::panicking();
        for mut confinement in self.nodes.iter_mut().filter_map(|it| it.confinement.take()) {
            if is_kept {
                confinement.keep_data();
            }
        }
        if is_kept {
            return;
        }

        for process in &self.nodes {
            let _ = fs::remove_dir_all(&process.data_dir);
            let _ = fs::remove_file(&process.log);
        }
        let _ = fs::remove_file(self.config.data_dir.join(secret::FILE_NAME));
        let _ = fs::remove_dir(&self.config.data_dir);
    }
}

/// A flag's name, without the value that may follow it.
fn name_of(flag: &str) -> &str {
    flag.split('=').next().unwrap_or(flag)
}
