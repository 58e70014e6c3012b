//! Tests gateways that share a session against a reference model of the shard's deduplication
//! window.

use super::*;
use crate::core::protocol::proxied::RUN_CALLS;
use std::collections::{BTreeSet, VecDeque};
use wire::random::Random;

const PROXIED_SESSION: SessionId = [9; 16];
const WALL_CLOCK_MS: u64 = 1_800_000_000_000;

fn gateway(node: u32, ahead_ms: u64) -> World {
    let mut world = World::new(1);
    world.core.on_wall_clock(world.now, node, WALL_CLOCK_MS + ahead_ms);
    world
}

/// Submits a put in the proxied session. Its version field carries `number`, which identifies it.
fn put_proxied(world: &mut World, number: u64, numbering: Numbering) -> CallId {
    let key = world.core.attach_session(world.now, PROXIED_SESSION, numbering);
    let put = CachePut {
        call: Call::NONE,
        version: number,
        ttl_ms: 0,
        expect: Expect::Version,
        key: b"k",
        value: b"",
    };
    let call = world.ask(key, 0, Op::new(put));
    world.core.detach_session(world.now, key);
    call
}

#[test]
fn a_proxied_session_is_not_opened_renewed_or_closed() {
    let mut world = gateway(1, 0);
    put_proxied(&mut world, 1, Numbering::Runs);
    let put = world.only(CachePut::KIND);
    world.refuse(&put, Code::SessionUnknown, 0);
    world.pass(Duration::from_secs(60));
    world.core.begin_shutdown(world.now, ms(100));
    assert!(world.kinds().iter().all(|kind| *kind == Topology::KIND));
}

#[test]
fn a_lost_attempt_in_an_ended_session_is_unknown_only_with_repeated_numbering() {
    for (numbering, is_in_doubt) in [(Numbering::Runs, false), (Numbering::Repeated, true)] {
        let mut world = gateway(1, 0);
        put_proxied(&mut world, 1, numbering);
        let first = world.only(CachePut::KIND);
        world.refuse(&first, Code::Unavailable, 0);
        world.pass(ms(10));
        let again = world.sent().into_iter().find(|it| it.header.kind == CachePut::KIND).unwrap();
        world.refuse(&again, Code::SessionUnknown, 0);
        let failed = world.core.next_finished().unwrap().outcome;
        assert_eq!(matches!(failed, Outcome::Failed(Failure::Unknown(_))), is_in_doubt);
    }
}

#[test]
fn a_keyless_grant_is_released_if_its_reply_was_lost_with_the_gateways_session() {
    let (mut world, mut request, call, name) = (gateway(1, 0), Vec::new(), Call::NONE, b"job");
    let acquire = LockAcquireFor {
        call,
        transaction: 13,
        begun_ms: 0,
        wait_ms: 0,
        lease_ms: 0,
        hold_min_ms: 0,
        ahead_max: 0,
        permits: 0,
        weight: 0,
        mode: LockMode::Exclusive,
        name,
        note: b"",
    };
    acquire.encode(&mut request);
    let acquire = LockAcquireAs {
        call,
        owner: PROXIED_SESSION,
        key: [0; 16],
        is_callers_key: 0,
        ttl_ms: 0,
        keep_ms: 0,
        wait_ms: 0,
        name,
        request: &request,
    };
    let shard = world.core.layout().shard(name);
    world.open(ONE, shard);
    world.ask(ONE, shard, Op::new(acquire));
    world.only(LockAcquireAs::KIND);
    world.core.renew_session(world.now, ONE);
    for frame in world.sent() {
        world.done(&frame, 7);
    }
    let release = world.only(LockReleaseAs::KIND);
    assert_eq!(LockReleaseAs::decode(&release.body).unwrap().fence, 7);
}

#[test]
fn a_repeated_call_has_the_same_number_at_every_gateway() {
    for mut world in [gateway(1, 0), gateway(2, 5_000)] {
        for _ in 0..2 {
            put_proxied(&mut world, 1, Numbering::Repeated);
            assert_eq!(world.only(CachePut::KIND).put(), (1, 1));
        }
    }
}

