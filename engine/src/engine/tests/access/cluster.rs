//! Tests of the access policy and of session ownership in a three-node cluster.

use super::super::trio::Trio;
use super::*;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::message::{AuthRead, Delivery, QueueAck, QueuePop, QueuePush};

fn connect(trio: &mut Trio, at: usize, client: Client, credential: &Credential) {
    assert_eq!(try_connect(trio, at, client, credential), None);
}

fn try_connect(
    trio: &mut Trio,
    at: usize,
    client: Client,
    credential: &Credential,
) -> Option<Code> {
    trio.engines[at].on(trio.now, hello(client, client, credential), &mut trio.effects[at]);
    trio.turn(at);
    codes(trio).pop().expect("the hello is answered")
}

pub(super) fn send<'a>(
    trio: &mut Trio,
    at: usize,
    client: Client,
    request: impl Into<Request<'a>>,
) {
    let request = request.into();
    let (header, body) = (Header::new(request.facts().kind(), 2), &encoded(request));
    let frame = Input::Frame { conn: conn(client), header, body };
    trio.engines[at].on(trio.now, frame, &mut trio.effects[at]);
}

fn codes(trio: &mut Trio) -> Vec<Option<Code>> {
    trio.answers.drain(..).map(|(_, answer)| answer.code).collect()
}

fn meta_leader(trio: &Trio) -> usize {
    (0..3).find(|at| trio.engines[*at].leads_group(GroupId::META)).unwrap()
}

fn change(trio: &mut Trio, edit: impl FnOnce(&mut Policy)) {
    let at = meta_leader(trio);
    let mut policy = trio.engines[at].meta.policy().clone();
    edit(&mut policy);
    send(trio, at, ADMIN, AuthWrite { policy: &policy.to_bytes() });
    trio.deliver();
}

/// Starts three nodes, with the admin and both tenants connected to each.
fn cluster() -> Trio {
    cluster_with(|config| config)
}

/// Like `cluster`, with each node's configuration adjusted by `config_of`.
pub(super) fn cluster_with(config_of: impl Fn(EngineConfig) -> EngineConfig) -> Trio {
    let mut trio = Trio::with(60_000, config_of);
    (0..3).for_each(|at| connect(&mut trio, at, ADMIN, &initial()));
    change(&mut trio, add_tenants);
    for at in 0..3 {
        [A, B].into_iter().for_each(|client| connect(&mut trio, at, client, &token(client)));
    }
    trio
}

#[test]
fn a_revocation_reaches_every_linked_node_and_the_others_report_their_silence() {
    let mut trio = cluster();
    let [linked, apart] = trio.others(meta_leader(&trio));
    send(&mut trio, linked, ADMIN, AuthRead { reserved: 0 });
    trio.deliver();
    assert_eq!(codes(&mut trio), [Some(Code::NotLeader)]);
    (0..3).for_each(|at| {
        trio.engines[at].on(trio.now, Input::Calendar { unix_ms: UNIX_MS }, &mut trio.effects[at])
    });
    trio.isolate(apart);
    change(&mut trio, |policy| policy.principals[0].tokens.clear());
    assert_eq!(
        (&trio.effects[linked].closes, &trio.effects[apart].closes),
        (&vec![conn(A)], &vec![])
    );
    trio.pass(3000);
    let status = |trio: &Trio, at: usize| {
        let access = trio.engines[at].status(trio.now).access;
        (access.policy_version, access.policy_silence.unwrap().as_secs())
    };
    assert_eq!([status(&trio, linked), status(&trio, apart)], [(2, 0), (1, 3)]);
    trio.cut.clear();
    trio.pass(1100);
    assert_eq!((status(&trio, apart), &trio.effects[apart].closes), ((2, 0), &vec![conn(A)]));
}

