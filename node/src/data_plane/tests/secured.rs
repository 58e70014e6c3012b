//! Tests of the data plane with TLS: clients, peer links, each security mode, and failing
//! connections.

use super::*;
use crate::data_plane::counters::{Count, Counters};
use crate::net::gate::QUESTION_NAME;
use tls::testing::{Ca, Cluster};
use tls::{Connector, Security, Settings, Stream, Trust};
use wire::peer::{Reach, RollCall};

/// A client that sends and receives raw frames over TLS.
struct TlsClient(Stream<TcpStream>);

impl TlsClient {
    fn connect(connector: &Connector, to: SocketAddr) -> TlsClient {
        TlsClient(Stream::new(connector.connect("localhost").unwrap(), Client::connect(to).socket))
    }

    /// Connects as the administrator.
    fn admin(cluster: &Cluster, to: SocketAddr, engine: u32) -> TlsClient {
        let mut client = TlsClient::connect(&cluster.connector(), to);
        client.send_hello(b"test", engine, &cluster.token);
        assert_eq!(client.receive().0, Welcome::KIND);
        client
    }

    fn send_hello(&mut self, name: &[u8], engine: u32, credentials: &str) {
        let (cluster, client, credentials) = (CLUSTER, [0; 16], credentials.as_bytes());
        let version_max = wire::header::PROTOCOL_MAX;
        let hello =
            Hello { cluster, client, engine, version_min: 1, version_max, name, credentials };
        self.send(Hello::KIND, 0, |body| hello.encode(body));
    }

    fn send(&mut self, kind: Kind, shard: u32, body: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header { shard, ..Header::new(kind, 1) }, body);
        self.0.write_all(&frame).unwrap();
    }

    fn receive(&mut self) -> (Kind, Vec<u8>) {
        let mut head = [0; wire::HEADER_BYTES];
        self.0.read_exact(&mut head).unwrap();
        let (header, length) = Header::parse(&head).unwrap();
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).unwrap();
        (header.kind, body)
    }

    /// Reads the error with which the node closes the connection, and returns its code.
    fn closing_error(&mut self) -> Code {
        let (kind, body) = self.receive();
        assert_eq!(kind, Error::KIND);
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0, "the connection is closed");
        assert!(self.0.session().is_closed(), "TLS was ended properly");
        Code::from_number(Error::decode(&body).unwrap().code).unwrap()
    }

    /// Repeats a request about `key` until it succeeds.
    fn call(&mut self, kind: Kind, key: &[u8], body: impl Fn(&mut Vec<u8>)) -> Vec<u8> {
        wait::until_ok("the request succeeds", || {
            self.send(kind, wire::name::shard(key, SHARDS), &body);
            match self.receive() {
                (Error::KIND, answer) => Err(answer.escape_ascii().to_string()),
                (_, answer) => Ok(answer),
            }
        })
    }
}

fn total(node: &Node, count: impl Fn(&Counters) -> &Count) -> u64 {
    node.plane.counters().iter().map(|counters| count(counters).get()).sum()
}

fn peer_hello(node: u32) -> PeerHello {
    let (incarnation, version) = ([node as u8; 16], wire::header::VERSION);
    PeerHello { cluster: CLUSTER, incarnation, node, engine: 0, engines: 1, version }
}

#[test]
fn large_values_pass_through_tls_whichever_thread_accepted_the_client() {
    let (fixture, cluster) = (TestCluster::new(1, 3), Cluster::generate());
    let node = fixture.start_with(0, 3, Some(cluster.node(1, true)));
    for at in 1..=12u8 {
        let (key, session, value) = (&[at][..], [at; 16], &vec![at; 900_000]);
        let mut client = TlsClient::admin(&cluster, fixture.address(0), engine_of(key, 3));
        client.call(SessionOpen::KIND, key, |b| SessionOpen { session, ttl_ms: 60_000 }.encode(b));
        let call = Call { session, sequence: 1, answered_below: 1 };
        let put = CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Any, key, value };
        client.call(CachePut::KIND, key, |body| put.encode(body));
        let body = client.call(CacheGet::KIND, key, |body| CacheGet { key }.encode(body));
        assert!(Value::decode(&body).unwrap().value == value);
    }
    assert_eq!(total(&node, |it| &it.tls_handshakes), 12);
    assert!(total(&node, |it| &it.connections_opened) > 12, "some clients changed threads");
    node.stop();
}

