//! Tests of whole data planes, with real engines, sockets and files, driven by raw frames.

mod lost;
mod refused;
mod secured;

use super::repair::Repair;
use super::*;
use crate::bootstrap::Prober;
use crate::mailbox::{CONTROL_MAILBOX_MAX, Inbox, Post, ToControl};
use crate::net::ConnectionLimits;
use crate::storage::wal::{Writer, segments};
use crate::testing::TempDir;
use engine::engine::EngineConfig;
use engine::engine::InitialMember;
use engine::ids::{ClusterId, Incarnation};
use engine::ids::{GroupId, Index, NodeId};
use engine::level::{Kinds, Level};
use engine::raft::ReadMode;
use engine::secret::Secret;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::net::{SocketAddr, TcpStream};
use std::thread::JoinHandle;
use std::time::Instant;
use wait::TIMEOUT;
use wire::message::{
    CacheGet, CachePut, Done, Error, Expect, Hello, NodeAdd, NodeDrain, NodeForget,
};
use wire::message::{SessionOpen, Value, Welcome};
use wire::peer::{Birth, Nodes, PeerHello};
use wire::{Call, Code, Header, Kind};

const SEGMENT: u64 = 32 << 20;
const SHARDS: u32 = 3;
const CLUSTER: [u8; 16] = [9; 16];

/// The ports and directories of a test cluster. They persist when its nodes stop.
struct TestCluster {
    dir: TempDir,
    listeners: Vec<TcpListener>,
    /// The number of initial members.
    initial_members: usize,
    engines: u32,
    connection_limits: ConnectionLimits,
    /// The encoded member list that is given to nodes that are started later.
    nodes: Vec<u8>,
}

/// A running test node.
struct Node {
    plane: DataPlane,
    control: JoinHandle<()>,
}

impl TestCluster {
    fn new(nodes: usize, engines: u32) -> TestCluster {
        let listen = |_| TcpListener::bind("127.0.0.1:0").unwrap();
        let listeners = (0..nodes).map(listen).collect();
        TestCluster {
            dir: TempDir::new(),
            listeners,
            initial_members: nodes,
            engines,
            connection_limits: ConnectionLimits::MOST,
            nodes: vec![],
        }
    }

    fn address(&self, node: usize) -> SocketAddr {
        self.listeners[node].local_addr().unwrap()
    }

    fn member(&self, node: usize) -> InitialMember {
        let id = u32::try_from(node + 1).unwrap();
        let incarnation = Incarnation([id as u8; 16]);
        InitialMember { node: NodeId(id), incarnation, address: self.address(node).to_string() }
    }

    fn start(&self, node: usize, threads: u32) -> Node {
        self.start_with(node, threads, None)
    }

    fn start_with(&self, node: usize, threads: u32, security: Option<Arc<tls::Security>>) -> Node {
        let (post, inbox) = mailbox(CONTROL_MAILBOX_MAX).unwrap();
        let prober = Prober::new(security.clone());
        let plan = Plan { security, ..self.plan(node, threads, post) };
        let data_dir = plan.data_dir.clone();
        let plane = start(plan).unwrap();
        let mailboxes = plane.common.mailboxes.clone();
        let control =
            std::thread::spawn(move || serve_control(&inbox, &mailboxes, &data_dir, &prober));
        Node { plane, control }
    }

