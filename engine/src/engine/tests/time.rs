//! The replicated clock, session confirmation and read leases, across leader changes, under load
//! and with unequal settings.

use super::trio::{G, Trio};
use super::*;
use crate::ids::SessionId;
use crate::level::Level;
use crate::shard::Shard;
use crate::time::Elapsed;
use wire::header::PROTOCOL_MAX;

const SECOND: Duration = Duration::from_secs(1);

fn deadline(shard: &Shard) -> Elapsed {
    shard.state().session_deadline(SessionId(SESSION)).expect("it lives")
}

fn put(trio: &mut Trio, at: usize, sequence: u64, value: &[u8]) {
    let put = put_of(SESSION, sequence, b"key", value);
    trio.answers.clear();
    trio.send(at, CachePut::KIND, |b| put.encode(b));
    trio.deliver();
    assert!(trio.answers.iter().any(|(_, answer)| answer.kind == Done::KIND), "it is done");
}

fn get(trio: &mut Trio, at: usize) {
    trio.answers.clear();
    trio.send(at, CacheGet::KIND, |b| CacheGet { key: b"key" }.encode(b));
}

// ---- The clock ----

#[test]
fn a_session_ends_in_time_however_often_leadership_moves() {
    const TTL: u32 = 10_000;
    for changes in 0..7 {
        let mut trio = Trio::new(TTL);
        let leader = trio.leader();
        assert!(trio.confirms_session(leader));
        trio.deliver();
        let renewed = trio.now;
        trio.expired.clear();
        for _ in 0..changes {
            trio.pass(4_000);
            if !trio.expired.is_empty() {
                break;
            }
            let to = (trio.leader() + 1) % 3;
            assert_eq!(trio.transfer_leadership(to), None);
            trio.pass(100);
            assert!(trio.leads(to));
        }
        trio.until(60_000, |trio| !trio.expired.is_empty());
        let lived = trio.expired[0].since(renewed);
        assert!(lived >= 10 * SECOND, "{changes} changes: it lived {lived:?}");
        assert!(lived <= 15 * SECOND, "{changes} changes: it lived {lived:?}");
    }
}

#[test]
fn a_leader_that_steps_down_keeps_its_clock() {
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let (shown, began) = (trio.shard(leader).clock(trio.now), trio.now);
    trio.isolate(leader);
    trio.until(2_000, |trio| !trio.leads(leader));
    let passed = trio.now.since(began);
    assert_eq!(trio.shard(leader).clock(trio.now).since(shown), passed);
}

#[test]
fn the_first_entry_of_a_term_carries_its_leaders_clock() {
    let mut trio = Trio::new(60_000);
    let from = trio.leader();
    trio.pass(3_000);
    let (shown, began) = (trio.shard(from).clock(trio.now), trio.now);
    trio.isolate(from);
    trio.until(5_000, |trio| trio.others(from).iter().any(|at| trio.leads(*at)));
    trio.deliver();
    for at in trio.others(from) {
        let told = trio.shard(at).raft().log().last_time().since(shown);
        let passed = trio.now.since(began);
        assert!(passed - told < Duration::from_millis(20), "{told:?} of {passed:?}");
    }
}

#[test]
fn the_clock_is_logged_periodically_while_a_timer_is_pending() {
    let mut trio = Trio::new(600_000);
    let leader = trio.leader();
    for _ in 0..5 {
        trio.pass(7_000);
        let raft = trio.shard(leader).raft();
        let untold = raft.clock(trio.now).since(raft.log().last_time());
        assert!(untold <= 11 * SECOND, "{untold:?} would be lost with all nodes' power");
    }
}

// ---- Sessions ----

/// Pauses `paused` nodes of a cluster of `nodes` for 30 s, the leader last. Returns how long a
/// session with a TTL of 10 s then lives without a heartbeat.
fn life_after_pause(nodes: usize, paused: usize) -> Duration {
    let mut trio = Trio::started_with(nodes, |config| config);
    trio.pass(4_000);
    let leader = trio.leader();
    let open = SessionOpen { session: SESSION, ttl_ms: 10_000 };
    trio.send(leader, SessionOpen::KIND, |b| open.encode(b));
    trio.pass(2_000);

    trio.paused = (1..=paused).map(|after| (leader + after) % nodes).collect();
    trio.pass(30_000);
    trio.paused.clear();
    let resumed = trio.now;

    trio.until(60_000, |trio| !trio.expired.is_empty());
    trio.expired[0].since(resumed)
}

