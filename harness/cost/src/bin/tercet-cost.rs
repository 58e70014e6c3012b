//! `tercet-cost`: runs operations of one kind on one engine, so that callgrind can count their
//! instructions. See `make cost` and `make cost-scale`.

use clap::{Parser, ValueEnum};
use engine::effects::Effects;
use engine::engine::{Disk, Engine, EngineConfig, InitialMember, Input};
use engine::ids::{ClusterId, ConnId, Incarnation, NodeId};
use engine::level::{Kinds, Level};
use engine::raft::ReadMode;
use engine::secret::Secret;
use engine::time::{Duration, Time};
use engine::timing::{Observed, Traced};
use std::ops::Range;
use std::process::Command;
use wire::auth::{Credential, Permission, Policy, Quota, Token, TokenHash, Verb};
use wire::header::PROTOCOL_MAX;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::*;
use wire::queues::subscription::Address;
use wire::queues::{self, Draft, Envelope, Fill, Receipt, Row, Settlement, SubQueue};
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
    /// The number of event loop iterations to run for each step of the operation.
    #[arg(long)]
    rounds: u64,
    #[command(flatten)]
    size: Size,
    /// Warms up first, and then turns on callgrind's instrumentation. Start callgrind with
    /// `--instr-atstart=no`.
    #[arg(long)]
    late_start: bool,
    /// Runs the operations as a principal with permissions on 5 prefixes.
    #[arg(long)]
    principal: bool,
    /// Sets every quota for the principal of `--principal`, at values too high to be reached.
    #[arg(long, requires = "principal")]
    quota: bool,
    /// The number of subscriptions for `--operation send`, including the default one.
    #[arg(long, default_value_t = 1)]
    subscriptions: u32,
}

/// The size of the state that the operations run on.
#[derive(clap::Args, Clone, Copy)]
struct Size {
    /// The number of cache keys. Operations visit them in a scattered order.
    #[arg(long, default_value_t = 4_096, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The number of locks that stay held during the operations. A shard has room for 1 million.
    #[arg(long, default_value_t = 0)]
    locks: u64,
    /// The number of connections, each with its own session.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..))]
    connections: u64,
    /// The number of shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    shards: u32,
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
    /// Sends a message of 128 bytes to a topic. Prints the number of bytes that the run has written
    /// to the WAL.
    Send,
    /// Releases a lock that has 15 waiters, and rejoins its wait queue. Requires `--batch 1`.
    Line,
    /// Like `line`, but acquires the locks in transactions, so that deadlock detection runs.
    WatchedLine,
}

/// The slow request threshold. The check is on, as in `tercetd`, but no request here is slow.
const SLOW_AFTER: std::time::Duration = std::time::Duration::from_millis(500);
/// The number of consecutive operations from one client: its pipeline depth.
const DEPTH: u64 = 16;
/// The number of lock names that operations cycle through.
const NAMES: u64 = 4_096;
/// The distance between the keys of consecutive operations. It is prime, so that every key is
/// visited.
const KEY_STRIDE: u64 = 2_654_435_761;
/// The number of operations per event loop iteration while the initial state is being loaded.
const FILL_BATCH: u64 = 512;
/// The number of warm-up operations with `--late-start`: enough to use each of 10,000 connections,
/// and to fill the history of cache changes.
const WARM_UP: u64 = 200_000;
/// The number of contended locks. Each client waits for one of them.
const ENTRIES: u64 = 4;
/// The batch size for ungrouped messages. `GROUPS_MESSAGES` is the batch size for messages in
/// distinct groups.
const LOOSE_MESSAGES: u32 = 64;
const GROUPS_MESSAGES: u32 = 8;
/// The number of 10 ms ticks before the first operation: enough to win the elections and reach the
/// newest feature level.
const TICKS_MAX: u32 = 1_000;
const SEGMENT_BYTES: u64 = 64 << 20;
const PAYLOAD: [u8; 128] = [7; 128];
/// The permissions of the principal that sends the requests when `--principal` is set.
const PERMISSIONS: [(Verb, &str); 7] = [
    (Verb::LockUse, "held/"),
    (Verb::LockUse, "lines/"),
    (Verb::LockUse, "locks/"),
    (Verb::QueuePush, "queue/"),
    (Verb::QueuePop, "queue/"),
    (Verb::CacheRead, "cache/"),
    (Verb::CacheWrite, "cache/"),
];
/// The quota that applies when `--quota` is set.
const QUOTA: Quota = Quota {
    connections: 1_000_000,
    requests_per_second: 100_000_000,
    bytes_per_second: 100_000_000_000,
    locks: 100_000_000,
    waiters: 1_000_000,
};