#[test]
fn each_mode_takes_the_transports_that_it_names() {
    let (fixture, cluster) = (TestCluster::new(1, 1), Cluster::generate());
    let node = fixture.start(0, 1);
    let error =
        TlsClient::connect(&cluster.connector(), fixture.address(0)).0.handshake().unwrap_err();
    assert_eq!(tls::Error::of(&error).unwrap().kind(), tls::ErrorKind::PlainText);
    node.stop();

    let node = fixture.start_with(0, 1, Some(cluster.node(1, false)));
    fixture.client(0, 0);
    TlsClient::admin(&cluster, fixture.address(0), 0);
    node.stop();

    let node = fixture.start_with(0, 1, Some(cluster.node(1, true)));
    let mut plain = Client::connect(fixture.address(0));
    plain.send_hello(CLUSTER, 0);
    assert_eq!(plain.closing_error(), Code::CredentialMissing);
    assert_eq!(total(&node, |it| &it.plain_text_refused), 1);
    for (credentials, code) in [
        ("", Code::CredentialMissing),
        ("tercet_unknown", Code::CredentialRevoked),
        ("principal:1", Code::NotAllowed),
    ] {
        let mut client = TlsClient::connect(&cluster.connector(), fixture.address(0));
        client.send_hello(b"test", 0, credentials);
        assert_eq!(client.closing_error(), code);
    }
    node.stop();
}

