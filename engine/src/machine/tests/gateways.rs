//! Tests of calls that a gateway makes for its clients: leases, lock waits and idempotency records.
//! Sessions 1 and 2 belong to gateways. Sessions 3 and 4 belong to clients, and own the resulting
//! locks and deliveries.

use super::kit::{CONFIG, Kit, body, done, id, refusal_code, refused, token};
use crate::level::Level;
use crate::limits::IDEMPOTENCY_RECORDS_MAX;
use crate::machine::{Applied, Machine, Outcome, Slice, SliceProgress, Times, View};
use alloc::vec::Vec;
use wire::limits::IDEMPOTENCY_MS;
use wire::message::{
    CacheIncrement, CacheOnce, CallCancel, LockAcquireAs, LockAcquireFor, LockCancelAs,
    LockConvertAs, LockListOwned, LockMode, LockReleaseAs, LockRows, LockShow, LockState,
    OwnerRenew, QueueReceive, QueueReceiveAs, ReleaseScope,
};
use wire::queues::{Fill, SubQueue};
use wire::{Call, Code, Request};

const LOCK: &[u8] = b"lock";

/// The parameters of a test acquire. For a single-lock transaction, `key` is also the transaction's
/// number.
#[derive(Clone, Copy)]
struct Ask {
    owner: u8,
    key: u8,
    is_callers_key: u8,
    ttl_ms: u32,
    keep_ms: u32,
    wait_ms: u32,
    begun_ms: u64,
    lease_ms: u32,
    hold_min_ms: u32,
    mode: LockMode,
}

fn by(owner: u8, key: u8) -> Ask {
    Ask {
        owner,
        key,
        is_callers_key: 1,
        ttl_ms: 0,
        keep_ms: 0,
        wait_ms: 0,
        begun_ms: 0,
        lease_ms: 0,
        hold_min_ms: 0,
        mode: LockMode::Exclusive,
    }
}

fn lease(owner: u8) -> Ask {
    Ask { ttl_ms: 4_000, is_callers_key: 0, ..by(owner, owner) }
}

fn kit() -> Kit {
    kit_at(Level::NEWEST)
}

fn kit_at(level: Level) -> Kit {
    let mut kit = Kit::at(level, CONFIG);
    (1..=4).for_each(|n| assert_eq!(kit.open_for(n, 600_000), done(0)));
    kit
}

fn send<'a>(kit: &mut Kit, gateway: u8, request: impl Into<Request<'a>>) -> Applied {
    let mut request = request.into();
    kit.call(gateway, |call| {
        request.set_call(call);
        body(request.facts().kind(), |out| request.encode(out))
    })
}

fn acquire(kit: &mut Kit, gateway: u8, ask: Ask) -> Applied {
    let Ask { is_callers_key, ttl_ms, keep_ms, wait_ms, begun_ms, mode, .. } = ask;
    let (call, name, owner, key) = (Call::NONE, LOCK, id(ask.owner).0, [ask.key ^ 0x80; 16]);
    let transaction = if begun_ms > 0 { begun_ms } else { ask.key.into() };
    #[rustfmt::skip]
    let inner = LockAcquireFor { call, transaction, begun_ms, wait_ms, lease_ms: ask.lease_ms, hold_min_ms: ask.hold_min_ms, ahead_max: 99, permits: 0, weight: 0, mode, name, note: b"" };
    let request = &body(LockAcquireFor::KIND, |out| inner.encode(out)).1;
    send(
        kit,
        gateway,
        LockAcquireAs { call, owner, key, is_callers_key, ttl_ms, keep_ms, wait_ms, name, request },
    )
}

fn release(kit: &mut Kit, owner: u8, fence: u64, scope: ReleaseScope) -> Applied {
    let (call, owner) = (Call::NONE, id(owner).0);
    send(kit, 2, LockReleaseAs { call, owner, fence, scope, stores: 0, name: LOCK, value: b"" })
}

fn cancel(kit: &mut Kit, ask: Ask) -> Applied {
    let (call, owner, key) = (Call::NONE, id(ask.owner).0, [ask.key ^ 0x80; 16]);
    let transaction = if ask.begun_ms > 0 { ask.begun_ms } else { ask.key.into() };
    send(kit, 2, LockCancelAs { call, owner, key, transaction, name: LOCK })
}

