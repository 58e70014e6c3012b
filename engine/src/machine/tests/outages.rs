//! Tests that outage time counts towards TTLs and delays, and not towards leases or sessions.

use super::kit::*;
use crate::entry::kind;
use crate::machine::{Machine, View};
use crate::time::Duration;
use wire::Code;
use wire::bytes::u64_bytes;
use wire::message::LockMode;

/// Creates a state machine at the newest feature level, with two sessions and its clock at ten
/// seconds.
fn kit() -> Kit {
    let mut kit = Kit::new();
    kit.tick(10_000);
    kit.open_for(1, 60_000);
    kit.open_for(2, 60_000);
    kit
}

/// Records an outage that advances the expiry clock to at least `ms`.
fn outage_until(kit: &mut Kit, ms: u64) {
    kit.apply(kind::OUTAGE, &u64_bytes(at(ms).0));
}

#[test]
fn a_ttl_counts_an_outage_and_a_later_one_lasts_its_whole_time() {
    let mut kit = kit();
    token(kit.put_if(1, "short", b"v", 10_000, (0, 0)));
    token(kit.put_if(1, "long", b"v", 40_000, (0, 0)));
    token(kit.put(1, "for-ever", b"v"));
    outage_until(&mut kit, 40_000);
    assert_eq!(kit.machine.status().cache_entries, 2);
    assert_eq!(kit.machine.show_entry(b"long", kit.now).left_ms, 10_000);
    assert_eq!(kit.machine.entry_deadline(b"long"), Some(at(20_000)));
    token(kit.put_if(1, "later", b"v", 5_000, (0, 0)));
    assert_eq!(kit.machine.next_deadline(), Some(at(15_000)));
    assert!(matches!(kit.machine.get(b"later", at(14_999)), View::Entry { .. }));
    assert_eq!(kit.machine.get(b"later", at(15_000)), View::Due);
    kit.tick(10_000);
    assert_eq!(kit.machine.status().cache_entries, 1);
}

#[test]
fn a_delay_counts_an_outage_and_a_session_a_lease_and_a_visibility_timeout_do_not() {
    let mut kit = kit();
    token(kit.acquire(1, "lock", LockMode::Exclusive, 0, 5_000));
    token(kit.push(1, "jobs", 0, b"in flight"));
    let delayed = token(kit.push(1, "jobs", 0, b"delayed"));
    let in_flight = delivered(kit.pop(1, "jobs", 0, 5_000));
    let second = delivered(kit.pop(1, "jobs", 0, 5_000));
    kit.nack(1, "jobs", second, 20_000);
    outage_until(&mut kit, 1_000_000);
    assert_eq!(delivered(kit.pop(2, "jobs", 0, 5_000)), (delayed, 2));
    assert_eq!(kit.pop(2, "jobs", 0, 5_000), refused(Code::QueueEmpty));
    assert_eq!((kit.machine.sessions(), kit.machine.status().locks), (2, 1));
    assert_eq!(kit.ack(1, "jobs", in_flight), done(0));
}

#[test]
fn an_outage_that_is_reported_twice_counts_once_and_survives_a_snapshot() {
    let mut kit = kit();
    token(kit.put_if(1, "k", b"v", 40_000, (0, 0)));
    for ms in [40_000, 40_000, 20_000] {
        outage_until(&mut kit, ms);
    }
    let restored = Machine::restore(kit.machine.config, &kit.snapshot()).unwrap();
    assert_eq!(restored.downtime(), Duration::from_secs(30));
    assert_eq!(restored.next_deadline(), Some(at(20_000)));
}

#[test]
fn a_pause_extends_sessions_and_deliveries_and_neither_a_lock_s_lease_nor_a_ttl() {
    let mut kit = kit();
    token(kit.acquire(1, "lock", LockMode::Exclusive, 0, 5_000));
    token(kit.put_if(1, "key", b"v", 5_000, (0, 0)));
    token(kit.push(1, "jobs", 0, b"in flight"));
    delivered(kit.pop(1, "jobs", 0, 5_000));

    kit.now = at(110_000);
    kit.apply(kind::NOOP, [u64_bytes(0), u64_bytes(at(100_000).0)].as_flattened());

    let status = kit.machine.status();
    assert_eq!((status.sessions, status.messages_in_flight), (2, 1));
    assert_eq!((status.locks, status.cache_entries), (0, 0));
    assert_eq!(kit.machine.next_deadline(), Some(at(115_000)));
}
