use super::*;
use engine::engine::InitialMember;
use engine::entry::kind;
use engine::ids::ClusterId;
use engine::machine::meta::{Meta, Node, Standing, write_node};
use wire::Code;
use wire::peer::{Birth, Nodes, PeerHello};

fn identity(node: u32) -> Identity {
    let members = (1..=3u8).map(|id| InitialMember {
        node: NodeId(u32::from(id)),
        incarnation: Incarnation([id; 16]),
        address: format!("127.0.0.1:{id}"),
    });
    Identity {
        cluster: ClusterId([9; 16]),
        node: NodeId(node),
        engines: 2,
        shards: 12,
        cache_bytes_max: 64 << 20,
        incarnation: Incarnation([node as u8; 16]),
        nodes: nodes(0, &[(1, 1), (2, 2), (3, 3)]),
        initial_members: members.collect(),
    }
}

/// Builds a member list at `epoch` from (node id, incarnation) pairs.
fn nodes(epoch: u64, rows: &[(u32, u8)]) -> Meta {
    let node = |(id, incarnation): &(u32, u8)| Node {
        node: NodeId(*id),
        incarnation: Incarnation([*incarnation; 16]),
        engines: 2,
        standing: Standing::In,
        address: format!("127.0.0.1:{id}"),
    };
    let mut nodes = Meta::with_initial_members(ClusterId([9; 16]), 12, rows.iter().map(node));
    for change in 0..epoch {
        // Toggle one node between `Drained` and `In`, because each change advances the epoch.
        let standing = if change % 2 == 0 { Standing::Drained } else { Standing::In };
        let changed = Node { standing, ..node(&rows[0]) };
        let mut row = Vec::new();
        write_node(&changed, &mut row);
        nodes.apply(kind::META_NODE, &row);
    }
    assert_eq!(nodes.epoch(), epoch);
    nodes
}

/// Builds a peer list from (node id, incarnation) pairs.
fn peers(rows: &[(u32, u8)]) -> impl Iterator<Item = (NodeId, Incarnation)> {
    rows.iter().map(|(node, incarnation)| (NodeId(*node), Incarnation([*incarnation; 16])))
}

/// The connection of an engine's first link to node 2.
fn route(links: &Links, engine_index: usize) -> Option<ConnId> {
    links.to(engine_index, NodeId(2)).next()?.conn()
}

fn hello_of(from: &Identity, engine: u32) -> PeerHello {
    let mut bytes = Vec::new();
    from.write_hello(engine, &mut bytes);
    let frame = wire::split(&bytes, 4096).unwrap().unwrap();
    PeerHello::decode(frame.body).unwrap()
}

#[test]
fn members_welcome_each_other() {
    let hello = hello_of(&identity(2), 1);
    assert_eq!(identity(1).check_hello(&hello), Verdict::Welcome(NodeId(2)));
}

#[test]
fn a_hello_with_a_wrong_identity_is_refused() {
    let one = identity(1);
    let refused = |change: &dyn Fn(&mut PeerHello)| {
        let mut hello = hello_of(&identity(2), 1);
        change(&mut hello);
        match one.check_hello(&hello) {
            Verdict::Refused(code, text) => (code, text),
            other => panic!("{other:?}"),
        }
    };
    let (code, text) = refused(&|hello| hello.incarnation = [7; 16]);
    assert_eq!(code, Code::WrongCluster);
    assert!(text.contains("another one"), "{text}");
    assert_eq!(refused(&|hello| hello.cluster = [8; 16]).0, Code::WrongCluster);
    assert_eq!(one.check_hello(&hello_of(&one, 1)), Verdict::SameNodeId);
    assert_eq!(refused(&|hello| hello.node = 4).0, Code::WrongCluster);
    assert_eq!(refused(&|hello| hello.engine = 2).0, Code::BadMessage);
    assert_eq!(refused(&|hello| hello.engines = 257).0, Code::BadMessage);
    assert_eq!(refused(&|hello| hello.version = 2).0, Code::WrongVersion);
}

#[test]
fn a_late_initial_member_gets_the_announcement_and_an_unknown_peer_does_not() {
    let one = identity(1);
    let mut hello = hello_of(&identity(3), 0);
    hello.cluster = [0; 16];
    assert_eq!(one.check_hello(&hello), Verdict::AwaitsAnnouncement(NodeId(3)));
    hello.incarnation = [7; 16];
    assert!(matches!(one.check_hello(&hello), Verdict::Refused(..)));

    let mut bytes = Vec::new();
    one.write_announcement(&mut bytes);
    let frame = wire::split(&bytes, 4096).unwrap().unwrap();
    let bootstrap = Birth::decode(frame.body).unwrap();
    assert_eq!((bootstrap.cluster, bootstrap.shards), ([9; 16], 12));
    assert_eq!(bootstrap.founders.len(), 60);
    assert_eq!(bootstrap.founders[..4], 1u32.to_le_bytes());
    assert_eq!(bootstrap.founders[24..40], [2; 16]);
}