struct Node {
    engine: Engine,
    effects: Box<Effects>,
    now: Time,
    size: Size,
    /// The sequence number of each client's last call.
    sequences: Vec<u64>,
    frame: Vec<u8>,
    wal_bytes: usize,
}

fn main() {
    let Args { operation, batch, rounds, size, late_start, principal, quota, subscriptions } =
        Args::parse();
    let mut node = Node::new(size);
    let credential =
        principal.then(|| node.add_principal(if quota { QUOTA } else { Quota::default() }));
    node.connect(credential.as_ref());
    node.fill(size.keys, Node::put);
    node.fill(size.locks, |node, number| node.acquire(number, &name("held", number)));
    if let Operation::Line | Operation::WatchedLine = operation {
        assert_eq!(
            batch, 1,
            "--batch must be 1: each release needs the grant of the previous iteration"
        );
        return node.rotate_holders(rounds, operation == Operation::WatchedLine);
    }
    if operation == Operation::Send {
        node.create_topic(subscriptions);
    }
    let first = if late_start { WARM_UP / batch } else { 0 };
    for round in 0..first + rounds {
        if late_start && round == first {
            start_instrumentation();
        }
        node.run(operation, round * batch..(round + 1) * batch);
    }
    if operation == Operation::Send {
        println!("{}", node.wal_bytes);
    }
}

/// Asks the callgrind that runs this process to start counting.
fn start_instrumentation() {
    let mut control = Command::new("callgrind_control");
    control.args(["--instr=on", &std::process::id().to_string()]);
    let mut control = control.spawn().expect("callgrind_control is installed with valgrind");
    // Busy-wait for the child, because Valgrind polls for the child's command only while this
    // program is running.
    let status = loop {
        if let Some(status) = control.try_wait().expect("it is this process's child") {
            break status;
        }
    };
    assert!(status.success(), "--late-start needs callgrind");
}

impl Node {
    /// Runs one batch of operations.
    fn run(&mut self, operation: Operation, numbers: Range<u64>) {
        let batch = numbers.end - numbers.start;
        match operation {
            Operation::Put => numbers.for_each(|number| self.put(number)),
            Operation::Get => numbers.for_each(|number| self.get(number)),
            Operation::Lock => {
                numbers.clone().for_each(|it| self.acquire(it, &name("locks", it % NAMES)));
                let fences: Vec<u64> = self.answers().iter().map(token).collect();
                assert_eq!(fences.len() as u64, batch, "each lock is granted");
                numbers.zip(fences).for_each(|(number, fence)| self.release(number, fence));
            }
            Operation::Queue => {
                numbers.clone().for_each(|number| self.push(number));
                self.answers();
                numbers.clone().for_each(|number| self.pop(number));
                let taken: Vec<(u64, u32)> = self.answers().iter().map(delivery).collect();
                assert_eq!(taken.len() as u64, batch, "each message is delivered");
                numbers.zip(taken).for_each(|(number, message)| self.ack(number, message));
            }
            Operation::Messages => self.pass_messages(numbers, LOOSE_MESSAGES, false),
            Operation::Groups => self.pass_messages(numbers, GROUPS_MESSAGES, true),
            Operation::Send => self.send_messages(numbers, 1, false),
            Operation::Line | Operation::WatchedLine => unreachable!("it went round"),
        }
        assert_eq!(self.answers().len() as u64, batch, "each call is answered");
    }

    /// Sends `count` requests in batches, and discards the replies.
    fn fill(&mut self, count: u64, request: impl Fn(&mut Node, u64)) {
        for number in 0..count {
            request(self, number);
            if (number + 1) % FILL_BATCH == 0 {
                self.answers();
            }
        }
        self.answers();
    }

    /// Calls the engine. `harness/bench/cost-scale` counts only the instructions inside this
    /// function.
    #[inline(never)]
    fn in_engine(&mut self, call: impl FnOnce(&mut Engine, Time, &mut Effects)) {
        call(&mut self.engine, self.now, &mut self.effects);
    }

    fn on(&mut self, input: Input<'_>) {
        self.in_engine(|engine, now, effects| engine.on(now, input, effects));
    }