    fn plan(&self, node: usize, threads: u32, to_control: Post<ToControl>) -> Plan {
        let members: Vec<InitialMember> =
            (0..self.initial_members).map(|n| self.member(n)).collect();
        let (engines, nodes) = (self.engines, self.nodes.clone());
        let InitialMember { node: id, incarnation, .. } = self.member(node);
        let data_dir = self.dir.path().join(format!("node-{id}"));
        let make_config = move |engine| EngineConfig {
            cluster: ClusterId(CLUSTER),
            node: id,
            engine,
            engines,
            shards: SHARDS,
            replication: 3,
            initial_members: members.clone(),
            nodes: nodes.clone(),
            incarnation,
            seed: u64::from(id.0 * 100 + engine),
            secret: Secret::new([id.0 as u8; 16]),
            election_timeout_min: Duration::from_millis(1_000),
            election_timeout_max: Duration::from_millis(1_600),
            heartbeat: Duration::from_millis(30),
            level_max: Level::NEWEST,
            kinds: Kinds::REAL,
            has_default_cache: false,
            queue_budget: engine::engine::QueueBudget::AMPLE,
            log_bytes: u64::MAX,
            segments_ceiling: None,
            observed: engine::timing::Observed::NOTHING,
            balance_after: Duration::from_secs(5),
            profile: wire::cluster::Profile::plain(1),
            check_every: engine::limits::CHECK_EVERY,
            reads: ReadMode::Lease,
            segment_bytes: SEGMENT,
            segments_max: 12,
            cache_bytes_max: 64 << 20,
        };
        Plan {
            listener: self.listeners[node].try_clone().unwrap(),
            data_dir,
            engines,
            threads,
            cpus: None,
            cpu_limit: crate::io::polling::CpuLimit::None,
            memory: u64::MAX,
            writer: Writer::Direct,
            journal: None,
            segment_bytes: SEGMENT,
            make_config: Box::new(make_config),
            // No peers are configured, because the member list already has their addresses.
            peers: vec![],
            to_control,
            connection_limits: self.connection_limits,
            load_snapshot: Box::new(|_, _, _, _| Ok(false)),
            repair: None,
            security: None,
        }
    }

    fn client(&self, node: usize, engine: u32) -> Client {
        Client::hello(self.address(node), CLUSTER, engine)
    }
}

/// Stands in for the control plane by creating segments and running probes.
fn serve_control(
    inbox: &Inbox<ToControl>,
    mailboxes: &[Post<ToCore>],
    data_dir: &std::path::Path,
    prober: &Prober,
) {
    let threads = u32::try_from(mailboxes.len()).unwrap();
    let mut bell = std::fs::File::from(inbox.bell().try_clone_to_owned().unwrap());
    loop {
        bell.read_exact(&mut [0; 8]).unwrap();
        while let Some(message) = inbox.take() {
            match message {
                ToControl::MakeSegment { engine, slot } => {
                    let dir = segments::engine_dir(data_dir, engine);
                    segments::prepare(
                        &segments::path(&dir, slot),
                        SEGMENT,
                        Writer::Direct,
                        segments::Pace::AtOnce,
                    )
                    .unwrap();
                    let ready = ToCore::SegmentReady { engine, slot };
                    assert!(mailboxes[thread_of(engine, threads)].send(ready).is_ok());
                }
                ToControl::Reach { asker, question, .. } => prober.send(asker, question),
                ToControl::Status { ticket: u64::MAX, .. } => return,
                _ => {}
            }
        }
    }
}

impl Node {
    fn stop(self) {
        // Stop `serve_control` before the data threads. It exits on a status reply with the ticket
        // `u64::MAX`.
        for thread in 0..self.plane.threads() {
            assert!(self.plane.send(thread, ToCore::Status { ticket: u64::MAX }).is_ok());
        }
        self.control.join().unwrap();
        assert!(self.plane.broken().is_none(), "{:?}", self.plane.broken());
        self.plane.stop();
        let joined = std::thread::spawn(move || self.plane.join());
        wait::until("the data plane stops", || joined.is_finished());
        joined.join().unwrap().unwrap();
    }
}

/// A client that sends and receives raw frames.
struct Client {
    socket: TcpStream,
    request: u64,
}

impl Client {
    fn connect(to: SocketAddr) -> Client {
        let socket = TcpStream::connect(to).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client { socket, request: 0 }
    }

    fn hello(to: SocketAddr, cluster: [u8; 16], engine: u32) -> Client {
        let mut client = Client::connect(to);
        client.send_hello(cluster, engine);
        let (header, body) = client.receive().unwrap();
        assert_eq!(header.kind, Welcome::KIND);
        assert_eq!(Welcome::decode(&body).unwrap().engine, engine);
        client
    }

