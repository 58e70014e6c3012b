//! Tests how the client handles refused credentials and calls that it has no permission for.

use super::*;
use crate::limits::{CREDENTIAL_GRACE, REST_MAX};

impl World {
    /// Advances the clock by `time`, and refuses every connection attempt with `CredentialRevoked`.
    /// Returns the number of attempts, and all events other than `Event::Connect`.
    fn refuse_hellos(&mut self, time: Duration) -> (u32, Vec<Event>) {
        let (until, mut hellos, mut others) = (self.now + time, 0, Vec::new());
        while self.now < until {
            while let Some(event) = self.core.next_event() {
                let Event::Connect { link, .. } = event else {
                    others.push(event);
                    continue;
                };
                let (code, text) = (Code::CredentialRevoked.number(), b"words"[..].into());
                let said = ConnectionError::Said(NodeError { code, text, detail: None });
                self.core.on_closed(self.now, link, said);
                hellos += 1;
            }
            self.pass(ms(1));
        }
        (hellos, others)
    }

    /// Ends the only connection with an error frame.
    fn revoke(&mut self) {
        let link = LinkId(self.core.links.iter().next().unwrap().0);
        let frame = Frame { link, header: Header::new(Error::KIND, 0), body: Vec::new() };
        self.refuse(&frame, Code::CredentialRevoked, 0);
    }

    fn only_outcome(&mut self) -> String {
        let mut finished = self.finished();
        assert_eq!(finished.len(), 1, "{finished:?}");
        finished.remove(0).1
    }

    /// Accepts connections until the core sends a frame of this kind, and returns that frame.
    fn accept_until(&mut self, kind: Kind) -> Frame {
        for _ in 0..2_000 {
            while self.core.out.events.iter().any(|it| matches!(it, Event::Connect { .. })) {
                self.connect();
            }
            if let Some(frame) = self.sent().into_iter().find(|it| it.header.kind == kind) {
                return frame;
            }
            self.pass(ms(1));
        }
        panic!("{kind:?} is not sent");
    }
}

fn opened() -> World {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world
}

#[test]
fn connecting_fails_when_the_grace_ends_or_at_an_earlier_deadline() {
    for (within, expected) in [(ms(60_000), CREDENTIAL_GRACE), (ms(300), ms(300))] {
        let (now, addresses) = (Moment(1_000_000), ["one:1", "two:1"].map(Arc::from).into());
        let core = Core::new(now, Settings { addresses, ready_within: within, ..settings(1) });
        let mut world = World { core, now, all: Vec::new() };
        assert!(world.refuse_hellos(expected - ms(10)).1.is_empty());
        let events = world.refuse_hellos(ms(50)).1;
        let [Event::Unreached { tried }] = &events[..] else { panic!("{events:?}") };
        assert_eq!(crate::Error::unreached(tried).code(), Some(Code::CredentialRevoked));
    }
}

#[test]
fn a_brief_refusal_fails_no_call() {
    let mut world = opened();
    world.revoke();
    world.put(ONE, 0);
    world.refuse_hellos(ms(1_000));
    let put = world.accept_until(CachePut::KIND);
    assert!(world.finished().is_empty() && world.done(&put, 1).unwrap().contains("Done"));
}

#[test]
fn a_lasting_refusal_fails_calls_and_the_session_outlives_it() {
    let mut world = opened();
    let session = world.core.session_id(ONE);
    world.revoke();
    for within in [CREDENTIAL_GRACE, REST_MAX] {
        world.put(ONE, 0);
        let (hellos, _) = world.refuse_hellos(within + ms(20));
        assert!(hellos < 30, "it backs off: {hellos}");
        assert!(world.only_outcome().contains("Refused { code: CredentialRevoked"));
    }
    world.put(ONE, 0);
    let put = world.accept_until(CachePut::KIND);
    assert_eq!(CachePut::decode(&put.body).unwrap().call.session, session);
}

#[test]
fn a_deadline_within_the_grace_reports_the_refusal() {
    let mut world = opened();
    world.revoke();
    let ask = CallRequest::new(acquire(0), Recipient::Caller(Slots::default().open()));
    let (shard, limit, caller) = (Some(0), ms(200), Caller::Waits);
    world
        .core
        .submit(world.now, Submission { ask, session: ONE, shard, limit, bound: None, caller });
    world.refuse_hellos(ms(210));
    assert!(world.only_outcome().contains("Refused { code: CredentialRevoked"));
}

#[test]
fn a_call_in_flight_at_a_revocation_has_an_unknown_outcome() {
    let mut world = opened();
    world.put(ONE, 0);
    world.only(CachePut::KIND);
    world.revoke();
    world.refuse_hellos(CREDENTIAL_GRACE + ms(20));
    assert!(world.only_outcome().contains("Unknown"));
}

#[test]
fn a_release_is_still_sent_after_its_caller_was_told() {
    let mut world = opened();
    world.revoke();
    world.ask(ONE, 0, Op::new(LockRelease { call: Call::NONE, fence: 7, name: b"l" }));
    world.refuse_hellos(CREDENTIAL_GRACE + ms(20));
    assert!(world.only_outcome().contains("GoesOn"));
    assert_eq!(LockRelease::decode(&world.accept_until(LockRelease::KIND).body).unwrap().fence, 7);
}

#[test]
fn not_allowed_is_final_for_a_first_attempt_and_unknown_for_a_retry() {
    let mut world = opened();
    world.put(ONE, 0);
    let first = world.only(CachePut::KIND);
    assert!(world.refuse(&first, Code::NotAllowed, 0).unwrap().contains("code: NotAllowed"));

    world.put(ONE, 0);
    let lost = world.only(CachePut::KIND);
    world.core.on_closed(world.now, lost.link, ConnectionError::io("cut"));
    let again = world.accept_until(CachePut::KIND);
    assert_eq!(world.refuse(&again, Code::NotAllowed, 0), None);
    assert!(world.only_outcome().contains("Unknown"));
}

#[test]
fn a_session_that_may_not_be_opened_is_not_tried_again() {
    let mut world = World::new(1);
    world.put(ONE, 0);
    let sent = world.sent();
    world.refuse(&sent[0], Code::NotAllowed, 0);
    assert!(world.refuse(&sent[1], Code::SessionUnknown, 0).unwrap().contains("code: NotAllowed"));
    world.pass(ms(2_000));
    assert_eq!(world.kinds(), []);
}