#[test]
fn a_node_that_was_added_is_welcome_and_one_that_was_forgotten_is_not() {
    let mut one = identity(1);
    let mut four = Identity { node: NodeId(4), incarnation: Incarnation([4; 16]), ..identity(4) };
    assert!(matches!(
        one.check_hello(&hello_of(&four, 0)),
        Verdict::Refused(Code::WrongCluster, _)
    ));

    assert!(one.update_members(nodes(2, &[(1, 1), (2, 2), (4, 4)])));
    assert!(!one.update_members(nodes(1, &[(1, 1)])), "older nodes change nothing");
    assert_eq!(one.check_hello(&hello_of(&four, 0)), Verdict::Welcome(NodeId(4)));
    assert!(matches!(one.check_hello(&hello_of(&identity(3), 0)), Verdict::Refused(..)));
    assert_eq!(one.peers().map(|(node, _)| node.0).collect::<Vec<_>>(), [2, 4]);

    // An added node that has no cluster yet is sent the member list and the bootstrap record.
    four.cluster = ClusterId::NONE;
    assert_eq!(one.check_hello(&hello_of(&four, 0)), Verdict::AwaitsAnnouncement(NodeId(4)));
    let mut bytes = Vec::new();
    one.write_announcement(&mut bytes);
    let first = wire::split(&bytes, 4096).unwrap().unwrap();
    let member_list = Nodes::view(first.body).unwrap();
    assert_eq!(Meta::restore(member_list.nodes), Ok(one.nodes.clone()));
    let second = wire::split(&bytes[first.used..], 4096).unwrap().unwrap();
    assert_eq!(Birth::decode(second.body).unwrap().founders.len(), 60);

    // Node 4's data directory is replaced. Only the new incarnation is admitted.
    one.update_members(nodes(3, &[(1, 1), (2, 2), (4, 5)]));
    assert!(matches!(one.check_hello(&hello_of(&four, 0)), Verdict::Refused(..)));
    four.update_members(nodes(3, &[(1, 1), (2, 2), (4, 5)]));
    assert!(!four.is_member() && one.is_member());
    four.incarnation = Incarnation([5; 16]);
    assert_eq!(one.check_hello(&hello_of(&four, 0)), Verdict::AwaitsAnnouncement(NodeId(4)));
}

#[test]
fn links_follow_the_nodes_and_keep_their_places() {
    let mut links = Links::new(NodeId(3), &[0, 1], 2, peers(&[(1, 1), (2, 2)]));
    let conn = |index| ConnId { index, generation: 0 };
    let to_two = links.find(1, NodeId(2)).unwrap();
    links.on_up(to_two, conn(7));
    let dialed = links.find(0, NodeId(1)).unwrap();
    links.on_dial(dialed, conn(8), "127.0.0.1:1".parse().unwrap());

    // Remove node 1 from the peers, and add node 4.
    let gone = links.set_peers(peers(&[(2, 2), (4, 4)]));
    let one = Gone { conn: conn(8), engine_index: 0, peer: NodeId(1), was_up: false };
    assert_eq!(gone, [one]);
    assert_eq!(links.find(0, NodeId(1)), None);
    assert_eq!((links.find(1, NodeId(2)), route(&links, 1)), (Some(to_two), Some(conn(7))));
    let new = links.find(0, NodeId(4)).unwrap();
    assert_eq!(new, dialed, "its place is used again");
    assert!(!links.on_down(Time::ZERO, new, conn(8)), "the old connection is not the new link's");
    assert_eq!(links.set_peers(peers(&[(2, 2), (4, 4)])), [], "nothing changed");

    // Node 2 has a new incarnation, so its links are closed and redialled at once.
    let gone = links.set_peers(peers(&[(2, 9), (4, 4)]));
    assert_eq!(gone, [Gone { conn: conn(7), engine_index: 1, peer: NodeId(2), was_up: true }]);
    assert_eq!((route(&links, 1), links.up()), (None, 0));
    let mut dialed = Vec::new();
    while let Some(due) = links.due(Time::ZERO) {
        dialed.push((links.get(due).engine, links.get(due).peer.0));
        links.on_failed(Time::ZERO, due);
    }
    dialed.sort_unstable();
    assert_eq!(dialed, [(0, 2), (1, 2)], "node 4 dials by itself, and nobody dials node 1");

    assert_eq!(links.set_peers(peers(&[])), []);
    assert_eq!((links.due(Time::MAX), links.wake_at()), (None, Time::MAX));
}