    fn send_hello(&mut self, cluster: [u8; 16], engine: u32) {
        let hello = Hello {
            cluster,
            client: [0; 16],
            engine,
            version_min: 1,
            version_max: 1,
            name: b"test",
            credentials: b"",
        };
        self.send(Hello::KIND, 0, |body| hello.encode(body));
    }

    fn send(&mut self, kind: Kind, shard: u32, body: impl FnOnce(&mut Vec<u8>)) {
        self.request += 1;
        let mut frame = Vec::new();
        let header = Header { shard, ..Header::new(kind, self.request) };
        wire::frame(&mut frame, &header, body);
        self.socket.write_all(&frame).unwrap();
    }

    fn receive(&mut self) -> std::io::Result<(Header, Vec<u8>)> {
        let mut bytes = vec![0; wire::HEADER_BYTES];
        self.socket.read_exact(&mut bytes)?;
        let (header, length) = Header::parse(bytes.first_chunk().unwrap()).unwrap();
        bytes.resize(wire::HEADER_BYTES + length, 0);
        self.socket.read_exact(&mut bytes[wire::HEADER_BYTES..])?;
        let frame = wire::split(&bytes, usize::MAX).unwrap().unwrap();
        assert_eq!(frame.header, header);
        Ok((header, frame.body.to_vec()))
    }

    /// Reads the error with which the node closes the connection, and returns its code.
    fn closing_error(&mut self) -> Code {
        let (header, body) = self.receive().unwrap();
        assert_eq!((header.kind, header.request), (Error::KIND, 0));
        let code = Code::from_number(Error::decode(&body).unwrap().code).unwrap();
        assert_eq!(self.socket.read(&mut [0; 1]).unwrap(), 0, "the connection is closed");
        code
    }

    /// Sends a request, and retries after transient errors.
    fn call(&mut self, kind: Kind, shard: u32, body: impl Fn(&mut Vec<u8>)) -> (Kind, Vec<u8>) {
        wait::until_ok("the request succeeds", || {
            self.send(kind, shard, &body);
            let (header, answer) = self.receive().unwrap();
            assert_eq!(header.request, self.request);
            if header.kind != Error::KIND {
                return Ok((header.kind, answer));
            }
            let error = Error::decode(&answer).unwrap();
            let code = Code::from_number(error.code).unwrap();
            let text = String::from_utf8_lossy(error.text).into_owned();
            assert!(
                matches!(code, Code::Unavailable | Code::NotLeader | Code::Busy),
                "{code:?}: {text}"
            );
            Err((code, text))
        })
    }
}

fn put(client: &mut Client, session: [u8; 16], sequence: u64, key: &[u8], value: &[u8]) -> u64 {
    let shard = wire::name::shard(key, SHARDS);
    let put = CachePut {
        call: Call { session, sequence, answered_below: sequence },
        version: 0,
        ttl_ms: 0,
        expect: Expect::Any,
        key,
        value,
    };
    let (kind, body) = client.call(CachePut::KIND, shard, |body| put.encode(body));
    assert_eq!(kind, Done::KIND);
    Done::decode(&body).unwrap().token
}

fn get(client: &mut Client, key: &[u8]) -> Vec<u8> {
    let shard = wire::name::shard(key, SHARDS);
    let (kind, body) = client.call(CacheGet::KIND, shard, |body| CacheGet { key }.encode(body));
    assert_eq!(kind, Value::KIND);
    Value::decode(&body).unwrap().value.to_vec()
}

fn open_session(client: &mut Client, session: [u8; 16], key: &[u8]) {
    let shard = wire::name::shard(key, SHARDS);
    let open = SessionOpen { session, ttl_ms: 60_000 };
    let (kind, _) = client.call(SessionOpen::KIND, shard, |body| open.encode(body));
    assert_eq!(kind, Done::KIND);
}

