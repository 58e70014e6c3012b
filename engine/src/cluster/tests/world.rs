//! A simulation of four hosts on virtual time, which run the real bootstrap, admission and roll
//! call code.
//!
//! Consensus is not simulated. Each cluster has one authoritative member list, a real [`Meta`],
//! whose changes reach the running members after a delay.

use super::checker::Checker;
use crate::cluster::admission::{Admission, Identity};
use crate::cluster::bootstrap::{
    Bootstrap, BootstrapAction, BootstrapConfig, PeerAnswer, PeerQuestion,
};
use crate::cluster::roll_call::{Attendance, CALL_EVERY, CALL_TIMEOUT};
use crate::cluster::{NodeDisk, NodeRecord, Origin, PeerAddresses};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::peer::{Birth, Nodes, PeerHello, RollCall, RollCallReply};
use wire::random::Random;

pub const HOSTS: usize = 4;
const STEP: Duration = Duration::from_millis(20);
const LATENCY_MS_MAX: u64 = 40;

/// A host's command line.
#[derive(Clone)]
pub struct Flags {
    pub node: NodeId,
    pub peers: PeerAddresses,
    /// The default number of engines, derived from the host's core count.
    pub engines: u32,
}

pub enum Process {
    Down,
    Starting(Box<Bootstrap>),
    Serving(Box<Member>),
}

pub struct Member {
    pub identity: Identity,
    roll: Attendance,
    /// Maps each address to the time of the next roll call to it.
    next_call: BTreeMap<String, Time>,
}

pub struct Host {
    /// The host's command line, or `None` until the operator sets the host up.
    pub flags: Option<Flags>,
    pub disk: Option<NodeDisk>,
    pub process: Process,
    /// The number of times that the host's process has started. It is used to drop answers to an
    /// earlier process.
    starts: u64,
    restart_at: Time,
}

enum Packet {
    Question { asker: usize, starts: u64, question: PeerQuestion },
    Answer { starts: u64, node: NodeId, response: Response },
    Identify { asker: usize, starts: u64, hello: PeerHello },
    Identified { starts: u64, found: Option<PeerHello> },
    Announcement { frames: Vec<u8>, engines: u32 },
    Call(RollCall),
}

struct Response {
    by: usize,
    answer: PeerAnswer,
    announcement: Vec<u8>,
    reply: Option<RollCallReply>,
}

pub struct World {
    pub now: Time,
    pub random: Random,
    pub hosts: Vec<Host>,
    /// The side of the partition that each host is on.
    pub sides: [bool; HOSTS],
    /// True if a simulated process may crash between two consecutive saves to its disk.
    pub crashes_in_saves: bool,
    /// The committed member list of each cluster.
    pub clusters: BTreeMap<ClusterId, Meta>,
    pub checker: Checker,
    /// The packets in flight. Maps (arrival time, sequence number) to the receiving host and the
    /// packet.
    packets: BTreeMap<(Time, u64), (usize, Packet)>,
    sent: u64,
}

pub fn address(host: usize) -> String {
    host.to_string()
}

fn host_at(address: &str) -> usize {
    address.parse().unwrap()
}

impl World {
    pub fn new(seed: u64) -> World {
        let host = |_| Host {
            flags: None,
            disk: None,
            process: Process::Down,
            starts: 0,
            restart_at: Time::ZERO,
        };
        World {
            now: Time::ZERO,
            random: Random::new(seed),
            hosts: (0..HOSTS).map(host).collect(),
            sides: [false; HOSTS],
            crashes_in_saves: true,
            clusters: BTreeMap::new(),
            checker: Checker::default(),
            packets: BTreeMap::new(),
            sent: 0,
        }
    }

    pub fn member(&self, host: usize) -> Option<&Identity> {
        match &self.hosts[host].process {
            Process::Serving(member) => Some(&member.identity),
            Process::Down | Process::Starting(_) => None,
        }
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.sides[from] == self.sides[to]
    }

    /// Kills the host's simulated process, and schedules its restart after a random delay.
    pub fn kill(&mut self, host: usize) {
        self.hosts[host].process = Process::Down;
        self.hosts[host].restart_at = self.now + Duration::from_millis(self.random.u64(..1_500));
    }

    pub fn wipe(&mut self, host: usize) {
        self.kill(host);
        self.hosts[host].disk = None;
        self.checker.on_wiped(host);
    }

