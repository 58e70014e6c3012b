//! Tests of the core, with scripted frames and time.

mod denials;
mod liveness;
mod proxied;
mod near;
mod subscriptions;
mod replicas;
mod seeds;
mod splits;
mod time;

use super::*;
use crate::limits::SLOTS_RESERVED;
use crate::runtime::call::{CallRequest, Op, Recipient, Slots};
use wire::limits::{FRAME_BYTES_MAX, WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use wire::message::*;
use wire::topology::{Node, Placement, write_node, write_placement};
use wire::{Call, Code, Header, Kind};

const ONE: SessionKey = SessionKey(0);
const SHARDS: u32 = 2;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A client core in a scripted cluster. Nodes 1 and 2 replicate two shards, and node 1 leads both
/// shards.
struct World {
    core: Core<CallRequest>,
    now: Moment,
    /// The bytes of all frames that the core has sent.
    all: Vec<u8>,
}

/// A frame that the core sent.
#[derive(Clone, PartialEq, Debug)]
struct Frame {
    link: LinkId,
    header: Header,
    body: Vec<u8>,
}

impl Frame {
    /// Returns a put's `sequence` and `answered_below`.
    fn put(&self) -> (u64, u64) {
        let put = CachePut::decode(&self.body).unwrap();
        (put.call.sequence, put.call.answered_below)
    }
}

fn settings(sessions: u32) -> Settings {
    Settings {
        addresses: vec![Arc::from("one:1")],
        map: None,
        session_ttl: Duration::from_secs(10),
        ready_within: Duration::from_secs(3),
        lanes: 1,
        sessions,
        resume: None,
        seed: *b"a seed of chance",
    }
}

fn topology(leader: u32) -> Vec<u8> {
    let (mut nodes, mut placement, mut body) = (Vec::new(), Vec::new(), Vec::new());
    for (id, address) in [(1, "one:1"), (2, "two:1")] {
        write_node(&Node { id, engines: 1, address: address.into() }, &mut nodes);
    }
    for shard in 0..SHARDS {
        write_placement(&Placement { shard, leader, replicas: vec![1, 2] }, &mut placement);
    }
    let (nodes, placement) = (&nodes, &placement);
    TopologyReply { epoch: 1, cluster: [7; 16], shards: SHARDS, nodes, placement }
        .encode(&mut body);
    body
}

impl World {
    /// Creates a core that has received the topology.
    fn new(sessions: u32) -> World {
        let now = Moment(1_000_000);
        let core = Core::new(now, settings(sessions));
        let mut world = World { core, now, all: Vec::new() };
        let link = world.connect();
        let asked = world.sent();
        assert_eq!(asked.len(), 1);
        world.hear(link, TopologyReply::KIND, asked[0].header.request, &topology(1));
        assert!(matches!(world.core.next_event(), Some(Event::Ready)));
        world
    }

    /// Makes the connection that the core asks for.
    fn connect(&mut self) -> LinkId {
        loop {
            let event = self.core.next_event().expect("a connection is asked for");
            let Event::Connect { link, engine, .. } = event else { continue };
            self.accept(link, engine);
            return link;
        }
    }

    fn accept(&mut self, link: LinkId, engine: u32) {
        let welcome = Welcome {
            cluster: [7; 16],
            node: 1,
            engine,
            engines: 1,
            shards: SHARDS,
            epoch: 1,
            credit_frames: 512,
            credit_bytes: 1 << 20,
            version: 1,
        };
        self.core.on_connected(self.now, link, &welcome);
        self.answer_layout_follow(link);
    }

    /// Answers the first frame of a new connection, in which the core asks for the shard layout.
    fn answer_layout_follow(&mut self, link: LinkId) {
        let Some(bytes) = self.core.bytes_of(link) else { return };
        let first = wire::split(bytes, FRAME_BYTES_MAX).unwrap().expect("a frame was sent");
        let (header, used) = (first.header, first.used);
        assert_eq!(header.kind, LayoutFollow::KIND);
        bytes.drain(..used);
        let mut body = Vec::new();
        ShardLayout { birth: SHARDS, base: SHARDS, split: 0 }.encode(&mut body);
        self.hear(link, ShardLayout::KIND, header.request, &body);
    }

    /// Returns the frames sent since the last call.
    fn sent(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(link) = self.core.next_to_send() {
            let bytes = std::mem::take(self.core.bytes_of(link).unwrap());
            let mut rest = &bytes[..];
            while let Some(frame) = wire::split(rest, FRAME_BYTES_MAX).unwrap() {
                rest = &rest[frame.used..];
                frames.push(Frame { link, header: frame.header, body: frame.body.to_vec() });
            }
            assert!(rest.is_empty(), "frames are whole");
            self.all.extend(bytes);
        }
        frames
    }

    fn kinds(&mut self) -> Vec<Kind> {
        self.sent().iter().map(|frame| frame.header.kind).collect()
    }

    /// Returns the frame that the core has sent since the last check. Panics unless there is
    /// exactly one, and it has this kind.
    fn only(&mut self, kind: Kind) -> Frame {
        let mut sent = self.sent();
        assert_eq!(sent.iter().map(|frame| frame.header.kind).collect::<Vec<_>>(), [kind]);
        sent.remove(0)
    }

    fn hear(&mut self, link: LinkId, kind: Kind, request: u64, body: &[u8]) -> Option<String> {
        let header = Header::new(kind, request);
        let finished = self.core.on_frame(self.now, link, &header, body);
        finished.map(|finished| format!("{:?}", finished.outcome))
    }

    /// Answers a frame with `Done`.
    fn done(&mut self, frame: &Frame, token: u64) -> Option<String> {
        let mut body = Vec::new();
        Done { token, index: 9 }.encode(&mut body);
        self.hear(frame.link, Done::KIND, frame.header.request, &body)
    }

    fn refuse(&mut self, frame: &Frame, code: Code, node: u32) -> Option<String> {
        let mut body = Vec::new();
        let (code, engine, text) = (code.number(), 0, &b"words"[..]);
        Error { code, retry_ms: 0, node, engine, text }.encode(&mut body);
        self.hear(frame.link, Error::KIND, frame.header.request, &body)
    }

    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.core.wake_at() <= until {
            self.now = self.now.max(self.core.wake_at());
            self.core.tick(self.now);
        }
        self.now = until;
        self.core.tick(self.now);
    }

    fn ask(&mut self, session: SessionKey, shard: u32, op: Op) -> CallId {
        let (limit, caller) = (Duration::from_secs(5), Caller::Waits);
        let ask = CallRequest::new(op, Recipient::Caller(Slots::default().open()));
        let order = Submission { ask, session, shard: Some(shard), limit, bound: None, caller };
        self.core.submit(self.now, order)
    }

    fn put(&mut self, session: SessionKey, shard: u32) -> CallId {
        let (call, version, ttl_ms, expect) = (Call::NONE, 0, 0, Expect::Any);
        let put = CachePut { call, version, ttl_ms, expect, key: b"k", value: b"v" };
        self.ask(session, shard, Op::new(put))
    }

    /// Opens a session in a shard by completing one put.
    fn open(&mut self, session: SessionKey, shard: u32) {
        self.put(session, shard);
        for frame in self.sent() {
            self.done(&frame, 1);
        }
        while self.core.next_event().is_some() {}
    }

    fn finished(&mut self) -> Vec<(CallId, String)> {
        let mut all = Vec::new();
        while let Some(finished) = self.core.next_finished() {
            all.push((finished.call, format!("{:?}", finished.outcome)));
        }
        all
    }
}

