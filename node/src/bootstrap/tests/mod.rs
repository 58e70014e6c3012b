//! Tests of joining a cluster, with real sockets and files.

mod secured;

use super::*;
use crate::storage::data_dir::{new_cluster, new_incarnation};
use crate::storage::wal::Writer;
use crate::testing::{CODEC, TempDir};
use engine::cluster::bootstrap::write_announcement;
use engine::engine::InitialMember;
use engine::entry::kind;
use engine::ids::{ClusterId, Incarnation, NodeId};
use engine::machine::meta::{Meta, Node, Standing, write_node};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use wire::message::Hello;
use wire::peer::{PeerHello, RollCall};
use wire::{Code, Header};

/// A test host: a port and a disk that outlive the node on it.
struct Host {
    temp: TempDir,
    listener: Arc<TcpListener>,
    stop: Arc<AtomicBool>,
    cache_bytes_asked: Option<u64>,
    engines: u32,
    engines_asked: Option<u32>,
    security: Option<Arc<Security>>,
}

type Outcome = Result<Manifest, JoinError>;

impl Host {
    fn new() -> Host {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Host {
            temp: TempDir::new(),
            listener: listener.into(),
            stop: Arc::default(),
            cache_bytes_asked: None,
            engines: 2,
            engines_asked: None,
            security: None,
        }
    }

    fn address(&self) -> String {
        self.listener.local_addr().unwrap().to_string()
    }

    /// The manifest of a node that has not joined a cluster.
    fn fresh(&self, node: u32) -> Manifest {
        Manifest {
            cluster: ClusterId::NONE,
            node: NodeId(node),
            incarnation: new_incarnation(),
            engines: self.engines,
            shards: 12,
            cache_bytes_max: self.cache_bytes_asked.unwrap_or(64 << 20),
            segment_bytes: 64 << 20,
            writer: Writer::Mapped,
            writer_why: String::new(),
            initial_members: vec![],
            nodes: vec![],
            renewed: vec![],
        }
    }

    fn write(&self, manifest: &Manifest) {
        DataDir::take(self.temp.path(), CODEC).unwrap().write(manifest).unwrap();
    }

    /// Starts a node here, as `tercetd` does.
    fn start(&self, node: u32, peers: &PeerAddresses) -> JoinHandle<Outcome> {
        let dir = Arc::new(DataDir::take(self.temp.path(), CODEC).unwrap());
        let manifest = dir.read(NodeId(node)).unwrap().unwrap_or_else(|| {
            let fresh = self.fresh(node);
            dir.write(&fresh).unwrap();
            fresh
        });
        let (listener, stop) = (Arc::clone(&self.listener), Arc::clone(&self.stop));
        let (peers, advertised) = (peers.clone(), self.address());
        let (cache_bytes_asked, engines_asked) = (self.cache_bytes_asked, self.engines_asked);
        let security = self.security.clone();
        std::thread::spawn(move || {
            let (listener, stop) = (&*listener, &*stop);
            let plan = JoinPlan {
                listener,
                dir,
                manifest,
                peers,
                advertised,
                cache_bytes_asked,
                engines_asked,
                level_max: Level::NEWEST,
                new_cluster: new_cluster(),
                stop,
                startup: Startup::default(),
                security,
            };
            join_cluster(plan)
        })
    }

    fn wipe(&self) {
        std::fs::remove_file(self.temp.path().join("MANIFEST")).unwrap();
    }

    fn stop(&self, node: JoinHandle<Outcome>) -> Outcome {
        self.stop.store(true, Ordering::Release);
        let outcome = node.join().unwrap();
        self.stop.store(false, Ordering::Release);
        outcome
    }
}

fn hosts() -> ([Host; 3], PeerAddresses) {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let peers = PeerAddresses::from_iter((1..).map(NodeId).zip(hosts.iter().map(Host::address)));
    (hosts, peers)
}

/// Writes the manifests of a bootstrapped cluster to these hosts, and returns them.
fn bootstrap_on(hosts: &[Host; 3]) -> [Manifest; 3] {
    let mut bootstrapped = [1, 2, 3].map(|node| hosts[node as usize - 1].fresh(node));
    let member = |(manifest, host): (&Manifest, &Host)| InitialMember {
        node: manifest.node,
        incarnation: manifest.incarnation,
        address: host.address(),
    };
    let initial_members: Vec<_> = bootstrapped.iter().zip(hosts).map(member).collect();
    let cluster = new_cluster();
    for (manifest, host) in bootstrapped.iter_mut().zip(hosts) {
        (manifest.cluster, manifest.initial_members) = (cluster, initial_members.clone());
        host.write(manifest);
    }
    bootstrapped
}