    pub fn empty_record(&mut self, flags: &Flags) -> NodeRecord {
        NodeRecord {
            cluster: ClusterId::NONE,
            node: flags.node,
            incarnation: Incarnation(self.random.id()),
            engines: flags.engines,
            shards: 4,
            cache_bytes_max: 1 << 20,
            initial_members: vec![],
            nodes: vec![],
            renewed: vec![],
        }
    }

    pub fn step(&mut self) {
        self.now = self.now + STEP;
        while let Some(packet) = self.packets.first_entry().filter(|it| it.key().0 <= self.now) {
            let (to, packet) = packet.remove();
            self.deliver(to, packet);
        }
        for host in 0..HOSTS {
            match self.hosts[host].process {
                Process::Down if self.hosts[host].restart_at <= self.now => self.start(host),
                Process::Down => {}
                Process::Starting(_) => _ = self.feed(host, |it, now| it.tick(now)),
                Process::Serving(_) => self.run_member(host),
            }
        }
        let sight = (0..HOSTS).map(|host| {
            (self.expected_by(host), self.member(host).map(|it| it.nodes.nodes().count()))
        });
        let sight: Vec<_> = sight.collect();
        self.checker.on_step(self.now, &sight);
    }

    /// Returns the running members of other clusters that can reach `host`, and whose member list
    /// has that host's node id and address.
    fn expected_by(&self, host: usize) -> BTreeSet<usize> {
        let Some(flags) = &self.hosts[host].flags else { return BTreeSet::new() };
        let own = self.hosts[host].disk.as_ref().map(|disk| disk.record.cluster);
        let expects = |member: &Identity| {
            let listed = member.nodes.node(flags.node);
            Some(member.cluster) != own && listed.is_some_and(|it| host_at(&it.address) == host)
        };
        let others = (0..HOSTS).filter(|other| self.reaches(*other, host));
        others.filter(|other| self.member(*other).is_some_and(expects)).collect()
    }

    fn start(&mut self, host: usize) {
        let Some(flags) = self.hosts[host].flags.clone() else { return };
        let record = self.empty_record(&flags);
        let empty = NodeDisk { record, origin: Origin::default(), halt: None };
        let disk = self.hosts[host].disk.get_or_insert(empty);
        if !disk.record.has_cluster() {
            disk.record.engines = flags.engines;
        }
        self.checker.on_start(host, &flags, disk);
        let config = BootstrapConfig {
            peers: flags.peers,
            advertised: address(host),
            cache_bytes_asked: None,
            engines_asked: None,
            level_max: Level::NEWEST,
            new_cluster: ClusterId(self.random.id()),
        };
        let bootstrap = Bootstrap::start(self.now, config, disk.clone());
        self.hosts[host].process = Process::Starting(Box::new(bootstrap));
        self.hosts[host].starts += 1;
        self.feed(host, |_, _| ());
    }

    /// Gives a starting node an input and performs its actions. Returns `None` if the node is not
    /// starting, or stops before it can answer.
    fn feed<T>(&mut self, host: usize, input: impl FnOnce(&mut Bootstrap, Time) -> T) -> Option<T> {
        let Process::Starting(bootstrap) = &mut self.hosts[host].process else { return None };
        let output = input(bootstrap, self.now);
        let actions: Vec<_> = std::iter::from_fn(|| bootstrap.next_action()).collect();
        actions.into_iter().try_for_each(|action| self.perform(host, action))?;
        Some(output)
    }

    fn perform(&mut self, host: usize, action: BootstrapAction) -> Option<()> {
        match action {
            BootstrapAction::SaveRecord(record) => {
                self.disk_to_save(host)?.record = record.clone();
                self.checker.on_saved(self.now, host, &record);
                if record.has_cluster() {
                    self.clusters.entry(record.cluster).or_insert_with(|| record.members());
                }
            }
            BootstrapAction::SaveOrigin(origin) => self.disk_to_save(host)?.origin = origin,
            BootstrapAction::SaveHalt(halt) => {
                self.disk_to_save(host)?.halt = halt;
                halt.inspect(|halt| self.checker.on_halted(host, *halt));
            }
            BootstrapAction::Ask(question) => {
                let (to, starts) = (host_at(&question.address), self.hosts[host].starts);
                self.send(to, Packet::Question { asker: host, starts, question });
            }
            BootstrapAction::Identify { address, hello } => {
                let starts = self.hosts[host].starts;
                self.send(host_at(&address), Packet::Identify { asker: host, starts, hello });
            }
            BootstrapAction::Announce { address, hello, frames } => {
                self.assert_durable(host, &hello);
                if self.reaches(host, host_at(&address)) {
                    self.send(
                        host_at(&address),
                        Packet::Announcement { frames, engines: hello.engines },
                    );
                }
            }
            BootstrapAction::Info(_) | BootstrapAction::Warn(_) | BootstrapAction::Status(_) => {}
            BootstrapAction::Finish(Ok(record)) => self.serve(host, record),
            BootstrapAction::Finish(Err(_)) => {
                self.kill(host);
                return None;
            }
        }
        Some(())
    }