fn increment(kit: &mut Kit, gateway: u8, key: [u8; 16]) -> Applied {
    let (call, name, kind) = (Call::NONE, b"n", CacheIncrement::KIND);
    let request =
        &body(kind, |out| CacheIncrement { call, by: 1, ttl_ms: 0, key: name }.encode(out)).1;
    send(kit, gateway, CacheOnce { call, key, kind: kind.0, name, request })
}

/// Returns the test lock's holder count and waiter count.
fn parties(kit: &Kit) -> (u32, u32) {
    let (kind, ask) = body(LockShow::KIND, |out| LockShow { name: LOCK }.encode(out));
    let View::Answer { body, .. } = kit.machine.ask(kind, &ask) else { panic!("it is shown") };
    LockState::decode(&body).map(|it| (it.holders, it.waiters)).unwrap()
}

fn restart(kit: &mut Kit) {
    let bytes = kit.snapshot();
    kit.machine = Machine::restore(CONFIG, &bytes).unwrap();
    kit.machine.verify();
    assert_eq!(kit.snapshot(), bytes);
}

fn outcomes(kit: &mut Kit) -> Vec<(u8, Applied)> {
    kit.wakes().into_iter().map(|(session, _, outcome)| (session, Applied::Done(outcome))).collect()
}

#[test]
fn a_lease_is_no_session_and_leaves_no_row() {
    let mut kit = kit();
    let fence = token(acquire(&mut kit, 1, lease(9)));
    assert_eq!(refusal_code(acquire(&mut kit, 1, lease(10))), Code::LockHeld);
    assert_eq!((kit.machine.sessions(), kit.machine.registry.session_rows()), (4, 5));
    kit.close(1);
    kit.tick(4_000);
    restart(&mut kit);
    assert_eq!(send(&mut kit, 2, OwnerRenew { call: Call::NONE, owner: id(9).0 }), done(4_000));
    kit.tick(4_000);
    assert_eq!(release(&mut kit, 9, fence, ReleaseScope::Owner), done(0));
    assert_eq!(release(&mut kit, 9, fence, ReleaseScope::Owner), refused(Code::OwnerUnknown));
    token(acquire(&mut kit, 2, lease(10)));
    kit.tick(5_000);
    assert_eq!((parties(&kit), kit.machine.registry.session_rows()), ((0, 0), 4));
}

#[test]
fn a_keyed_lease_is_granted_once_and_is_not_created_again() {
    let (mut kit, keyed) = (kit(), Ask { is_callers_key: 1, ..lease(9) });
    let fence = token(acquire(&mut kit, 1, keyed));
    assert_eq!(acquire(&mut kit, 2, keyed), done(fence));
    assert_eq!(release(&mut kit, 9, fence, ReleaseScope::Acquire), done(0));
    assert_eq!(parties(&kit), (0, 0), "the retry did not count");
    kit.tick(5_000);
    assert_eq!(acquire(&mut kit, 1, keyed), refused(Code::KeyUsed));
}

#[test]
fn a_plain_wait_ends_with_its_call_its_gateway_or_its_owner() {
    let (mut kit, wait) = (kit(), |key| Ask { wait_ms: 50_000, ..by(4, key) });
    token(acquire(&mut kit, 2, by(3, 1)));
    assert_eq!(acquire(&mut kit, 1, wait(2)), Applied::Waiting);
    let waits = kit.sequences[&1];
    send(&mut kit, 1, CallCancel { call: Call::NONE, waits });
    assert_eq!(
        (parties(&kit), outcomes(&mut kit)),
        ((1, 0), [(1, refused(Code::SequenceStale))].into())
    );
    for (gateway, closed, code) in [(1, 1, Code::SessionUnknown), (2, 4, Code::OwnerUnknown)] {
        assert_eq!(acquire(&mut kit, gateway, wait(3)), Applied::Waiting);
        restart(&mut kit);
        kit.close(closed);
        assert_eq!(
            (parties(&kit), outcomes(&mut kit)),
            ((1, 0), [(gateway, refused(code))].into())
        );
    }
}

