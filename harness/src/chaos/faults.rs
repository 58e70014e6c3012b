//! Injects the scheduled faults into processes, links and disks, and undoes them.

use super::ChaosError;
use super::disks::{self, Frozen};
use super::fill::{Filled, Filler, Greeting};
use super::namespaces::{Cut, HOST, Link, Network};
use super::schedule::{Event, Fault};
use super::splits::{SHARDS, Splits};
use super::throttle::Throttle;
use super::vanish::{self, Sockets, Vanished, Watch};
use crate::cluster::{Cluster, ClusterError, START_MAX};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

/// The exit code of a node whose disk is full.
const EXIT_DISK_FULL: i32 = 28;
/// The grace period after disk space is freed, during which a node may still exit with a disk-full
/// error.
const ENDING_MAX: Duration = Duration::from_secs(5);
/// The time that the cluster gets to recover from a node or link fault. Checks that assume a
/// healthy cluster are skipped until it has passed.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);
/// The interval for polling the locks and connections of vanished clients, whose host a fault has
/// dropped off the network.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The bandwidth of a thin link, in Mbit/s.
const THIN_MEGABITS: u32 = 5;

/// The changes that an active fault has made, recorded so that they can be undone.
#[derive(Debug, Default)]
struct Active {
    /// The killed nodes.
    killed: Vec<u32>,
    /// The paused nodes.
    stopped: Vec<u32>,
    cuts: BTreeSet<Cut>,
    /// The nodes whose link is down.
    links: Vec<u32>,
    /// The nodes whose disk is full.
    filled: Vec<u32>,
    frozen: Option<(u32, Frozen)>,
    throttled: Option<(u32, Throttle)>,
    /// The node whose link is thin.
    thin: Option<u32>,
    /// The processes whose open-file limit was lowered, each with its previous limit.
    bounded: Vec<(u32, Rlimit)>,
    /// The state of a `fill-connections` fault: the target node, the thread that opens the
    /// connections, the fault's start time, and the node's number of peer links at the start.
    filler: Option<(u32, Filler, Instant, Option<u64>)>,
    /// A description of the vanished clients, or of the target of a split.
    left: Option<String>,
}

/// The results of a fault that has ended.
#[derive(Debug, Default)]
pub struct FaultOutcome {
    /// The result of a `fill-connections` fault, which exhausts a node's connection limit.
    pub filled: Option<Filled>,
    /// A description of each guarantee that the cluster violated during the fault.
    pub broken: Vec<String>,
}

/// Injects faults into a cluster.
pub struct Injector<'a> {
    cluster: &'a mut Cluster,
    network: Option<&'a mut Network>,
    nodes: u32,
    /// The state of the run's shard splits.
    pub splits: Splits,
    active: BTreeMap<usize, (Fault, Active)>,
    /// The behaviour of the clients in the last `fill-connections` fault.
    manner: Option<Greeting>,
    /// For each client host that vanished, a monitor of how the cluster cleans up its locks and
    /// connections.
    watches: Vec<Watch>,
    poll_at: Instant,
    /// The last time that a node or link fault began or ended.
    harmed_at: Option<Instant>,
    /// Nodes that exited because their disk was full. They are restarted once it has space.
    waiting_for_room: BTreeSet<u32>,
    /// For each node, the time until which an exit for a full disk is expected. `None` while the
    /// disk is still full.
    full_until: BTreeMap<u32, Option<Instant>>,
    /// The number of times that a node exited because its disk was full.
    pub ended_full: u64,
}