/// A fake node that answers every connection with its hello, until it is dropped.
struct FakeNode {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FakeNode {
    fn new(at: &Host, manifest: &Manifest) -> FakeNode {
        let (stop, hello) = (Arc::<AtomicBool>::default(), manifest.record().hello());
        let (stopped, listener) = (Arc::clone(&stop), Arc::clone(&at.listener));
        let serve = move || {
            while !stopped.load(Ordering::Acquire) {
                if poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&TICK)) == Ok(1) {
                    let (mut stream, _) = listener.accept().unwrap();
                    // Ignore errors, because the caller may have timed out and disconnected.
                    let _ = stream.read(&mut [0; 1024]);
                    let _ = stream.write_all(&frame_of(&hello));
                }
            }
        };
        FakeNode { stop, thread: Some(std::thread::spawn(serve)) }
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        self.thread.take().expect("ended once").join().unwrap();
    }
}

fn frame_of(hello: &PeerHello) -> Vec<u8> {
    let mut frame = Vec::new();
    wire::frame(&mut frame, &Header::new(PeerHello::KIND, 0), |b| hello.encode(b));
    frame
}

fn announcement(by: &Manifest, nodes: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    write_announcement(
        by.cluster,
        by.shards,
        by.cache_bytes_max,
        &by.initial_members,
        nodes,
        &mut frames,
    );
    frames
}

fn announce(to: &Host, by: &Manifest, nodes: &[u8]) -> Result<(), exchange::ExchangeError> {
    exchange::announce(None, &to.address(), &by.record().hello(), &announcement(by, nodes))
}

fn all(nodes: Vec<JoinHandle<Outcome>>) -> Vec<Manifest> {
    nodes.into_iter().map(|n| n.join().unwrap().unwrap()).collect()
}

/// Gives nodes the time to bootstrap, in tests where that would be wrong.
fn pause() {
    std::thread::sleep(Duration::from_millis(300));
}

#[test]
fn a_lone_node_bootstraps_a_cluster_once() {
    let host = Host::new();
    let bootstrapped = host.start(1, &PeerAddresses::new()).join().unwrap().unwrap();
    assert!(bootstrapped.has_cluster());
    assert_eq!(bootstrapped.initial_members.len(), 1);
    assert_eq!(bootstrapped.initial_members[0].address, host.address());
    let again = host.start(1, &PeerAddresses::new()).join().unwrap().unwrap();
    assert_eq!(again, bootstrapped);
}

#[test]
fn a_lone_node_whose_id_another_cluster_calls_does_not_bootstrap() {
    let (m, peers) = hosts();
    // `call` sends a roll call in which another cluster says that it expects node `to` at this
    // address. It runs before the node starts, so the frame waits in the listen backlog and arrives
    // in time even on a slow host.
    let call = |to| {
        let call = RollCall { cluster: [5; 16], from: 2, to };
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(RollCall::KIND, 0), |b| call.encode(b));
        TcpStream::connect(m[0].address()).unwrap().write_all(&frame).unwrap();
    };
    call(1);
    for _ in 0..2 {
        let error = m[0].start(1, &PeerAddresses::new()).join().unwrap().unwrap_err().to_string();
        assert!(error.starts_with("E136 node 2 of cluster 0505"), "{error}");
    }
    let waiting = m[0].start(1, &peers);
    assert_eq!(ask_identity(&m[0]).cluster, ClusterId::NONE.0);
    assert!(matches!(m[0].stop(waiting), Err(JoinError::Stopped)));
    call(3);
    assert!(m[0].start(1, &PeerAddresses::new()).join().unwrap().unwrap().has_cluster());
}

#[test]
fn three_nodes_bootstrap_one_cluster_once_all_are_up() {
    let (m, peers) = hosts();
    let first = m[0].start(1, &peers);
    let third = m[2].start(3, &peers);
    pause();
    assert!(!first.is_finished() && !third.is_finished(), "two of three make no cluster");
    let bootstrapped = all(vec![first, m[1].start(2, &peers), third]);
    assert!(bootstrapped[0].has_cluster());
    for node in &bootstrapped {
        assert_eq!(node.cluster, bootstrapped[0].cluster);
        assert_eq!(node.initial_members, bootstrapped[0].initial_members);
    }
    let ids: Vec<_> = bootstrapped[0].initial_members.iter().map(|f| f.node.0).collect();
    assert_eq!(ids, [1, 2, 3]);
}