    /// Returns the host's disk for a save, or `None` if the host randomly crashes before the save.
    fn disk_to_save(&mut self, host: usize) -> Option<&mut NodeDisk> {
        if self.crashes_in_saves && self.random.below(10) == 0 {
            self.kill(host);
            return None;
        }
        self.hosts[host].disk.as_mut()
    }

    fn assert_durable(&self, host: usize, hello: &PeerHello) {
        let saved = self.hosts[host].disk.as_ref().map(|disk| disk.record.hello());
        assert_eq!(saved, Some(*hello), "a node tells of state that is not on its disk");
    }

    fn serve(&mut self, host: usize, record: NodeRecord) {
        self.checker.on_serving(host);
        let Host { flags: Some(flags), disk: Some(disk), .. } = &self.hosts[host] else {
            unreachable!("a process has flags and a disk")
        };
        let roll = Attendance::new(record.clone(), disk.origin, flags.peers.clone());
        let NodeRecord { cluster, node, incarnation, engines, shards, cache_bytes_max, .. } =
            record;
        let (nodes, initial_members) = (record.members(), record.initial_members);
        let identity = Identity {
            cluster,
            node,
            incarnation,
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            nodes,
        };
        let member = Member { identity, roll, next_call: BTreeMap::new() };
        self.hosts[host].process = Process::Serving(Box::new(member));
    }

    /// Runs one step of a serving member: updates its member list and its links, dials peers, and
    /// sends roll calls.
    fn run_member(&mut self, host: usize) {
        let linked = self.update_links(host);
        let Host { process: Process::Serving(member), disk: Some(disk), .. } =
            &mut self.hosts[host]
        else {
            return;
        };
        let committed = &self.clusters[&member.identity.cluster];
        if self.random.below(10) == 0 && member.identity.update_members(committed.clone()) {
            member.roll.on_members(committed.clone());
            disk.record.nodes.clear();
            committed.snapshot(&mut disk.record.nodes);
        }
        member.roll.on_links(linked);
        let mut calls = Vec::new();
        for (address, call) in member.roll.calls() {
            let to = host_at(&address);
            let next = member.next_call.entry(address).or_insert(self.now + CALL_EVERY);
            if *next <= self.now {
                let arrives = self.sides[host] == self.sides[to];
                *next = self.now + if arrives { CALL_EVERY } else { CALL_TIMEOUT };
                calls.extend(arrives.then_some((to, call)));
            }
        }
        for (to, call) in calls {
            self.send(to, Packet::Call(call));
        }
    }

    /// Returns the peers that a member is linked to. The member also dials peers with lower ids,
    /// and announces the cluster to those that do not know it yet.
    fn update_links(&mut self, host: usize) -> BTreeSet<NodeId> {
        let dials = self.random.below(10) == 0;
        let own = self.member(host).unwrap();
        let (mut linked, mut unaware) = (BTreeSet::new(), Vec::new());
        for (peer, at) in own.addresses().map(|(peer, at)| (peer, host_at(at))) {
            let Some(disk) = self.hosts[at].disk.as_ref().filter(|_| self.reaches(host, at)) else {
                continue;
            };
            let hello = disk.record.hello();
            match &self.hosts[at].process {
                Process::Serving(_) if own.check_hello(&hello) == Admission::Welcome(peer) => {
                    linked.insert(peer);
                }
                Process::Starting(_)
                    if dials
                        && peer < own.node
                        && own.check_hello(&hello) == Admission::AwaitsAnnouncement(peer) =>
                {
                    unaware.push(at);
                }
                _ => {}
            }
        }
        for to in unaware {
            self.send_announcement(host, to);
        }
        linked
    }

    /// Sends the cluster announcement of host `from` to host `to`. Does nothing if `from` is not
    /// serving in a cluster.
    pub fn send_announcement(&mut self, from: usize, to: usize) {
        let Some(member) = self.member(from) else { return };
        let (mut frames, engines) = (Vec::new(), member.engines);
        member.write_announcement(&mut frames);
        self.send(to, Packet::Announcement { frames, engines });
    }

    pub fn drop_packets(&mut self) {
        self.packets.clear();
    }