impl<'a> Injector<'a> {
    /// Creates an injector with no active faults.
    pub fn new(
        cluster: &'a mut Cluster,
        network: Option<&'a mut Network>,
        splits: Splits,
    ) -> Injector<'a> {
        let nodes = cluster.nodes().len() as u32;
        Injector {
            cluster,
            network,
            nodes,
            splits,
            active: BTreeMap::new(),
            manner: None,
            watches: Vec::new(),
            poll_at: Instant::now(),
            harmed_at: None,
            waiting_for_room: BTreeSet::new(),
            full_until: BTreeMap::new(),
            ended_full: 0,
        }
    }

    /// Begins fault number `index`. Returns a description of its effect, or `None` if it had no
    /// target.
    ///
    /// # Errors
    /// [`ChaosError`] if the fault cannot be injected.
    pub fn begin(&mut self, index: usize, event: &Event) -> Result<Option<String>, ChaosError> {
        let targets = self.targets(event);
        self.harm(event.fault);
        let mut active = Active::default();
        match event.fault {
            Fault::KillLeader | Fault::KillFollower | Fault::KillMajority | Fault::KillAll => {
                active.killed = self.living(&targets);
                for node in &active.killed {
                    self.cluster.kill(*node)?;
                }
            }
            Fault::PauseLeader | Fault::PauseLong | Fault::PauseAll => {
                active.stopped = self.living(&targets);
                for node in &active.stopped {
                    self.cluster.signal(*node, Signal::STOP)?;
                }
            }
            Fault::CutLeader
            | Fault::CutHalves
            | Fault::CutLink
            | Fault::CutOneWay
            | Fault::CutAll => {
                active.cuts = self.cuts(event.fault, &targets);
            }
            Fault::LinkDown => {
                let network = self.network.as_deref().expect("the fault was not left out");
                for node in &targets {
                    network.link(*node, Link::Down)?;
                }
                active.links.clone_from(&targets);
            }
            Fault::DiskFull => {
                for node in &targets {
                    self.full_until.insert(*node, None);
                    disks::fill(self.volume_of(*node))?;
                }
                active.filled.clone_from(&targets);
            }
            Fault::HungDisk | Fault::SlowCpu | Fault::ThinLink | Fault::Unreachable => {
                active = self.impair(event.fault, targets[0])?;
            }
            Fault::TakeFiles => {
                let living = self.living(&targets);
                active.bounded = living.iter().filter_map(|node| self.take_files(*node)).collect();
            }
            Fault::FillConnections => {
                for node in self.living(&targets) {
                    let manner = self.next_manner(event.random);
                    let links = self.count(node, "links_up");
                    let address = self.cluster.addresses()[node as usize - 1];
                    let filler = Filler::start(node, address, self.cluster.credentials(), manner)?;
                    active.filler = Some((node, filler, Instant::now(), links));
                }
            }
            Fault::VanishClients => active.left = self.vanish()?,
            Fault::Split => active.left = self.splits.double().map(|it| format!("to {it} shards")),
        }
        let description = describe(&active);
        self.active.insert(index, (event.fault, active));
        self.apply_cuts()?;
        Ok(description)
    }

    /// Injects a fault that leaves `node` half working.
    fn impair(&self, fault: Fault, node: u32) -> Result<Active, ChaosError> {
        let mut active = Active::default();
        match fault {
            Fault::HungDisk => {
                active.frozen = Frozen::new(self.volume_of(node)).map(|it| (node, it))
            }
            Fault::SlowCpu => {
                active.throttled = self.cluster.pid(node).map(|pid| (node, Throttle::start(pid)));
            }
            Fault::ThinLink => {
                let network = self.network.as_deref().expect("the fault was not left out");
                network.limit(node, Some(THIN_MEGABITS))?;
                active.thin = Some(node);
            }
            _ => active.cuts = [Cut { from: HOST, to: node }].into(),
        }
        Ok(active)
    }

    /// Undoes the fault number `index`.
    ///
    /// # Errors
    /// [`ChaosError`] if the fault cannot be undone.
    pub fn end(&mut self, index: usize) -> Result<FaultOutcome, ChaosError> {
        let mut outcome = FaultOutcome::default();
        let Some((fault, active)) = self.active.remove(&index) else { return Ok(outcome) };
        self.harm(fault);
        if let Some((node, filler, since, links)) = active.filler {
            self.stop_filler(node, filler, since, links, &mut outcome);
        }
        for node in active.stopped {
            self.cluster.signal(node, Signal::CONT)?;
        }
        self.apply_cuts()?;
        for node in active.links {
            if !self.active.values().any(|(_, other)| other.links.contains(&node)) {
                let network = self.network.as_deref().expect("its link was taken down");
                network.link(node, Link::Up)?;
            }
        }
        if let Some(node) = active.thin {
            self.network.as_deref().expect("its link was limited").limit(node, None)?;
        }
        for (pid, before) in active.bounded {
            // Ignore a failure: if the process has exited, there is no limit to restore.
            let _ = limit_files(pid, before);
        }
        for node in active.filled {
            if !self.active.values().any(|(_, other)| other.filled.contains(&node)) {
                disks::free(self.volume_of(node))?;
                self.full_until.insert(node, Some(Instant::now() + ENDING_MAX));
            }
        }
        for node in active.killed {
            if self.cluster.pid(node).is_none() {
                self.cluster.spawn(node, &[])?;
            }
        }
        Ok(outcome)
    }

    /// Returns the directory at which a node's volume is mounted.
    fn volume_of(&self, node: u32) -> &Path {
        // Without a volume, the ballast would fill the host's disk.
        assert!(self.cluster.has_volumes(), "the fault was not left out");
        &self.cluster.nodes()[node as usize - 1].data_dir
    }

    /// Returns true if a node or link fault may have affected the cluster after `since`. This
    /// includes a fault that ended shortly before `since`.
    fn is_harmed_since(&self, since: Instant) -> bool {
        let now = self.active.values().any(|(fault, _)| !fault.affects_only_clients());
        now || self.harmed_at.is_some_and(|at| at + RECOVERED_AFTER > since)
    }

    /// Records the start or end of a fault, for the checks that apply only to a healthy cluster.
    fn harm(&mut self, fault: Fault) {
        if !fault.affects_only_clients() {
            self.harmed_at = Some(Instant::now());
            self.watches.iter_mut().for_each(Watch::disturb);
        }
    }

    /// Chooses whether the connections of the next `fill-connections` fault send a `Hello` or stay
    /// silent. The first choice is random, and later ones alternate.
    fn next_manner(&mut self, random: u64) -> Greeting {
        let manner = match self.manner {
            None if random >> 32 & 1 == 0 => Greeting::Hello,
            Some(Greeting::Silent) => Greeting::Hello,
            None | Some(Greeting::Hello) => Greeting::Silent,
        };
        *self.manner.insert(manner)
    }

    /// Stops the clients that exhaust a node's connection limit, and checks that the node has kept
    /// its peer links.
    fn stop_filler(
        &self,
        node: u32,
        filler: Filler,
        since: Instant,
        before: Option<u64>,
        outcome: &mut FaultOutcome,
    ) {
        let after = self.count(node, "links_up");
        let mut filled = filler.stop();
        filled.judged = filled.refused > 0 && !self.is_harmed_since(since);
        if let (true, Some(before), Some(after)) = (filled.judged, before, after)
            && after < before
        {
            outcome.broken.push(format!(
                "node {node} had {before} links, and {after} when its connections were taken"
            ));
        }
        outcome.filled = Some(filled);
    }

    /// Connects clients, then drops their host off the network. Returns a description of the
    /// connections, locks and waits that they left behind.
    fn vanish(&mut self) -> Result<Option<String>, ChaosError> {
        let pids: Vec<Option<u32>> = (1..=self.nodes).map(|node| self.cluster.pid(node)).collect();
        let servers = self.cluster.servers();
        let is_harmed = self.is_harmed_since(Instant::now());
        let network = self.network.as_deref_mut().expect("the fault was not left out");
        let watch = Watch::begin(network, &servers, self.splits.shards(), &pids)?;
        let Some(mut watch) = watch else { return Ok(None) };
        if is_harmed {
            watch.disturb();
        }
        let Vanished { connections, shards, .. } = watch.vanished;
        self.watches.push(watch);
        Ok(Some(format!("{connections} connections, locks and waits in {shards} shards")))
    }

    /// Polls the locks and connections of vanished clients. Returns new violations.
    pub fn poll_vanished(&mut self) -> Vec<String> {
        if Instant::now() < self.poll_at {
            return Vec::new();
        }
        self.poll_at = Instant::now() + POLL_INTERVAL;
        let (cluster, mut broken) = (&self.cluster, Vec::new());
        for watch in self.watches.iter_mut().filter(|watch| !watch.is_over()) {
            let sample = |node| vanish::Sample {
                node,
                sockets: cluster.pid(node).map(Sockets::of).unwrap_or_default(),
                count: watch
                    .wants_count(node)
                    .then(|| count(cluster, node, "connections"))
                    .flatten(),
            };
            let samples: Vec<vanish::Sample> = (1..=self.nodes).map(sample).collect();
            broken.extend(watch.poll(&samples));
        }
        broken
    }

    /// Returns true while the cluster still has locks or connections of clients whose host a fault
    /// has dropped off the network, and the time allowed for releasing them (`vanish::OVER_MAX`)
    /// has not passed.
    pub fn awaits_vanished(&self) -> bool {
        self.watches.iter().any(|watch| !watch.is_over() && watch.age() < vanish::OVER_MAX)
    }

    /// Returns the results of the faults that dropped a client host off the network: the
    /// measurements for each host, and a description of each cleanup that the cluster failed to
    /// perform, such as releasing a lock.
    pub fn vanished(&self) -> (Vec<Vanished>, Vec<String>) {
        let vanished = self.watches.iter().map(|watch| watch.vanished.clone()).collect();
        (vanished, self.watches.iter().flat_map(Watch::missing).collect())
    }

    fn count(&self, node: u32, what: &str) -> Option<u64> {
        count(self.cluster, node, what)
    }

    /// Returns the nodes that have just exited because their disk is full, and restarts those that
    /// have space again.
    ///
    /// # Errors
    /// [`ChaosError::Cluster`] if a node exited for another reason.
    pub fn poll_nodes(&mut self) -> Result<Vec<u32>, ChaosError> {
        if self.splits.splitting().is_some() {
            // A split counts as a fault for the checks, because it pauses its shard and renews the
            // shard's sessions.
            self.harm(Fault::Split);
        }
        let mut ended = Vec::new();
        for node in 1..=self.nodes {
            match self.cluster.check(node) {
                Ok(()) => {}
                Err(ClusterError::Ended { status, .. })
                    if status.code() == Some(EXIT_DISK_FULL) && self.may_be_full(node) =>
                {
                    self.waiting_for_room.insert(node);
                    ended.push(node);
                }
                Err(other) => return Err(other.into()),
            }
        }
        self.ended_full += ended.len() as u64;
        let has_room = |node: &u32| !self.active.values().any(|(_, it)| it.filled.contains(node));
        let ready: Vec<u32> = self.waiting_for_room.iter().copied().filter(has_room).collect();
        for node in ready {
            self.waiting_for_room.remove(&node);
            if self.cluster.pid(node).is_none() {
                self.cluster.spawn(node, &[])?;
            }
        }
        Ok(ended)
    }

    /// Undoes all faults, and waits until every node is ready and every shard has a leader.
    ///
    /// # Errors
    /// [`ChaosError`] if a fault cannot be undone, or the cluster does not recover in time.
    pub fn heal(&mut self) -> Result<(), ChaosError> {
        for index in self.active.keys().copied().collect::<Vec<_>>() {
            self.end(index)?;
        }
        for node in 1..=self.nodes {
            self.poll_nodes()?;
            self.ready(node)?;
        }
        self.cluster.wait_leaders()?;
        Ok(())
    }

    /// Waits until a node is ready. A node that never exited also gets the full startup time,
    /// because it may have been paused or partitioned until now.
    fn ready(&mut self, node: u32) -> Result<(), ChaosError> {
        let until = Instant::now() + START_MAX;
        loop {
            match self.cluster.wait_ready(node) {
                Ok(_) => return Ok(()),
                Err(ClusterError::Late { .. }) if Instant::now() < until => {}
                Err(ClusterError::Ended { status, .. })
                    if status.code() == Some(EXIT_DISK_FULL) && self.may_be_full(node) =>
                {
                    self.ended_full += 1;
                    self.cluster.spawn(node, &[])?;
                }
                Err(other) => return Err(other.into()),
            }
        }
    }

    fn may_be_full(&self, node: u32) -> bool {
        match self.full_until.get(&node) {
            None => false,
            Some(until) => until.is_none_or(|until| Instant::now() < until),
        }
    }

    /// Returns the target nodes of a fault. If the fault targets a leader, that node is first.
    fn targets(&self, event: &Event) -> Vec<u32> {
        let by_random = (event.random % u64::from(self.nodes)) as u32 + 1;
        let all = |first: u32| -> Vec<u32> {
            (0..self.nodes).map(|above| (first - 1 + above) % self.nodes + 1).collect()
        };
        if matches!(event.fault, Fault::KillAll | Fault::PauseAll) {
            return all(1);
        }
        if matches!(event.fault, Fault::CutAll | Fault::VanishClients | Fault::Split) {
            return all(1);
        }
        if matches!(event.fault, Fault::DiskFull | Fault::TakeFiles | Fault::FillConnections) {
            return vec![by_random];
        }
        // Choose the shard whose leader is targeted: the shard that is splitting, if any. Otherwise
        // choose at random among `event.shard` and the shards that were split from it. If the
        // chosen shard has no known leader, use a random node.
        let descendant =
            (event.shard + SHARDS * u32::from((event.random >> 48) as u8)) % self.splits.shards();
        let shard = self.splits.splitting().unwrap_or(descendant);
        let leader = self.cluster.leader_of(shard).unwrap_or(by_random);
        let other = all(leader)[1 + (event.random >> 32) as usize % (self.nodes as usize - 1)];
        let majority = self.nodes as usize / 2 + 1;
        match event.fault {
            Fault::KillFollower => vec![other],
            Fault::KillMajority => all(leader)[..majority].to_vec(),
            Fault::CutHalves => all(by_random)[..majority].to_vec(),
            Fault::CutLink => vec![leader, other],
            _ => vec![leader],
        }
    }

    /// Returns true if no fault is active and no node waits for disk space.
    pub fn is_calm(&self) -> bool {
        self.active.is_empty() && self.waiting_for_room.is_empty()
    }

    /// Lowers a node's open-file limit to the number of files that it has open. Returns its process
    /// id and the previous limit.
    ///
    /// Skips a node that does not report its status yet, and returns `None`. That node may still be
    /// starting, and a node that cannot open its files at startup is meant to exit (error E306).
    fn take_files(&self, node: u32) -> Option<(u32, Rlimit)> {
        self.cluster.status(node)?;
        let pid = self.cluster.pid(node)?;
        let open = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
        let none = Rlimit { current: Some(open), ..limit_files_of(pid)? };
        limit_files(pid, none).map(|before| (pid, before))
    }

    fn living(&self, nodes: &[u32]) -> Vec<u32> {
        nodes.iter().copied().filter(|node| self.cluster.pid(*node).is_some()).collect()
    }

    fn cuts(&self, fault: Fault, targets: &[u32]) -> BTreeSet<Cut> {
        let others: Vec<u32> = match fault {
            Fault::CutLink => vec![targets[1]],
            _ => (1..=self.nodes).filter(|node| !targets.contains(node)).collect(),
        };
        let these = if fault == Fault::CutLink { &targets[..1] } else { targets };
        let mut cuts = BTreeSet::new();
        if fault == Fault::CutAll {
            for (from, to) in
                targets.iter().flat_map(|from| targets.iter().map(move |to| (*from, *to)))
            {
                if from != to {
                    cuts.insert(Cut { from, to });
                }
            }
        }
        for one in these {
            for other in &others {
                cuts.insert(Cut { from: *one, to: *other });
                if fault != Fault::CutOneWay {
                    cuts.insert(Cut { from: *other, to: *one });
                }
            }
        }
        cuts
    }

    fn apply_cuts(&mut self) -> Result<(), ChaosError> {
        let Some(network) = &mut self.network else { return Ok(()) };
        network.cut(self.active.values().flat_map(|(_, it)| it.cuts.iter().copied()).collect())
    }
}