#[test]
fn members_restart_one_by_one_and_all_at_once() {
    let (m, peers) = hosts();
    let start = || m.iter().zip(1..).map(|(m, node)| m.start(node, &peers)).collect();
    let bootstrapped = all(start());
    assert_eq!(all(start()), bootstrapped);
    for (m, node) in m.iter().zip(1..) {
        assert_eq!(all(vec![m.start(node, &peers)])[0].cluster, bootstrapped[0].cluster);
    }
}

#[test]
fn an_initial_member_that_missed_the_bootstrap_joins_through_any_node() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    // Reset node 3's manifest, as if the bootstrap announcement had not reached it.
    m[2].write(&Manifest {
        cluster: ClusterId::NONE,
        initial_members: vec![],
        ..bootstrapped[2].clone()
    });
    let third = m[2].start(3, &peers);
    announce(&m[2], &bootstrapped[1], &[]).unwrap();
    assert_eq!(all(vec![third])[0].cluster, bootstrapped[0].cluster);
}

#[test]
fn a_node_with_more_engines_than_the_cluster_has_shards_is_refused() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    m[2].write(&Manifest {
        cluster: ClusterId::NONE,
        initial_members: vec![],
        ..bootstrapped[2].clone()
    });
    let third = m[2].start(3, &peers);
    assert!(announce(&m[2], &Manifest { shards: 1, ..bootstrapped[0].clone() }, &[]).is_err());
    let refused = third.join().unwrap().unwrap_err().to_string();
    assert!(refused.starts_with("E128 ") && refused.contains("for 2 engines"), "{refused}");
    let kept = DataDir::take(m[2].temp.path(), CODEC).unwrap().read(NodeId(3)).unwrap().unwrap();
    assert!(!kept.has_cluster(), "nothing was kept");
}

#[test]
fn a_wiped_node_neither_joins_nor_bootstraps_even_with_the_lowest_id() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    m[0].wipe();
    let wiped = m[0].start(1, &peers);
    assert!(announce(&m[0], &bootstrapped[1], &[]).is_err());
    // Restart nodes 2 and 3, so that the wiped node reaches all its peers. They answer that they
    // already belong to a cluster, so it must keep waiting instead of bootstrapping a new one.
    let others = vec![m[1].start(2, &peers), m[2].start(3, &peers)];
    assert_eq!(all(others)[0].cluster, bootstrapped[0].cluster);
    pause();
    assert!(!wiped.is_finished());
    assert!(matches!(m[0].stop(wiped), Err(JoinError::Stopped)));
}

/// An encoded member list with the initial members and `others`.
fn nodes(bootstrapped: &Manifest, others: &[(u32, Incarnation, String)]) -> Vec<u8> {
    let row = |node: NodeId, incarnation, address: &str| Node {
        node,
        incarnation,
        engines: 2,
        standing: Standing::In,
        address: address.to_owned(),
    };
    let initial_members =
        bootstrapped.initial_members.iter().map(|f| row(f.node, f.incarnation, &f.address));
    let mut nodes =
        Meta::with_initial_members(bootstrapped.cluster, bootstrapped.shards, initial_members);
    for (node, incarnation, address) in others {
        let mut payload = Vec::new();
        write_node(&row(NodeId(*node), *incarnation, address), &mut payload);
        nodes.apply(kind::META_NODE, &payload);
    }
    let mut bytes = Vec::new();
    nodes.snapshot(&mut bytes);
    bytes
}

/// Asks a waiting node for its identity, as the command-line tool does.
fn ask_identity(at: &Host) -> PeerHello {
    let hello = PeerHello::decode(&[0; 45]).unwrap();
    exchange::ask_within(None, &at.address(), &hello, Duration::from_secs(5)).unwrap()
}

/// Acts as a member for one connection: answers with its hello and an announcement.
fn answer_as_member(listener: &TcpListener, bootstrapped: &Manifest, nodes: &[u8]) {
    let (mut stream, _) = listener.accept().unwrap();
    let mut asked = [0; 1024];
    let _ = stream.read(&mut asked).unwrap();
    stream
        .write_all(
            &[frame_of(&bootstrapped.record().hello()), announcement(bootstrapped, nodes)].concat(),
        )
        .unwrap();
}

