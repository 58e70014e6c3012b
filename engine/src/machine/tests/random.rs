//! Randomized tests that compare the state machine with the reference model, with a second
//! instance, and with copies restored from its own snapshots.

use super::kit::*;
use super::oracle::{Op, Oracle, begun};
use crate::level::Level;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, Slice, SliceProgress, View, Wake};
use crate::secret::Secret;
use proptest::prelude::*;
use wire::Code;
use wire::message::{LockAcquireIn, LockConvert, LockMode};

/// A configuration in which only a few cache entries fit, so that eviction happens.
const SMALL: MachineConfig = MachineConfig { cluster: 3, cache_bytes_max: 500, secret: SECRET };

/// One step of a randomly generated test sequence.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Pass {
        ms: u32,
    },
    Open {
        session: u8,
        ttl_ms: u32,
    },
    Close {
        session: u8,
    },
    Renew {
        session: u8,
    },
    /// A new call, or a retry of a recent one.
    Call {
        session: u8,
        again: u64,
        forget: u64,
        op: Op,
    },
    /// Replaces the state machine with one restored from its snapshot.
    Restore,
    /// Begins a snapshot, or writes the next `rows` rows of the snapshot in progress.
    Slice {
        rows: usize,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let name = 0..3u8;
    let time = prop_oneof![Just(0u64), 1..20u64, 100..3_000u64];
    let some = prop_oneof![1..20u64, 100..3_000u64];
    let back = 0..3usize;
    let expect = prop_oneof![4 => Just(0u8), 1 => Just(1), 2 => Just(2)];
    let by = 0..4u8;
    let ahead = prop_oneof![4 => Just(u32::MAX), 1 => 0..2u32];
    prop_oneof![
        6 => (name.clone(), by.clone(), any::<bool>(), time.clone(), time.clone(), ahead)
            .prop_map(|(name, by, exclusive, wait, lease, ahead)| {
                Op::Acquire { name, by, exclusive, wait, lease, ahead }
            }),
        4 => (name.clone(), by.clone(), back.clone())
            .prop_map(|(name, by, back)| Op::Release { name, by, back }),
        2 => (name.clone(), 1..4u8, any::<bool>(), time.clone(), back.clone())
            .prop_map(|(name, by, exclusive, wait, back)| {
                Op::Convert { name, by, exclusive, wait, back }
            }),
        3 => (name.clone(), 0..3u8).prop_map(|(name, priority)| Op::Push { name, priority }),
        3 => (name.clone(), time.clone(), some)
            .prop_map(|(name, wait, visibility)| Op::Pop { name, wait, visibility }),
        2 => (name.clone(), back.clone()).prop_map(|(name, back)| Op::Ack { name, back }),
        2 => (name.clone(), back.clone(), time.clone())
            .prop_map(|(name, back, delay)| Op::Nack { name, back, delay }),
        3 => (0..6u8, prop_oneof![0..200usize, 380..420usize], time, expect, back.clone())
            .prop_map(|(name, size, ttl, expect, back)| Op::Put { name, size, ttl, expect, back }),
        1 => (0..6u8, prop_oneof![Just(0u8), Just(2)], back)
            .prop_map(|(name, expect, back)| Op::Delete { name, expect, back }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let session = 1..5u8;
    let again = prop_oneof![6 => Just(0u64), 1 => 1..4u64];
    let forget = prop_oneof![8 => Just(u64::MAX), 1 => 0..4u64];
    prop_oneof![
        6 => prop_oneof![0..20u32, 100..1_500u32].prop_map(|ms| Step::Pass { ms }),
        // Use TTLs that are multiples of 4 ms, because a session lives for 1.25 TTLs and the
        // reference model counts whole milliseconds.
        3 => (1..9u8, 250..1_000u32)
            .prop_map(|(session, quarter_ms)| Step::Open { session, ttl_ms: 4 * quarter_ms }),
        1 => (1..9u8).prop_map(|session| Step::Close { session }),
        4 => session.clone().prop_map(|session| Step::Renew { session }),
        30 => (session, again, forget, op())
            .prop_map(|(session, again, forget, op)| Step::Call { session, again, forget, op }),
        1 => Just(Step::Restore),
        8 => prop_oneof![3 => 1..4usize, 1 => 20..60usize].prop_map(|rows| Step::Slice { rows }),
    ]
}

/// The state machine under test, a second state machine that is never restored from a snapshot, and
/// the reference model.
pub struct Trio {
    kit: Kit,
    steady: Kit,
    pub oracle: Oracle,
    /// The number of lock waits that were rejected to break a deadlock.
    pub deadlocks: usize,
    /// For the snapshot in progress: the bytes that it should produce, and the bytes written so
    /// far.
    sliced: Option<(Vec<u8>, Vec<u8>)>,
}

impl Trio {
    pub fn new(level: Level) -> Trio {
        let oracle = Oracle::new(level, SMALL.cache_bytes_max);
        let (kit, steady) = (Kit::at(level, SMALL), Kit::at(level, SMALL));
        Trio { kit, steady, oracle, deadlocks: 0, sliced: None }
    }

    /// Runs the same operation on both state machines and the reference model, and asserts that the
    /// results are equal.
    fn both(
        &mut self,
        each: impl Fn(&mut Kit) -> Applied,
        reference_model: impl Fn(&mut Oracle) -> Applied,
    ) {
        let got = each(&mut self.kit);
        assert_eq!(got, each(&mut self.steady), "a restore changes nothing");
        self.oracle.fire(self.kit.now.0 / 1_000_000);
        assert_eq!(got, reference_model(&mut self.oracle), "the reference model agrees");
        self.oracle.break_cycles();
        let wakes = std::mem::take(&mut self.kit.wakes);
        assert_eq!(
            wakes,
            std::mem::take(&mut self.oracle.wakes),
            "the same are told, in one order"
        );
        assert_eq!(wakes, std::mem::take(&mut self.steady.wakes), "a restore changes no order");
        let is_deadlock =
            |it: &&Wake| matches!(it.outcome, Outcome::Refused { code: Code::Deadlock, .. });
        self.deadlocks += wakes.iter().filter(is_deadlock).count();
        for name in 0..6 {
            let key = name_of(name);
            match self.kit.machine.get(key.as_bytes(), self.kit.now) {
                View::Entry { version, .. } => assert_eq!(Some(version), self.oracle.entry(name)),
                View::Refused(_) => assert_eq!(None, self.oracle.entry(name)),
                View::Due => panic!("what is due has fired"),
                other => panic!("expected a cache entry, got {other:?}"),
            }
        }
    }

    pub fn step(&mut self, step: Step) {
        match step {
            Step::Pass { ms } => {
                self.kit.pass(ms);
                self.steady.pass(ms);
                let tick = crate::entry::kind::TICK;
                self.both(move |kit| kit.apply(tick, &[]), |_| Applied::Nothing);
            }
            Step::Open { session, ttl_ms } => self.both(
                |kit| kit.open_for(session, ttl_ms),
                |reference_model| Applied::Done(reference_model.open(session, ttl_ms.into())),
            ),
            Step::Close { session } => self.both(
                |kit| kit.close(session),
                |reference_model| {
                    reference_model.end(session);
                    done(0)
                },
            ),
            Step::Renew { session } => self.both(
                |kit| {
                    kit.renew(&[session]);
                    Applied::Nothing
                },
                |reference_model| {
                    reference_model.renew(session);
                    Applied::Nothing
                },
            ),
            Step::Call { session, again, forget, op } => self.call(session, again, forget, op),
            Step::Slice { rows } => self.slice(rows),
            Step::Restore => {
                self.sliced = None;
                let bytes = self.kit.snapshot();
                assert_eq!(bytes, self.steady.snapshot(), "equal state gives equal bytes");
                // Restore with a different hash secret, as another process would.
                let secret = Secret::new([bytes.len() as u8; 16]);
                self.kit.machine = Machine::restore(MachineConfig { secret, ..SMALL }, &bytes)
                    .expect("it is a snapshot");
                self.kit.machine.verify();
                assert_eq!(bytes, self.kit.snapshot(), "a restore gives equal state");
            }
        }
    }

    /// Begins an incremental snapshot, or writes its next `rows` rows. Checks that the finished
    /// snapshot has the state from when it began.
    fn slice(&mut self, rows: usize) {
        let machine = &mut self.kit.machine;
        let Some((whole, mut bytes)) = self.sliced.take() else {
            let (whole, mut bytes) = (self.kit.snapshot(), Vec::new());
            self.kit.machine.snapshot_begin(&mut bytes);
            self.sliced = Some((whole, bytes));
            return;
        };
        match machine.snapshot_slice(Slice { rows, ..Slice::WHOLE }, &mut bytes) {
            SliceProgress::More => self.sliced = Some((whole, bytes)),
            SliceProgress::Done => {
                assert_eq!(
                    self.kit.sorted(&bytes),
                    whole,
                    "slices give the rows of their beginning"
                );
            }
        }
    }

    fn call(&mut self, session: u8, again: u64, forget: u64, op: Op) {
        let last = self.kit.sequences.get(&session).copied().unwrap_or(0);
        let sequence = if again == 0 { last + 1 } else { last.saturating_sub(again - 1).max(1) };
        let ahead = last.max(sequence);
        for kit in [&mut self.kit, &mut self.steady] {
            kit.sequences.insert(session, ahead);
            kit.answered_below = sequence.saturating_sub(forget.min(200));
        }
        let below = self.kit.answered_below;
        let reference_model_op = self.concrete(session, op);
        let deliveries = self.oracle.deliveries.clone();
        self.both(
            |kit| call(kit, session, sequence, reference_model_op, &deliveries),
            |reference_model| reference_model.call(session, sequence, below, reference_model_op),
        );
    }

    /// Returns the transaction number `by`, or 0 (the session itself) if the feature level does not
    /// support transactions.
    fn by(&self, by: u8) -> u8 {
        if self.kit.machine.level() >= Level::TRANSACTIONS { by } else { 0 }
    }

    /// The fence to use in a request: the owner's current fence if `back` is 0 and it holds the
    /// lock, or else the fence that was granted `back` grants ago.
    fn fence(&self, name: u8, who: (u8, u8), back: usize) -> usize {
        let nth_last = || self.oracle.fences.iter().rev().nth(back).copied();
        let own = self.oracle.fence(name, who).filter(|_| back == 0);
        own.or_else(nth_last).unwrap_or(0) as usize
    }

    /// Replaces an operation's `back` field, which counts backwards through the history, with the
    /// fence, delivery index or version that it refers to.
    fn concrete(&self, session: u8, op: Op) -> Op {
        let nth_last = |list: &[u64], back: usize| {
            let at = list.len().checked_sub(back + 1);
            at.map_or(0, |at| list[at]) as usize
        };
        let delivery = |back: usize| self.oracle.deliveries.len().saturating_sub(back + 1);
        match op {
            Op::Acquire { name, by, exclusive, wait, lease, ahead } => {
                Op::Acquire { name, by: self.by(by), exclusive, wait, lease, ahead }
            }
            Op::Release { name, by, back } => {
                let by = self.by(by);
                Op::Release { name, by, back: self.fence(name, (session, by), back) }
            }
            Op::Convert { name, by, exclusive, wait, back } => match self.by(by) {
                // Only a transaction can convert a lock. This caller has none, so generate a
                // release instead.
                0 => Op::Release { name, by: 0, back: self.fence(name, (session, 0), back) },
                by => {
                    let back = self.fence(name, (session, by), back);
                    Op::Convert { name, by, exclusive, wait, back }
                }
            },
            Op::Ack { name, back } => Op::Ack { name, back: delivery(back) },
            Op::Nack { name, back, delay } => Op::Nack { name, back: delivery(back), delay },
            Op::Put { name, size, ttl, expect, back } => {
                let back = nth_last(&self.oracle.versions, back);
                Op::Put { name, size, ttl, expect, back }
            }
            Op::Delete { name, expect, back } => {
                Op::Delete { name, expect, back: nth_last(&self.oracle.versions, back) }
            }
            other => other,
        }
    }
}

fn name_of(name: u8) -> String {
    char::from(b'a' + name).to_string()
}

fn mode(exclusive: bool) -> LockMode {
    if exclusive { EXCLUSIVE } else { SHARED }
}

/// Applies `op` to a state machine. `Trio::concrete` must already have resolved the `back` field of
/// `op`.
fn call(kit: &mut Kit, n: u8, sequence: u64, op: Op, deliveries: &[(u64, u32)]) -> Applied {
    let ms = |time: u64| u32::try_from(time).expect("times are short");
    let delivery = |at: usize| deliveries.get(at).copied().unwrap_or((0, 0));
    // The kit's helpers increment the sequence number, so set it to one less than `sequence`.
    let ahead = kit.sequences.insert(n, sequence - 1);
    let applied = match op {
        Op::Acquire { name, by: 0, exclusive, wait, lease, .. } => {
            kit.acquire(n, &name_of(name), mode(exclusive), ms(wait), ms(lease))
        }
        Op::Acquire { name, by, exclusive, wait, lease, ahead } => kit.call(n, |call| {
            let request = LockAcquireIn {
                call,
                transaction: by.into(),
                begun_ms: begun(by),
                wait_ms: ms(wait),
                lease_ms: ms(lease),
                ahead_max: ahead,
                mode: mode(exclusive),
                name: &[b'a' + name],
            };
            body(LockAcquireIn::KIND, |out| request.encode(out))
        }),
        Op::Release { name, back, .. } => kit.release(n, &name_of(name), back as u64),
        Op::Convert { name, exclusive, wait, back, .. } => kit.call(n, |call| {
            let (fence, name) = (back as u64, &[b'a' + name][..]);
            let (wait_ms, mode) = (ms(wait), mode(exclusive));
            let request = LockConvert { call, fence, wait_ms, mode, name };
            body(LockConvert::KIND, |out| request.encode(out))
        }),
        Op::Push { name, priority } => kit.push(n, &name_of(name), priority, b"payload"),
        Op::Pop { name, wait, visibility } => kit.pop(n, &name_of(name), ms(wait), ms(visibility)),
        Op::Ack { name, back } => kit.ack(n, &name_of(name), delivery(back)),
        Op::Nack { name, back, delay } => kit.nack(n, &name_of(name), delivery(back), ms(delay)),
        Op::Put { name, size, ttl, expect, back } => {
            kit.put_if(n, &name_of(name), &vec![7; size], ms(ttl), (expect, back as u64))
        }
        Op::Delete { name, expect, back } => kit.delete(n, &name_of(name), (expect, back as u64)),
    };
    kit.sequences.insert(n, ahead.expect("the caller set it"));
    applied
}

#[test]
fn both_agree_who_is_served_first_when_a_session_ends_that_holds_and_waits() {
    for level in 1..=Level::NEWEST.0 {
        let mut trio = Trio::new(Level(level));
        (1..5).for_each(|session| trio.step(Step::Open { session, ttl_ms: 4_000 }));
        for (session, name, exclusive) in
            [(4, 0, false), (2, 2, false), (4, 2, true), (1, 0, true), (1, 2, false)]
        {
            let op = Op::Acquire { name, by: 0, exclusive, wait: 1, lease: 0, ahead: u32::MAX };
            trio.step(Step::Call { session, again: 0, forget: u64::MAX, op });
        }
        trio.step(Step::Close { session: 4 });
        assert!([0, 2].iter().all(|name| trio.oracle.fence(*name, (1, 0)).is_some()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_machine_and_its_reference_model_agree(
        level in 1..=Level::NEWEST.0,
        steps in prop::collection::vec(step(), 1..150),
    ) {
        let mut trio = Trio::new(Level(level));
        for session in 1..5 {
            trio.step(Step::Open { session, ttl_ms: 4_000 });
        }
        for step in steps {
            trio.step(step);
        }
        while trio.sliced.is_some() {
            trio.step(Step::Slice { rows: 2 });
        }
        trio.step(Step::Restore);
    }

    #[test]
    fn a_damaged_snapshot_is_refused(at in 0..10_000usize, bit in 0..8u8) {
        let mut kit = Kit::open_to(2);
        kit.acquire(1, "l", EXCLUSIVE, 0, 500);
        kit.acquire(2, "l", SHARED, 500, 500);
        kit.push(1, "q", 0, b"m");
        kit.pop(1, "q", 0, 500);
        kit.put(1, "k", b"v");
        let mut bytes = kit.snapshot();
        let at = at % bytes.len();
        prop_assert!(Machine::restore(CONFIG, &bytes[..at]).is_err());
        bytes[at] ^= 1 << bit;
        prop_assert!(Machine::restore(CONFIG, &bytes).is_err());
    }

    #[test]
    fn garbage_is_refused_and_changes_nothing(
        kind in 0..0x60u16,
        body in prop::collection::vec(any::<u8>(), 0..120),
    ) {
        let mut kit = Kit::open_to(1);
        let before = kit.snapshot();
        let applied = kit.apply(wire::Kind(kind), &body);
        if let Err(code) = wire::Request::view(wire::Kind(kind), &body) {
            prop_assert_eq!(applied, refused(code));
            prop_assert_eq!(before, kit.snapshot());
        }
    }
}
