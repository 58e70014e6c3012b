//! `tercet-cost`: runs operations of one kind on one engine, so that callgrind can count their instructions. See `make cost`.

use clap::{Parser, ValueEnum};
use engine::effects::Effects;
use engine::engine::{Disk, Engine, EngineConfig, Founder, Input};
use engine::ids::{ClusterId, ConnId, Incarnation, NodeId};
use engine::level::{Kinds, Level};
use engine::raft::ReadMode;
use engine::secret::Secret;
use engine::time::{Duration, Time};
use engine::timing::{Observed, Traced};
use std::ops::Range;
use wire::header::PROTOCOL_MAX;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::*;
use wire::queues::{Draft, Envelope, Fill, Receipt, Row, Settlement, SubQueue};
use wire::{Call, Header, Kind};

/// Runs operations on a single-node engine with an instantaneous disk, for instruction counting.
///
/// Requests are encoded, decoded, logged, applied and answered as in a node, but without I/O.
/// The difference between 2 runs that differ only in `--rounds` is the cost of the extra rounds.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// The kind of operation.
    #[arg(long)]
    operation: Operation,
    /// The number of operations per event loop iteration.
    #[arg(long)]
    batch: u64,
    /// The number of iterations for each step of the operation.
    #[arg(long)]
    rounds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Writes a cache entry of 128 bytes.
    Put,
    /// Reads a cache entry.
    Get,
    /// Acquires a lock and releases it.
    Lock,
    /// Pushes a message of 128 bytes, pops it and acknowledges it.
    Queue,
    /// Sends a batch of 64 messages, receives them and acknowledges them.
    Messages,
    /// Like `messages`, with 8 messages in different message groups.
    Groups,
    /// Releases a lock that has 15 waiters, and rejoins its wait queue. Requires `--batch 1`.
    Line,
    /// Like `line`, in transactions, so that deadlock detection runs.
    WatchedLine,
}

/// Slow requests are looked for, as in `tercetd`. None here is.
const SLOW_AFTER: std::time::Duration = std::time::Duration::from_millis(500);
/// Clients, each with a connection and a session.
const CLIENTS: u64 = 64;
/// How many operations in a row are the same client's: what it has under way at once.
const DEPTH: u64 = 16;
/// Names that operations go round.
const NAMES: u64 = 4_096;
/// Locks that all clients want, each of them one.
const LINES: u64 = 4;
/// Messages that are sent together: in no group, and each in another.
const LOOSE_MESSAGES: u32 = 64;
const GROUPS_MESSAGES: u32 = 8;
/// Ticks of 10 ms before the first operation: until then the node leads, and its groups are at the newest level.
const TICKS_MAX: u32 = 1_000;
const SEGMENT_BYTES: u64 = 64 << 20;
const PAYLOAD: [u8; 128] = [7; 128];

struct Node {
    engine: Engine,
    effects: Box<Effects>,
    now: Time,
    /// By client: the sequence of its last call.
    sequences: Vec<u64>,
    frame: Vec<u8>,
}

fn main() {
    let Args { operation, batch, rounds } = Args::parse();
    let mut node = Node::new();
    for number in 0..NAMES {
        node.put(number);
    }
    node.answers();
    if let Operation::Line | Operation::WatchedLine = operation {
        assert_eq!(
            batch, 1,
            "--batch must be 1: each release needs the grant of the previous iteration"
        );
        return node.go_round(rounds, operation == Operation::WatchedLine);
    }
    for round in 0..rounds {
        let numbers = round * batch..(round + 1) * batch;
        match operation {
            Operation::Put => numbers.for_each(|number| node.put(number)),
            Operation::Get => numbers.for_each(|number| node.get(number)),
            Operation::Lock => {
                numbers.clone().for_each(|number| node.acquire(number));
                let fences: Vec<u64> = node.answers().iter().map(token).collect();
                assert_eq!(fences.len() as u64, batch, "each lock is granted");
                numbers.zip(fences).for_each(|(number, fence)| node.release(number, fence));
            }
            Operation::Queue => {
                numbers.clone().for_each(|number| node.push(number));
                node.answers();
                numbers.clone().for_each(|number| node.pop(number));
                let taken: Vec<(u64, u32)> = node.answers().iter().map(delivery).collect();
                assert_eq!(taken.len() as u64, batch, "each message is delivered");
                numbers.zip(taken).for_each(|(number, message)| node.ack(number, message));
            }
            Operation::Messages => node.pass_messages(numbers, LOOSE_MESSAGES, false),
            Operation::Groups => node.pass_messages(numbers, GROUPS_MESSAGES, true),
            Operation::Line | Operation::WatchedLine => unreachable!("it went round"),
        }
        assert_eq!(node.answers().len() as u64, batch, "each call is answered");
    }
}