#[test]
fn a_retry_takes_its_wait_over_and_a_lease_outlasts_it() {
    let (mut kit, first) = (kit(), Ask { wait_ms: 50_000, ..lease(9) });
    let fence = token(acquire(&mut kit, 2, by(3, 1)));
    assert_eq!(acquire(&mut kit, 1, first), Applied::Waiting);
    assert_eq!(acquire(&mut kit, 1, Ask { wait_ms: 60_000, ..by(4, 2) }), Applied::Waiting);
    kit.tick(20_000);
    assert_eq!(acquire(&mut kit, 2, first), Applied::Waiting);
    assert_eq!(outcomes(&mut kit), [(1, refused(Code::LockTimeout))]);
    kit.tick(20_000);
    release(&mut kit, 3, fence, ReleaseScope::Acquire);
    assert!(matches!(outcomes(&mut kit)[..], [(2, Applied::Done(Outcome::Done { .. }))]));
    kit.tick(4_900);
    assert_eq!(parties(&kit), (1, 1), "its TTL counts from the grant");
    kit.tick(200);
    assert_eq!(parties(&kit), (1, 0));
}

#[test]
fn a_polled_wait_keeps_its_place_and_an_unpolled_one_expires() {
    let (mut kit, poll) = (kit(), |key| Ask { wait_ms: 1_000, keep_ms: 5_000, ..by(4, key) });
    let fence = token(acquire(&mut kit, 2, by(3, 1)));
    for key in [2, 3, 4] {
        assert_eq!(acquire(&mut kit, 1, poll(key)), Applied::Waiting);
    }
    kit.close(1);
    restart(&mut kit);
    for _ in 0..3 {
        kit.tick(3_000);
        assert_eq!(
            [4, 3].map(|key| acquire(&mut kit, 2, poll(key))),
            [Applied::Waiting, Applied::Waiting]
        );
    }
    kit.tick(1_000);
    assert_eq!(parties(&kit), (1, 2));
    release(&mut kit, 3, fence, ReleaseScope::Acquire);
    assert_eq!(acquire(&mut kit, 2, poll(4)), Applied::Waiting);
    token(acquire(&mut kit, 2, poll(3)));
}

#[test]
fn a_transaction_counts_each_key_once_also_after_a_wait() {
    let (mut kit, within) = (kit(), |key| Ask { wait_ms: 1_000, begun_ms: 7, ..by(4, key) });
    let before = token(acquire(&mut kit, 2, by(3, 1)));
    assert_eq!(acquire(&mut kit, 1, within(2)), Applied::Waiting);
    release(&mut kit, 3, before, ReleaseScope::Acquire);
    let fence = token(outcomes(&mut kit).remove(0).1);
    restart(&mut kit);
    for key in [2, 3, 3] {
        assert_eq!(acquire(&mut kit, 2, within(key)), done(fence));
    }
    for holders in [1, 0] {
        release(&mut kit, 4, fence, ReleaseScope::Acquire);
        assert_eq!(parties(&kit).0, holders);
    }
    assert_eq!(acquire(&mut kit, 2, within(2)), refused(Code::KeyUsed));
}

#[test]
fn a_retried_upgrade_gets_its_new_fence_and_the_listing_shows_it() {
    let (mut kit, shared) = (kit(), |owner| Ask { mode: LockMode::Shared, ..by(owner, owner) });
    let [other, fence] = [3, 4].map(|owner| token(acquire(&mut kit, 1, shared(owner))));
    let (call, owner, mode) = (Call::NONE, id(4).0, LockMode::Exclusive);
    let upgrade =
        LockConvertAs { call, owner, key: [5; 16], fence, wait_ms: 1_000, mode, name: LOCK };
    assert_eq!(send(&mut kit, 1, upgrade), Applied::Waiting);
    release(&mut kit, 3, other, ReleaseScope::Grant);
    let upgraded = token(outcomes(&mut kit).remove(0).1);
    assert_eq!((send(&mut kit, 2, upgrade), upgraded > fence), (done(upgraded), true));
    let (kind, ask) =
        body(LockListOwned::KIND, |out| LockListOwned { owner, cursor: 0 }.encode(out));
    let View::Answer { body, .. } = kit.machine.ask(kind, &ask) else { panic!("it is listed") };
    let rows = wire::locks::read_rows(LockRows::decode(&body).unwrap().rows).unwrap();
    assert_eq!(
        rows.iter().map(|it| (it.name, it.party.number)).collect::<Vec<_>>(),
        [(LOCK, upgraded)]
    );
}

