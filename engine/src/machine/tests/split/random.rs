//! Runs the same random calls on a cluster whose shards split and on one that keeps a single shard,
//! and compares the results.
//!
//! After a split, each half issues tokens from its own counter, so token values differ between the
//! two clusters. A token is therefore compared by its position among the tokens seen for the same
//! name.

use super::*;
use crate::machine::{MachineConfig, Outcome, Slice, SliceProgress};
use crate::secret::Secret;
use std::collections::BTreeMap;
use wire::message::*;
use wire::queues::{
    Draft, Fill, Policy, PolicyAction, QueueState, Receipt, Row, Settlement, SubQueue,
};
use wire::random::Random;

const NAMES: [&[u8]; 8] = [b"n/a", b"n/b", b"n/c", b"n/d", b"n/e", b"n/f", b"n/g", b"n/h"];

/// A test cluster, with the tokens that its clients have seen and the calls that they have made.
struct World {
    shards: Shards,
    /// The tokens and ids seen in replies so far, with one list for each entry of `NAMES`.
    tokens: [Vec<u64>; NAMES.len()],
    /// Maps (session, sequence number) to the index in `NAMES` of the call's target.
    calls: BTreeMap<(u8, u64), usize>,
}

/// Generates a random call from a seed.
struct Draw<'a> {
    rng: Random,
    name: &'static [u8],
    tokens: &'a [u64],
}

impl Draw<'_> {
    fn token(&mut self) -> u64 {
        self.tokens.iter().rev().nth(self.rng.usize(..4)).copied().unwrap_or(1)
    }

    fn time(&mut self) -> u32 {
        [0, 0, 50, 400, 3_000][self.rng.usize(..5)]
    }

    fn acquire(&mut self) -> LockAcquireFor<'static> {
        let mode = LockMode::ALL[self.rng.usize(..3)];
        let (is_counted, by) = (u32::from(mode == LockMode::Counted), self.rng.u32(..3));
        LockAcquireFor {
            call: Call::NONE,
            // Derive the transaction id from the lock's name, so that each transaction uses only
            // one lock and cannot deadlock across shards. Resolving such a deadlock would need the
            // leaders' deadlock detector, which this test does not run.
            transaction: u64::from(self.name[2]) * 4 + u64::from(by),
            begun_ms: by.into(),
            wait_ms: self.time(),
            lease_ms: self.time(),
            hold_min_ms: self.time() * u32::from(mode == EXCLUSIVE),
            ahead_max: 99,
            permits: 2 * is_counted,
            weight: is_counted,
            mode,
            name: self.name,
            note: b"",
        }
    }

    fn lock(&mut self) -> Request<'static> {
        let (call, name, fence) = (Call::NONE, self.name, self.token());
        match self.rng.u32(..10) {
            0..5 => self.acquire().into(),
            5 => LockReleaseWith { call, fence, name, value: b"left" }.into(),
            6 => LockConvert { call, fence, wait_ms: self.time(), mode: EXCLUSIVE, name }.into(),
            7 => {
                let (inner, key) = (self.acquire(), self.rng.u8(..4) * 16 + name[2]);
                let request = body(LockAcquireFor::KIND, |out| inner.encode(out)).1.leak();
                let (owner, key, keep_ms, wait_ms) =
                    ([key; 16], [key ^ 0x80; 16], self.time(), self.time());
                LockAcquireAs {
                    call,
                    owner,
                    key,
                    is_callers_key: 0,
                    ttl_ms: 2_000,
                    keep_ms,
                    wait_ms,
                    name,
                    request,
                }
                .into()
            }
            _ => LockRelease { call, fence, name }.into(),
        }
    }

    fn queue(&mut self) -> Request<'static> {
        let (call, name, wait_ms) = (Call::NONE, self.name, self.time());
        let label = |rng: &mut Random| &b"ab"[..rng.usize(..3)];
        match self.rng.u32(..20) {
            0..8 => {
                let (group, dedup) = (label(&mut self.rng), label(&mut self.rng));
                let draft = Draft {
                    group,
                    dedup,
                    delay_ms: wait_ms,
                    ttl_ms: self.time(),
                    ..Draft::of(&[7; 300])
                };
                QueueSend { call, version: 0, name, drafts: draft.to_bytes().leak() }.into()
            }
            8..14 => {
                let (side, overflow) = (
                    [SubQueue::Live, SubQueue::Live, SubQueue::Dead][self.rng.usize(..3)],
                    self.rng.u8(..2),
                );
                let (visibility_ms, fill) = (1 + self.time(), Fill::Spread);
                QueueReceive {
                    call,
                    wait_ms,
                    visibility_ms,
                    most: 2,
                    side,
                    fill,
                    ahead: 0,
                    overflow,
                    name,
                }
                .into()
            }
            14 => {
                let (missed, label) = (wire::queues::Missed::Once, b"daily");
                QueueSchedule {
                    call,
                    priority: 1,
                    missed,
                    name,
                    label,
                    when: b"0 0 * * *",
                    zone: b"",
                    payload: b"",
                }
                .into()
            }
            _ => {
                let receipts = Receipt { id: self.token(), number: 1 }.to_bytes().leak();
                QueueSettle {
                    call,
                    time_ms: wait_ms,
                    how: Settlement::ALL[self.rng.usize(..4)],
                    name,
                    receipts,
                }
                .into()
            }
        }
    }

    fn cache(&mut self) -> Request<'static> {
        let (call, key, version, expect) = (Call::NONE, self.name, self.token(), Expect::Any);
        match self.rng.u32(..8) {
            0 => CacheOwn { call, agent: [9; 16], version, expect, key, value: b"owned" }.into(),
            1 => CacheWriteBack { call, version, back: WriteBackAction::Kept, key, value: b"back" }
                .into(),
            2 => CacheDelete { call, version, expect, key }.into(),
            _ => CachePut { call, version, ttl_ms: self.time(), expect, key, value: b"v" }.into(),
        }
    }
}