impl Node {
    fn new() -> Node {
        let blank = vec![0; usize::try_from(SEGMENT_BYTES).expect("it is small")];
        let segments: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
        let disk = Disk {
            segments: &segments,
            sparse: &[],
            pages: &[],
            witness: [None; 2],
            snapshot: &mut |_, _, _| false,
        };
        let (now, mut effects) = (Time(1_000_000_000), Box::<Effects>::default());
        let engine = Engine::open(config(), now, disk, &mut effects).expect("the disk is blank");
        let sequences = vec![0; CLIENTS as usize];
        let mut node = Node { engine, effects, now, sequences, frame: Vec::new() };
        for _ in 0..TICKS_MAX {
            node.now = node.now + Duration::from_millis(10);
            node.engine.on(node.now, Input::Tick, &mut node.effects);
            node.answers();
        }
        let levels = node.engine.shards().iter().map(|shard| shard.state().level());
        assert!(
            levels.min() == Some(Level::NEWEST),
            "operations are counted as this build does them"
        );
        for client in 0..CLIENTS {
            let number = client * DEPTH;
            let conn = conn(number);
            node.engine.on(
                node.now,
                Input::Opened { conn, request: 0, version: PROTOCOL_MAX },
                &mut node.effects,
            );
            let open = SessionOpen { session: session(number), ttl_ms: 600_000 };
            node.send(number, SessionOpen::KIND, |b| open.encode(b));
        }
        node.answers();
        node
    }

    fn send(&mut self, number: u64, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.frame.clear();
        wire::frame(&mut self.frame, &Header::new(kind, number), body);
        let frame = wire::split(&self.frame, FRAME_BYTES_MAX);
        let frame = frame.expect("it was encoded").expect("whole");
        let (header, body) = (frame.header, frame.body);
        let input = Input::Frame { conn: conn(number), header, body };
        self.engine.on(self.now, input, &mut self.effects);
    }

    /// The session of an operation's client, and the number of its next call.
    fn stamp(&mut self, number: u64) -> ([u8; 16], u64) {
        let sequence = &mut self.sequences[client(number) as usize];
        *sequence += 1;
        (session(number), *sequence)
    }

