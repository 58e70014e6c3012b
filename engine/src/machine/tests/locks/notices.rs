//! Tests of the notifications to a lock's holder.

use crate::machine::tests::kit::*;
use crate::machine::{Applied, ReadAt, View};
use wire::command::Encoded;
use wire::message::{LockConvert, LockMode, LockNotice, LockTake, LockWatch};
use wire::{Code, Detail};

/// Returns the `LockNotice` that session `n` gets when it watches a lock that it holds with the
/// fencing token `fence`.
fn notice_for(
    kit: &Kit,
    n: u8,
    (name, fence): (&str, u64),
    waiters_min: u32,
) -> Result<LockNotice, Code> {
    let (session, name) = (id(n).0, name.as_bytes());
    let watch = LockWatch { session, fence, waiters_min, wait_ms: 0, name };
    let (kind, body) = body(LockWatch::KIND, |b| watch.encode(b));
    match kit.machine.read(
        None,
        &Encoded { kind, body: &body }.read(),
        ReadAt { clock: kit.now, tenure: 1 },
    ) {
        View::Answer { kind: LockNotice::KIND, body } => Ok(LockNotice::decode(&body).unwrap()),
        View::Quiet => Ok(LockNotice { waiters: 0, since_ms: 0, mode: LockMode::Exclusive }),
        View::Refused(code) => Err(code),
        View::RefusedFor(code, detail) => {
            assert_eq!(*detail, Detail::Reason(b"why".into()));
            Err(code)
        }
        other => panic!("{other:?}"),
    }
}

fn waiters(kit: &Kit, n: u8, held: (&str, u64)) -> Result<u32, Code> {
    notice_for(kit, n, held, 1).map(|notice| notice.waiters)
}

#[test]
fn a_holder_is_told_how_many_others_wait_and_how_the_next_one_wants_the_lock() {
    let mut kit = Kit::open_to(4);
    kit.pass(10);
    let held = ("l", token(kit.acquire(1, "l", EXCLUSIVE, 0, 0)));
    assert_eq!(waiters(&kit, 1, held), Ok(0));
    assert_eq!(kit.acquire(2, "l", SHARED, 9_000, 0), Applied::Waiting);
    kit.pass(300);
    assert_eq!(kit.acquire(3, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    let next = LockNotice { waiters: 2, since_ms: 300, mode: LockMode::Shared };
    assert_eq!(notice_for(&kit, 1, held, 2), Ok(next));
    assert_eq!(
        notice_for(&kit, 1, held, 3).map(|notice| notice.waiters),
        Ok(0),
        "it wants to know of three"
    );
    // A session cannot watch a lock with another session's fencing token.
    assert_eq!(waiters(&kit, 2, held), Err(Code::NotHolder));
    assert_eq!(waiters(&kit, 9, held), Err(Code::SessionUnknown));
    kit.release(1, "l", held.1);
    assert_eq!(waiters(&kit, 1, held), Err(Code::NotHolder));
}

#[test]
fn a_pending_upgrade_notifies_only_the_other_holders() {
    let mut kit = Kit::open_to(3);
    let one = token(kit.acquire(1, "l", SHARED, 0, 0));
    let two = token(kit.acquire(2, "l", SHARED, 0, 0));
    let (wait_ms, mode, name) = (9_000, EXCLUSIVE, &b"l"[..]);
    let converted = kit.call(1, |call| {
        body(LockConvert::KIND, |b| LockConvert { call, fence: one, wait_ms, mode, name }.encode(b))
    });
    assert_eq!(converted, Applied::Waiting);
    assert_eq!(waiters(&kit, 1, ("l", one)), Ok(0));
    assert_eq!(waiters(&kit, 2, ("l", two)), Ok(1));
    assert_eq!(kit.acquire(3, "l", SHARED, 9_000, 0), Applied::Waiting);
    assert_eq!(waiters(&kit, 1, ("l", one)), Ok(1));
    assert_eq!(waiters(&kit, 2, ("l", two)), Ok(2));
}

#[test]
fn a_revoked_holder_learns_the_reason_even_after_a_new_grant() {
    let mut kit = Kit::open_to(3);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    let (name, reason) = (&b"l"[..], &b"why"[..]);
    let taken = kit
        .call(3, |call| body(LockTake::KIND, |b| LockTake { call, fence, name, reason }.encode(b)));
    assert_eq!(taken, done(fence));
    assert_eq!(waiters(&kit, 1, ("l", fence)), Err(Code::Taken));
}