#[test]
fn a_pause_of_a_majority_extends_a_session_by_its_length() {
    for (nodes, paused) in [(1, 1), (3, 3), (3, 2)] {
        let lived = life_after_pause(nodes, paused);
        assert!(lived >= 10 * SECOND, "{paused} of {nodes}: it lived {lived:?}");
        assert!(lived <= 12 * SECOND, "{paused} of {nodes}: it lived {lived:?}");
    }
}

#[test]
fn a_follower_that_was_paused_alone_extends_nothing_as_a_later_leader() {
    let mut trio = Trio::new(20_000);
    let leader = trio.leader();
    let before = deadline(trio.shard(leader));
    let [follower, _] = trio.others(leader);

    trio.paused.insert(follower);
    trio.pass(3_000);
    trio.paused.clear();
    trio.pass(2_000);
    assert_eq!(trio.transfer_leadership(follower), None);
    trio.pass(100);

    assert!(trio.leads(follower));
    assert_eq!(deadline(trio.shard(follower)), before);
}

#[test]
fn a_leader_confirms_no_session_before_it_has_committed_in_its_term() {
    let mut trio = Trio::new(3_000);
    let leader = trio.leader();
    assert!(trio.confirms_session(leader), "it does, usually");
    trio.deliver();
    trio.pass(350);
    // 1. All nodes are isolated, and the leader steps down.
    (0..3).for_each(|at| trio.isolate(at));
    trio.pass(800);
    // 2. The old leader is elected again, but the first entry of its term reaches no follower.
    trio.cut.clear();
    trio.without_ticks = trio.others(leader).into();
    trio.mute.insert(leader);
    trio.until(1_000, |trio| trio.leads(leader));
    // 3. The leader must not confirm the session. The group's clock is replicated through log
    //    entries, and this leader has committed none in its term. The next leader's clock may
    //    therefore be ahead of this one's, and could expire the session before the client expects
    //    it.
    assert!(!trio.confirms_session(leader));
}

#[test]
fn a_leader_confirms_no_session_without_a_majority() {
    let mut trio = Trio::new(10_000);
    let leader = trio.leader();
    trio.isolate(leader);
    trio.pass(200);
    assert!(trio.leads(leader), "it does not know yet");
    assert!(!trio.confirms_session(leader));
}

#[test]
fn renewals_find_room_when_clients_have_filled_theirs() {
    let mut node = Node::new();
    let loaders: Vec<ConnId> = (1..8).map(|index| ConnId { index, generation: 1 }).collect();
    for conn in &loaders {
        node.engine.on(
            node.now,
            Input::Opened { conn: *conn, request: 0, version: PROTOCOL_MAX },
            &mut node.effects,
        );
    }
    for conn in &loaders {
        let open = SessionOpen { session: [conn.index as u8; 16], ttl_ms: 600_000 };
        node.send(SessionOpen::KIND, 0, |b| open.encode(b));
    }
    node.answers();
    let (value, mut pending) = (vec![1u8; 1_000_000], None);
    for turn in 0..200u64 {
        node.now = node.now + Duration::from_millis(20);
        // 1. The previous write is synced.
        if let Some(position) = pending.take() {
            node.engine.on(node.now, Input::Synced { position }, &mut node.effects);
        }
        // 2. Clients use all their flow-control credit, and reach the limit on uncommitted bytes.
        for conn in &loaders {
            for nth in 0..4 {
                let sequence = 4 * turn + nth + 1;
                let put = put_of([conn.index as u8; 16], sequence, b"key", &value);
                let (mut body, header) = (Vec::new(), Header::new(CachePut::KIND, sequence));
                put.encode(&mut body);
                let input = Input::Frame { conn: *conn, header, body: &body };
                node.engine.on(node.now, input, &mut node.effects);
            }
        }
        // 3. A session with a TTL of one second sends six heartbeats a second.
        if turn % 8 == 0 {
            node.send(Heartbeat::KIND, 0, |b| Heartbeat { session: SESSION }.encode(b));
        }
        pending = turn_without_sync(&mut node);
        node.effects.clients.drain(|_, _| {});
        let alive = node.engine.shards()[1].state().session_deadline(SessionId(SESSION));
        assert!(alive.is_some(), "it ended after {} ms", 20 * turn);
    }
}