impl World {
    /// Creates a world with one shard, in which half of the names are topics.
    fn new() -> World {
        let mut kit = whole();
        let room =
            crate::machine::QueueRoom { page_bytes: 1_000, ..crate::machine::QueueRoom::UNLIMITED };
        kit.apply(kind::QUEUE_ROOM, &room.encode());
        let shared = wire::cache::namespaces::Policy {
            sharing: NearCacheMode::WriteBack,
            ..wire::cache::namespaces::Policy::DEFAULT
        };
        assert_eq!(kit.calls(1, 1, shared.request(Call::NONE, b"n")), done(0));
        let policy = Policy {
            partitions: 1,
            settled: 1,
            deliveries_max: 2,
            dedup_ms: 900,
            retain_ms: 5_000,
            group_gap_us: 900_000,
            ..Policy::DEFAULT
        };
        for (sequence, name) in (2..).zip(&NAMES[..4]) {
            let (how, policy) = (PolicyAction::Set, &policy.to_bytes());
            token(kit.calls(
                1,
                sequence,
                QueueConfigure { call: Call::NONE, version: 0, partition: 0, how, name, policy },
            ));
        }
        World { shards: Shards(vec![kit]), tokens: Default::default(), calls: BTreeMap::new() }
    }

    /// Formats an outcome for comparison. Each token is replaced by its position among the tokens
    /// seen for this name.
    fn describe(&mut self, name: usize, outcome: &Outcome) -> String {
        let tokens = &mut self.tokens[name];
        let mut rank = |token: u64| {
            if token > 0 && !tokens.contains(&token) {
                tokens.push(token);
            }
            tokens.iter().position(|it| *it == token)
        };
        match outcome {
            Outcome::Done { token } => format!("done {:?}", rank(*token)),
            Outcome::Refused { code, .. } => format!("{code:?}"),
            Outcome::Delivered { id, delivery } => format!("{:?} {delivery}", rank(*id)),
            Outcome::Results(_) => unreachable!("no call has steps"),
            Outcome::Deliveries(rows) | Outcome::Receipts(rows) => {
                format!("{:?}", rows.iter().map(|it| (rank(it.id), it.number)).collect::<Vec<_>>())
            }
        }
    }

