//! The state machines of a few shards and their cross-shard messages, without consensus.
//!
//! Scenarios use them to cover cases that a fully simulated cluster misses. A full cluster makes
//! only a few hundred calls per seed, never continues from a backup, and upgrades from feature
//! level 1 directly to the newest. Bare state machines are cheap enough to test thousands of calls,
//! restores, and upgrades from level 13.

use engine::entry::kind;
use engine::ids::GroupId;
use engine::level::Level;
use engine::machine::{Applied, Machine, MachineConfig, Times, Wake};
use engine::time::{Duration, Elapsed};
use wire::bytes::Put;
use wire::message::{QueueList, QueueRows, SessionOpen};
use wire::queues::{QueueState, Row};
use wire::{Call, Kind, Request};

/// The first feature level at which servers coordinate a topic's partitions.
pub(crate) const COORDINATED: Level = Level(14);
/// The number of sessions that are open in each shard.
pub(crate) const SESSIONS: u8 = 4;
/// A TTL that is longer than any run.
const SESSION_TTL_MS: u32 = 600_000;
/// The number of rounds of cross-shard messages after which the shards must be idle.
const ROUNDS_MAX: usize = 400;

pub(crate) struct Shards {
    config: MachineConfig,
    pub machines: Vec<Machine>,
    pub now: Elapsed,
    pub wakes: Vec<Wake>,
    /// The last sequence number that each session used.
    sequences: [u64; SESSIONS as usize],
    /// The number of restores so far. Each restore uses new session ids.
    restores: u8,
}

impl Shards {
    pub fn new(config: MachineConfig, count: usize, level: Level) -> Shards {
        let machines = (0..count).map(|_| Machine::new(config)).collect();
        let (now, wakes, sequences) = (Elapsed(1), Vec::new(), Default::default());
        let mut shards = Shards { config, machines, now, wakes, sequences, restores: 0 };
        (0..count).for_each(|shard| shards.raise(shard, level));
        shards.open_sessions();
        shards
    }

    fn open_sessions(&mut self) {
        self.sequences = Default::default();
        for shard in 0..self.machines.len() {
            for session in 0..SESSIONS {
                let (session, mut body) = (self.session(session), Vec::new());
                SessionOpen { session, ttl_ms: SESSION_TTL_MS }.encode(&mut body);
                self.apply(shard, SessionOpen::KIND, &body);
            }
        }
    }

    pub fn session(&self, number: u8) -> [u8; 16] {
        [1 + number + self.restores * SESSIONS; 16]
    }

    pub fn raise(&mut self, shard: usize, level: Level) {
        self.apply(shard, kind::LEVEL, &level.encode());
    }

    pub fn apply(&mut self, shard: usize, kind: Kind, payload: &[u8]) -> Applied {
        self.machines[shard].apply(self.now, kind, payload, &mut self.wakes)
    }

    pub fn pass(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }

    pub fn shard_of(&self, name: &[u8]) -> usize {
        wire::name::shard(name, self.machines.len() as u32) as usize
    }