/// Returns the number of the engine that hosts a key's shard.
fn engine_of(key: &[u8], engines: u32) -> u32 {
    let group = GroupId::of_shard(wire::name::shard(key, SHARDS));
    wire::topology::engine_of_group(group.0, engines)
}

#[test]
fn what_was_put_is_there_after_a_restart_with_fewer_threads() {
    let fixture = TestCluster::new(1, 3);
    let keys: [&[u8]; 3] = [b"one", b"two", b"{three}/four"];
    let node = fixture.start(0, 3);
    for (at, key) in keys.iter().enumerate() {
        // Any thread may accept the connection. The hello routes it to the engine's thread.
        let mut client = fixture.client(0, engine_of(key, 3));
        let session = [at as u8 + 1; 16];
        open_session(&mut client, session, key);
        let large = vec![at as u8; 900_000];
        put(&mut client, session, 1, key, b"small");
        put(&mut client, session, 2, key, &large);
        assert_eq!(get(&mut client, key), large);
    }
    node.stop();
    let node = fixture.start(0, 1);
    for (at, key) in keys.iter().enumerate() {
        let mut client = fixture.client(0, engine_of(key, 3));
        assert_eq!(get(&mut client, key), vec![at as u8; 900_000]);
    }
    node.stop();
}

#[test]
fn a_bad_connection_is_closed_without_affecting_others() {
    let fixture = TestCluster::new(1, 1);
    let node = fixture.start(0, 1);
    let mut good = fixture.client(0, 0);
    let to = fixture.address(0);

    let mut garbage = Client::connect(to);
    garbage.socket.write_all(&[b'x'; 200]).unwrap();
    assert_eq!(garbage.closing_error(), Code::BadFrame);

    let mut later = fixture.client(0, 0);
    later.socket.write_all(&[0; 100_000]).unwrap();
    assert_eq!(later.closing_error(), Code::BadFrame);

    let mut version = Client::connect(to);
    let mut header = Header::new(Hello::KIND, 1).to_bytes();
    header[12] = 9;
    version.socket.write_all(&header).unwrap();
    assert_eq!(version.closing_error(), Code::WrongVersion);

    let mut huge = fixture.client(0, 0);
    let mut header = Header::new(CacheGet::KIND, 1).to_bytes();
    header[8..12].copy_from_slice(&(64u32 << 20).to_le_bytes());
    huge.socket.write_all(&header).unwrap();
    assert_eq!(huge.closing_error(), Code::TooLarge);

    let mut other_cluster = Client::connect(to);
    other_cluster.send_hello([8; 16], 0);
    assert_eq!(other_cluster.closing_error(), Code::WrongCluster);

    let mut other_engine = Client::connect(to);
    other_engine.send_hello([0; 16], 1);
    assert_eq!(other_engine.closing_error(), Code::BadMessage);

    let mut silent = Client::connect(to);
    silent.send(CacheGet::KIND, 0, |body| CacheGet { key: b"k" }.encode(body));
    assert_eq!(silent.closing_error(), Code::BadMessage);

    open_session(&mut good, [1; 16], b"k");
    put(&mut good, [1; 16], 1, b"k", b"v");
    assert_eq!(get(&mut good, b"k"), b"v");
    // Wait until the node has freed the connections that it closed, so that only `good` remains.
    let connections = || node.plane.counters()[0].connections.get();
    wait::until_eq("one connection is left", connections, 1);
    node.stop();
}