#[test]
fn only_the_higher_id_connects_and_waits_longer_each_time() {
    let mut links = Links::new(NodeId(2), &[0, 1], 2, peers(&[(1, 1), (3, 3)]));
    let now = Time(1_000_000_000);
    let link = links.due(now).unwrap();
    assert_eq!((links.get(link).peer, links.get(link).engine), (NodeId(1), 0));
    let mut waits = Vec::new();
    for _ in 0..8 {
        links.on_failed(now, link);
        waits.push(links.get(link).retry_at.since(now).as_millis());
    }
    for (wait, most) in waits.into_iter().zip([10, 20, 40, 80, 160, 320, 500, 500]) {
        assert!((most / 2..=most).contains(&wait), "{wait} ms of {most} ms");
    }
    let other = links.due(now).unwrap();
    assert_eq!((links.get(other).peer, links.get(other).engine), (NodeId(1), 1));
    assert_eq!(Links::new(NodeId(1), &[0], 1, peers(&[(2, 2)])).due(now), None);
}

#[test]
fn a_newer_connection_replaces_the_older() {
    let mut links = Links::new(NodeId(1), &[0], 1, peers(&[(2, 2)]));
    let [old, new] = [4, 5].map(|index| ConnId { index, generation: 0 });
    let link = links.find(0, NodeId(2)).unwrap();
    assert_eq!(route(&links, 0), None);
    assert_eq!(links.on_up(link, old), None);
    assert_eq!(route(&links, 0), Some(old));
    assert_eq!(links.on_up(link, new), Some(old));
    assert!(!links.on_down(Time::ZERO, link, old), "the old one is not the link any more");
    assert_eq!((route(&links, 0), links.up()), (Some(new), 1));
    assert!(links.on_down(Time::ZERO, link, new));
    assert_eq!((route(&links, 0), links.up()), (None, 0));
}

#[test]
fn a_member_with_another_count_is_welcome_and_linked_once_it_knows_this_count() {
    let (one, two) = (identity(1), Identity { engines: 4, ..identity(2) });
    let dialled = |engine, (peer_engine, peer_engines)| {
        let mut bytes = Vec::new();
        two.write_hello_to(engine, peer_engine, peer_engines, &mut bytes);
        let frame = wire::split(&bytes, 4096).unwrap().unwrap();
        let hello = PeerHello::decode(frame.body).unwrap();
        assert_eq!(one.check_hello(&hello), Verdict::Welcome(NodeId(2)));
        one.dialled_engine(&frame.header, &hello)
    };
    assert_eq!(dialled(3, (1, 2)), Some(1));
    assert_eq!(dialled(1, (1, 4)), None, "it assumes its own count");
    assert_eq!(dialled(3, (1, 6)), None, "it assumes an earlier count");
    assert_eq!(dialled(3, (0, 2)), None, "no shard is on both engines");
    assert_eq!(dialled(3, (3, 2)), None, "the engine does not exist");
}

#[test]
fn a_peer_with_more_engines_is_up_while_all_its_links_are() {
    let mut links = Links::new(NodeId(1), &[0], 1, peers(&[(2, 2)]));
    let conn = |index| ConnId { index, generation: 0 };
    links.on_up(0, conn(4));
    assert_eq!(links.set_peer_engine_count(0, 1), []);
    let gone = |index, was_up| Gone { conn: conn(index), engine_index: 0, peer: NodeId(2), was_up };
    assert_eq!(links.set_peer_engine_count(0, 2), [gone(4, true)]);
    let [first, second] = [0, 1].map(|engine| links.find_to(0, NodeId(2), engine).unwrap());
    links.on_up(first, conn(5));
    assert!(!links.are_all_up(first));
    links.on_up(second, conn(6));
    assert!(links.are_all_up(first));
    assert!(links.on_down(Time::ZERO, first, conn(5)));
    assert!(!links.on_down(Time::ZERO, second, conn(6)), "the peer is lost once");
    links.on_up(first, conn(7));
    links.on_up(second, conn(8));
    assert_eq!(links.set_peers(peers(&[])), [gone(7, true), gone(8, false)]);
}

#[test]
fn a_repeated_refusal_is_logged_once() {
    let mut links = Links::new(NodeId(1), &[0], 1, peers(&[(2, 2)]));
    assert!(links.record_refusal_if_new(0, "no"));
    assert!(!links.record_refusal_if_new(0, "no"));
    assert!(links.record_refusal_if_new(0, "never"));
    links.on_up(0, ConnId { index: 0, generation: 0 });
    assert!(links.record_refusal_if_new(0, "never"));
}

#[test]
fn an_address_is_what_the_kernel_reads() {
    let mut address = Address::default();
    let (pointer, length) = address.set("127.0.0.1:9000".parse().unwrap());
    assert_eq!(length as usize, size_of::<libc::sockaddr_in>());
    // SAFETY: `set` just wrote a sockaddr_in there.
    let written = unsafe { *pointer.cast::<libc::sockaddr_in>() };
    assert_eq!(written.sin_port, 9000u16.to_be());
    assert_eq!(written.sin_addr.s_addr.to_ne_bytes(), [127, 0, 0, 1]);
    let (_, length) = address.set("[::1]:9000".parse().unwrap());
    assert_eq!(length as usize, size_of::<libc::sockaddr_in6>());
}