#[test]
fn a_run_that_is_never_idle_stays_in_its_nodes_sequences() {
    let mut world = gateway(5, 0);
    put_proxied(&mut world, 0, Numbering::Runs);
    let mut open = world.only(CachePut::KIND);
    for number in 1..RUN_CALLS + 10 {
        put_proxied(&mut world, number, Numbering::Runs);
        let next = world.only(CachePut::KIND);
        assert!(next.put().0 > open.put().0 && next.put().0 / RUN_CALLS % 128 == 5);
        world.done(&std::mem::replace(&mut open, next), 1).unwrap();
    }
}

#[test]
fn unused_proxied_sessions_are_swept() {
    let mut world = gateway(1, 0);
    for number in 1..=10_000u128 {
        let key = world.core.attach_session(world.now, number.to_be_bytes(), Numbering::Runs);
        world.core.detach_session(world.now, key);
        world.pass(ms(1));
    }
    assert!(world.core.sessions.len() < 100);
}

/// A reference model of how a shard deduplicates a session's calls.
#[derive(Default)]
struct ReferenceModel {
    answered_below: u64,
    remembered: BTreeMap<u64, u64>,
    applied: BTreeSet<u64>,
}

impl ReferenceModel {
    /// Applies a put, unless its sequence number was seen before. These tests identify a put by its
    /// `version` field. Returns the `version` of the first put that had this sequence number, or
    /// `None` if the number is stale.
    fn apply(&mut self, frame: &Frame) -> Option<u64> {
        let CachePut { call, version, .. } = CachePut::decode(&frame.body).unwrap();
        call.validate().unwrap();
        self.answered_below = self.answered_below.max(call.answered_below);
        (call.sequence >= self.answered_below).then(|| {
            *self.remembered.entry(call.sequence).or_insert_with(|| {
                assert!(self.applied.insert(version), "put {version} is done twice");
                version
            })
        })
    }
}

/// Runs three gateways that send puts in one session, and adds the outcomes to `counts`. Calls are
/// delayed and reordered, and some replies are lost. For odd seeds, the gateways' wall clocks are
/// skewed.
fn share(seed: u64, counts: &mut BTreeMap<&str, u32>) {
    let mut random = Random::new(seed);
    let mut all =
        [1, 2, 3].map(|node| (gateway(node, seed % 2 * random.below(30)), VecDeque::new()));
    let mut model = ReferenceModel::default();
    for number in 1..400 {
        let time = ms(random.below(3) / 2);
        all.iter_mut().for_each(|(world, _)| world.pass(time));
        let (world, flying) = &mut all[random.below(3) as usize];
        if number < 200 && random.below(3) == 0 {
            put_proxied(world, number, Numbering::Runs);
        }
        flying.extend(world.sent().into_iter().filter(|it| it.header.kind == CachePut::KIND));
        let Some(frame) = flying.remove(random.below(8) as usize / 7) else { continue };
        let own = CachePut::decode(&frame.body).unwrap().version;
        let outcome = match model.apply(&frame) {
            _ if random.below(10) == 0 => {
                world.refuse(&frame, Code::Unavailable, 0).map(|_| "lost")
            }
            Some(done) => {
                assert_eq!(done, own, "seed {seed}: a call has another one's answer");
                world.done(&frame, done).map(|_| "done")
            }
            None => world.refuse(&frame, Code::SequenceStale, 0).map_or(Some("stale"), |_| None),
        };
        *counts.entry(outcome.unwrap_or("again")).or_default() += 1;
        while let Some(failed) = world.core.next_finished() {
            assert!(matches!(failed.outcome, Outcome::Failed(Failure::Unknown(_))), "seed {seed}");
            *counts.entry("unknown").or_default() += 1;
        }
    }
}

#[test]
fn calls_of_gateways_that_share_a_session_are_done_once_and_have_their_own_answers() {
    let mut counts = BTreeMap::new();
    (0..200).for_each(|seed| share(seed, &mut counts));
    assert!(counts["done"] > 5_000 && counts["stale"] > 4 * counts["unknown"], "{counts:?}");
}