#[test]
fn links_stay_up_through_both_rolling_restarts_and_end_up_with_tls() {
    let (fixture, cluster) = (TestCluster::new(3, 2), Cluster::generate());
    let mut nodes: Vec<Node> = (0..3).map(|node| fixture.start(node, 2)).collect();
    let linked = |nodes: &[Node]| nodes.iter().all(|node| total(node, |it| &it.links_up) == 4);
    for (required, order) in [(false, [2, 0, 1]), (true, [0, 1, 2])] {
        for at in order {
            nodes.remove(at).stop();
            nodes
                .insert(at, fixture.start_with(at, 2, Some(cluster.node(at as u32 + 1, required))));
            wait::until("every link is up", || linked(&nodes));
        }
    }
    assert!(nodes.iter().all(|node| total(node, |it| &it.links_plain) == 0));
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn a_peer_frame_needs_the_certificate_of_the_node_that_it_names() {
    let (fixture, cluster) = (TestCluster::new(3, 1), Cluster::generate());
    let node = fixture.start_with(0, 1, Some(cluster.node(1, true)));
    for connector in [cluster.connector(), cluster.node(3, true).peer_connector()] {
        let mut peer = TlsClient::connect(&connector, fixture.address(0));
        peer.send(PeerHello::KIND, 0, |body| peer_hello(2).encode(body));
        assert_eq!(peer.closing_error(), Code::NotAllowed);
        let mut caller = TlsClient::connect(&connector, fixture.address(0));
        caller.send(RollCall::KIND, 0, |b| RollCall { cluster: CLUSTER, from: 2, to: 1 }.encode(b));
        assert_eq!(caller.closing_error(), Code::NotAllowed);
    }
    let mut peer = TlsClient::connect(&cluster.node(2, true).peer_connector(), fixture.address(0));
    peer.send(PeerHello::KIND, 0, |body| peer_hello(2).encode(body));
    assert_eq!(peer.receive().0, PeerHello::KIND);
    node.stop();
}

#[test]
fn a_node_does_not_link_to_a_peer_that_has_another_nodes_certificate() {
    let (fixture, cluster) = (TestCluster::new(2, 1), Cluster::generate());
    let first = fixture.start_with(0, 1, Some(cluster.node(7, true)));
    let second = fixture.start_with(1, 1, Some(cluster.node(2, true)));
    wait::until("it is refused twice", || total(&second, |it| &it.credentials_refused) >= 2);
    assert_eq!(total(&second, |it| &it.links_up), 0);
    [first, second].into_iter().for_each(Node::stop);
}

#[test]
fn only_an_administrator_or_a_node_may_probe_an_address() {
    let (fixture, cluster, ca) = (TestCluster::new(1, 1), Cluster::generate(), Ca::generate());
    let client_ca = Some(cluster.write("clients.pem", ca.pem()));
    let security = Security::load(Settings { client_ca, ..cluster.settings(true) }, 1).unwrap();
    let node = fixture.start_with(0, 1, Some(Arc::new(security)));
    let address = fixture.address(0).to_string();
    let reach = |connector: &Connector, token: Option<&str>| {
        let mut client = TlsClient::connect(connector, fixture.address(0));
        token.inspect(|token| client.send_hello(QUESTION_NAME, 0, token));
        client.send(Reach::KIND, 0, |body| Reach { address: address.as_bytes() }.encode(body));
        match client.receive() {
            (PeerHello::KIND, body) => Ok(PeerHello::decode(&body).unwrap().node),
            (_, body) => Err(Code::from_number(Error::decode(&body).unwrap().code).unwrap()),
        }
    };
    assert_eq!(reach(&cluster.connector(), Some(&cluster.token)), Ok(1));
    assert_eq!(reach(&cluster.node(2, true).peer_connector(), None), Ok(1));
    assert_eq!(reach(&cluster.connector(), None), Err(Code::CredentialMissing));
    assert_eq!(reach(&cluster.connector(), Some("tercet_unknown")), Err(Code::CredentialRevoked));
    let trust = Trust::Fingerprints(cluster.secret.fingerprints());
    let stranger = Connector::new(trust, Some(ca.issue("stranger", &[], 600))).unwrap();
    assert_eq!(reach(&stranger, None), Err(Code::CredentialRevoked));
    node.stop();
}

#[test]
fn a_slow_oversized_or_damaged_stream_ends_only_its_own_connection() {
    let (fixture, cluster) = (TestCluster::new(1, 1), Cluster::generate());
    let node = fixture.start_with(0, 1, Some(cluster.node(1, true)));
    let mut good = TlsClient::admin(&cluster, fixture.address(0), 0);

    let mut slow = Client::connect(fixture.address(0)).socket;
    slow.write_all(&[0x16, 3, 1]).unwrap();
    // Send a ClientHello whose header claims 60,000 bytes, in TLS records of 16,000 bytes.
    let mut oversized = Client::connect(fixture.address(0)).socket;
    let record = [&[0x16, 3, 1, 0x3e, 0x80, 1, 0, 0xea, 0x60][..], &[0; 15_996]].concat();
    oversized.write_all(&record.repeat(3)).unwrap();
    let (_, mut damaged) = TlsClient::admin(&cluster, fixture.address(0), 0).0.into_parts();
    damaged.write_all(&[&[0x17, 3, 3, 0, 40][..], &[7; 40]].concat()).unwrap();

    for mut socket in [oversized, damaged, slow] {
        socket.read_to_end(&mut Vec::new()).expect("the node closes it");
    }
    assert_eq!(total(&node, |it| &it.tls_handshakes_failed), 2);
    good.call(wire::message::Topology::KIND, b"", |b| {
        wire::message::Topology { known: 0 }.encode(b)
    });
    node.stop();
}

/// Waves of clients connect to a shard's leader. Each wave exceeds the limit on connections that
/// have not sent a hello.
#[test]
fn a_wave_of_reconnects_makes_progress_and_breaks_no_link() {
    const WAVES: usize = 10;
    const CLIENTS: usize = 200;
    let (mut fixture, cluster) = (TestCluster::new(3, 1), Cluster::generate());
    fixture.connection_limits.newcomers = CLIENTS / 4;
    fixture.listeners.iter().for_each(|it| rustix::net::listen(it, 1024).unwrap());
    let nodes =
        [1, 2, 3].map(|id| fixture.start_with(id as usize - 1, 1, Some(cluster.node(id, false))));
    let (leader, connector) = (wait_for_leader(&fixture, b"key", &[0, 1, 2]), cluster.connector());
    wait::until("every link is up", || nodes.iter().all(|it| total(it, |it| &it.links_up) == 2));
    let mut served = 0;
    for _ in 0..WAVES {
        let mut wave = Vec::from_iter(
            (0..CLIENTS).map(|_| TlsClient::connect(&connector, fixture.address(leader)).0),
        );
        // Drop the clients whose connections the node has already evicted. A real client would
        // retry.
        wave.retain_mut(|client| client.flush().is_ok());
        served += wave.iter_mut().filter_map(|client| client.handshake().ok()).count();
    }
    assert!(served >= WAVES * CLIENTS / 8, "only {served} handshakes completed");
    for node in &nodes {
        assert_eq!(total(node, |it| &it.links_silent), 0);
        assert_eq!(total(node, |it| &it.links_up), 2);
    }
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn a_burst_of_handshakes_is_spread_over_iterations_and_a_peer_goes_first() {
    const BURST: u64 = 300;
    let (fixture, cluster) = (TestCluster::new(2, 1), Cluster::generate());
    let start = |connector: &Connector| {
        let (mut session, mut socket) =
            TlsClient::connect(connector, fixture.address(0)).0.into_parts();
        let mut hello = Vec::new();
        session.take_output(&mut hello);
        socket.write_all(&hello).unwrap();
        Stream::new(session, socket)
    };
    // Connect before the node starts. The connections wait in the enlarged listen backlog, so the
    // node finds them all at once.
    rustix::net::listen(&fixture.listeners[0], 1024).unwrap();
    let connector = cluster.connector();
    let mut clients: Vec<_> = (0..BURST).map(|_| start(&connector)).collect();
    let peer = start(&cluster.node(2, true).peer_connector());
    let node = fixture.start_with(0, 1, Some(cluster.node(1, true)));

    peer.get_ref().peek(&mut [0]).unwrap();
    let last = clients.last().unwrap().get_ref();
    let is_answered = rustix::net::recv(
        last,
        &mut [0],
        rustix::net::RecvFlags::PEEK | rustix::net::RecvFlags::DONTWAIT,
    );
    assert!(is_answered.is_err(), "the peer came last, and is answered before the last client");
    last.peek(&mut [0]).unwrap();
    assert!(total(&node, |it| &it.turns) >= 10, "no iteration ran more than its budget");

    // On a slow host, the node gives up on some clients before this thread has finished their
    // handshakes.
    clients.iter_mut().for_each(|client| drop(client.handshake()));
    let ended =
        || [total(&node, |it| &it.tls_handshakes), total(&node, |it| &it.tls_handshakes_failed)];
    let [completed, _] =
        wait::until_seen("all handshakes have ended", ended, |it| it[0] + it[1] >= BURST);
    assert!(completed > 0);
    node.stop();
}

#[test]
fn a_reload_closes_the_connections_of_a_retired_ca_and_of_a_replaced_admin_token() {
    let (fixture, mut cluster) = (TestCluster::new(1, 1), Cluster::generate());
    let security = cluster.node(1, true);
    let node = fixture.start_with(0, 1, Some(Arc::clone(&security)));
    let mut admin = TlsClient::admin(&cluster, fixture.address(0), 0);
    let mut gateway =
        TlsClient::connect(&cluster.node(2, true).peer_connector(), fixture.address(0));
    gateway.send_hello(b"gateway", 0, "principal:1");
    assert_eq!(gateway.receive().0, Welcome::KIND);

    cluster.token = cluster.secret.reset_admin();
    cluster.secret.add_ca();
    cluster.secret.promote_ca().unwrap();
    cluster.secret.retire_ca().unwrap();
    cluster.save();
    assert!(security.reload().unwrap());
    assert_eq!(admin.closing_error(), Code::CredentialRevoked);
    assert_eq!(gateway.0.read(&mut [0]).unwrap(), 0);
    TlsClient::admin(&cluster, fixture.address(0), 0);
    node.stop();
}