    fn new(size: Size) -> Node {
        let blank = vec![0; usize::try_from(SEGMENT_BYTES).expect("it is small")];
        let segments: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
        let disk = Disk {
            segments: &segments,
            sparse: &[],
            pages: &[],
            page_files: None,
            high_water_mark: [None; 2],
            snapshot: &mut |_, _, _| false,
        };
        let (now, mut effects) = (Time(1_000_000_000), Box::<Effects>::default());
        let engine =
            Engine::open(config(size), now, disk, &mut effects).expect("the disk is blank");
        let sequences = vec![0; size.connections as usize];
        let mut node =
            Node { engine, effects, now, size, sequences, frame: Vec::new(), wal_bytes: 0 };
        for _ in 0..TICKS_MAX {
            node.now = node.now + Duration::from_millis(10);
            node.on(Input::Tick);
            node.answers();
        }
        let levels = node.engine.shards().iter().map(|shard| shard.state().level());
        assert!(
            levels.min() == Some(Level::NEWEST),
            "operations are counted as this build does them"
        );
        node
    }

    /// Writes a policy with one restricted principal, and returns its credential.
    fn add_principal(&mut self, quota: Quota) -> Credential {
        let (mut policy, hash) = (Policy::default(), TokenHash([2; 32]));
        let permissions = PERMISSIONS.map(|(verb, prefix)| Permission::new(verb, prefix));
        policy.set_role("worker", permissions.into());
        let principal = policy.add_principal("worker").expect("the name is valid");
        principal.roles.push("worker".into());
        principal.tokens.push(Token { hash, expires_unix_ms: 0 });
        principal.quota = quota;
        let (conn, credential) = (self.conn(0), &Credential::Initial(TokenHash([1; 32])));
        self.on(Input::OpenedAs {
            conn,
            request: 0,
            version: PROTOCOL_MAX,
            credential,
            session: engine::ids::SessionId([0; 16]),
        });
        let write = AuthWrite { policy: &policy.to_bytes() };
        self.send_to(0, 1, AuthWrite::KIND, |b| write.encode(b));
        assert_eq!(self.answers().len(), 2, "the hello and the write are answered");
        self.on(Input::Closed { conn });
        Credential::Token(hash)
    }

    /// Opens each client's connection, and its session in every shard.
    fn connect(&mut self, credential: Option<&Credential>) {
        for client in 0..self.size.connections {
            let number = client * DEPTH;
            let (conn, request, version) = (self.conn(number), 0, PROTOCOL_MAX);
            self.on(match credential {
                Some(credential) => Input::OpenedAs {
                    conn,
                    request,
                    version,
                    credential,
                    session: engine::ids::SessionId([0; 16]),
                },
                None => Input::Opened { conn, request, version },
            });
            let open = SessionOpen { session: session(client), ttl_ms: 600_000 };
            for shard in 0..self.size.shards {
                self.send_to(shard, number, SessionOpen::KIND, |b| open.encode(b));
            }
            self.answers();
        }
    }

    /// Sends a request to the shard of `name`.
    fn send(&mut self, name: &[u8], number: u64, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        let shards = self.size.shards;
        let shard = if shards == 1 { 0 } else { wire::name::shard(name, shards) };
        self.send_to(shard, number, kind, body);
    }

    fn send_to(&mut self, shard: u32, number: u64, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = std::mem::take(&mut self.frame);
        bytes.clear();
        wire::frame(&mut bytes, &Header { shard, ..Header::new(kind, number) }, body);
        let frame = wire::split(&bytes, FRAME_BYTES_MAX);
        let frame = frame.expect("it was encoded").expect("whole");
        self.on(Input::Frame { conn: self.conn(number), header: frame.header, body: frame.body });
        self.frame = bytes;
    }

    /// Returns the index of the client that sends operation `number`.
    fn client(&self, number: u64) -> u64 {
        number / DEPTH % self.size.connections
    }

    fn conn(&self, number: u64) -> ConnId {
        ConnId { index: self.client(number) as u32, generation: 1 }
    }

    fn key(&self, number: u64) -> Vec<u8> {
        name("cache", number * KEY_STRIDE % self.size.keys)
    }

    /// Returns the session id of the client that sends operation `number`, and allocates that
    /// client's next sequence number.
    fn stamp(&mut self, number: u64) -> ([u8; 16], u64) {
        let client = self.client(number);
        let sequence = &mut self.sequences[client as usize];
        *sequence += 1;
        (session(client), *sequence)
    }