fn acquire(wait_ms: u32) -> Op {
    let (call, lease_ms, mode, name) = (Call::NONE, 0, LockMode::Exclusive, b"l");
    Op::new(LockAcquire { call, wait_ms, lease_ms, mode, name })
}

#[test]
fn the_opening_goes_ahead_and_an_answer_ends_its_call() {
    let mut world = World::new(1);
    let call = world.put(ONE, 0);
    let sent = world.sent();
    let kinds: Vec<Kind> = sent.iter().map(|frame| frame.header.kind).collect();
    assert_eq!(kinds, [SessionOpen::KIND, CachePut::KIND]);
    assert_eq!(sent[1].put(), (1, 1));
    assert_eq!(world.core.until(ONE, 0), Some(Moment::MAX), "it is being opened");
    assert_eq!(world.done(&sent[0], 0), None);
    let until = world.now + minus_drift(Duration::from_secs(10));
    assert_eq!(world.core.until(ONE, 0), Some(until));
    let event = world.core.next_event();
    assert!(
        matches!(event, Some(Event::Renewed { standing, .. }) if standing.until == until),
        "{event:?}"
    );
    assert!(world.core.request(call).is_some());
    let outcome = world.done(&sent[1], 5).unwrap();
    assert!(outcome.contains("token: 5"), "{outcome}");
    assert!(world.core.request(call).is_none() && world.core.calls() == 0);
    assert_eq!(world.done(&sent[1], 5), None, "it is answered once");
}

