//! Tests the phases of a shard split, and the state that the parent and the child each inherit.

use super::*;
use crate::machine::tests::batch::{apply_batch, put};
use crate::machine::tests::cache::ops::{encoded, fetch, results, set};
use crate::machine::{Corrupt, Outcome, Times};
use crate::time::millis;
use wire::Code;
use wire::cache::{ChangeKind, read_changes};
use wire::message::*;

#[test]
fn a_split_needs_the_shards_own_range_and_an_empty_outbox() {
    let mut kit = Kit::open_to(1);
    kit.propose_split(WHOLE);
    assert_eq!(kit.machine.phase(), Phase::Serving, "its range is unknown");
    kit.apply(kind::SHARD_RANGE, &range_payload(0, 1));
    kit.apply(kind::SHARD_RANGE, &range_payload(1, 3));
    assert_eq!(kit.machine.range(), Some(WHOLE));
    kit.propose_split(Range { shard: 0, modulus: 2 });
    kit.apply(kind::OUTBOX_SEND, b"\x02\0\0\0mail");
    kit.propose_split(WHOLE);
    assert_eq!((kit.machine.phase(), kit.machine.cut()), (Phase::Serving, None));
    kit.apply(kind::OUTBOX_ACK, b"\x02\0\0\0\x01\0\0\0\0\0\0\0");
    kit.propose_split(WHOLE);
    let cut = Cut { range: WHOLE, index: 99, epoch: 7, members: b"members"[..].into() };
    assert_eq!((kit.machine.phase(), kit.machine.cut()), (Phase::Frozen, Some(&cut)));
}

#[test]
fn a_frozen_state_stays_that_of_the_cut() {
    let mut kit = whole();
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 500));
    kit.propose_split(WHOLE);
    let frozen = kit.snapshot();
    kit.tick(10 * TTL_MS);
    kit.renew(&[1]);
    assert_eq!(
        [kit.put(1, "k", b"v"), kit.open(5), kit.close(1)],
        [(); 3].map(|()| refused(Code::Busy))
    );
    for kind in [kind::SPLIT_DROP, kind::SPLIT_RESUME, kind::SPLIT_END, kind::OUTAGE] {
        assert_eq!(kit.apply(kind, &[1; 8]), Applied::Nothing);
    }
    kit.apply(kind::SPLIT_TAKE, &2_u32.to_le_bytes());
    assert_eq!(kit.reads(LockShow { name: b"l" }), View::Refused(Code::Busy));
    assert_eq!((kit.machine.next_deadline(), kit.snapshot()), (None, frozen));
}

#[test]
fn a_foreign_name_is_refused_and_the_refusal_is_not_remembered() {
    let (mut kit, theirs) = (whole(), &*name_in(1, "k", 0).leak());
    let version = token(kit.put_as(1, 1, theirs, b"v", 0, (0, 0)));
    let fence = token(kit.acquire_as(1, 2, theirs, EXCLUSIVE, 0, 0));
    kit.sequences.insert(1, 2);
    let [mut parent, mut child] = kit.halves_in(Phase::Sweeping);
    let (before, name, call) = (parent.snapshot(), theirs.as_bytes(), Call::NONE);
    let write = put(theirs, b"w");
    let (kind, request) = body(CachePut::KIND, |out| write.encode(out));
    let writes = [
        parent.put_as(1, 1, theirs, b"v", 0, (0, 0)),
        parent.release(1, theirs, fence),
        parent.ask(LockGuarded { call, fence, kind: kind.0, name, request: &request }),
        parent.ask(CacheOnce { call, key: [9; 16], kind: kind.0, name, request: &request }),
        apply_batch(&mut parent, theirs, [write]),
    ];
    assert!(writes.iter().all(|it| *it == refused(Code::Busy)), "{writes:?}");
    assert_eq!(parent.snapshot(), before);
    assert_eq!(parent.reads(CacheGet { key: name }), View::Refused(Code::Busy));
    assert_eq!(
        parent.reads(CacheRead { at_least: 1, key: name, more: b"" }),
        View::Refused(Code::Busy)
    );
    assert_eq!(parent.reads(LockValue { name }), View::Refused(Code::Busy));
    assert_eq!(child.put_as(1, 1, theirs, b"v", 0, (0, 0)), done(version), "it is applied once");
    assert_eq!(child.release(1, theirs, fence), done(0));
    assert!(token(child.acquire(2, theirs, EXCLUSIVE, 0, 0)) > fence);
}