    fn send(&mut self, to: usize, packet: Packet) {
        self.sent += 1;
        let arrival = self.now + Duration::from_millis(self.random.u64(1..=LATENCY_MS_MAX));
        self.packets.insert((arrival, self.sent), (to, packet));
    }

    fn deliver(&mut self, to: usize, packet: Packet) {
        match packet {
            Packet::Question { asker, starts, question } => {
                let answer =
                    self.reaches(asker, to).then(|| self.greet(to, &question.hello)).flatten();
                let reply =
                    answer.as_ref().and(question.call).and_then(|call| self.call(to, &call));
                let (answer, announcement) = answer.unwrap_or((PeerAnswer::Silent, vec![]));
                let response = Response { by: to, answer, announcement, reply };
                self.send(asker, Packet::Answer { starts, node: question.node, response });
            }
            Packet::Answer { starts, node, response } if starts == self.hosts[to].starts => {
                let Response { by, answer, announcement, reply } = response;
                if let (Some(reply), Process::Starting(_)) = (&reply, &self.hosts[to].process) {
                    self.checker.on_reply(to, by, reply);
                }
                if let PeerAnswer::Hello(hello) = answer {
                    self.announce(to, &announcement, hello.engines);
                }
                self.feed(to, |it, now| it.on_answer(now, node, answer, reply));
            }
            Packet::Identify { asker, starts, hello } => {
                let answer = self.reaches(asker, to).then(|| self.greet(to, &hello)).flatten();
                let found = match answer {
                    Some((PeerAnswer::Hello(found), _)) => Some(found),
                    _ => None,
                };
                if starts == self.hosts[asker].starts {
                    let is_running = !matches!(self.hosts[to].process, Process::Down);
                    let is_original =
                        is_running && self.incarnation_on(to) == Some(hello.incarnation);
                    self.checker.on_identify(asker, is_original && self.reaches(asker, to));
                }
                self.send(asker, Packet::Identified { starts, found });
            }
            Packet::Identified { starts, found } if starts == self.hosts[to].starts => {
                self.feed(to, |it, _| it.on_identified(found));
            }
            Packet::Answer { .. } | Packet::Identified { .. } => {}
            Packet::Announcement { frames, engines } => self.announce(to, &frames, engines),
            Packet::Call(call) => _ = self.call(to, &call),
        }
    }

    fn incarnation_on(&self, host: usize) -> Option<[u8; 16]> {
        Some(self.hosts[host].disk.as_ref()?.record.incarnation.0)
    }

    /// Delivers a peer's hello to `host`. Returns the host's answer and any announcement frames
    /// that follow it, or `None` if the host is down.
    fn greet(&mut self, host: usize, hello: &PeerHello) -> Option<(PeerAnswer, Vec<u8>)> {
        let mut frames = Vec::new();
        let own = match &self.hosts[host].process {
            Process::Down => return None,
            Process::Starting(bootstrap) => bootstrap.may_answer().then(|| bootstrap.hello())?,
            Process::Serving(member) => {
                match member.identity.check_hello(hello) {
                    Admission::Welcome(_) | Admission::SameNodeId => {}
                    Admission::AwaitsAnnouncement(_) => {
                        member.identity.write_announcement(&mut frames)
                    }
                    Admission::Refused(code, text) => {
                        let (code, engines) = (code.number(), Some(member.identity.engines));
                        return Some((PeerAnswer::Refused { code, text, engines }, frames));
                    }
                }
                self.hosts[host].disk.as_ref()?.record.hello()
            }
        };
        self.assert_durable(host, &own);
        Some((PeerAnswer::Hello(own), frames))
    }

    fn call(&mut self, host: usize, call: &RollCall) -> Option<RollCallReply> {
        self.checker.on_call(self.now, host, call);
        let Process::Serving(member) = &self.hosts[host].process else {
            return self.feed(host, |it, now| it.on_call(now, call));
        };
        let reply = member.roll.on_call(call);
        if let Err(halt) = reply {
            self.perform(host, BootstrapAction::SaveHalt(Some(halt)));
            self.kill(host);
        }
        reply.ok()
    }

    fn announce(&mut self, host: usize, mut frames: &[u8], engines: u32) {
        let mut nodes: &[u8] = &[];
        while let Some(frame) = wire::split(frames, usize::MAX).unwrap() {
            frames = &frames[frame.used..];
            if frame.header.kind == Nodes::KIND {
                nodes = Nodes::view(frame.body).unwrap().nodes;
            } else {
                let bootstrap = Birth::view(frame.body).unwrap();
                self.feed(host, |it, _| it.on_announcement(&bootstrap, nodes, engines));
            }
        }
    }
}