    /// Makes a call in session 0, and tells the shard that all earlier calls of that session were
    /// answered.
    pub fn call<'a>(&mut self, request: impl Into<Request<'a>>) -> Applied {
        let answered_below = self.sequences[0] + 1;
        self.call_in(0, answered_below, request.into()).1
    }

    /// Makes a call in a session. Returns the call's sequence number and its result.
    pub fn call_in(
        &mut self,
        session: u8,
        answered_below: u64,
        mut request: Request<'_>,
    ) -> (u64, Applied) {
        self.sequences[usize::from(session)] += 1;
        let (sequence, mut body) = (self.sequences[usize::from(session)], Vec::new());
        request.set_call(Call { session: self.session(session), sequence, answered_below });
        request.encode(&mut body);
        let shard = self.shard_of(request.name().expect("it names a queue"));
        (sequence, self.apply(shard, request.facts().kind(), &body))
    }

    /// Returns a queue's encoded [`QueueState`].
    pub fn standing(&self, name: &[u8]) -> Vec<u8> {
        let machine = &self.machines[self.shard_of(name)];
        crate::model::topics::show(machine, name, wire::queues::QueueReport::Standing, 0).1
    }

    /// The names of all queues, sorted.
    pub fn listed(&self) -> Vec<Vec<u8>> {
        let (mut names, mut ask) = (Vec::new(), Vec::new());
        QueueList { cursor: 0, prefix: b"" }.encode(&mut ask);
        for machine in &self.machines {
            let engine::machine::View::Answer { body, .. } = machine.ask(QueueList::KIND, &ask)
            else {
                unreachable!("a list is answered")
            };
            let rows = QueueRows::decode(&body).expect("a machine wrote it").rows;
            names.extend(QueueState::each(rows).flatten().map(|it| it.name.to_vec()));
        }
        names.sort();
        names
    }

    /// Applies the entry that a leader proposes when topics have control messages to send.
    pub fn send_control(&mut self, shard: usize) {
        if self.machines[shard].topics_due().is_some_and(|due| due <= self.now) {
            self.apply(shard, kind::TOPICS, &(self.machines.len() as u32).to_le_bytes());
        }
    }

    /// Delivers up to `most` messages from one shard to another. If `confirms` is false, the sender
    /// gets no acknowledgement, so it keeps the messages and will resend them.
    pub fn deliver(&mut self, from: usize, to: usize, most: usize, confirms: bool) {
        let [sender, receiver] = [from, to].map(|shard| GroupId::of_shard(shard as u32));
        let first = self.machines[from].outbox_receivers().find(|(group, _)| *group == receiver);
        let Some((_, first)) = first.filter(|_| self.machines[to].level() >= COORDINATED) else {
            return;
        };
        let mut payload = Vec::new();
        payload.put_u32(sender.0);
        payload.put_u64(first);
        self.machines[from]
            .outbox_messages(receiver)
            .take(most)
            .for_each(|message| message.write(&mut payload));
        self.apply(to, kind::OUTBOX_DELIVER, &payload);
        if confirms {
            payload.clear();
            payload.put_u32(receiver.0);
            payload.put_u64(self.machines[to].last_accepted(sender));
            self.apply(from, kind::OUTBOX_ACK, &payload);
        }
    }

    /// Makes every shard send its control messages, then runs one delivery from each shard to each
    /// shard.
    pub fn round(&mut self) {
        let count = self.machines.len();
        (0..count).for_each(|shard| self.send_control(shard));
        (0..count * count).for_each(|route| self.deliver(route / count, route % count, 256, true));
    }

    /// Delivers messages and advances time until no shard has topic work due or messages in its
    /// outbox.
    pub fn run_until_idle(&mut self) -> Result<(), String> {
        for _ in 0..ROUNDS_MAX {
            if self.machines.iter().all(|it| it.topics_due().is_none() && !it.has_outbox_messages())
            {
                self.machines.iter().for_each(Machine::verify);
                return Ok(());
            }
            self.round();
            self.pass(200);
        }
        Err("topics never stop sending messages".into())
    }

    pub fn snapshot(&self, shard: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machines[shard].snapshot(&mut bytes);
        bytes
    }

    /// Simulates a restart: takes a snapshot of a shard's state machine, and reloads the machine
    /// from it.
    pub fn restart(&mut self, shard: usize) -> Result<(), String> {
        let bytes = self.snapshot(shard);
        self.machines[shard] = Machine::restore(self.config, &bytes).map_err(|e| e.to_string())?;
        self.machines[shard].verify();
        hold!(self.snapshot(shard) == bytes, "shard {shard} is not restored as it was");
        Ok(())
    }

    /// Replaces the cluster with one restored from `backup`, which contains one snapshot per shard.
    pub fn restore(&mut self, backup: &[Vec<u8>]) -> Result<(), String> {
        self.restores += 1;
        let times = Times { taken_us: 1 << 40, now_us: u64::from(1 + self.restores) << 40 };
        let restored =
            |bytes: &Vec<u8>| Machine::from_backup(self.config, self.config, times, bytes);
        let machines = backup.iter().map(restored).collect::<Result<_, _>>();
        self.machines = machines.map_err(|why| why.to_string())?;
        self.open_sessions();
        Ok(())
    }
}