#[test]
fn an_added_node_joins_through_a_member_and_restarts_without_peers() {
    let (m, _) = hosts();
    let bootstrapped = bootstrap_on(&m);
    let fourth = Host::new();
    let address = fourth.address();
    let to_join =
        PeerAddresses::from_iter([(NodeId(1), m[0].address()), (NodeId(4), address.clone())]);
    let joiner = fourth.start(4, &to_join);
    let hello = ask_identity(&fourth);
    assert_eq!((hello.node, hello.engines, hello.cluster), (4, 2, [0; 16]));

    let others = [(4, Incarnation(hello.incarnation), address.clone())];
    let nodes = nodes(&bootstrapped[0], &others);
    answer_as_member(&m[0].listener, &bootstrapped[0], &nodes);
    let joined = all(vec![joiner]).remove(0);
    assert_eq!((joined.cluster, joined.shards), (bootstrapped[0].cluster, bootstrapped[0].shards));
    assert_eq!(joined.initial_members, bootstrapped[0].initial_members);
    assert_eq!(joined.nodes, nodes);
    assert_eq!(joined.known_nodes().unwrap().nodes().count(), 4);
    // On restart the node contacts the members that it knows, whatever --peers lists, and starts
    // even if they are down.
    assert_eq!(all(vec![fourth.start(4, &PeerAddresses::new())])[0], joined);
    let more = PeerAddresses::from_iter([(NodeId(4), address), (NodeId(5), "127.0.0.1:1".into())]);
    assert_eq!(all(vec![fourth.start(4, &more)])[0].cluster, joined.cluster);
}

#[test]
fn a_removed_node_reports_its_removal() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    let mut left = Manifest {
        initial_members: bootstrapped[2].initial_members[..2].to_vec(),
        ..bootstrapped[2].clone()
    };
    left.nodes = nodes(&left, &[(4, Incarnation([4; 16]), "127.0.0.1:1".to_owned())]);
    m[2].write(&left);
    let text = b"who?".as_slice();
    let code = Code::WrongCluster.number();
    let error = wire::message::Error { code, retry_ms: 0, node: 0, engine: 0, text };
    let mut out = Vec::new();
    wire::frame(&mut out, &Header::new(wire::message::Error::KIND, 0), |b| error.encode(b));
    // Answer node 3 with `WrongCluster` from node 1's address. A restarting node waits only briefly
    // for its peers and may miss the answer, so try up to 20 starts.
    let refused = (0..20).find_map(|_| {
        let third = m[2].start(3, &peers);
        let (mut stream, _) = m[0].listener.accept().unwrap();
        let _ = stream.write_all(&out);
        third.join().unwrap().err()
    });
    let e = refused.expect("it heard the answer").to_string();
    assert!(e.starts_with("E121 node 3"), "{e}");
}

#[test]
fn a_wiped_node_joins_only_after_its_new_incarnation_is_registered() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    m[0].wipe();
    let wiped = m[0].start(1, &peers);
    let hello = ask_identity(&m[0]);
    assert_ne!(hello.incarnation, bootstrapped[0].incarnation.0);

    // Announce the cluster to the wiped node, as node 3 would. The wiped node must refuse a member
    // list that has its old incarnation or an unrelated one, and accept the list that has its new
    // incarnation.
    let from_three = |nodes: &[u8]| announce(&m[0], &bootstrapped[2], nodes);
    assert!(from_three(&nodes(&bootstrapped[2], &[])).is_err());
    let other = [(1, Incarnation([5; 16]), m[0].address())];
    assert!(from_three(&nodes(&bootstrapped[2], &other)).is_err());
    let replaced = [(1, Incarnation(hello.incarnation), m[0].address())];
    from_three(&nodes(&bootstrapped[2], &replaced)).unwrap();
    let taken_in = all(vec![wiped]).remove(0);
    assert_eq!(taken_in.cluster, bootstrapped[0].cluster);
    assert_eq!(
        taken_in.initial_members, bootstrapped[0].initial_members,
        "the initial members do not change"
    );
    assert_ne!(taken_in.incarnation, bootstrapped[0].incarnation);
}

/// Starts node 3 up to `times` times, and returns the error of the first start that fails, if any.
/// One attempt may not suffice, because a restarting node waits only briefly for its peers'
/// answers.
fn refused(third: &Host, peers: &PeerAddresses, times: usize) -> Option<String> {
    (0..times).find_map(|_| Some(third.start(3, peers).join().unwrap().err()?.to_string()))
}

#[test]
fn a_data_directory_of_another_cluster_is_refused() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    m[2].write(&Manifest { cluster: ClusterId([5; 16]), ..bootstrapped[2].clone() });
    let _others = [FakeNode::new(&m[0], &bootstrapped[0]), FakeNode::new(&m[1], &bootstrapped[1])];
    let e = refused(&m[2], &peers, 20).expect("it met the others");
    assert!(e.starts_with("E115 ") && e.contains(&bootstrapped[0].cluster.to_string()), "{e}");
}