#[test]
fn a_new_leader_knows_the_owner_of_a_session_that_it_has_not_applied() {
    let mut trio = cluster();
    let (old, session) = (trio.leader(), [9; 16]);
    let others = trio.others(old);
    // Let the followers receive the `SessionOpen` entry, but keep it uncommitted: drop their
    // replies to the old leader, and then drop the new leader's appends.
    trio.cut.extend(others.map(|at| (at, old)));
    send(&mut trio, old, A, SessionOpen { session, ttl_ms: 10_000 });
    trio.deliver();
    trio.isolate(old);
    trio.mute.extend(others);
    trio.until(5000, |trio| others.iter().any(|at| trio.leads(*at)));
    let new = others.into_iter().find(|at| trio.leads(*at)).unwrap();
    assert_eq!(machine_of(trio.shard(new)).principal_of(SessionId(session)), None);
    codes(&mut trio);
    send(&mut trio, new, B, put_of(session, 1, b"b/key", b""));
    send(&mut trio, new, A, put_of(session, 1, b"a/key", b""));
    trio.mute.clear();
    trio.pass(100);
    trio.answers.retain(|(at, _)| *at == new);
    assert_eq!(codes(&mut trio), [BUSY, None]);
}

#[test]
fn a_new_leader_takes_no_ack_before_it_knows_the_owner_of_the_delivery() {
    let (mut trio, session, name) = (cluster(), [9; 16], &b"a/queue"[..]);
    let (old, call) =
        (trio.leader(), |sequence| wire::Call { session, sequence, answered_below: 1 });
    let others = trio.others(old);
    send(&mut trio, old, A, SessionOpen { session, ttl_ms: 60_000 });
    send(&mut trio, old, A, QueuePush { call: call(1), priority: 0, name, payload: b"" });
    send(&mut trio, old, A, QueuePop { call: call(2), wait_ms: 0, visibility_ms: 60_000, name });
    // Let the leader send the entries, then drop all further appends. The leader commits the
    // entries, but the followers do not learn that, so they do not apply the pop.
    trio.turn(old);
    trio.mute.extend(0..3);
    trio.deliver();
    let (_, popped) = trio.answers.pop().unwrap();
    let Delivery { id, delivery, .. } = Delivery::decode(&popped.body).unwrap();
    trio.isolate(old);
    trio.until(5000, |trio| others.iter().any(|at| trio.leads(*at)));
    let new = others.into_iter().find(|at| trio.leads(*at)).unwrap();
    assert_eq!(machine_of(trio.shard(new)).principal_of_delivery(id, delivery), None);
    codes(&mut trio);
    for expected in [BUSY, None] {
        send(&mut trio, new, A, QueueAck { call: call(3), id, delivery, name });
        trio.mute.clear();
        trio.pass(100);
        assert_eq!(codes(&mut trio), [expected]);
    }
}

#[test]
fn a_large_policy_is_not_repeated_every_second() {
    let mut site = Site::new();
    site.input(Input::PeerUp { peer: NodeId(2) });
    let repetitions = |site: &mut Site| {
        site.node.effects.peers.drain(|_, _| {});
        site.node.pass(Duration::from_secs(10));
        let (mut rest, mut count) = (&site.node.effects.peers.to(2)[..], 0);
        while let Some(frame) = wire::split(rest, PEER_FRAME_BYTES_MAX).unwrap() {
            count += usize::from(frame.header.kind == wire::peer::Nodes::KIND);
            rest = &rest[frame.used..];
        }
        count
    };
    assert_eq!(repetitions(&mut site), 10);
    site.change(|policy| (0..3000).for_each(|n| _ = policy.add_principal(&format!("user-{n}"))));
    assert_eq!(repetitions(&mut site), 1);
}

#[test]
fn a_started_node_admits_no_credential_until_it_hears_the_meta_leader_or_has_waited() {
    let mut trio = Trio::started(|config| config);
    trio.isolate(2);
    let hellos =
        |trio: &mut Trio, client| [0, 1, 2].map(|at| try_connect(trio, at, client, &initial()));
    assert_eq!(hellos(&mut trio, 10), [Some(Code::NotReady); 3]);
    trio.pass(4_000);
    assert_eq!(hellos(&mut trio, 11), [None, None, Some(Code::NotReady)]);
    (0..5).for_each(|_| {
        trio.engines[2].on(trio.now, Input::Calendar { unix_ms: UNIX_MS }, &mut trio.effects[2])
    });
    trio.isolate(0);
    trio.pass(4_000);
    assert_eq!(hellos(&mut trio, 12), [None; 3], "losing the leader later refuses nobody");
}