#[test]
fn a_list_whose_keys_a_split_separates_is_refused_unless_it_was_applied_before_the_cut() {
    let (mut kit, ours, theirs) = (whole(), &*name_in(0, "k", 0), &*name_in(1, "k", 0));
    let ops = &encoded(&[&[(theirs, wire::cache::ops::Op::Add(5)), (ours, set(b"v"))]]);
    let list = CacheApply { call: Call::NONE, name: theirs.as_bytes(), ops };
    assert_eq!(results(kit.calls(1, 1, list)), [Ok(5), Ok(1)]);
    let [mut parent, mut child] = kit.halves_in(Phase::Sweeping);
    assert_eq!(parent.calls(1, 1, list), refused(Code::Busy));
    assert_eq!(results(child.calls(1, 1, list)), [Ok(5), Ok(1)], "a retry");
    assert_eq!(child.calls(1, 2, list), refused(Code::BatchApart));
    assert_eq!(fetch(&child, &[theirs]).unwrap()[0].2, b"5");
    assert_eq!(fetch(&child, &[theirs, ours]), Err(Code::BatchApart), "its row is still there");
    assert_eq!(fetch(&parent, &[theirs, ours]), Err(Code::Busy));
}

#[test]
fn the_pause_expires_no_session_and_revives_none() {
    let mut kit = whole();
    // Applying one entry ends only a limited number of expired sessions, so open more than the
    // `SPLIT` entry can end. Some are then expired but still present when the split pauses the
    // shard. Resuming renews the live sessions, and must not renew the expired ones.
    for n in 6..=u8::MAX {
        kit.open_for(n, 1_000);
        token(kit.acquire(n, "l", SHARED, 0, 0));
    }
    kit.pass(2_000);
    let mut child = kit.cut();
    assert!(kit.machine.session_deadline(id(u8::MAX)).is_some_and(|at| at < kit.now));
    for half in [&mut kit, &mut child] {
        half.pass(10 * TTL_MS);
        half.lead_to(Phase::Sweeping);
        half.tick(0);
        assert_eq!(half.machine.sessions(), 4);
        assert_eq!(half.machine.session_deadline(id(1)), Some(half.now + millis(TTL_MS / 4 * 5)));
        assert_eq!(half.open(5), done(0));
        assert_eq!([1, 5].map(|n| half.machine.has_outlived_split(id(n))), [true, false]);
    }
}

#[test]
fn the_pause_does_not_grow_with_the_data_and_a_large_queue_goes_in_bounded_entries() {
    let mut kit = whole();
    kit.verify = Verify::Never;
    let queue = name_in(1, "q", 0);
    for n in 0..5_000 {
        kit.answered_below = 3 * n + 1;
        token(kit.push(1, &queue, 0, b"m"));
        token(kit.put(1, &format!("k{n}"), b"v"));
        token(kit.acquire(1, &format!("l{n}"), EXCLUSIVE, 0, 0));
    }
    let mut child = kit.cut();
    assert_eq!([kit.lead_to(Phase::Sweeping), child.lead_to(Phase::Sweeping)], [1, 1]);
    assert!((12..20).contains(&kit.lead_to(Phase::Serving)));
    child.lead_to(Phase::Serving);
    let [a, b] = [kit, child].map(|half| (half.machine.verify(), half.machine.status()).1);
    assert_eq!((a.cache_entries + b.cache_entries, a.locks + b.locks), (5_000, 5_000));
    assert_eq!((a.messages_ready, b.messages_ready), (0, 5_000));
}

