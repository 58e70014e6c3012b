//! Tests of atomic batches.

use super::kit::*;
use crate::level::Level;
use crate::machine::cache::ENTRY_OVERHEAD_BYTES;
use crate::machine::{Applied, MachineConfig, Outcome};
use crate::status::MachineStatus;
use alloc::boxed::Box;
use wire::message::{
    CacheBatch, CacheCheck, CacheDelete, CacheIncrement, CachePut, CacheTouch, Expect, LockGuarded,
    LockMode, QueueAck, QueueNack, QueuePush, SessionOpenFor,
};
use wire::random::Random;
use wire::{Call, Code, Detail, Request, batch};

const CALL: Call = Call::NONE;

pub fn kit() -> Kit {
    Kit::open_to(1)
}

pub fn apply_batch<'a>(
    kit: &mut Kit,
    name: &str,
    writes: impl IntoIterator<Item = Request<'a>>,
) -> Applied {
    let mut all = Vec::new();
    for write in writes {
        let mut body = Vec::new();
        write.encode(&mut body);
        batch::put(write.facts().kind(), &body, &mut all);
    }
    let (name, writes) = (name.as_bytes(), &all[..]);
    kit.call(1, |call| body(CacheBatch::KIND, |b| CacheBatch { call, name, writes }.encode(b)))
}

pub fn put(key: &'static str, value: &'static [u8]) -> Request<'static> {
    let (expect, key) = (Expect::Any, key.as_bytes());
    CachePut { call: CALL, version: 0, ttl_ms: 0, expect, key, value }.into()
}

fn check(key: &'static str, expect: Expect, version: u64) -> Request<'static> {
    CacheCheck { call: CALL, version, expect, key: key.as_bytes() }.into()
}

/// Builds the result of a batch that was refused because of the write at index `place`.
fn refused_at(code: Code, place: u16, version: u64) -> Applied {
    let detail = Some(Box::new(Detail::InBatch { place, version }));
    Applied::Done(Outcome::Refused { code, detail })
}

#[test]
fn all_is_written_or_nothing() {
    let mut kit = kit();
    let version = token(kit.put(1, "{t}a", b"1"));
    let absent = check("{t}b", Expect::Absent, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}a", b"2"), absent]), done(0));
    let later = kit.get(b"{t}a").expect("it is there");
    assert!(later.0 > version && later.1 == b"2");
    let stale = check("{t}a", Expect::Version, version);
    let refused = refused_at(Code::VersionMismatch, 1, later.0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}b", b"3"), stale]), refused);
    assert_eq!((kit.get(b"{t}a"), kit.get(b"{t}b")), (Some(later), None));
}

#[test]
fn increments_deletes_pushes_and_acks_apply_atomically() {
    let mut kit = kit();
    token(kit.put(1, "{t}gone", b""));
    token(kit.push(1, "{t}from", 0, b"m"));
    let (id, delivery) = delivered(kit.pop(1, "{t}from", 0, 1_000));
    let writes = || -> [Request<'static>; 4] {
        let (key, name) = (b"{t}gone", b"{t}from");
        [
            CacheIncrement { call: CALL, by: 5, ttl_ms: 0, key: b"{t}sum" }.into(),
            CacheDelete { call: CALL, version: 0, expect: Expect::Any, key }.into(),
            QueuePush { call: CALL, priority: 0, name: b"{t}to", payload: b"n" }.into(),
            QueueAck { call: CALL, id, delivery, name }.into(),
        ]
    };
    assert_eq!(apply_batch(&mut kit, "{t}", writes()), done(0));
    assert_eq!(apply_batch(&mut kit, "{t}", writes()), refused_at(Code::KeyUnknown, 1, 0));
    let [count, _, push, ack] = writes();
    let refused = refused_at(Code::MessageUnknown, 2, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [count, push, ack]), refused);
    assert_eq!(kit.get(b"{t}sum").expect("it was counted").1, b"5");
    let status = kit.machine.status();
    assert_eq!((status.messages_ready, status.messages_in_flight, status.cache_entries), (1, 0, 1));
}