#[test]
fn one_peer_of_another_cluster_does_not_prevent_a_start() {
    let (m, peers) = hosts();
    let bootstrapped = bootstrap_on(&m);
    let _stranger =
        FakeNode::new(&m[0], &Manifest { cluster: ClusterId([5; 16]), ..bootstrapped[0].clone() });
    assert_eq!(refused(&m[2], &peers, 3), None, "nobody else is there");
    let _second = FakeNode::new(&m[1], &bootstrapped[1]);
    assert_eq!(refused(&m[2], &peers, 3), None, "the second is of the same cluster");
}

#[test]
fn peers_that_the_cluster_does_not_have_are_refused() {
    let host = Host::new();
    host.start(1, &PeerAddresses::new()).join().unwrap().unwrap();
    let peers =
        PeerAddresses::from_iter([(NodeId(1), host.address()), (NodeId(2), "127.0.0.1:1".into())]);
    let e = host.start(1, &peers).join().unwrap().unwrap_err().to_string();
    assert!(e.starts_with("E118 ") && e.contains("node 2"), "{e}");
}

/// Sends `bytes`, and returns the request id, code and text of the error reply.
fn error_reply(host: &Host, bytes: &[u8]) -> (u64, u16, String) {
    let mut stream = TcpStream::connect(host.address()).unwrap();
    stream.write_all(bytes).unwrap();
    let mut received = Vec::new();
    // Ignore a read error. If the node closes the connection without reading all of `bytes`, the
    // close arrives as a TCP reset.
    let _ = stream.read_to_end(&mut received);
    let frame = wire::split(&received, 4096).unwrap().unwrap();
    let error = wire::message::Error::decode(frame.body).unwrap();
    (frame.header.request, error.code, String::from_utf8_lossy(error.text).into_owned())
}

/// An encoded client hello.
fn client_hello() -> Vec<u8> {
    let hello = Hello {
        cluster: [0; 16],
        client: [0; 16],
        engine: 0,
        version_min: 1,
        version_max: 1,
        name: b"",
        credentials: b"",
    };
    let mut early = Vec::new();
    wire::frame(&mut early, &Header::new(Hello::KIND, 7), |b| hello.encode(b));
    early
}

#[test]
fn clients_that_come_too_early_are_told_and_closed() {
    let (m, peers) = hosts();
    let waiting = m[0].start(1, &peers);
    let early = client_hello();
    for (bytes, request, code) in
        [(&early[..], 7, Code::NotReady), (&[0x55; 100][..], 0, Code::BadFrame)]
    {
        let (to, number, _) = error_reply(&m[0], bytes);
        assert_eq!((to, number), (request, code.number()));
    }
    assert!(matches!(m[0].stop(waiting), Err(JoinError::Stopped)));
}

#[test]
fn initial_members_adopt_the_engine_count_of_the_first() {
    let (mut m, peers) = hosts();
    (m[0].engines, m[1].engines, m[2].engines) = (2, 8, 1);
    let bootstrapped = all(m.iter().zip(1..).map(|(m, node)| m.start(node, &peers)).collect());
    assert_eq!(bootstrapped.iter().map(|node| node.engines).collect::<Vec<_>>(), [2, 2, 2]);
    let again = all(m.iter().zip(1..).map(|(m, node)| m.start(node, &peers)).collect());
    assert_eq!(again, bootstrapped, "the engine count is stored");
}

#[test]
fn conflicting_engine_counts_are_reported_with_both_numbers() {
    let (mut m, peers) = hosts();
    (m[1].engines, m[1].engines_asked) = (4, Some(4));
    let nodes: Vec<_> = m.iter().zip(1..).map(|(m, node)| m.start(node, &peers)).collect();
    let refusal = || {
        let (_, code, text) = error_reply(&m[0], &client_hello());
        assert_eq!(code, Code::NotReady.number());
        text
    };
    let text = wait::until_seen("the conflict is reported", refusal, |it| it.contains("E135"));
    assert!(text.contains("node 2 (it has 4 engines, this node 2)"), "{text}");
    for (host, node) in m.iter().zip(nodes) {
        assert!(matches!(host.stop(node), Err(JoinError::Stopped)));
    }
    // Do as the error advises: let node 2 adopt the cluster's engine count.
    m[1].engines_asked = None;
    let bootstrapped = all(m.iter().zip(1..).map(|(m, node)| m.start(node, &peers)).collect());
    assert_eq!(bootstrapped.iter().map(|node| node.engines).collect::<Vec<_>>(), [2, 2, 2]);
}