#[test]
fn a_grant_in_an_unconfirmed_session_lasts_at_most_one_ttl() {
    let mut world = World::new(1);
    let begun = world.now;
    world.ask(ONE, 0, acquire(5_000));
    let sent = world.sent();
    world.pass(ms(500));
    // Answer the acquire but not `SessionOpen`, as if that reply were lost or overtaken.
    let outcome = world.done(&sent[1], 5).unwrap();
    let until = begun + minus_drift(Duration::from_secs(10));
    assert!(outcome.contains(&format!("until: {until:?}")), "{outcome}");
}

#[test]
fn a_session_outlasts_its_lease_until_the_client_asks_for_a_lock() {
    let mut world = World::new(1);
    world.core.outlast_outages();
    world.open(ONE, 0);
    let session = world.core.session_id(ONE);

    world.now = world.now + Duration::from_secs(60);
    world.core.tick(world.now);
    assert_eq!(world.core.session_id(ONE), session);

    world.ask(ONE, 0, acquire(0));
    assert_ne!(world.core.session_id(ONE), session);
}

#[test]
fn a_session_that_was_given_up_is_closed_after_a_long_pause() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    for _ in 0..60 {
        world.now = world.now + Duration::from_secs(1);
        world.core.tick(world.now);
    }

    assert_eq!(world.core.calls_that(|call| call.request.kind() == SessionClose::KIND).len(), 1);
}

#[test]
fn a_call_keeps_its_sequence_across_connections_and_ignores_a_late_reply() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.put(ONE, 0);
    let first = world.sent().remove(0);
    world.core.on_closed(world.now, first.link, ConnectionError::io("cut"));
    world.pass(ms(300));
    world.connect();
    let again = world.sent().into_iter().find(|f| f.header.kind == CachePut::KIND).unwrap();
    assert_eq!(again.put(), first.put());
    assert_ne!(again.link, first.link);
    assert_eq!(world.done(&first, 1), None, "of a connection that is gone");
    assert!(world.done(&again, 1).is_some());
}

#[test]
fn a_reply_of_the_wrong_kind_causes_a_retry_on_a_new_connection() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.put(ONE, 0);
    let first = world.sent().remove(0);
    let mut body = Vec::new();
    Value { version: 1, value: b"v" }.encode(&mut body);
    assert_eq!(world.hear(first.link, Value::KIND, first.header.request, &body), None);
    let event = world.core.next_event();
    assert!(matches!(event, Some(Event::Close { link }) if link == first.link), "{event:?}");
    world.pass(ms(300));
    world.connect();
    let again = world.sent().into_iter().find(|f| f.header.kind == CachePut::KIND).unwrap();
    assert_eq!(again.put(), first.put());
    assert!(world.done(&again, 1).is_some());
}

#[test]
fn a_core_with_a_cluster_map_fetches_no_topology() {
    let map = World::new(1).core.map().cloned();
    let settings = Settings { map, ..settings(1) };
    let core = Core::new(Moment(1_000_000), settings);
    let mut world = World { core, now: Moment(1_000_000), all: Vec::new() };
    assert!(world.core.next_event().is_none() && world.core.wake_at() == Moment::MAX);
    world.put(ONE, 1);
    world.connect();
    assert_eq!(world.kinds(), [SessionOpen::KIND, CachePut::KIND]);
}