#[test]
fn a_batch_has_one_tag_and_names_each_key_once() {
    let mut kit = kit();
    let apart = refused_at(Code::BatchApart, 1, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}a", b""), put("b", b"")]), apart);
    let twice = refused_at(Code::BadMessage, 1, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}a", b""), put("{t}a", b"")]), twice);
    assert_eq!(apply_batch(&mut kit, "{t}", []), refused(Code::BadMessage));
    let many = (0..65).map(|_| check("{t}a", Expect::Absent, 0));
    assert_eq!(apply_batch(&mut kit, "{t}", many), twice);
    assert_eq!(kit.machine.status().cache_entries, 0);
}

#[test]
fn entries_that_are_written_together_evict_others_and_never_each_other() {
    let entry_cost = ENTRY_OVERHEAD_BYTES + 5;
    let config = MachineConfig { cluster: 1, cache_bytes_max: 3 * entry_cost, secret: SECRET };
    let mut kit = Kit::at(Level::BACKLOG_BUDGETS, config);
    kit.open(1);
    for key in ["{t}a", "{t}b", "{t}c"] {
        token(kit.put(1, key, b"1"));
    }
    // The cache is full, so the batch's put must evict an entry. "{t}a" is the oldest, but the same
    // batch increments it. So "{t}b" must be evicted instead.
    let count = CacheIncrement { call: CALL, by: 1, ttl_ms: 0, key: b"{t}a" };
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}d", b"1"), count.into()]), done(0));
    assert_eq!(kit.get(b"{t}a").expect("it is there").1, b"2");
    assert_eq!((kit.get(b"{t}b"), kit.machine.status().cache_entries), (None, 3));
    let four = ["{t}f", "{t}g", "{t}h", "{t}i"].map(|key| put(key, b"1"));
    assert_eq!(apply_batch(&mut kit, "{t}", four), refused_at(Code::OverBudget, 3, 0));
    assert_eq!(kit.machine.status().cache_entries, 3);
}

#[test]
fn a_lock_that_is_lost_keeps_the_whole_batch_from_being_written() {
    let mut kit = kit();
    let fence = token(kit.acquire(1, "{t}lock", LockMode::Exclusive, 0, 0));
    let mut request = Vec::new();
    put("{t}a", b"1").encode(&mut request);
    let guarded = |fence| -> Request<'_> {
        let (kind, name) = (CachePut::KIND.0, b"{t}lock");
        LockGuarded { call: CALL, fence, kind, name, request: &request }.into()
    };
    let stale = refused_at(Code::GuardStale, 1, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}b", b"1"), guarded(fence + 1)]), stale);
    assert_eq!(kit.machine.status().cache_entries, 0);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("{t}b", b"1"), guarded(fence)]), done(0));
    assert_eq!(kit.machine.status().cache_entries, 2);
}

/// Generates a random write, valid or not, to a key or message that no other write in the batch
/// uses.
fn draw(rng: &mut Random, at: usize, popped: &[(u64, u32)]) -> Request<'static> {
    const KEYS: [&[u8]; 6] = [b"{t}0", b"{t}1", b"{t}2", b"{t}3", b"{t}4", b"{t}5"];
    const QUEUES: [&[u8]; 2] = [b"{t}q", b"{t}r"];
    const VALUES: [&[u8]; 3] = [b"7", b"no number", b"-3"];
    let (key, name, call) = (KEYS[at], QUEUES[0], CALL);
    let (version, ttl_ms) = (rng.u64(1..40), rng.u32(0..500));
    match rng.u32(0..8) {
        0 | 1 => {
            let expect = [Expect::Any, Expect::Absent, Expect::Version][rng.usize(0..3)];
            let value = VALUES[rng.usize(0..3)];
            CachePut { call, version, ttl_ms, expect, key, value }.into()
        }
        2 => CacheDelete { call, version, expect: Expect::Any, key }.into(),
        3 => CacheTouch { call, ttl_ms, key }.into(),
        4 => CacheIncrement { call, by: rng.u64(0..9), ttl_ms, key }.into(),
        5 => CacheCheck { call, version, expect: Expect::Absent, key }.into(),
        6 => {
            let name = QUEUES[rng.usize(0..2)];
            QueuePush { call, priority: 1, name, payload: b"p" }.into()
        }
        _ => {
            let (id, delivery) = popped[at];
            match rng.bool() {
                true => QueueAck { call, id, delivery, name }.into(),
                false => QueueNack { call, id, delivery, delay_ms: ttl_ms, name }.into(),
            }
        }
    }
}