#[test]
fn a_delivery_outlasts_its_gateway_and_takes_its_lease_along() {
    let (mut kit, call, name) = (kit(), Call::NONE, b"q");
    kit.push(2, "q", 0, b"job");
    let (side, fill) = (SubQueue::Live, Fill::Spread);
    #[rustfmt::skip]
    let inner = QueueReceive { call, wait_ms: 0, visibility_ms: 3_600_000, most: 1, side, fill, ahead: 0, overflow: 0, name };
    let request = &body(QueueReceive::KIND, |out| inner.encode(out)).1;
    let received =
        send(&mut kit, 1, QueueReceiveAs { call, owner: id(9).0, leases: 1, name, request });
    assert!(matches!(received, Applied::Done(Outcome::Deliveries(_))));
    kit.tick(3_599_000);
    assert!(kit.machine.sessions() == 0 && kit.machine.session_ttl(id(9)).is_some());
    kit.tick(1_000);
    assert_eq!(kit.machine.session_ttl(id(9)), None);
}

#[test]
fn a_key_is_remembered_for_its_whole_time_and_a_full_table_refuses_new_ones() {
    let (mut kit, key) = (kit(), |n: u64| (u128::from(n) + 1).to_le_bytes());
    kit.verify = super::kit::Verify::Never;
    for n in 0..3_000 {
        kit.answered_below = kit.sequences.get(&1).copied().unwrap_or(0);
        assert_eq!(increment(&mut kit, 1, key(n)), done(n + 1));
    }
    kit.answered_below = 0;
    kit.machine.registry.pretend_records(IDEMPOTENCY_RECORDS_MAX);
    assert_eq!(increment(&mut kit, 2, key(5_000)), refused(Code::StateFull));
    assert_eq!(increment(&mut kit, 2, key(7)), done(8));
    kit.machine.registry.pretend_records(3_000);
    kit.tick(IDEMPOTENCY_MS);
    restart(&mut kit);
    kit.open(5);
    assert_eq!([0, 2_999].map(|n| increment(&mut kit, 5, key(n))), [done(1), done(3_000)]);
    kit.tick(10_000);
    assert_eq!(kit.machine.registry.record_batches(), 0);
}

#[test]
fn a_keyed_write_is_applied_once_across_the_change_of_level() {
    let mut kit = Kit::open_at(Level(14), 1);
    assert_eq!(increment(&mut kit, 1, id(7).0), refused(Code::UnknownKind));
    kit.open(7);
    assert_eq!(
        send(&mut kit, 7, CacheIncrement { call: Call::NONE, by: 1, ttl_ms: 0, key: b"n" }),
        done(1)
    );
    kit.raise(Level::GATEWAYS);
    assert_eq!(increment(&mut kit, 1, id(7).0), done(1));
    kit.close(7);
    assert_eq!(increment(&mut kit, 1, id(7).0), refused(Code::KeyUsed));
    assert_eq!(increment(&mut kit, 1, id(8).0), done(2));
    assert_eq!(kit.open(8), refused(Code::SessionUnknown), "a gateway that lags cannot repeat it");
}

#[test]
fn a_running_snapshot_shows_its_own_moment_and_a_restore_ends_every_lease() {
    let mut kit = kit();
    let fence = token(acquire(&mut kit, 2, lease(9)));
    let waits = Ask { wait_ms: 9_000, keep_ms: 1_000, is_callers_key: 1, ..lease(10) };
    acquire(&mut kit, 1, waits);
    increment(&mut kit, 1, [1; 16]);
    let (before, mut bytes) = (kit.snapshot(), Vec::new());
    kit.machine.snapshot_begin(&mut bytes);
    acquire(&mut kit, 2, waits);
    release(&mut kit, 9, fence, ReleaseScope::Owner);
    increment(&mut kit, 1, [2; 16]);
    while kit.machine.snapshot_slice(Slice::WHOLE, &mut bytes) == SliceProgress::More {}
    assert_eq!(kit.sorted(&bytes), before);
    let restored =
        Machine::from_backup(CONFIG, CONFIG, Times { taken_us: 1, now_us: 2 }, &bytes).unwrap();
    restored.verify();
    assert_eq!(restored.registry.session_rows(), 4);
}