#[test]
fn a_redirect_is_followed_and_remembered() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.put(ONE, 0);
    let first = world.sent().remove(0);
    assert_eq!(world.refuse(&first, Code::NotLeader, 2), None);
    let two = world.connect();
    let again = world.sent().into_iter().find(|f| f.header.kind == CachePut::KIND).unwrap();
    assert_eq!((again.link, again.put()), (two, first.put()));
    world.done(&again, 1);
    world.put(ONE, 0);
    assert!(world.sent().iter().all(|frame| frame.link == two));
    world.core.set_leader(world.now, 0, 1);
    world.put(ONE, 0);
    assert!(world.sent().iter().all(|frame| frame.link == first.link), "as it is told");
}

#[test]
fn sessions_of_a_core_have_windows_and_ends_of_their_own() {
    let mut world = World::new(2);
    let other = SessionKey(1);
    for session in [ONE, other] {
        world.open(session, 0);
    }
    let room = WINDOW_REPLIES_MAX - SLOTS_RESERVED;
    for _ in 0..room + 5 {
        world.put(ONE, 0);
    }
    assert_eq!(world.sent().len() as u64, room);
    let unanswered = world.put(other, 0);
    let sent = world.sent();
    assert_eq!((sent.len(), sent[0].put()), (1, (2, 2)));

    let ids = [world.core.session_id(ONE), world.core.session_id(other)];
    let outcome = world.refuse(&sent[0], Code::SessionUnknown, 0);
    assert_eq!(outcome, None, "the end of a session comes as data");
    let finished = world.finished();
    assert_eq!(finished.len(), 1, "{finished:?}");
    assert!(finished[0].0 == unanswered && finished[0].1.contains("SessionLost"));
    let event = world.core.next_event();
    assert!(
        matches!(event, Some(Event::Ended { session, id, .. }) if (session, id) == (other, ids[1]))
    );
    assert_eq!(world.core.session_id(ONE), ids[0]);
    assert_ne!(world.core.session_id(other), ids[1]);
    assert_eq!(world.kinds(), [SessionClose::KIND], "the old one is closed where it was");
}

#[test]
fn a_cancelled_wait_frees_its_slot_and_ends_with_its_reply() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let waits = world.ask(ONE, 0, acquire(60_000));
    let acquire = world.sent().remove(0);
    world.put(ONE, 0);
    assert_eq!(world.sent()[0].put(), (3, 2), "it holds the window back");
    world.core.cancel(world.now, waits);
    world.core.cancel(world.now, waits);
    world.put(ONE, 0);
    assert_eq!(world.sent()[0].put(), (4, 3));
    assert_eq!(world.refuse(&acquire, Code::SequenceStale, 0), None);
    let finished = world.finished();
    assert!(finished[0].0 == waits && finished[0].1.contains("Unknown"), "{finished:?}");
    world.put(ONE, 0);
    assert_eq!(world.sent()[0].put(), (5, 3));
}

/// Returns an acquire that counts against the session's separate window for waiting calls.
fn acquire_in_wait_window(wait_ms: u32) -> Op {
    Op::new(LockAcquireFor {
        call: Call::NONE,
        transaction: 1,
        begun_ms: 0,
        wait_ms,
        lease_ms: 0,
        hold_min_ms: 0,
        ahead_max: u32::MAX,
        permits: 0,
        weight: 0,
        mode: LockMode::Exclusive,
        name: b"l",
        note: b"",
    })
}

#[test]
fn a_thousand_waits_for_locks_hold_no_other_call_back() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    for _ in 0..1_000 {
        world.ask(ONE, 0, acquire_in_wait_window(60_000));
    }
    assert_eq!(world.sent().len(), 1_000, "a connection's credit of 512 is not theirs");
    for number in 2..600 {
        world.put(ONE, 0);
        let put = world.only(CachePut::KIND);
        assert_eq!(put.put(), (number, number));
        assert!(world.done(&put, 1).is_some());
    }
}