/// The observable state: the status counters, and each cache entry's version and value.
type Seen = (MachineStatus, [Option<(u64, Vec<u8>)>; 6]);

fn seen(kit: &Kit) -> Seen {
    let status = MachineStatus { cache_hits: 0, cache_misses: 0, ..kit.machine.status() };
    (status, core::array::from_fn(|n| kit.get(alloc::format!("{{t}}{n}").as_bytes())))
}

#[test]
fn a_batch_does_what_its_writes_would_do_alone_or_nothing() {
    let (mut rng, mut done_times) = (Random::new(1), 0);
    for _ in 0..400 {
        let mut kits = [kit(), kit()];
        let mut popped = Vec::new();
        for kit in &mut kits {
            popped.clear();
            for n in 0..6 {
                token(kit.push(1, "{t}q", 0, b"m"));
                // Some of these deliveries time out before the batch.
                popped.push(delivered(kit.pop(1, "{t}q", 0, if n % 3 == 0 { 10 } else { 1_000 })));
            }
            for (key, value) in [("{t}0", &b"1"[..]), ("{t}1", b"word"), ("{t}2", b"2")] {
                token(kit.put(1, key, value));
            }
            kit.tick(if popped[0].0 % 2 == 0 { 20 } else { 0 });
        }
        let writes: Vec<_> = (0..rng.usize(1..5)).map(|at| draw(&mut rng, at, &popped)).collect();
        let [whole, alone] = &mut kits;
        let before = seen(whole);
        let is_done = apply_batch(whole, "{t}", writes.iter().copied()) == done(0);
        let all = writes.iter().all(|write| {
            let applied = alone.call(1, |call| {
                let mut write = *write;
                write.set_call(call);
                body(write.facts().kind(), |b| write.encode(b))
            });
            matches!(applied, Applied::Done(Outcome::Done { .. }))
        });
        assert_eq!(is_done, all, "{writes:?}");
        assert_eq!(seen(whole), if is_done { seen(alone) } else { before }, "{writes:?}");
        done_times += u32::from(is_done);
    }
    assert!((50..350).contains(&done_times), "{done_times} of 400 were done");
}

#[test]
fn another_principals_delivery_is_not_ended_alone_or_in_a_batch_from_level_19_on() {
    let mut kit = Kit::at(Level::REDIS, CONFIG);
    for (n, principal) in [(1, 2), (2, 3), (3, 3)] {
        let open = SessionOpenFor { session: id(n).0, ttl_ms: 60_000, principal };
        let (kind, open) = body(SessionOpenFor::KIND, |out| open.encode(out));
        assert_eq!(kit.apply(kind, &open), done(0));
    }
    assert_eq!(kit.open(4), done(0));
    let [old, first, second, unowned] = [2, 2, 2, 4].map(|consumer| {
        kit.push(2, "q", 0, b"job");
        delivered(kit.pop(consumer, "q", 0, 5_000))
    });
    assert_eq!(kit.ack(1, "q", old), done(0));
    kit.raise(Level::PROVISIONAL_GRANTS);
    assert_eq!(kit.ack(1, "q", first), refused(Code::NotConsumer));
    assert_eq!(kit.nack(1, "q", first, 0), refused(Code::NotConsumer));
    let ack = QueueAck { call: CALL, id: first.0, delivery: first.1, name: b"q" };
    assert_eq!(refusal_code(apply_batch(&mut kit, "q", [Request::from(ack)])), Code::NotConsumer);
    for (session, receipt) in [(3, first), (4, second), (1, unowned)] {
        assert_eq!(kit.ack(session, "q", receipt), done(0));
    }
}
