//! Tests of the requests that renew a near cache's leases.

use super::*;

#[test]
fn a_write_back_passes_lock_waits_that_take_all_credit_of_their_connection() {
    let mut world = World::new(2);
    world.open(ONE, 0);
    (0..WINDOW_WAITS_MAX).for_each(|_| _ = world.ask(ONE, 0, acquire_in_wait_window(600_000)));
    assert!(world.sent().len() < WINDOW_WAITS_MAX as usize, "some of them wait for credit");
    let (call, back) = (Call::NONE, WriteBackAction::Written);
    let written = CacheWriteBack { call, version: 1, back, key: b"k", value: &[0; 100_000] };
    world.ask(SessionKey(1), 0, Op::new(written));
    assert_eq!(world.kinds().last(), Some(&CacheWriteBack::KIND));
    let follow = CacheFollow { agent: [1; 16], epoch: 1, dropped: 0, wait_ms: 0 };
    world.ask(ONE, 0, Op::new(follow));
    assert_eq!(world.kinds(), [CacheFollow::KIND]);
}

#[test]
fn a_poll_finds_a_new_leader_without_a_long_backoff() {
    let mut world = World::new(1);
    let follow = CacheFollow { agent: [1; 16], epoch: 1, dropped: 0, wait_ms: 0 };
    world.ask(ONE, 0, Op::new(follow));
    for attempt in 0..20 {
        let poll = world.sent().into_iter().find(|it| it.header.kind == CacheFollow::KIND);
        let poll = poll.unwrap_or_else(|| panic!("attempt {attempt} was not sent"));
        world.refuse(&poll, Code::Unavailable, 0);
        world.pass(ms(10));
    }
}