#[test]
fn a_fatal_error_is_reported_despite_a_full_mailbox() {
    let fixture = TestCluster::new(1, 1);
    // Give the control plane a mailbox with one slot, and fill it. Nothing drains it.
    let (post, inbox) = mailbox(1).unwrap();
    assert!(post.send(ToControl::Report { engine: 0 }).is_ok());
    let plane = start(fixture.plan(0, 1, post.clone())).unwrap();
    assert!(post.send(ToControl::Report { engine: 0 }).is_err(), "the mailbox is full");
    // Cause a fatal error by reporting that a nonexistent WAL segment is ready.
    assert!(plane.send(0, ToCore::SegmentReady { engine: 0, slot: 999 }).is_ok());
    wait::until("the engine ends", || plane.broken().is_some());
    assert!(matches!(plane.broken(), Some((0, Fatal::WalWrite(_)))), "{:?}", plane.broken());
    let mut bell = std::fs::File::from(inbox.bell().try_clone_to_owned().unwrap());
    bell.read_exact(&mut [0; 8]).unwrap();
    assert!(matches!(plane.join(), Err(Fatal::WalWrite(_))));
}

#[test]
fn a_frame_that_arrives_slower_than_its_deadline_is_not_begun() {
    let fixture = TestCluster::new(1, 1);
    let node = fixture.start(0, 1);
    let mut client = fixture.client(0, 0);
    open_session(&mut client, [1; 16], b"k");
    put(&mut client, [1; 16], 1, b"k", b"before");
    let put = CachePut {
        call: Call { session: [1; 16], sequence: 2, answered_below: 2 },
        version: 0,
        ttl_ms: 0,
        expect: Expect::Any,
        key: b"k",
        value: b"late",
    };
    let mut slowly = |deadline_ms| {
        client.request += 1;
        let mut frame = Vec::new();
        let shard = wire::name::shard(b"k", SHARDS);
        let header = Header { shard, deadline_ms, ..Header::new(CachePut::KIND, client.request) };
        wire::frame(&mut frame, &header, |body| put.encode(body));
        client.socket.write_all(&frame[..20]).unwrap();
        std::thread::sleep(Duration::from_millis(200));
        client.socket.write_all(&frame[20..]).unwrap();
        let (header, body) = client.receive().unwrap();
        (header.kind == Error::KIND).then(|| Error::decode(&body).unwrap().code)
    };
    assert_eq!(slowly(100), Some(Code::DeadlineExceeded.number()));
    assert_eq!(slowly(20_000), None);
    assert_eq!(get(&mut client, b"k"), b"late");
    node.stop();
}

#[test]
fn frames_that_follow_the_hello_at_once_are_answered_in_order() {
    let fixture = TestCluster::new(1, 2);
    let node = fixture.start(0, 2);
    for engine in [0, 1] {
        let mut client = Client::connect(fixture.address(0));
        let mut stream = Vec::new();
        let hello = Hello {
            cluster: [0; 16],
            client: [0; 16],
            engine,
            version_min: 1,
            version_max: 1,
            name: b"",
            credentials: b"",
        };
        wire::frame(&mut stream, &Header::new(Hello::KIND, 1), |body| hello.encode(body));
        for request in 2..500 {
            wire::frame(
                &mut stream,
                &Header::new(wire::message::Topology::KIND, request),
                |body| {
                    wire::message::Topology { known: 0 }.encode(body);
                },
            );
        }
        client.socket.write_all(&stream).unwrap();
        for request in 1..500 {
            assert_eq!(client.receive().unwrap().0.request, request);
        }
    }
    node.stop();
}

#[test]
fn three_nodes_agree_and_go_on_without_one() {
    let fixture = TestCluster::new(3, 1);
    let mut nodes: Vec<Option<Node>> = (0..3).map(|node| Some(fixture.start(node, 1))).collect();
    // Find the leader of the key's shard, because only the leader serves the key.
    let key = b"key";
    let mut leader = wait_for_leader(&fixture, key, &[0, 1, 2]);
    let mut client = fixture.client(leader, 0);
    open_session(&mut client, [1; 16], key);
    for sequence in 1..=50 {
        put(&mut client, [1; 16], sequence, key, &sequence.to_le_bytes());
    }
    assert_eq!(get(&mut client, key), 50u64.to_le_bytes());
    let links = |node: &Node| node.plane.counters()[0].links_up.get();
    assert!(nodes.iter().flatten().all(|node| links(node) == 2));

    nodes[leader].take().unwrap().stop();
    let rest: Vec<usize> = (0..3).filter(|node| nodes[*node].is_some()).collect();
    leader = wait_for_leader(&fixture, key, &rest);
    let mut client = fixture.client(leader, 0);
    assert_eq!(get(&mut client, key), 50u64.to_le_bytes());
    let back = (0..3).find(|node| nodes[*node].is_none()).unwrap();
    nodes[back] = Some(fixture.start(back, 1));
    wait::until("the links come back", || nodes.iter().flatten().all(|node| links(node) == 2));
    put(&mut client, [1; 16], 51, key, b"after");
    assert_eq!(get(&mut client, key), b"after");
    for node in nodes.into_iter().flatten() {
        node.stop();
    }
}