    fn put(&mut self, number: u64) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, version, ttl_ms, expect) = (sequence, 0, 0, Expect::Any);
        let (key, value) = (&name("cache", number)[..], &PAYLOAD[..]);
        let put = CachePut {
            call: Call { session, sequence, answered_below },
            version,
            ttl_ms,
            expect,
            key,
            value,
        };
        self.send(number, CachePut::KIND, |b| put.encode(b));
    }

    fn get(&mut self, number: u64) {
        let key = &name("cache", number)[..];
        self.send(number, CacheGet::KIND, |b| CacheGet { key }.encode(b));
    }

    fn acquire(&mut self, number: u64) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, wait_ms, lease_ms, mode) = (sequence, 0, 0, LockMode::Exclusive);
        let name = &name("locks", number)[..];
        let acquire = LockAcquire {
            call: Call { session, sequence, answered_below },
            wait_ms,
            lease_ms,
            mode,
            name,
        };
        self.send(number, LockAcquire::KIND, |b| acquire.encode(b));
    }

    fn release(&mut self, number: u64, fence: u64) {
        let (session, sequence) = self.stamp(number);
        let name = &name("locks", number)[..];
        let release =
            LockRelease { call: Call { session, sequence, answered_below: sequence }, fence, name };
        self.send(number, LockRelease::KIND, |b| release.encode(b));
    }

    /// Has each lock go from hand to hand: with each turn somebody releases one, and stands in its line anew.
    fn go_round(&mut self, turns: u64, watched: bool) {
        for client in 0..CLIENTS {
            self.stand_in_line(client, watched);
        }
        let mut fences = vec![0; CLIENTS as usize];
        for turn in 0..turns {
            for answer in self.answers() {
                fences[client(answer.0) as usize] = token(&answer);
            }
            // Clients are served in the order in which they came.
            let holder = turn % CLIENTS;
            let fence = fences[holder as usize];
            assert!(fence > 0, "it was granted the lock");
            self.release_line(holder, fence);
            self.stand_in_line(holder, watched);
        }
    }

    fn stand_in_line(&mut self, client: u64, watched: bool) {
        let number = client * DEPTH;
        let (session, sequence) = self.stamp(number);
        let begun_ms = if watched { self.now.0 / 1_000_000 } else { 0 };
        // The release before it is not answered yet.
        let (answered_below, transaction, ahead_max) = ((sequence - 1).max(1), sequence, u32::MAX);
        let (wait_ms, lease_ms, mode) = (60_000, 0, LockMode::Exclusive);
        let name = &name("lines", client % LINES)[..];
        let call = Call { session, sequence, answered_below };
        #[rustfmt::skip]
        let acquire = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
        self.send(number, LockAcquireIn::KIND, |b| acquire.encode(b));
    }

    fn release_line(&mut self, client: u64, fence: u64) {
        let number = client * DEPTH;
        let (session, sequence) = self.stamp(number);
        let name = &name("lines", client % LINES)[..];
        let call = Call { session, sequence, answered_below: sequence };
        self.send(number + 1, LockRelease::KIND, |b| LockRelease { call, fence, name }.encode(b));
    }

    fn push(&mut self, number: u64) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, priority, name) = (sequence, 0, &name("queue", number % 64)[..]);
        let push = QueuePush {
            call: Call { session, sequence, answered_below },
            priority,
            name,
            payload: &PAYLOAD,
        };
        self.send(number, QueuePush::KIND, |b| push.encode(b));
    }

    fn pop(&mut self, number: u64) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, wait_ms, visibility_ms) = (sequence, 0, 30_000);
        let name = &name("queue", number % 64)[..];
        let pop = QueuePop {
            call: Call { session, sequence, answered_below },
            wait_ms,
            visibility_ms,
            name,
        };
        self.send(number, QueuePop::KIND, |b| pop.encode(b));
    }

    fn ack(&mut self, number: u64, (id, delivery): (u64, u32)) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, name) = (sequence, &name("queue", number % 64)[..]);
        let ack = QueueAck { call: Call { session, sequence, answered_below }, id, delivery, name };
        self.send(number, QueueAck::KIND, |b| ack.encode(b));
    }

    /// Has each operation send so many messages to one queue, receive as many, and acknowledge them. The last turn is not ended.
    fn pass_messages(&mut self, numbers: Range<u64>, messages: u32, has_groups: bool) {
        let (name, mut rows) = (&name("queue", 0)[..], Vec::new());
        for number in numbers.clone() {
            rows.clear();
            for nth in 0..u64::from(messages) {
                let group = (number * u64::from(messages) + nth).to_le_bytes();
                let group = if has_groups { &group[..] } else { &[] };
                Draft { group, ..Draft::of(&PAYLOAD) }.write(&mut rows);
            }
            let send = QueueSend { call: self.call(number), version: 0, name, drafts: &rows };
            self.send(number, QueueSend::KIND, |b| send.encode(b));
        }
        self.answers();
        for number in numbers {
            let (call, most, side, fill) =
                (self.call(number), messages, SubQueue::Live, Fill::Spread);
            let (wait_ms, visibility_ms, ahead, overflow) = (0, 30_000, 0, 0);
            #[rustfmt::skip]
            let receive = QueueReceive { call, wait_ms, visibility_ms, most, side, fill, ahead, overflow, name };
            self.send(number, QueueReceive::KIND, |b| receive.encode(b));
        }
        for (number, body) in self.answers() {
            rows.clear();
            let received = QueueRows::decode(&body).expect("messages are delivered").rows;
            for Envelope { label, .. } in Envelope::each(received).flatten() {
                Receipt { id: label.id, number: label.delivery }.write(&mut rows);
            }
            assert_eq!(rows.len(), messages as usize * Receipt::BYTES, "each is delivered");
            let (call, how) = (self.call(number), Settlement::Ack);
            let settle = QueueSettle { call, time_ms: 0, how, name, receipts: &rows };
            self.send(number, QueueSettle::KIND, |b| settle.encode(b));
        }
    }

    /// The next call of an operation's client, who was answered all before it.
    fn call(&mut self, number: u64) -> Call {
        let (session, sequence) = self.stamp(number);
        Call { session, sequence, answered_below: sequence }
    }

    /// Ends the turn, with all that follows from it, and gives what was answered, by request.
    fn answers(&mut self) -> Vec<(u64, Vec<u8>)> {
        self.now = self.now + Duration::from_micros(100);
        loop {
            self.engine.end_turn(self.now, &mut self.effects);
            for slot in std::mem::take(&mut self.effects.segments) {
                self.engine.on(self.now, Input::SegmentReady { slot }, &mut self.effects);
            }
            let Some(write) = self.effects.write.take() else { break };
            let synced = Input::Synced { position: write.position };
            self.engine.on(self.now, synced, &mut self.effects);
        }
        let mut answers = Vec::new();
        self.effects.clients.drain(|_, bytes| {
            let mut bytes = &bytes[..];
            while let Some(frame) = wire::split(bytes, FRAME_BYTES_MAX).expect("frames") {
                bytes = &bytes[frame.used..];
                if let Some(refused) =
                    (frame.header.kind == Error::KIND).then(|| Error::decode(frame.body))
                {
                    panic!("a request was refused: {refused:?}");
                }
                answers.push((frame.header.request, frame.body.to_vec()));
                if bytes.is_empty() {
                    break;
                }
            }
        });
        answers.sort_by_key(|(request, _)| *request);
        answers
    }
}