    fn put(&mut self, number: u64) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, version, ttl_ms, expect) = (sequence, 0, 0, Expect::Any);
        let (key, value) = (&self.key(number)[..], &PAYLOAD[..]);
        let put = CachePut {
            call: Call { session, sequence, answered_below },
            version,
            ttl_ms,
            expect,
            key,
            value,
        };
        self.send(key, number, CachePut::KIND, |b| put.encode(b));
    }

    fn get(&mut self, number: u64) {
        let key = &self.key(number)[..];
        self.send(key, number, CacheGet::KIND, |b| CacheGet { key }.encode(b));
    }

    fn acquire(&mut self, number: u64, name: &[u8]) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, wait_ms, lease_ms, mode) = (sequence, 0, 0, LockMode::Exclusive);
        let acquire = LockAcquire {
            call: Call { session, sequence, answered_below },
            wait_ms,
            lease_ms,
            mode,
            name,
        };
        self.send(name, number, LockAcquire::KIND, |b| acquire.encode(b));
    }

    fn release(&mut self, number: u64, fence: u64) {
        let (session, sequence) = self.stamp(number);
        let name = &name("locks", number % NAMES)[..];
        let release =
            LockRelease { call: Call { session, sequence, answered_below: sequence }, fence, name };
        self.send(name, number, LockRelease::KIND, |b| release.encode(b));
    }

    /// Passes the contended locks around. In each loop iteration, one holder releases its lock and
    /// rejoins the wait queue.
    fn rotate_holders(&mut self, turns: u64, watched: bool) {
        for client in 0..self.size.connections {
            self.join_wait_queue(client, watched);
        }
        let mut fences = vec![0; self.size.connections as usize];
        for turn in 0..turns {
            for answer in self.answers() {
                fences[self.client(answer.0) as usize] = token(&answer);
            }
            // Locks are granted in FIFO order, so the clients become holders in rotation.
            let holder = turn % self.size.connections;
            let fence = fences[holder as usize];
            assert!(fence > 0, "it was granted the lock");
            self.release_contended(holder, fence);
            self.join_wait_queue(holder, watched);
        }
    }

    fn join_wait_queue(&mut self, client: u64, watched: bool) {
        let number = client * DEPTH;
        let (session, sequence) = self.stamp(number);
        let begun_ms = if watched { self.now.0 / 1_000_000 } else { 0 };
        // `answered_below` tells the server which replies the client has received. It must exclude
        // the previous call, a release that has not been answered yet.
        let (answered_below, transaction, ahead_max) = ((sequence - 1).max(1), sequence, u32::MAX);
        let (wait_ms, lease_ms, mode) = (60_000, 0, LockMode::Exclusive);
        let name = &name("lines", client % ENTRIES)[..];
        let call = Call { session, sequence, answered_below };
        #[rustfmt::skip]
        let acquire = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
        self.send(name, number, LockAcquireIn::KIND, |b| acquire.encode(b));
    }

    fn release_contended(&mut self, client: u64, fence: u64) {
        let number = client * DEPTH;
        let (session, sequence) = self.stamp(number);
        let name = &name("lines", client % ENTRIES)[..];
        let call = Call { session, sequence, answered_below: sequence };
        self.send(name, number + 1, LockRelease::KIND, |b| {
            LockRelease { call, fence, name }.encode(b)
        });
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
        self.send(name, number, QueuePush::KIND, |b| push.encode(b));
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
        self.send(name, number, QueuePop::KIND, |b| pop.encode(b));
    }

    fn ack(&mut self, number: u64, (id, delivery): (u64, u32)) {
        let (session, sequence) = self.stamp(number);
        let (answered_below, name) = (sequence, &name("queue", number % 64)[..]);
        let ack = QueueAck { call: Call { session, sequence, answered_below }, id, delivery, name };
        self.send(name, number, QueueAck::KIND, |b| ack.encode(b));
    }

    fn create_topic(&mut self, subscriptions: u32) {
        let topic = &name("queue", 0)[..];
        let policy = &queues::Policy { partitions: 1, ..queues::Policy::DEFAULT }.to_bytes();
        let (call, how) = (self.call(0), queues::PolicyAction::Set);
        let set = QueueConfigure { call, version: 0, partition: 0, how, name: topic, policy };
        self.send(topic, 0, QueueConfigure::KIND, |b| set.encode(b));
        self.answers();
        for nth in 1..subscriptions {
            let name =
                &Address { topic, subscription: nth.to_string().as_bytes(), partition: 0 }.name();
            let (call, how) = (self.call(nth.into()), queues::SubscriptionAction::Set);
            let subscription = &queues::Subscription::DEFAULT.to_bytes();
            let subscribe = QueueSubscribe { call, version: 0, how, name, subscription };
            self.send(name, nth.into(), QueueSubscribe::KIND, |b| subscribe.encode(b));
            self.answers();
        }
    }

    /// Sends one batch of `messages` messages for each of `numbers`.
    fn send_messages(&mut self, numbers: Range<u64>, messages: u32, has_groups: bool) {
        let (name, mut rows) = (&name("queue", 0)[..], Vec::new());
        for number in numbers {
            rows.clear();
            for nth in 0..u64::from(messages) {
                let group = (number * u64::from(messages) + nth).to_le_bytes();
                let group = if has_groups { &group[..] } else { &[] };
                Draft { group, ..Draft::of(&PAYLOAD) }.write(&mut rows);
            }
            let send = QueueSend { call: self.call(number), version: 0, name, drafts: &rows };
            self.send(name, number, QueueSend::KIND, |b| send.encode(b));
        }
    }

    /// Runs one operation for each of `numbers`: it sends `messages` messages to a queue, then
    /// receives and acks that many. The caller must call `answers` to complete the acks.
    fn pass_messages(&mut self, numbers: Range<u64>, messages: u32, has_groups: bool) {
        let (name, mut rows) = (&name("queue", 0)[..], Vec::new());
        self.send_messages(numbers.clone(), messages, has_groups);
        self.answers();
        for number in numbers {
            let (call, most, side, fill) =
                (self.call(number), messages, SubQueue::Live, Fill::Spread);
            let (wait_ms, visibility_ms, ahead, overflow) = (0, 30_000, 0, 0);
            #[rustfmt::skip]
            let receive = QueueReceive { call, wait_ms, visibility_ms, most, side, fill, ahead, overflow, name };
            self.send(name, number, QueueReceive::KIND, |b| receive.encode(b));
        }
        for (number, body) in self.answers() {
            rows.clear();
            let received = QueueRows::decode(&body).expect("messages are delivered").rows;
            for Envelope { label, .. } in Envelope::each(received).flatten() {
                Receipt { id: label.id, number: label.delivery }.write(&mut rows);
            }
            assert_eq!(rows.len(), messages as usize * Receipt::BYTES, "each is delivered");
            let (call, how) = (self.call(number), Settlement::Ack);
            let ack = QueueSettle { call, time_ms: 0, how, name, receipts: &rows };
            self.send(name, number, QueueSettle::KIND, |b| ack.encode(b));
        }
    }

    /// Returns the next `Call` for the client that runs operation `number`. It marks all of that
    /// client's earlier calls as answered.
    fn call(&mut self, number: u64) -> Call {
        let (session, sequence) = self.stamp(number);
        Call { session, sequence, answered_below: sequence }
    }

    /// Ends the loop iteration, completes all its disk writes, and returns the replies in order of
    /// request id.
    fn answers(&mut self) -> Vec<(u64, Vec<u8>)> {
        self.now = self.now + Duration::from_micros(100);
        loop {
            self.in_engine(Engine::end_turn);
            for slot in std::mem::take(&mut self.effects.segments) {
                self.on(Input::SegmentReady { slot });
            }
            let Some(write) = self.effects.write.take() else { break };
            self.wal_bytes += write.length;
            self.on(Input::Synced { position: write.position });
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

fn session(client: u64) -> [u8; 16] {
    (u128::from(client) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_le_bytes()
}

fn name(namespace: &str, number: u64) -> Vec<u8> {
    format!("{namespace}/{number:08}").into_bytes()
}

fn config(size: Size) -> EngineConfig {
    let incarnation = Incarnation([1; 16]);
    EngineConfig {
        cluster: ClusterId([7; 16]),
        node: NodeId(1),
        engine: 0,
        engines: 1,
        shards: size.shards,
        replication: 3,
        initial_members: vec![InitialMember {
            node: NodeId(1),
            incarnation,
            address: "node:7400".into(),
        }],
        nodes: Vec::new(),
        incarnation,
        seed: 1,
        secret: Secret::new([1; 16]),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        heartbeat: Duration::from_millis(50),
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        has_default_cache: false,
        queue_budget: engine::engine::QueueBudget::AMPLE,
        log_bytes: u64::MAX,
        segments_ceiling: None,
        // Check for slow requests and trace none, as `tercetd` does by default.
        observed: Observed { slow_after: Some(SLOW_AFTER), traced: Traced::None },
        balance_after: Duration::from_secs(5),
        profile: wire::cluster::Profile::plain(1),
        check_every: engine::limits::CHECK_EVERY,
        reads: ReadMode::Lease,
        segment_bytes: SEGMENT_BYTES,
        // Make the WAL and the cache so large that no run needs a snapshot or an eviction.
        segments_max: 4_096,
        cache_bytes_max: (size.keys * 512).max(64 << 20),
    }
}