fn wait_for_leader(fixture: &TestCluster, key: &[u8], nodes: &[usize]) -> usize {
    let shard = wire::name::shard(key, SHARDS);
    wait::until_ok("a node leads", || {
        for node in nodes {
            let mut client = fixture.client(*node, 0);
            client.send(CacheGet::KIND, shard, |body| CacheGet { key }.encode(body));
            let (header, body) = client.receive().unwrap();
            let code = (header.kind == Error::KIND).then(|| Error::decode(&body).unwrap().code);
            if code.is_none_or(|code| code == Code::KeyUnknown.number()) {
                return Ok(*node);
            }
        }
        Err("none does")
    })
}

/// Sends a request to each node in turn until the meta shard's leader accepts it.
fn send_to_meta_leader(
    fixture: &TestCluster,
    nodes: &[usize],
    kind: Kind,
    body: impl Fn(&mut Vec<u8>),
) {
    let accepts = |node: &usize| {
        let mut client = fixture.client(*node, 0);
        client.send(kind, 0, &body);
        client.receive().unwrap().0.kind == Done::KIND
    };
    wait::until("a node accepts the request", || nodes.iter().any(accepts));
}

#[test]
fn a_node_joins_a_running_cluster_and_is_forgotten_by_it() {
    let mut fixture = TestCluster::new(4, 2);
    fixture.initial_members = 3;
    // Use two threads, so that the member list must be passed between them.
    let mut nodes: Vec<Node> = (0..3).map(|node| fixture.start(node, 2)).collect();
    let links = |node: &Node| -> u64 {
        node.plane.counters().iter().map(|counters| counters.links_up.get()).sum()
    };
    wait::until("the initial members are linked", || nodes.iter().all(|node| links(node) == 4));

    let InitialMember { node: NodeId(id), incarnation, address } = fixture.member(3);
    let hello = PeerHello {
        cluster: [0; 16],
        incarnation: incarnation.0,
        node: id,
        engine: 0,
        engines: 2,
        version: 1,
    };
    let mut early = Client::connect(fixture.address(0));
    early.send(PeerHello::KIND, 0, |body| hello.encode(body));
    assert_eq!(early.closing_error(), Code::WrongCluster);

    send_to_meta_leader(&fixture, &[0, 1, 2], NodeAdd::KIND, |body| {
        let (incarnation, address) = (incarnation.0, address.as_bytes());
        NodeAdd { incarnation, node: id, engines: 2, replaces: 0, address }.encode(body);
    });
    // Connect to each member as the new node. Every member, not only the leader, must now answer
    // with the member list (`Nodes`) and the bootstrap record (`Birth`).
    for node in 0..3 {
        let member_list = wait::until_ok(&format!("node {node} knows the new node"), || {
            let mut joiner = Client::connect(fixture.address(node));
            joiner.send(PeerHello::KIND, 0, |body| hello.encode(body));
            let kind = joiner.receive().unwrap().0.kind;
            if kind != PeerHello::KIND {
                return Err(kind);
            }

            let (header, member_list) = joiner.receive().unwrap();
            assert_eq!(header.kind, Nodes::KIND);
            let (header, bootstrap) = joiner.receive().unwrap();
            assert_eq!(header.kind, Birth::KIND);
            assert_eq!(Birth::decode(&bootstrap).unwrap().founders.len(), 60);
            Ok(member_list)
        });
        fixture.nodes = Nodes::decode(&member_list).unwrap().nodes.to_vec();
    }
    nodes.push(fixture.start(3, 1));
    wait::until("all are linked", || nodes.iter().all(|node| links(node) == 6));

    send_to_meta_leader(&fixture, &[0, 1, 2], NodeDrain::KIND, |body| {
        NodeDrain { node: id }.encode(body)
    });
    assert!(nodes.iter().all(|node| links(node) == 6), "a drained node keeps its links");
    send_to_meta_leader(&fixture, &[0, 1, 2], NodeForget::KIND, |body| {
        NodeForget { node: id }.encode(body)
    });
    wait::until("its links end", || links(&nodes[3]) == 0);
    wait::until("the others stay", || nodes[..3].iter().all(|node| links(node) == 4));
    for node in nodes {
        node.stop();
    }
}