/// Three acquires that keep their place in the waitlist between polls. Their owners are a session,
/// a multi-lock transaction and a lease.
fn tickets() -> [Ask; 3] {
    let ticket = Ask { wait_ms: 1_000, keep_ms: 5_000, ..by(4, 2) };
    [ticket, Ask { begun_ms: 7, ..ticket }, Ask { owner: 9, ttl_ms: 600_000, ..ticket }]
}

/// Sets up a state in which a polling acquire was granted the lock just after its last poll timed
/// out.
fn granted_between_polls(level: Level, ticket: Ask) -> Kit {
    let mut kit = kit_at(level);
    let fence = token(acquire(&mut kit, 2, by(3, 1)));
    assert_eq!(acquire(&mut kit, 1, ticket), Applied::Waiting);
    kit.tick(1_000);
    assert_eq!(refusal_code(outcomes(&mut kit).remove(0).1), Code::LockTimeout);
    assert_eq!(release(&mut kit, 3, fence, ReleaseScope::Grant), done(0));
    restart(&mut kit);
    assert_eq!(parties(&kit), (1, 0));
    kit
}

#[test]
fn an_unclaimed_grant_lapses_with_its_ticket_and_leaves_no_minimum_hold() {
    for ticket in tickets() {
        let ticket = Ask { hold_min_ms: 60_000, ..ticket };
        let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
        assert_eq!(acquire(&mut kit, 2, Ask { wait_ms: 50_000, ..by(3, 3) }), Applied::Waiting);
        kit.tick(4_999);
        assert_eq!(parties(&kit), (1, 1));
        kit.tick(1);
        token(outcomes(&mut kit).remove(0).1);
        assert_eq!(acquire(&mut kit, 1, ticket), Applied::Waiting, "a late poll queues again");
    }
}

#[test]
fn a_claimed_grant_stays_and_counts_as_one_acquire() {
    for ticket in tickets() {
        let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
        kit.tick(4_999);
        let fence = token(acquire(&mut kit, 2, ticket));
        restart(&mut kit);
        kit.tick(60_000);
        assert_eq!(acquire(&mut kit, 1, ticket), done(fence));
        assert_eq!(release(&mut kit, ticket.owner, fence, ReleaseScope::Acquire), done(0));
        assert_eq!(parties(&kit), (0, 0));
    }
}

#[test]
fn a_lease_and_a_minimum_hold_count_from_the_claim() {
    let ticket = Ask { lease_ms: 1_000, hold_min_ms: 2_000, ..tickets()[0] };
    let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
    kit.tick(3_000);
    assert_eq!(parties(&kit), (1, 0));
    token(acquire(&mut kit, 2, ticket));
    kit.tick(1_000);
    assert_eq!(parties(&kit), (0, 0));
    assert_eq!(refusal_code(acquire(&mut kit, 2, by(3, 3))), Code::LockHeld);
    kit.tick(1_000);
    token(acquire(&mut kit, 2, by(3, 3)));
}

#[test]
fn a_provisional_grant_outlasts_a_ttl_that_is_shorter_than_its_ticket() {
    let ticket = Ask { ttl_ms: 1_000, ..tickets()[2] };
    let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
    kit.tick(4_999);
    token(acquire(&mut kit, 2, ticket));
    kit.tick(1_250);
    assert_eq!(parties(&kit), (0, 0), "the TTL counts from the claim");
}

#[test]
fn a_provisional_fence_cannot_be_used() {
    let ticket = tickets()[0];
    let fence =
        token(acquire(&mut granted_between_polls(Level::PROVISIONAL_GRANTS, ticket), 2, ticket));
    let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
    assert!(!kit.machine.locks.is_held_under(&kit.machine.registry, LOCK, fence));
    assert_eq!(refusal_code(release(&mut kit, 4, fence, ReleaseScope::Grant)), Code::StaleFence);
    assert_eq!(acquire(&mut kit, 2, ticket), done(fence));
}