/// Ends an iteration without completing its WAL write, and returns that write's position.
fn turn_without_sync(node: &mut Node) -> Option<Position> {
    node.engine.end_turn(node.now, &mut node.effects);
    for slot in core::mem::take(&mut node.effects.segments) {
        node.engine.on(node.now, Input::SegmentReady { slot }, &mut node.effects);
    }
    while node.engine.has_work() {
        node.engine.work(node.now, Slice::WHOLE, &mut node.effects);
        for part in core::mem::take(&mut node.effects.saves).into_iter().filter(|part| part.last) {
            let saved = Input::SnapshotSaved { group: part.group, index: part.index };
            node.engine.on(node.now, saved, &mut node.effects);
        }
    }
    node.effects.write.take().map(|write| write.position)
}

#[test]
fn calls_keep_each_session_of_a_connection_alive_in_each_of_its_shards() {
    const SHARDS: u32 = 16;
    let mut node = Node::with(EngineConfig { shards: SHARDS, ..config() });
    let sessions: Vec<[u8; 16]> = (1..=3).map(|n| [n; 16]).collect();
    let keys: Vec<String> = (0..SHARDS)
        .map(|shard| {
            let mut names = (0..).map(|n| format!("key-{n}"));
            names.find(|name| wire::name::shard(name.as_bytes(), SHARDS) == shard).unwrap()
        })
        .collect();
    let ask = |node: &mut Node, shard, kind, body: &[u8]| {
        let header = Header { shard, ..Header::new(kind, 1) };
        node.engine.on(node.now, Input::Frame { conn: CONN, header, body }, &mut node.effects);
    };
    for shard in 0..SHARDS {
        for session in &sessions {
            let mut open = Vec::new();
            SessionOpen { session: *session, ttl_ms: 1_000 }.encode(&mut open);
            ask(&mut node, shard, SessionOpen::KIND, &open);
        }
    }
    assert!(node.codes().iter().all(Option::is_none));
    // Send only writes and no heartbeats for five TTLs. The writes alone must keep every session
    // alive.
    for round in 1..=20 {
        node.pass(Duration::from_millis(250));
        for (shard, key) in (0..).zip(&keys) {
            for session in &sessions {
                let mut put = Vec::new();
                put_of(*session, round, key.as_bytes(), b"value").encode(&mut put);
                ask(&mut node, shard, CachePut::KIND, &put);
            }
        }
        assert!(node.codes().iter().all(Option::is_none), "round {round}");
    }
}

#[test]
fn a_renewal_that_was_refused_is_taken_up_again() {
    let mut trio = Trio::new(8_000);
    let leader = trio.leader();
    let [to, _] = trio.others(leader);
    let before = deadline(trio.shard(leader));
    trio.pass(2_000);
    // Start a leadership transfer to a paused node, then send a session heartbeat. The leader
    // proposes nothing until the transfer times out, so the session's deadline moves only after
    // that.
    trio.paused.insert(to);
    assert_eq!(trio.transfer_leadership(to), None);
    trio.confirms_session(leader);
    trio.pass(100);
    assert_eq!(deadline(trio.shard(leader)), before);
    trio.pass(400);
    assert!(trio.leads(leader), "nobody took it");
    assert!(deadline(trio.shard(leader)) > before + SECOND);
}

// ---- Leases and reads ----

fn with_long_timeouts_on_node_1(config: EngineConfig) -> EngineConfig {
    match config.node {
        NodeId(1) => EngineConfig {
            election_timeout_min: 3 * SECOND,
            election_timeout_max: 6 * SECOND,
            ..config
        },
        _ => config,
    }
}

#[test]
fn a_lease_depends_on_the_logged_stickiness_and_not_on_local_settings() {
    let mut trio = Trio::with(60_000, with_long_timeouts_on_node_1);
    if !trio.leads(0) {
        assert_eq!(trio.transfer_leadership(0), None);
        trio.until(1_000, |trio| trio.leads(0));
    }
    trio.pass(1_000);
    assert!(trio.engines[0].lease_until(G) > Some(trio.now), "it has a lease");
    trio.isolate(0);
    trio.until(20_000, |trio| trio.others(0).iter().any(|at| trio.leads(*at)));
    let lease = trio.engines[0].lease_until(G);
    assert!(lease.is_none_or(|until| until <= trio.now), "{lease:?} at {:?}", trio.now);
}