#[test]
fn an_unknown_peer_is_refused_and_a_late_initial_member_gets_the_announcement() {
    let fixture = TestCluster::new(2, 1);
    let node = fixture.start(0, 1);
    let hello = |cluster, incarnation| PeerHello {
        cluster,
        incarnation,
        node: 2,
        engine: 0,
        engines: 1,
        version: 1,
    };
    let mut stranger = Client::connect(fixture.address(0));
    stranger.send(PeerHello::KIND, 0, |body| hello(CLUSTER, [7; 16]).encode(body));
    assert_eq!(stranger.closing_error(), Code::WrongCluster);

    let mut member = Client::connect(fixture.address(0));
    member.send(PeerHello::KIND, 0, |body| hello([0; 16], [2; 16]).encode(body));
    let (header, body) = member.receive().unwrap();
    assert_eq!(header.kind, PeerHello::KIND);
    assert_eq!(PeerHello::decode(&body).unwrap().node, 1);
    let (header, body) = member.receive().unwrap();
    assert_eq!(header.kind, Birth::KIND);
    assert_eq!(Birth::decode(&body).unwrap().cluster, CLUSTER);
    assert_eq!(member.socket.read(&mut [0; 1]).unwrap(), 0);

    let mut peer = Client::connect(fixture.address(0));
    peer.send(PeerHello::KIND, 0, |body| hello(CLUSTER, [2; 16]).encode(body));
    assert_eq!(peer.receive().unwrap().0.kind, PeerHello::KIND);
    node.stop();
}

#[test]
fn a_silent_link_is_closed_and_can_reconnect() {
    let fixture = TestCluster::new(2, 1);
    let node = fixture.start(0, 1);
    let hello = PeerHello {
        cluster: CLUSTER,
        incarnation: [2; 16],
        node: 2,
        engine: 0,
        engines: 1,
        version: 1,
    };
    for round in 1..=2 {
        let mut peer = Client::connect(fixture.address(0));
        peer.send(PeerHello::KIND, 0, |body| hello.encode(body));
        assert_eq!(peer.receive().unwrap().0.kind, PeerHello::KIND);
        // The peer sends one heartbeat and then goes silent, like a partitioned host.
        let pulse = wire::peer::Pulse { sent_at: 1, echo: 0, held: 0 };
        let since = Instant::now();
        peer.send(wire::peer::Pulse::KIND, 0, |body| pulse.encode(body));
        wait::until("the link is closed", || peer.socket.read(&mut [0; 65_536]).unwrap_or(0) == 0);
        assert!(since.elapsed() > Duration::from_secs(1), "{:?}", since.elapsed());
        wait::until_eq("it is counted", || node.plane.counters()[0].links_silent.get(), round);
    }
    node.stop();
}