    /// Makes the call that `seed` generates, which may be a retry.
    fn call(&mut self, seed: u64, sequence: u64) -> String {
        let mut rng = Random::new(seed);
        let (n, at, service) = (rng.u8(1..5), rng.usize(..NAMES.len()), rng.u32(..5));
        let mut draw = Draw { rng, name: NAMES[at], tokens: &self.tokens[at] };
        let request = match service {
            0 | 1 => draw.lock(),
            2 | 3 => draw.queue(),
            _ => draw.cache(),
        };
        self.calls.insert((n, sequence), at);
        match self.shards.owner(NAMES[at]).calls(n, sequence, request) {
            Applied::Done(outcome) => self.describe(at, &outcome),
            other => format!("{other:?}"),
        }
    }

    /// Returns the state on which the two clusters are compared, as sorted lines. There is a line
    /// for each waiting call that ended since the previous `observe`, and for each lock, key and
    /// queue.
    fn observe(&mut self) -> Vec<String> {
        self.shards.0.iter_mut().for_each(|kit| kit.tick(0));
        let mut wakes: Vec<_> = self.shards.0.iter_mut().flat_map(Kit::wakes).collect();
        wakes.sort_by_key(|wake| (wake.0, wake.1));
        let mut seen = Vec::new();
        for (n, sequence, outcome) in wakes {
            seen.push(format!(
                "wake {n} {sequence} {}",
                self.describe(self.calls[&(n, sequence)], &outcome)
            ));
        }
        for kit in &self.shards.0 {
            let (cursor, rows_max, prefix) = (0, 256, &b""[..]);
            let locks = kit.answer(LockList {
                cursor,
                owner: 0,
                rows_max,
                listed: LockFilter::Held,
                prefix,
            });
            let locks = wire::locks::read_rows(LockRows::decode(&locks).unwrap().rows).unwrap();
            seen.extend(locks.iter().map(|it| {
                format!("lock {:?}", (it.name, it.holders, it.waiters, it.party.left_ms))
            }));
            let keys = kit.answer(CacheList { cursor, rows_max, prefix });
            let keys = wire::cache::read_rows(CacheRows::decode(&keys).unwrap().rows).unwrap();
            seen.extend(
                keys.iter().map(|it| format!("key {:?}", (it.key, it.left_ms, it.value_bytes))),
            );
            let queues = kit.answer(QueueList { cursor, prefix });
            let queues = QueueState::each(QueueRows::decode(&queues).unwrap().rows).flatten();
            seen.extend(queues.map(|it| {
                format!("queue {:?}", (it.name, it.ready, it.in_flight, it.delayed, it.dead))
            }));
        }
        seen.sort();
        seen
    }
}

/// Applies a split's next entry on `kit` and on a replica restored from its snapshot, and checks
/// that they agree. The entry is applied zero to two times, to simulate lost and duplicate
/// proposals.
fn sweep(kit: &mut Kit, cursor: &mut SplitCursor, rng: &mut Random) {
    let mut payload = Vec::new();
    let Some(kind) = kit.machine.next_split_entry(cursor, &mut payload) else { return };
    // Truncate the entry's list of rows at random. The next pass must drop the rows that were cut
    // off.
    payload.truncate(rng.usize(..=payload.len()) + 12);
    let (before, mut sliced) = (kit.snapshot(), Vec::new());
    let config = MachineConfig { secret: Secret::new([3; 16]), ..CONFIG };
    let mut follower = Kit { machine: Machine::restore(config, &before).unwrap(), ..kit.seeded() };
    assert!(follower.snapshot() == before, "a snapshot in any phase restores an equal state");
    kit.machine.snapshot_begin(&mut sliced);
    let rows = Slice { rows: rng.usize(1..30), ..Slice::WHOLE };
    let is_open = kit.machine.snapshot_slice(rows, &mut sliced) == SliceProgress::More;
    for _ in 0..rng.u32(..3) {
        kit.apply(kind, &payload);
        follower.apply(kind, &payload);
    }
    if is_open {
        kit.machine.snapshot_slice(Slice::WHOLE, &mut sliced);
    }
    assert!(kit.sorted(&sliced) == before, "slices show the moment before the entry");
    assert!(kit.snapshot() == follower.snapshot(), "replicas drop the same");
    assert_eq!(kit.wakes(), [], "dropping wakes nobody");
}

