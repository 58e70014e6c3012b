//! Tests of the lock history.

use crate::limits::{
    LOCK_BUSY_SHOWN_MAX, LOCK_HISTORY_REVOCATIONS_MAX, LOCK_HISTORY_RINGS, LOCK_HISTORY_ROWS,
};
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Outcome, ReadAt, View};
use wire::Detail;
use wire::command::Encoded;
use wire::detail::owner;
use wire::locks::history::{Deadlock, EndReason, Rows};
use wire::message::{HistoryReport, LockAcquireIn, LockConvert, LockJournal, LockPast, LockTake};

/// Queries the lock history, and calls `read` with the reply's `reaches_ms` and rows.
fn told<T>(kit: &Kit, told: HistoryReport, lock: &str, read: impl FnOnce(u64, Rows<'_>) -> T) -> T {
    let (kind, body) =
        body(LockJournal::KIND, |b| LockJournal { told, lock: lock.as_bytes() }.encode(b));
    let at = ReadAt { clock: kit.now, tenure: 1 };
    let View::Answer { body, .. } =
        kit.machine.read(None, &Encoded { kind, body: &body }.read(), at)
    else {
        panic!("it is told at once")
    };
    let past = LockPast::decode(&body).unwrap();
    read(past.reaches_ms, Rows::read(past.told, past.rows).unwrap())
}

/// Returns the owner, end reason and duration of each past grant or wait, newest first.
fn stays(kit: &Kit, lock: &str) -> Vec<(u64, EndReason, u64)> {
    told(kit, HistoryReport::Lock, lock, |_, rows| {
        let Rows::Stays(stays) = rows else { panic!("{rows:?}") };
        stays.iter().map(|it| (it.owner, it.end, it.lasted_ms)).collect()
    })
}

fn take(kit: &mut Kit, n: u8, name: &str, reason: &str) -> Applied {
    let (name, reason) = (name.as_bytes(), reason.as_bytes());
    kit.call(n, |call| {
        body(LockTake::KIND, |out| LockTake { call, fence: 0, name, reason }.encode(out))
    })
}

#[test]
fn the_history_shows_how_each_grant_and_wait_ended() {
    let mut kit = Kit::open_to(3);
    assert!(stays(&kit, "l").is_empty());
    kit.tick(1);
    let first = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    kit.acquire(2, "l", EXCLUSIVE, 500, 0);
    kit.acquire(3, "l", EXCLUSIVE, 9_000, 1_000);
    kit.tick(500);
    kit.release(1, "l", first);
    kit.tick(1_000);
    let second = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    take(&mut kit, 2, "l", "why not");
    token(kit.acquire(1, "other", EXCLUSIVE, 0, 0));
    token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    kit.tick(7);
    kit.close(2);
    let [one, two, three] = [1, 2, 3].map(|n| owner(id(n).0));
    let expected = [
        (two, EndReason::Orphaned, 7),
        (one, EndReason::Taken, 1),
        (three, EndReason::Lapsed, 1_000),
        (three, EndReason::Granted, 500),
        (one, EndReason::Released, 500),
        (two, EndReason::TimedOut, 500),
    ];
    assert_eq!(stays(&kit, "l"), expected);
    assert!(stays(&kit, "other").is_empty(), "it is still held");
    told(&kit, HistoryReport::Taken, "", |_, rows| {
        let Rows::Forced(forced) = rows else { panic!("{rows:?}") };
        let [it] = forced[..] else { panic!("{forced:?}") };
        assert_eq!((it.name, it.reason, it.fence), (&b"l"[..], &b"why not"[..], second));
        assert_eq!((it.owner, it.by), (one, two));
    });
}

#[test]
fn a_busy_lock_pushes_out_nothing_of_another_ring_and_nothing_of_what_was_forced() {
    let mut kit = Kit::open_to(2);
    kit.verify = Verify::Never;
    let names: Vec<String> = (0..LOCK_HISTORY_RINGS).map(|n| format!("quiet/{n}")).collect();
    let pass = |kit: &mut Kit, name: &str| {
        let fence = token(kit.acquire(1, name, EXCLUSIVE, 0, 0));
        kit.release(1, name, fence);
    };
    let pass_often = |kit: &mut Kit, name: &str| {
        for _ in 0..10 * LOCK_HISTORY_ROWS {
            kit.answered_below = kit.sequences[&1];
            pass(kit, name);
        }
    };
    names.iter().for_each(|name| pass(&mut kit, name));
    token(kit.acquire(1, "forced", EXCLUSIVE, 0, 0));
    take(&mut kit, 2, "forced", "it hangs");
    kit.tick(1_000);
    pass_often(&mut kit, "busy");
    assert_eq!(stays(&kit, "busy").len(), LOCK_HISTORY_ROWS);
    let kept = names.iter().filter(|name| stays(&kit, name).len() == 1).count();
    assert!(kept > LOCK_HISTORY_RINGS * 3 / 4, "{kept} of {LOCK_HISTORY_RINGS} are told of");
    let reaches = |lock| told(&kit, HistoryReport::Lock, lock, |reaches, _| reaches);
    assert_eq!(reaches("busy"), 1, "what was before that was pushed out");
    assert!(names.iter().any(|name| reaches(name) >= 1_000));
    told(&kit, HistoryReport::Taken, "", |_, rows| assert_eq!(rows.len(), 1));
    told(&kit, HistoryReport::Busiest, "", |_, rows| {
        let Rows::Busy(busy) = rows else { panic!("{rows:?}") };
        assert_eq!((busy[0].name, busy[0].grants), (&b"busy"[..], LOCK_HISTORY_ROWS as u32));
        assert_eq!(busy.len(), LOCK_BUSY_SHOWN_MAX);
    });
}

#[test]
fn the_history_keeps_the_latest_deadlocks_and_revocations() {
    let mut kit = Kit::open_to(2);
    let acquire = |kit: &mut Kit, n: u8, name: &str, wait_ms| {
        let (transaction, begun_ms, lease_ms) = (1, u64::from(n), 0);
        let (ahead_max, mode, name) = (u32::MAX, EXCLUSIVE, name.as_bytes());
        #[rustfmt::skip]
        let with = |call| LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
        kit.call(n, |call| body(LockAcquireIn::KIND, |out| with(call).encode(out)))
    };
    token(acquire(&mut kit, 1, "a", 0));
    token(acquire(&mut kit, 2, "b", 0));
    assert_eq!(acquire(&mut kit, 1, "b", 9_000), Applied::Waiting);
    acquire(&mut kit, 2, "a", 9_000);
    let wakes = kit.wakes();
    let [(2, _, Outcome::Refused { detail: Some(detail), .. })] = &wakes[..] else {
        panic!("{wakes:?}")
    };
    let refused: Detail<'static> = (**detail).clone();
    told(&kit, HistoryReport::Deadlocks, "", |_, rows| {
        let Rows::Broken(broken) = rows else { panic!("{rows:?}") };
        assert_eq!(broken.len(), 1);
        assert_eq!(broken[0].circle, refused);
    });
    for round in 0..=LOCK_HISTORY_REVOCATIONS_MAX {
        token(kit.acquire(1, "x", EXCLUSIVE, 0, 0));
        take(&mut kit, 2, "x", &format!("round {round}"));
    }
    told(&kit, HistoryReport::Taken, "", |_, rows| {
        let Rows::Forced(forced) = rows else { panic!("{rows:?}") };
        assert_eq!(forced.len(), LOCK_HISTORY_REVOCATIONS_MAX);
        assert_eq!(forced.last().unwrap().reason, b"round 1");
    });
}

#[test]
fn a_second_upgrade_is_in_the_history_of_deadlocks() {
    let mut kit = Kit::open_to(2);
    let fences = [1, 2].map(|n| (n, token(kit.acquire(n, "l", SHARED, 0, 0))));
    for (n, fence) in fences {
        let with = |call| LockConvert { call, fence, wait_ms: 9_000, mode: EXCLUSIVE, name: b"l" };
        kit.call(n, |call| body(LockConvert::KIND, |out| with(call).encode(out)));
    }
    told(&kit, HistoryReport::Deadlocks, "", |_, rows| {
        let Rows::Broken(broken) = rows else { panic!("{rows:?}") };
        let [Deadlock { circle: Detail::Circle { length: 2, members }, .. }] = &broken[..] else {
            panic!("{broken:?}")
        };
        assert!(members.iter().map(|it| it.owner).eq([owner(id(2).0), owner(id(1).0)]));
        assert!(members.iter().all(|it| *it.lock == *b"l"));
    });
}