#[test]
fn a_peer_whose_address_answered_something_odd_once_is_dialed_again() {
    let fixture = TestCluster::new(2, 1);
    let stranger = fixture.listeners[0].try_clone().unwrap();
    let two = fixture.start(1, 1);
    // Node 1 is not running yet. Accept node 2's connection in its place, answer the hello with the
    // wrong kind of frame, and hang up.
    let (socket, _) = stranger.accept().unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut stranger = Client { socket, request: 0 };
    assert_eq!(stranger.receive().unwrap().0.kind, PeerHello::KIND);
    stranger.send(Done::KIND, 0, |body| Done { token: 1, index: 1 }.encode(body));
    assert_eq!(stranger.closing_error(), Code::BadMessage);
    drop(stranger);
    // Open and close client connections, so that node 2 reuses the failed connection's index in its
    // connection table. That reuse must not stop node 2 from dialling node 1 again.
    for _ in 0..3 {
        drop(fixture.client(1, 0));
    }
    let one = fixture.start(0, 1);
    let up = |node: &Node| node.plane.counters()[0].links_up.get() == 1;
    wait::until("the nodes are linked", || up(&one) && up(&two));
    wait_for_leader(&fixture, b"key", &[0, 1]);
    one.stop();
    wait::until("the link is down", || !up(&two));
    two.stop();
}

#[test]
fn a_peer_can_connect_at_the_client_limit() {
    let mut fixture = TestCluster::new(2, 1);
    fixture.connection_limits = ConnectionLimits { clients: 4, newcomers: 4 };
    let one = fixture.start(0, 1);
    let clients: Vec<Client> = (0..4).map(|_| fixture.client(0, 0)).collect();
    let mut refused = Client::connect(fixture.address(0));
    refused.send_hello(CLUSTER, 0);
    assert_eq!(refused.closing_error(), Code::Busy);
    // Node 2 must establish its link to node 1, although 20 connections send no hello and refused
    // clients keep retrying.
    let silent: Vec<Client> = (0..20).map(|_| Client::connect(fixture.address(0))).collect();

    let two = fixture.start(1, 1);
    let up = |node: &Node| node.plane.counters()[0].links_up.get() == 1;
    wait::until("the peer is linked", || {
        let mut again = Client::connect(fixture.address(0));
        again.send_hello(CLUSTER, 0);
        // Ignore errors, because the node may evict this connection before the refusal is read.
        let _ = again.receive();
        up(&one) && up(&two)
    });
    assert!(one.plane.counters()[0].connections.get() >= 4);
    drop((clients, silent));
    let is_admitted = |fixture: &TestCluster| {
        let mut client = Client::connect(fixture.address(0));
        client.send_hello(CLUSTER, 0);
        client.receive().is_ok_and(|(header, _)| header.kind == Welcome::KIND)
    };
    wait::until("a client that goes makes room for another", || is_admitted(&fixture));
    one.stop();
    two.stop();
}

#[test]
fn pipelined_large_reads_are_all_answered_and_do_not_block_other_clients() {
    const GETS: usize = 200;
    let fixture = TestCluster::new(1, 1);
    let node = fixture.start(0, 1);
    let (key, large) = (b"large", vec![7; 1 << 20]);
    let shard = wire::name::shard(key, SHARDS);
    let mut other = fixture.client(0, 0);
    open_session(&mut other, [1; 16], key);
    put(&mut other, [1; 16], 1, key, &large);
    let mut greedy = fixture.client(0, 0);
    for _ in 0..GETS {
        greedy.send(CacheGet::KIND, shard, |body| CacheGet { key }.encode(body));
    }
    // `greedy` does not read its replies yet. The node must keep serving `other`, and must limit
    // the output that it queues for `greedy` instead of disconnecting it.
    for _ in 0..20 {
        assert_eq!(get(&mut other, key), large);
    }
    let slow = || node.plane.counters()[0].connections_slow.get();
    assert_eq!(slow(), 0);
    for _ in 0..GETS {
        let (header, body) = greedy.receive().unwrap();
        assert_eq!(header.kind, Value::KIND);
        assert!(Value::decode(&body).unwrap().value == large);
    }
    assert_eq!(slow(), 0);
    node.stop();
}