/// Runs one random history, and returns its replies and observations from the first split on.
fn run(seed: u64) -> Vec<String> {
    let (rng, mut cursors) = (&mut Random::new(seed), [SplitCursor::default(); 8]);
    let (mut one, mut many, mut seen) = (World::new(), World::new(), Vec::new());
    for sequence in 10..250 {
        let at = rng.usize(..many.shards.0.len());
        let everywhere: &dyn Fn(&mut Kit) = match rng.u32(..100) {
            0..4 if sequence > 60
                && many.shards.0.len() < 8
                && many.shards.0[at].machine.may_split() =>
            {
                let child = many.shards.0[at].cut();
                many.shards.0.push(child);
                for (kit, cursor) in many.shards.0.iter_mut().zip(&mut cursors) {
                    while kit.machine.is_paused() {
                        sweep(kit, cursor, rng);
                    }
                }
                &|kit| kit.renew(&[1, 2, 3, 4])
            }
            4..20 => &|kit| kit.tick(30),
            20..23 => &|kit| kit.tick(700),
            23 if sequence > 150 => &|kit| _ = kit.close(4),
            24..50 => {
                sweep(&mut many.shards.0[at], &mut cursors[at], rng);
                &|_| ()
            }
            _ => &|_| (),
        };
        one.shards.0.iter_mut().chain(&mut many.shards.0).for_each(everywhere);
        assert_eq!(one.observe(), many.observe(), "{seed} before {sequence}");
        let retried = sequence - rng.below(40).min(sequence - 10);
        for sequence in [sequence, retried] {
            let call = seed << 16 | sequence;
            let [expected, got] = [&mut one, &mut many]
                .map(|world| [vec![world.call(call, sequence)], world.observe()].concat());
            assert_eq!(expected, got, "{seed} {sequence}");
            seen.extend(got.into_iter().filter(|_| many.shards.0.len() > 1));
        }
    }
    many.shards.0.iter_mut().for_each(|kit| _ = kit.lead_to(Phase::Serving));
    let totals = |world: &World| {
        let each = world.shards.0.iter().map(|kit| {
            let (it, machine) = (kit.machine.status(), &kit.machine);
            [
                it.locks,
                it.lock_grants,
                it.cache_entries,
                it.entries_owned,
                machine.queue_room().0,
                machine.bodies_bytes(),
                machine.leases() as u64,
            ]
        });
        each.reduce(|sum, it| core::array::from_fn(|at| sum[at] + it[at]))
    };
    assert_eq!(totals(&one), totals(&many), "{seed}");
    seen
}

#[test]
fn the_halves_together_behave_as_the_unsplit_machine() {
    let seeds = std::env::var("SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    let seen: Vec<String> = (0..seeds).flat_map(run).collect();
    let count = |start: &str| seen.iter().filter(|it| it.starts_with(start)).count();
    for start in ["done", "[(Some", "Waiting", "wake", "Busy", "LockHeld", "lock", "key", "queue"] {
        assert!(count(start) > 10, "the histories have {} of {start}", count(start));
    }
    assert!(count("BadMessage") < count("done") / 4, "most calls are well-formed");
}