#[test]
fn of_a_transactions_tickets_only_the_polled_ones_count() {
    let (mut kit, first) = (kit(), tickets()[1]);
    let second = Ask { key: 3, keep_ms: 9_000, ..first };
    let before = token(acquire(&mut kit, 2, by(3, 1)));
    for ticket in [first, second] {
        assert_eq!(acquire(&mut kit, 1, ticket), Applied::Waiting);
    }
    kit.tick(1_000);
    release(&mut kit, 3, before, ReleaseScope::Grant);
    kit.tick(8_000);
    assert_eq!(parties(&kit), (1, 0), "the grant waits for the later ticket");
    let fence = token(acquire(&mut kit, 2, second));
    release(&mut kit, 4, fence, ReleaseScope::Acquire);
    assert_eq!(parties(&kit), (0, 0));
}

#[test]
fn a_grant_from_below_level_19_needs_no_claim() {
    let mut kit = granted_between_polls(Level::REDIS, tickets()[0]);
    kit.raise(Level::PROVISIONAL_GRANTS);
    kit.tick(60_000);
    assert_eq!(parties(&kit), (1, 0));
}

#[test]
fn a_sessions_keyed_acquire_is_not_granted_again_from_level_19_on() {
    for (level, holders) in [(Level::REDIS, 1), (Level::PROVISIONAL_GRANTS, 0)] {
        let (mut kit, waits) = (kit_at(level), Ask { wait_ms: 1_000, ..by(4, 2) });
        let first = token(acquire(&mut kit, 2, by(3, 1)));
        assert_eq!(acquire(&mut kit, 2, waits), Applied::Waiting);
        release(&mut kit, 3, first, ReleaseScope::Grant);
        let second = token(outcomes(&mut kit).remove(0).1);
        release(&mut kit, 4, second, ReleaseScope::Grant);
        restart(&mut kit);
        for late in [by(3, 1), waits] {
            assert_eq!(acquire(&mut kit, 1, late) == refused(Code::KeyUsed), holders == 0);
        }
        assert_eq!(parties(&kit).0, holders);
    }
}

#[test]
fn a_sessions_retry_extends_its_lease_but_does_not_revive_it() {
    let (mut kit, leased) = (kit(), Ask { lease_ms: 1_000, ..by(3, 1) });
    let fence = token(acquire(&mut kit, 1, leased));
    for _ in 0..2 {
        kit.tick(900);
        assert_eq!(acquire(&mut kit, 2, leased), done(fence));
    }
    kit.pass(1_000);
    assert_eq!(acquire(&mut kit, 2, leased), refused(Code::KeyUsed));
}

#[test]
fn a_cancelled_wait_leaves_the_wait_queue_and_does_not_return() {
    for ticket in tickets() {
        let mut kit = kit();
        token(acquire(&mut kit, 2, by(3, 1)));
        assert_eq!(acquire(&mut kit, 1, ticket), Applied::Waiting);
        assert_eq!(cancel(&mut kit, ticket), done(0));
        assert_eq!(outcomes(&mut kit), [(1, refused(Code::KeyUsed))]);
        restart(&mut kit);
        assert_eq!(cancel(&mut kit, ticket), done(0));
        assert_eq!(acquire(&mut kit, 1, ticket), refused(Code::KeyUsed));
        assert_eq!(parties(&kit), (1, 0));
    }
}

#[test]
fn cancelling_ends_a_provisional_grant_but_only_reports_a_claimed_one() {
    for ticket in tickets() {
        let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
        assert_eq!((cancel(&mut kit, ticket), parties(&kit)), (done(0), (0, 0)));
        let mut kit = granted_between_polls(Level::PROVISIONAL_GRANTS, ticket);
        let fence = token(acquire(&mut kit, 1, ticket));
        assert_eq!((cancel(&mut kit, ticket), parties(&kit)), (done(fence), (1, 0)));
        assert_eq!(cancel(&mut kit_at(Level::REDIS), ticket), refused(Code::UnknownKind));
    }
}
