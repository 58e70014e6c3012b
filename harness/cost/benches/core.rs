//! Microbenchmarks of the engine's components, without I/O.

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine::entry::{self, EntryHeader, kind};
use engine::ids::{GroupId, Index, Term};
use engine::level::Level;
use engine::machine::measure::Names;
use engine::machine::{
    Applied, Machine, MachineConfig, Outcome, Restore, Restored, Slice, SliceProgress,
};
use engine::raft::Log;
use engine::secret::Secret;
use engine::time::{Duration, Elapsed};
use engine::wal::{Record, Wal, WalConfig};
use std::hint::black_box;
use wire::message::*;
use wire::{Call, Kind};

const SECRET: Secret = Secret::new([1; 16]);
const CONFIG: MachineConfig =
    MachineConfig { cluster: 1, cache_bytes_max: 8 << 30, secret: SECRET };
const GROUP: GroupId = GroupId(0);
const SESSION: [u8; 16] = [7; 16];
/// The number of table rows and cache entries: more than fit in the CPU's caches.
const ROWS: u64 = 100_000;
/// The number of log entries per loop iteration.
const BATCH: u64 = 32;
const PAYLOAD: [u8; 128] = [7; 128];

fn name(number: u64) -> Vec<u8> {
    format!("name-{number:012}").into_bytes()
}

/// Advances `n`, and returns a pseudo-random number below [`ROWS`].
fn draw(n: &mut u64) -> u64 {
    *n += 1;
    (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) % ROWS
}

fn table(c: &mut Criterion) {
    let mut names = Names::new(SECRET);
    (0..ROWS).for_each(|number| names.insert(name(number)));
    let (known, unknown): (Vec<_>, Vec<_>) = (0..ROWS).map(|n| (name(n), name(n + ROWS))).unzip();
    let mut group = c.benchmark_group("table");
    let mut n = 0;
    group.bench_function("find", |b| {
        b.iter(|| assert!(names.find(&known[draw(&mut n) as usize]).is_some()))
    });
    group.bench_function("miss", |b| {
        b.iter(|| assert!(names.find(&unknown[draw(&mut n) as usize]).is_none()))
    });
    group.bench_function("insert and remove", |b| {
        b.iter(|| {
            let name = &unknown[draw(&mut n) as usize];
            names.insert(name.clone());
            let slot = names.find(name).expect("it was inserted");
            names.remove(slot);
        })
    });
}

fn header(index: u64) -> EntryHeader {
    let (group, term, index) = (GROUP, Term(1), Index(index));
    EntryHeader { group, kind: kind::NOOP, term, index, time: Elapsed::ZERO, principal: 0 }
}

fn log(c: &mut Criterion) {
    let (mut log, mut index) = (Log::default(), 0);
    let mut group = c.benchmark_group("log");
    group.throughput(Throughput::Elements(BATCH));
    group.bench_function("append 32 entries, drop them", |b| {
        b.iter(|| {
            for _ in 0..BATCH {
                index += 1;
                log.append_one(&header(index), black_box(&PAYLOAD));
            }
            log.drop_upto(Index(index));
        })
    });
}

