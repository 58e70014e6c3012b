//! Tests of the upper bounds on the core's delays.

use super::*;

#[test]
fn the_time_for_which_a_call_is_refused_as_busy_counts_towards_its_wait() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let begun = world.now;
    world.ask(ONE, 0, acquire(1_000));

    let mut attempt = world.only(LockAcquire::KIND);
    while world.now < begun + ms(1_500) {
        world.refuse(&attempt, Code::Busy, 0);
        attempt = loop {
            world.pass(world.core.wake_at().since(world.now));
            let mut sent = world.sent().into_iter();
            if let Some(frame) = sent.find(|it| it.header.kind == LockAcquire::KIND) {
                break frame;
            }
        };

        let wait = ms(LockAcquire::decode(&attempt.body).unwrap().wait_ms.into());
        let left = ms(1_000).saturating_sub(world.now.since(begun));
        assert!(!wait.is_zero() && (left..left + ms(20)).contains(&wait), "{wait:?} of {left:?}");
    }
}

#[test]
fn a_session_without_replies_ends_5_percent_before_its_ttl() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let session = world.core.session_id(ONE);

    world.pass(ms(9_499));
    assert_eq!(world.core.session_id(ONE), session);
    world.pass(ms(1));
    assert_ne!(world.core.session_id(ONE), session);
}

#[test]
fn a_call_without_a_reply_ends_at_its_deadline() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let call = world.ask(ONE, 0, Op::new(CacheGet { key: b"k" }));

    world.pass(ms(4_999));
    assert_eq!(world.finished(), []);
    world.pass(ms(1));
    let finished = world.finished();
    assert!(finished[0].0 == call && finished[0].1.contains("Deadline"), "{finished:?}");
}

#[test]
fn a_call_without_a_leader_asks_for_one_at_least_every_900_ms() {
    let mut world = World::new(1);
    world.ask(ONE, 0, Op::new(CacheGet { key: b"k" }));
    let mut asked_at = world.now;
    for _ in 0..490 {
        while let Some(event) = world.core.next_event() {
            if let Event::Connect { link, engine, .. } = event {
                world.accept(link, engine);
            }
        }
        for frame in world.sent() {
            if frame.header.kind == Topology::KIND {
                asked_at = world.now;
                world.hear(frame.link, TopologyReply::KIND, frame.header.request, &topology(0));
            } else {
                world.refuse(&frame, Code::NotLeader, 0);
            }
        }
        world.pass(ms(10));
        assert!(world.now.since(asked_at) < ms(900), "{:?}", world.now);
    }
}