#[test]
fn without_logged_stickiness_reads_are_answered_without_a_lease() {
    let older = |config: EngineConfig| match config.node {
        NodeId(2) => EngineConfig { level_max: Level::STORED_LEVEL, ..config },
        _ => config,
    };
    let mut trio = Trio::with(60_000, older);
    let leader = trio.leader();
    assert_eq!(trio.shard(leader).state().level(), Level::STORED_LEVEL);
    assert_eq!(trio.engines[leader].lease_until(G), None);
    put(&mut trio, leader, 1, b"value");
    get(&mut trio, leader);
    trio.deliver();
    assert_eq!(trio.answers[0].1.kind, Value::KIND);
}

#[test]
fn a_resumed_leader_with_old_echoes_serves_no_stale_read() {
    for (reads, echoes_first) in [
        (ReadMode::Lease, true),
        (ReadMode::Lease, false),
        (ReadMode::ReadIndex, true),
        (ReadMode::ReadIndex, false),
    ] {
        let mut trio = Trio::with(60_000, |config| EngineConfig { reads, ..config });
        let leader = trio.leader();
        put(&mut trio, leader, 1, b"old");
        // 1. The leader sends a round of heartbeats and is paused. The replies queue up.
        trio.now = trio.now + Duration::from_millis(50);
        trio.engines[leader].on(trio.now, Input::Tick, &mut trio.effects[leader]);
        trio.turn(leader);
        trio.paused.insert(leader);
        trio.deliver();
        // 2. The leader is isolated. Another node is elected, and acknowledges a write.
        trio.isolate(leader);
        trio.until(5_000, |trio| trio.others(leader).iter().any(|at| trio.leads(*at)));
        trio.pass(200);
        let next = trio.others(leader).into_iter().find(|at| trio.leads(*at)).unwrap();
        put(&mut trio, next, 2, b"new");
        // 3. The old leader resumes, and finds the old replies together with a new read.
        if echoes_first {
            assert!(trio.deliver_queued(leader) > 0);
            get(&mut trio, leader);
        } else {
            get(&mut trio, leader);
            assert!(trio.deliver_queued(leader) > 0);
        }
        trio.turn(leader);
        let value = trio.answers.iter().find(|(_, answer)| answer.kind == Value::KIND);
        assert!(value.is_none(), "{reads:?}, echoes first: {echoes_first}");
    }
}

// ---- Requested leadership transfers ----

#[test]
fn leadership_is_not_transferred_to_a_silent_node() {
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let [to, _] = trio.others(leader);
    trio.isolate(to);
    trio.pass(1_000);
    assert_eq!(trio.transfer_leadership(to), Some(Code::NodeBehind));
    put(&mut trio, leader, 1, b"nothing is in its way");
}

#[test]
fn requested_leadership_transfers_are_rate_limited() {
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let [to, other] = trio.others(leader);
    trio.paused.insert(to);
    assert_eq!(trio.transfer_leadership(to), None);
    trio.pass(400);
    assert_eq!(trio.transfer_leadership(other), Some(Code::Busy), "it was tried a moment ago");
    trio.pass(700);
    assert_eq!(trio.transfer_leadership(other), None);
    trio.pass(50);
    assert!(trio.leads(other));
    assert_eq!(
        trio.transfer_leadership(leader),
        Some(Code::Busy),
        "it leads only since a moment ago"
    );
}

#[test]
fn a_read_is_not_confirmed_by_a_heartbeat_that_was_sent_before_it() {
    let reads = ReadMode::ReadIndex;
    let mut trio = Trio::with(10_000, |config| EngineConfig { reads, ..config });
    let leader = trio.leader();
    put(&mut trio, leader, 1, b"value");
    for is_connected in [true, false] {
        get(&mut trio, leader);
        trio.deliver();
        assert_eq!(trio.answers.len(), usize::from(is_connected));
        trio.isolate(leader);
    }
}

#[test]
fn a_voter_measures_no_outage_by_a_leader_whose_successor_has_served() {
    let (mut trio, mut readings) = (Trio::new(10_000), crate::outage::Readings::default());
    let [successor, voter] = trio.others(trio.leader());
    let term = trio.shard(voter).raft().term();
    readings.on_report(trio.now, G, term, Elapsed::ZERO + 60 * SECOND);
    let measure = |trio: &Trio| trio.shard(voter).replica.measurement(&readings, trio.now);
    assert!(measure(&trio) > Elapsed::ZERO);
    assert_eq!(trio.transfer_leadership(successor), None);
    trio.pass(100);
    put(&mut trio, successor, 1, b"value");
    assert_eq!(measure(&trio), Elapsed::ZERO);
}