/// Measures appending and sealing a WAL batch and marking it as synced, with segment reuse.
fn wal(c: &mut Criterion) {
    const SEGMENT_BYTES: u64 = 16 << 20;
    let blank = vec![0; SEGMENT_BYTES as usize];
    let segments: Vec<(u32, &[u8])> = (0..4).map(|slot| (slot, &blank[..])).collect();
    let mut group = c.benchmark_group("journal");
    for count in [1, BATCH] {
        let config =
            WalConfig { segment_bytes: SEGMENT_BYTES, segments_max: 8, groups: vec![GROUP] };
        let wal = Wal::recover(config, 7, &segments, None, &mut |_| {});
        let mut wal = wal.expect("blank segments are a fresh WAL");
        let (mut index, mut batches, mut bytes) = (0, 0, Vec::new());
        group.throughput(Throughput::Elements(count));
        group.bench_function(format!("append and seal {count}"), |b| {
            b.iter(|| {
                bytes.clear();
                let (first, last, term) = (Index(index + 1), Index(index + count), Term(1));
                for index in first.0..=last.0 {
                    entry::write(&header(index), &PAYLOAD, &mut bytes);
                }
                let (group, last_term, commit, bytes) = (GROUP, term, last, &bytes[..]);
                wal.append(Record::Entries { group, first, last, last_term, commit, bytes });
                index = last.0;
                batches += 1;
                if batches % 256 == 0 {
                    wal.append(Record::Snapshot { group, index: last, term });
                }
                let write = wal.seal().expect("a segment has room");
                black_box(wal.in_flight());
                wal.on_synced(write.position);
                let mut wanted = Vec::new();
                wal.take_wanted_segments(&mut |slot| wanted.push(slot));
                wanted.into_iter().for_each(|slot| wal.on_segment_ready(slot));
            })
        });
    }
}

/// A state machine with one client session.
struct Fixture {
    machine: Machine,
    now: Elapsed,
    sequence: u64,
    body: Vec<u8>,
}

impl Fixture {
    fn new(entries: u64) -> Fixture {
        let (mut machine, now) = (Machine::new(CONFIG), Elapsed::ZERO);
        machine.apply(now, kind::LEVEL, &Level::NEWEST.encode(), &mut Vec::new());
        let mut fixture = Fixture { machine, now, sequence: 0, body: Vec::new() };
        fixture.open(SESSION);
        (0..entries).for_each(|number| fixture.put(number));
        fixture
    }

    fn apply(&mut self, kind: Kind) -> Outcome {
        let applied = self.machine.apply(self.now, kind, &self.body, &mut Vec::new());
        self.body.clear();
        match applied {
            Applied::Done(outcome) if !matches!(outcome, Outcome::Refused { .. }) => outcome,
            other => panic!("{kind:?}: {other:?}"),
        }
    }

    fn token(&mut self, kind: Kind) -> u64 {
        match self.apply(kind) {
            Outcome::Done { token } => token,
            other => panic!("{kind:?}: {other:?}"),
        }
    }

    fn call(&mut self) -> Call {
        self.sequence += 1;
        Call { session: SESSION, sequence: self.sequence, answered_below: self.sequence }
    }

    fn open(&mut self, session: [u8; 16]) {
        SessionOpen { session, ttl_ms: 60_000 }.encode(&mut self.body);
        self.apply(SessionOpen::KIND);
    }

    fn close(&mut self, session: [u8; 16]) {
        SessionClose { session }.encode(&mut self.body);
        self.apply(SessionClose::KIND);
    }

    fn put(&mut self, number: u64) {
        let (call, key) = (self.call(), &name(number)[..]);
        CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Any, key, value: &PAYLOAD }
            .encode(&mut self.body);
        self.apply(CachePut::KIND);
    }

    fn delete(&mut self, number: u64) {
        let (call, key) = (self.call(), &name(number)[..]);
        CacheDelete { call, version: 0, expect: Expect::Any, key }.encode(&mut self.body);
        self.apply(CacheDelete::KIND);
    }

    fn lock(&mut self, number: u64) {
        let (call, name) = (self.call(), &name(number)[..]);
        LockAcquire { call, wait_ms: 0, lease_ms: 0, mode: LockMode::Exclusive, name }
            .encode(&mut self.body);
        let fence = self.token(LockAcquire::KIND);
        LockRelease { call: self.call(), fence, name }.encode(&mut self.body);
        self.apply(LockRelease::KIND);
    }

    fn push(&mut self, name: &[u8]) {
        let call = self.call();
        QueuePush { call, priority: 0, name, payload: &PAYLOAD }.encode(&mut self.body);
        self.apply(QueuePush::KIND);
    }

    fn pop(&mut self, name: &[u8]) -> (u64, u32) {
        QueuePop { call: self.call(), wait_ms: 0, visibility_ms: 30_000, name }
            .encode(&mut self.body);
        match self.apply(QueuePop::KIND) {
            Outcome::Delivered { id, delivery } => (id, delivery),
            other => panic!("nothing was delivered: {other:?}"),
        }
    }

    fn ack(&mut self, name: &[u8], (id, delivery): (u64, u32)) {
        QueueAck { call: self.call(), id, delivery, name }.encode(&mut self.body);
        self.apply(QueueAck::KIND);
    }

    fn nack(&mut self, name: &[u8], (id, delivery): (u64, u32)) {
        QueueNack { call: self.call(), id, delivery, delay_ms: 0, name }.encode(&mut self.body);
        self.apply(QueueNack::KIND);
    }
}

