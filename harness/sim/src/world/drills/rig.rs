//! The cluster for the drills: one shard, real engines, instantaneous disks, a lossy network and
//! one client.

use super::member::Member;
use engine::effects::Note;
use engine::engine::{EngineConfig, Input};
use engine::ids::{GroupId, NodeId};
use engine::machine::LostMessages;
use engine::shard::Shard;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::mem::take;
use wire::limits::{FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use wire::message::{CacheRead, Error, SessionOpen};
use wire::random::Random;
use wire::{Call, Code, Kind, Request};

/// The Raft group of the test cluster's only shard.
pub(super) const GROUP: GroupId = GroupId(1);
const SESSION: [u8; 16] = [0xd1; 16];
/// A session TTL that is longer than any drill, so that no heartbeats are needed.
const SESSION_TTL_MS: u32 = 300_000;
/// The length of one simulation step, which is also the network delay.
const STEP: Duration = Duration::from_millis(10);
/// On average, the simulated network drops one in this many frames.
const LOST_ONE_IN: u32 = 50;
/// The number of steps after which the client resends an unanswered request.
const ANSWER_STEPS_MAX: u32 = 300;
/// The time by which a test must have finished.
const END: Time = Time(120_000_000_000);

/// The small cluster on which the drills run.
pub(super) struct Rig {
    pub(super) members: Vec<Member>,
    pub(super) now: Time,
    pub(super) rng: Random,
    /// The reports of lost messages that leaders logged.
    pub(super) logged: Vec<LostMessages>,
    /// True if the network drops frames.
    pub(super) is_lossy: bool,
    /// The frames in transit, as `(sender, receiver, bytes)`.
    frames: Vec<(usize, usize, Vec<u8>)>,
    /// The replies, by request id.
    answers: BTreeMap<u64, (Kind, Vec<u8>)>,
    requests: u64,
    sequence: u64,
}

impl Rig {
    /// Starts a node for each configuration, and waits until the cluster serves requests.
    pub(super) fn start(configs: Vec<EngineConfig>, mut rng: Random) -> Result<Rig, String> {
        let members = configs.into_iter().map(|it| Member::new(it, rng.u64(..))).collect();
        let (logged, frames, answers) = Default::default();
        let now = Time::ZERO;
        let mut rig = Rig {
            members,
            now,
            rng,
            logged,
            is_lossy: true,
            frames,
            answers,
            requests: 0,
            sequence: 0,
        };
        while rig
            .leader()
            .is_none_or(|at| rig.shard(at).state().level() < rig.members[at].config.level_max)
        {
            rig.step()?;
        }
        rig.call(SessionOpen { session: SESSION, ttl_ms: SESSION_TTL_MS })?
            .map_err(|code| code.slug())?;
        Ok(rig)
    }

    /// Returns the replica on node `at`. The node must be running.
    pub(super) fn shard(&self, at: usize) -> &Shard {
        self.replica(at).expect("the node is up")
    }

    /// Returns the replica on node `at`, unless the node is down or has none.
    pub(super) fn replica(&self, at: usize) -> Option<&Shard> {
        let mut shards = self.members[at].engine.iter().flat_map(|engine| engine.shards());
        shards.find(|shard| shard.group() == GROUP)
    }

    /// True if node `at` answers a read from its own state, without asking the leader.
    pub(super) fn serves_stale_read(&mut self, at: usize) -> bool {
        self.send(at, &CacheRead { at_least: 1, key: b"key", more: &[] }.into());
        self.gather(at);
        self.answers.remove(&self.requests).is_some_and(|(kind, _)| kind != Error::KIND)
    }

    /// Returns the index of the shard's leader, ignoring nodes that are stopped or cut off from the
    /// network.
    pub(super) fn leader(&self) -> Option<usize> {
        let is_there = |at: &usize| self.replica(*at).is_some() && !self.members[*at].is_cut_off;
        let leaders = (0..self.members.len()).filter(is_there);
        let leaders = leaders.filter(|at| self.shard(*at).raft().is_leader());
        leaders.max_by_key(|at| self.shard(*at).raft().term())
    }

    /// A node's page files.
    pub(super) fn files(&mut self, at: usize) -> &mut BTreeMap<(GroupId, u64), Vec<u8>> {
        &mut self.members[at].disk.pages.files
    }

    /// Sends a new call to node `to`, without waiting for the reply.
    pub(super) fn post<'a>(&mut self, to: usize, request: impl Into<Request<'a>>) {
        let request = self.numbered(request.into());
        self.send(to, &request);
    }

    /// Sends a call to the leader, retrying until the call has an outcome. Returns the reply's
    /// body, or the refusal.
    pub(super) fn call<'a>(
        &mut self,
        request: impl Into<Request<'a>>,
    ) -> Result<Result<Vec<u8>, Code>, String> {
        let request = self.numbered(request.into());
        loop {
            self.step()?;
            let Some(leader) = self.leader() else { continue };
            self.send(leader, &request);
            for _ in 0..ANSWER_STEPS_MAX {
                self.step()?;
                let Some((kind, body)) = self.answers.remove(&self.requests) else { continue };
                let refusal = Error::decode(&body).ok().filter(|_| kind == Error::KIND);
                match refusal.and_then(|it| Code::from_number(it.code)) {
                    None => return Ok(Ok(body)),
                    Some(Code::NotLeader | Code::Unavailable | Code::Busy) => break,
                    Some(code) => return Ok(Err(code)),
                }
            }
        }
    }

    fn numbered<'a>(&mut self, mut request: Request<'a>) -> Request<'a> {
        self.sequence += 1;
        if request.call().is_some() {
            let sequence = self.sequence;
            request.set_call(Call { session: SESSION, sequence, answered_below: sequence });
        }
        request
    }

    fn send(&mut self, to: usize, request: &Request<'_>) {
        self.requests += 1;
        self.members[to].request(self.now, 0, self.requests, request);
    }

    /// Steps the simulation until `time` has elapsed.
    pub(super) fn pass(&mut self, time: Duration) -> Result<(), String> {
        let until = self.now + time;
        while self.now < until {
            self.step()?;
        }
        Ok(())
    }

    pub(super) fn step(&mut self) -> Result<(), String> {
        self.now = self.now + STEP;
        if self.now >= END {
            return Err(String::from("it does not come to an end"));
        }
        for (from, to, bytes) in take(&mut self.frames) {
            let frame =
                wire::split(&bytes, PEER_FRAME_BYTES_MAX).ok().flatten().expect("it is whole");
            if !self.members[from].is_cut_off && !self.members[to].is_cut_off {
                let (peer, header, body) = (NodeId(from as u32 + 1), frame.header, frame.body);
                self.members[to].on(self.now, Input::Peer { peer, header, body });
            }
        }
        for at in 0..self.members.len() {
            if self.members[at].crash_at <= self.now {
                (self.members[at].crash_at, self.members[at].engine) = (Time::MAX, None);
            }
            if self.members[at].start_at <= self.now {
                self.open(at)?;
            }
            self.members[at].turn(self.now);
            self.gather(at);
        }
        Ok(())
    }

    /// Starts or restarts node `at` from the contents of its disk.
    pub(super) fn open(&mut self, at: usize) -> Result<(), String> {
        self.members[at].open(self.now)?;
        self.link(at);
        Ok(())
    }

    /// Ends the isolation of node `at`. Its links are new, because a connection never loses frames
    /// without breaking.
    pub(super) fn reconnect(&mut self, at: usize) {
        self.frames.retain(|(from, to, _)| *from != at && *to != at);
        self.members[at].is_cut_off = false;
        self.link(at);
    }

    fn link(&mut self, at: usize) {
        let now = self.now;
        for other in (0..self.members.len()).filter(|other| *other != at) {
            self.members[at].on(now, Input::PeerUp { peer: NodeId(other as u32 + 1) });
            self.members[other].on(now, Input::PeerUp { peer: NodeId(at as u32 + 1) });
        }
    }

    /// Collects a node's outgoing frames, replies and notes.
    fn gather(&mut self, at: usize) {
        let effects = &mut self.members[at].effects;
        effects.peers.drain(|to, bytes| {
            let mut rest = &bytes[..];
            while let Ok(Some(frame)) = wire::split(rest, PEER_FRAME_BYTES_MAX) {
                if !self.is_lossy || self.rng.u32(..LOST_ONE_IN) > 0 {
                    self.frames.push((at, to as usize - 1, rest[..frame.used].to_vec()));
                }
                rest = &rest[frame.used..];
            }
        });
        effects.clients.drain(|_, bytes| {
            let mut rest = &bytes[..];
            while let Ok(Some(frame)) = wire::split(rest, FRAME_BYTES_MAX) {
                self.answers.insert(frame.header.request, (frame.header.kind, frame.body.to_vec()));
                rest = &rest[frame.used..];
            }
        });
        for note in effects.notes.drain(..) {
            if let Note::MessagesLost { messages, .. } = note {
                self.logged.push(*messages);
            }
        }
    }
}