#[test]
fn more_waiters_than_an_entry_drops_go_on_waiting_in_their_half_only() {
    let (mut kit, lock) = (whole(), name_in(1, "l", 0));
    kit.verify = Verify::Never;
    let fence = token(kit.acquire(1, &lock, EXCLUSIVE, 0, 0));
    for n in 10..20 {
        kit.open(n);
        (0..200)
            .for_each(|_| assert_eq!(kit.acquire(n, &lock, SHARED, 5_000, 0), Applied::Waiting));
    }
    kit.verify = Verify::Always;
    let [mut parent, mut child] = kit.halves_in(Phase::Sweeping);
    assert_eq!([&parent, &child].map(|it| it.machine.status().lock_waiters), [0, 2_000]);
    parent.close(1);
    child.release(1, &lock, fence);
    child.tick(0);
    assert_eq!(parent.wakes(), []);
    let wakes = child.wakes();
    assert!(wakes.iter().all(|it| matches!(it.2, Outcome::Done { .. })));
    assert!(wakes.len() == 2_000 && wakes.is_sorted_by_key(|it| (it.0, it.1)));
}

#[test]
fn a_watch_from_before_the_cut_gets_each_change_from_one_half() {
    let mut kit = whole();
    let cursor = kit.machine.mark() + 1;
    let keys = [0, 1].map(|shard| name_in(shard, "k", 0));
    keys.iter().for_each(|key| _ = token(kit.put(1, key, b"before")));
    for (mut half, key) in kit.halves_in(Phase::Serving).into_iter().zip(&keys) {
        token(half.delete(1, key, (0, 0)));
        let answer = half.answer(CacheWatch { cursor, wait_ms: 0, prefix: b"" });
        let changes = read_changes(CacheChanges::decode(&answer).unwrap().rows).unwrap();
        let seen: Vec<_> = changes.iter().map(|it| (it.key, it.became)).collect();
        let key = key.as_bytes();
        assert_eq!(seen, [(key, ChangeKind::Passed), (key, ChangeKind::Deleted)]);
    }
}

#[test]
fn a_restore_divides_a_state_in_any_phase_and_refuses_one_that_lacks_names() {
    let mut kit = whole();
    (0..60).for_each(|n| _ = token(kit.put(1, &format!("k{n}"), b"v")));
    let restored = |bytes: &[u8], shard, modulus| {
        let times = Times { taken_us: 1, now_us: 2 };
        let mut machine = Machine::from_backup(CONFIG, CONFIG, times, bytes)?;
        machine.become_shard(WHOLE, Range { shard, modulus })?;
        machine.verify();
        assert_eq!((machine.range(), machine.phase()), (None, Phase::Serving));
        let is_there =
            |n: &u32| matches!(machine.get(format!("k{n}").as_bytes(), at(0)), View::Entry { .. });
        Ok::<_, Corrupt>((0..60).filter(is_there).collect::<Vec<_>>())
    };
    let keys_of =
        |shard| (0..60).filter(move |n| wire::name::shard(format!("k{n}").as_bytes(), 6) == shard);
    let mut states = vec![kit.snapshot()];
    let mut child = kit.cut();
    for phase in [Phase::Clearing, Phase::Sweeping, Phase::Serving] {
        child.lead_to(phase);
        states.push(child.snapshot());
        assert_eq!(restored(&child.snapshot(), 2, 6), Err(Corrupt::Split));
        assert_eq!(restored(&child.snapshot(), 0, 1), Err(Corrupt::Split));
    }
    for (state, shard) in states.iter().flat_map(|state| [1, 3, 5].map(|shard| (state, shard))) {
        assert_eq!(restored(state, shard, 6), Ok(keys_of(shard).collect()));
    }
}