#[test]
fn a_wait_that_nobody_wants_any_more_is_cancelled_at_once() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let waits = world.ask(ONE, 0, acquire_in_wait_window(60_000));
    let acquire = world.only(LockAcquireFor::KIND);
    world.core.abandon(world.now, waits);
    let cancel = world.only(CallCancel::KIND);
    assert_eq!(CallCancel::decode(&cancel.body).unwrap().waits, Call::WAIT_WINDOW_START + 1);
    // Answer as if the lock had been granted just before the cancellation arrived. The core must
    // release it.
    assert_eq!(world.done(&acquire, 7), None);
    assert_eq!(LockRelease::decode(&world.only(LockRelease::KIND).body).unwrap().fence, 7);
}

#[test]
fn an_acquire_that_nobody_wants_any_more_is_not_asked_again() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let waits = world.ask(ONE, 0, acquire_in_wait_window(60_000));
    let acquire = world.only(LockAcquireFor::KIND);
    world.core.abandon(world.now, waits);
    world.only(CallCancel::KIND);
    // Refuse the abandoned acquire with `Busy`, which normally causes a retry. The core must not
    // retry it: an acquire with a minimum hold time would block the lock, although no caller wants
    // it.
    assert_eq!(world.refuse(&acquire, Code::Busy, 0), None);
    world.pass(ms(500));
    assert!(!world.kinds().contains(&LockAcquireFor::KIND));
}

#[test]
fn a_wait_that_overflows_the_wait_window_lasts_a_second_at_a_time() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.ask(ONE, 0, acquire_in_wait_window(600_000));
    world.only(LockAcquireFor::KIND);
    for _ in 1..WINDOW_WAITS_MAX {
        world.ask(ONE, 0, acquire_in_wait_window(0));
        let granted = world.only(LockAcquireFor::KIND);
        assert!(world.done(&granted, 7).is_some());
    }
    world.ask(ONE, 0, acquire_in_wait_window(2_500));
    for (sequence, wait_ms) in [(2, 1_000), (3, 1_000), (4, 500)] {
        let sent = world.only(LockAcquireFor::KIND);
        let asked = LockAcquireFor::decode(&sent.body).unwrap();
        assert_eq!((asked.call.sequence, asked.wait_ms), (sequence, wait_ms));
        let refused = world.refuse(&sent, Code::LockTimeout, 0);
        assert_eq!(refused.is_some(), wait_ms == 500, "then its time is over");
    }
}

#[test]
fn a_timeout_after_busy_reports_that_refusal() {
    for is_answered in [true, false] {
        let mut world = World::new(1);
        world.open(ONE, 0);
        world.put(ONE, 0);
        let first = world.only(CachePut::KIND);
        world.refuse(&first, Code::Busy, 0);
        world.pass(ms(100));

        let last = world.only(CachePut::KIND);
        if is_answered {
            world.refuse(&last, Code::DeadlineExceeded, 0);
        } else {
            // Only the call's deadline passes, so the connection does not time out first.
            let (key, _) = world.core.calls.iter().next().unwrap();
            let last = world.core.calls[key].obstacle();
            world.core.leave_in_doubt(world.now, CallId(key), last);
        }

        let [(_, outcome)] = &world.finished()[..] else { panic!("one call ends") };
        assert!(outcome.contains(&format!("code: {},", Code::Busy.number())), "{outcome}");
    }
}

#[test]
fn a_call_may_be_asked_twice_at_once() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let call = world.put(ONE, 0);
    world.core.resend(world.now, call);
    let sent = world.sent();
    assert_eq!(sent.len(), 2);
    assert_eq!(sent[0].put(), sent[1].put());
    assert_ne!(sent[0].header.request, sent[1].header.request);
    assert_eq!(world.done(&sent[0], 1), None, "the later one counts");
    assert!(world.done(&sent[1], 1).is_some());
}