/// Measures encoding and applying each kind of entry. Each iteration applies entries that undo each
/// other, such as an acquire and a release, so that the state does not grow.
fn apply(c: &mut Criterion) {
    let mut fixture = Fixture::new(ROWS);
    let queue = &name(0)[..];
    (0..1_000).for_each(|_| fixture.push(queue));
    let mut group = c.benchmark_group("apply");
    let mut n = 0;
    // Each iteration opens and closes a session with a new id. The state machine remembers ended
    // sessions for a while, so each iteration also advances the clock, which lets the old ones
    // expire.
    let (mut others, mut id) = (Fixture::new(0), 0_u128);
    group.bench_function("SessionOpen, SessionClose", |b| {
        b.iter(|| {
            id += 1;
            others.now = others.now + Duration::from_secs(1);
            others.open(id.to_le_bytes());
            others.close(id.to_le_bytes());
        })
    });
    group.bench_function("LockAcquire, LockRelease", |b| b.iter(|| fixture.lock(draw(&mut n))));
    group.bench_function("QueuePush, QueuePop, QueueAck", |b| {
        b.iter(|| {
            fixture.push(queue);
            let message = fixture.pop(queue);
            fixture.ack(queue, message);
        })
    });
    group.bench_function("QueuePop, QueueNack", |b| {
        b.iter(|| {
            let message = fixture.pop(queue);
            fixture.nack(queue, message);
        })
    });
    group.bench_function("CachePut", |b| b.iter(|| fixture.put(draw(&mut n))));
    group.bench_function("CachePut, CacheDelete of another", |b| {
        b.iter(|| {
            let number = ROWS + draw(&mut n);
            fixture.put(number);
            fixture.delete(number);
        })
    });
    group.bench_function("CacheGet", |b| {
        b.iter(|| {
            black_box(fixture.machine.get(&name(draw(&mut n)), Elapsed::ZERO));
        })
    });
    group.bench_function("renew", |b| {
        b.iter(|| {
            black_box(fixture.machine.apply(
                Elapsed::ZERO,
                kind::RENEW,
                black_box(&SESSION),
                &mut Vec::new(),
            ))
        })
    });
}

/// Measures creating and restoring a snapshot of 20,000 cache entries.
fn slices(c: &mut Criterion) {
    const ENTRIES: u64 = 20_000;
    let mut fixture = Fixture::new(ENTRIES);
    let mut make = || {
        let mut out = Vec::new();
        fixture.machine.snapshot_begin(&mut out);
        while fixture.machine.snapshot_slice(Slice::SHORT, &mut out) == SliceProgress::More {}
        out
    };
    let mut group = c.benchmark_group("snapshot");
    group.throughput(Throughput::Elements(ENTRIES)).sample_size(10);
    group.bench_function("make", |b| b.iter(&mut make));
    let bytes = make();
    group.bench_function("restore", |b| {
        b.iter_with_large_drop(|| {
            let mut restore = Restore::new(CONFIG);
            restore.feed(&bytes);
            while restore.slice(Slice::SHORT) == Ok(Restored::More) {}
            restore.finish().expect("the snapshot is whole")
        })
    });
}

criterion_group!(benches, table, log, wal, apply, slices);
criterion_main!(benches);