impl Drop for Injector<'_> {
    fn drop(&mut self) {
        self.active.clear();

        // Resume all nodes, because a paused process would not handle SIGTERM.
        for node in 1..=self.nodes {
            let _ = self.cluster.signal(node, Signal::CONT);
        }
    }
}

/// Sums a counter over the cores in a node's status.
fn count(cluster: &Cluster, node: u32, what: &str) -> Option<u64> {
    let status = cluster.status(node)?;
    status["cores"].as_array()?.iter().map(|core| core[what].as_u64()).sum()
}

/// Returns the open-file limit of a process.
fn limit_files_of(pid: u32) -> Option<Rlimit> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let mut numbers = line.split_whitespace().map(|word| word.parse::<u64>().ok());
    Some(Rlimit { current: numbers.next()?, maximum: numbers.next()? })
}

/// Sets the open-file limit of a process, and returns the previous one.
fn limit_files(pid: u32, limit: Rlimit) -> Option<Rlimit> {
    let pid = Pid::from_raw(i32::try_from(pid).ok()?)?;
    prlimit(Some(pid), Resource::Nofile, limit).ok()
}

/// Describes the effect of a fault.
fn describe(active: &Active) -> Option<String> {
    let nodes = |what: &str, nodes: &[u32]| {
        let list: Vec<String> = nodes.iter().map(u32::to_string).collect();
        (!nodes.is_empty()).then(|| format!("{what} {}", list.join(" ")))
    };
    let cuts: Vec<String> =
        active.cuts.iter().map(|cut| format!("{}->{}", cut.from, cut.to)).collect();
    let cuts = (!cuts.is_empty()).then(|| format!("lost: {}", cuts.join(" ")));
    let bounded: Vec<u32> = active.bounded.iter().map(|(pid, _)| *pid).collect();
    let filled = active.filler.as_ref().map(|(node, ..)| format!("connections of {node}"));
    let description = [
        filled,
        active.left.clone(),
        nodes("killed", &active.killed),
        nodes("stopped", &active.stopped),
        cuts,
        nodes("link down:", &active.links),
        nodes("disk full:", &active.filled),
        active.frozen.as_ref().map(|(node, _)| format!("disk frozen: {node}")),
        active.throttled.as_ref().map(|(node, _)| format!("throttled {node}")),
        active.thin.map(|node| format!("{THIN_MEGABITS} Mbit/s: {node}")),
        nodes("no descriptors: process", &bounded),
    ];
    description.into_iter().flatten().next()
}