#[test]
fn a_call_that_waits_and_was_sent_twice_leaves_nothing_unanswered() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let call = world.ask(ONE, 0, acquire(60_000));
    let other = world.put(ONE, 0);
    for _ in 0..2 {
        world.core.resend(world.now, call);
        world.core.resend(world.now, other);
    }
    let sent = world.sent();
    let unanswered = |world: &World| world.core.links[sent[0].link.0].unanswered;
    assert_eq!((sent.len(), unanswered(&world)), (6, 6));
    // Each call was sent three times: `call` in the even frames, and the put in the odd ones. A
    // shard answers only the latest attempt of a waiting call, so the reply to frame 4 must count
    // for all three frames of `call`. The put's three frames each need their own reply.
    assert!(world.done(&sent[4], 7).is_some());
    assert_eq!(unanswered(&world), 3);
    for (put, left) in [(&sent[1], 2), (&sent[3], 1), (&sent[5], 0)] {
        assert_eq!(world.done(put, 1).is_some(), left == 0);
        assert_eq!(unanswered(&world), left);
    }
}

#[test]
fn timers_of_calls_that_were_answered_leave_nothing() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    for _ in 0..5_000 {
        for _ in 0..4 {
            world.put(ONE, 0);
        }
        for frame in world.sent() {
            assert!(world.done(&frame, 1).is_some());
        }
        world.now = world.now + Duration::from_micros(10);
    }
    assert!(world.core.timers.len() <= 8, "{}", world.core.timers.len());
    // An unanswered call must end at its own deadline, although it reuses a slot of the call table
    // for which an earlier call's timer is still set.
    world.now = world.now + ms(100);
    let call = world.put(ONE, 0);
    world.sent();
    world.pass(ms(4_999));
    assert!(world.core.request(call).is_some());
    world.pass(ms(2));
    let finished = world.finished();
    assert!(finished[0].0 == call && finished[0].1.contains("NoAnswer"), "{finished:?}");
}

#[test]
fn the_same_inputs_give_the_same_outputs() {
    let run = || {
        let mut world = World::new(3);
        for n in 0..200 {
            world.put(SessionKey(n % 3), n % SHARDS);
            world.ask(SessionKey(n % 3), n % SHARDS, acquire(50));
            for (at, frame) in world.sent().into_iter().enumerate() {
                let known = frame.header.kind != Heartbeat::KIND;
                match at % 4 {
                    0 if n % 50 == 49 => {
                        world.core.on_closed(world.now, frame.link, ConnectionError::io("cut"));
                    }
                    1 => drop(world.refuse(&frame, Code::Busy, 0)),
                    _ if frame.header.kind == Topology::KIND => {
                        let request = frame.header.request;
                        world.hear(frame.link, TopologyReply::KIND, request, &topology(1));
                    }
                    _ if known => drop(world.done(&frame, 1)),
                    _ => {}
                }
            }
            world.pass(ms(20));
            while let Some(event) = world.core.next_event() {
                if let Event::Connect { link, engine, .. } = event {
                    let (cluster, node, engines, shards) = ([7; 16], 1, 1, SHARDS);
                    let (epoch, credit_frames, credit_bytes, version) = (1, 512, 1 << 20, 1);
                    let welcome = Welcome {
                        cluster,
                        node,
                        engine,
                        engines,
                        shards,
                        epoch,
                        credit_frames,
                        credit_bytes,
                        version,
                    };
                    world.core.on_connected(world.now, link, &welcome);
                }
            }
        }
        (world.finished(), world.sent(), world.all)
    };
    let (one, other) = (run(), run());
    assert!(one.2.len() > 10_000, "{} bytes", one.2.len());
    assert!(one == other);
}

#[test]
fn a_shutdown_fails_open_calls_and_closes_all_sessions() {
    let mut world = World::new(2);
    world.open(ONE, 0);
    world.open(SessionKey(1), 1);
    let open = world.put(ONE, 0);
    world.sent();
    world.core.begin_shutdown(world.now, ms(500));
    assert_eq!(world.finished().len(), 1, "{open:?} has an end");
    let closes = world.sent();
    assert!(closes.len() == 2 && closes.iter().all(|f| f.header.kind == SessionClose::KIND));
    assert_eq!(world.put(ONE, 0), CallId(Key::NONE), "nothing new is taken");
    assert_eq!(world.finished().len(), 1);
    let left = |world: &mut World| {
        let events = std::iter::from_fn(|| world.core.next_event());
        events.filter(|event| matches!(event, Event::Left)).count()
    };
    world.done(&closes[0], 0);
    assert_eq!(left(&mut world), 0);
    world.done(&closes[1], 0);
    assert_eq!(left(&mut world), 1);
    world.core.abort(world.now);
    assert!(matches!(world.core.next_event(), Some(Event::Ended { .. })));
    assert_eq!((world.core.phase(), world.core.wake_at()), (Phase::Gone, Moment::MAX));
}