fn token((_, body): &(u64, Vec<u8>)) -> u64 {
    Done::decode(body).expect("the call is done").token
}

fn delivery((_, body): &(u64, Vec<u8>)) -> (u64, u32) {
    let delivery = Delivery::decode(body).expect("a message is delivered");
    (delivery.id, delivery.delivery)
}

/// Whose operation it is.
fn client(number: u64) -> u64 {
    number / DEPTH % CLIENTS
}

fn conn(number: u64) -> ConnId {
    ConnId { index: client(number) as u32, generation: 1 }
}

fn session(number: u64) -> [u8; 16] {
    (client(number) as u128 + 1)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
        .to_le_bytes()
}

fn name(namespace: &str, number: u64) -> Vec<u8> {
    format!("{namespace}/{:08}", number % NAMES).into_bytes()
}

fn config() -> EngineConfig {
    let incarnation = Incarnation([1; 16]);
    EngineConfig {
        cluster: ClusterId([7; 16]),
        node: NodeId(1),
        engine: 0,
        engines: 1,
        shards: 1,
        replication: 3,
        founders: vec![Founder { node: NodeId(1), incarnation, address: "node:7400".into() }],
        nodes: Vec::new(),
        incarnation,
        seed: 1,
        secret: Secret::new([1; 16]),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        heartbeat: Duration::from_millis(50),
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        queue_budget: engine::engine::QueueBudget::AMPLE,
        // As a node that is told nothing.
        observed: Observed { slow_after: Some(SLOW_AFTER), traced: Traced::None },
        balance_after: Duration::from_secs(5),
        reads: ReadMode::Lease,
        segment_bytes: SEGMENT_BYTES,
        segments_max: 12,
        cache_bytes_max: 64 << 20,
    }
}