mod window {
    use crate::core::protocol::window::Window;
    use wire::limits::WINDOW_REPLIES_MAX;

    #[test]
    fn reordered_replies_advance_answered_below_when_the_gap_closes() {
        let mut window = Window::new(1);
        let taken: Vec<u64> = (0..4).map(|call| window.take(call, 256).unwrap()).collect();
        assert_eq!(taken, [1, 2, 3, 4]);
        window.free(2);
        window.free(3);
        assert_eq!((window.answered_below(), window.oldest()), (1, Some((1, 0))));
        window.free(1);
        assert_eq!((window.answered_below(), window.oldest()), (4, Some((4, 3))));
        window.free(4);
        assert_eq!((window.answered_below(), window.oldest()), (5, None));
    }

    #[test]
    fn one_open_call_stops_the_window_after_as_many_as_a_group_remembers() {
        let mut window = Window::new(1 << 40);
        let first = window.take(0, WINDOW_REPLIES_MAX).unwrap();
        for call in 1..WINDOW_REPLIES_MAX as u32 {
            let sequence = window.take(call, WINDOW_REPLIES_MAX).unwrap();
            window.free(sequence);
        }
        assert_eq!(window.take(1, WINDOW_REPLIES_MAX), None);
        window.free(first);
        assert_eq!(window.answered_below(), (1 << 40) + WINDOW_REPLIES_MAX);
        assert!(window.take(1, WINDOW_REPLIES_MAX).is_some());
    }
}

mod slab {
    use crate::core::base::slab::{Key, Slab};

    #[test]
    fn a_reused_slot_has_a_new_key() {
        let mut slab = Slab::default();
        let one = slab.insert("one");
        let two = slab.insert("two");
        assert_eq!(slab.remove(one), Some("one"));
        assert_eq!((slab.remove(one), slab.get(one), slab.len()), (None, None, 1));
        let three = slab.insert("three");
        assert_eq!(three.index(), one.index());
        assert_ne!(three, one);
        assert_eq!((slab[three], slab[two], slab.get(one)), ("three", "two", None));
        assert_eq!(slab.get(Key::NONE), None);
        let keys: Vec<Key> = slab.iter().map(|(key, _)| key).collect();
        assert_eq!(keys, [three, two]);
    }
}

#[test]
fn a_write_back_is_sent_although_the_calls_that_wait_for_it_take_all_room() {
    let mut world = World::new(2);
    (0..=crate::limits::CALLS_MAX).for_each(|_| _ = world.put(ONE, 0));
    assert_eq!(world.finished().len(), 1, "the last one found no room");
    let (call, back) = (Call::NONE, WriteBackAction::Written);
    let written = CacheWriteBack { call, version: 1, back, key: b"k", value: b"v" };
    world.ask(SessionKey(1), 0, Op::new(written));
    assert_eq!(world.kinds().last(), Some(&CacheWriteBack::KIND));
}

#[test]
fn an_outdated_topology_does_not_replace_the_engine_count_of_a_connected_node() {
    let mut world = World::new(1);
    let (now, first) = (world.now, world.core.leader_link(world.now, 0).ok().unwrap());
    let welcome = Welcome {
        cluster: [7; 16],
        node: 1,
        engine: 0,
        engines: 2,
        shards: SHARDS,
        epoch: 1,
        credit_frames: 512,
        credit_bytes: 1 << 20,
        version: 1,
    };
    world.core.on_engine_count(Arc::from("one:1"), &welcome);
    let second = world.core.leader_link(now, 1).ok().unwrap();
    for (closed, engine) in [(second, 1), (first, 0)] {
        world.core.on_closed(now, closed, ConnectionError::io("reset"));
        world.core.on_map(now, first, &TopologyReply::decode(&topology(1)).unwrap());
        assert_eq!(world.core.route_at(1, 1).unwrap().engine, engine);
    }
}
