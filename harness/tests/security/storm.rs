//! Tests a burst of simultaneous TLS handshakes, such as follows a network outage.

use super::secure::Secure;
use super::steady::{Steady, assert_held};
use fixture::{Elections, Setup};
use harness::cluster::Credentials;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Barrier;
use std::time::{Duration, Instant};
use tls::{Connector, Session, Stream, Trust};
use wait::TIMEOUT;
use wire::Header;
use wire::header::{HEADER_BYTES, VERSION};
use wire::message::{Hello, Welcome};

const CLIENTS: usize = 10_000;
const THREADS: usize = 4;
/// The session TTL of the client that must keep its lock. It is shorter than the burst of
/// handshakes, so the session survives only if its heartbeats are served meanwhile.
const TTL: Duration = Duration::from_secs(2);

#[test]
#[ignore = "it opens 10,000 connections; make tls-storm runs it"]
fn ten_thousand_reconnects_at_once_cost_no_lease_and_no_election() {
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("it may be raised");
    let mut secure = Secure::start(Setup::new(3, Elections::Default));
    let app = secure.tenant("app");
    let steady = Steady::begin(&secure.servers(&app), "steady");
    let holder = secure.servers(&app).config().session_ttl(TTL).connect().expect("it connects");
    let guard = holder.lock("app/held").acquire().wait().expect("the lock is free");
    // In a cluster's first seconds, leadership moves to the preferred replicas. Wait for that, so
    // that those elections are not counted below.
    std::thread::sleep(Duration::from_secs(5));
    let leader =
        secure.cluster.wait_leaders().expect("it has one").leader_of(0).expect("it has one");
    let campaigns = || [1, 2, 3].map(|node| campaigns(&secure, node));
    let before = campaigns();

    let ca = std::fs::read(secure.dir.join("ca.pem")).expect("init wrote it");
    let connector = Connector::new(Trust::CaPem(ca), None).expect("the CA is valid");
    let (mut nodes, ready) = (secure.cluster.addresses(), Barrier::new(THREADS));
    nodes.rotate_left(leader as usize - 1);
    let since = Instant::now();
    let connections: Vec<_> = std::thread::scope(|scope| {
        let threads =
            [(); THREADS].map(|()| scope.spawn(|| storm(&nodes, &connector, &app, &ready)));
        threads.into_iter().flat_map(|thread| thread.join().expect("all connect")).collect()
    });
    println!("{} clients connected in {:?}", connections.len(), since.elapsed());

    assert_held(&holder, &guard);
    assert_eq!(campaigns(), before);
    steady.end();
}

fn campaigns(secure: &Secure, node: u32) -> f64 {
    let metrics = secure.http(node, secure.admin()).ask("GET /metrics", b"").expect("it answers");
    let metrics = String::from_utf8_lossy(&metrics.body);
    let series = metrics.lines().filter(|line| line.contains("\"campaign_begun\""));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).expect("the metric exists")
}

/// Opens one thread's share of the `CLIENTS` TLS connections. To create a burst, it starts all
/// their handshakes with `nodes[0]` before it completes any.
///
/// A failed connection is retried at each node in turn, because the limit on open files may keep
/// one node from accepting them all.
fn storm(
    nodes: &[SocketAddr],
    connector: &Connector,
    app: &Credentials,
    ready: &Barrier,
) -> Vec<Stream<TcpStream>> {
    let session = || connector.connect("127.0.0.1").expect("it is an address");
    let sessions: Vec<_> = (0..CLIENTS / THREADS).map(|_| session()).collect();
    ready.wait();
    let begun: Vec<_> = sessions.into_iter().map(|session| begin(nodes[0], session)).collect();
    let finish = |begun: io::Result<Stream<TcpStream>>| {
        let mut next = nodes.iter().cycle();
        let mut begun = Some(begun);
        wait::until_ok("a client connects", || {
            let again = || begin(*next.next().expect("there are nodes"), session());
            begun.take().unwrap_or_else(again).and_then(|stream| greet(stream, app))
        })
    };
    begun.into_iter().map(finish).collect()
}

fn begin(address: SocketAddr, mut session: Session) -> io::Result<Stream<TcpStream>> {
    let (mut tcp, _) = Credentials::none().connect(address, TIMEOUT)?.into_parts();
    let mut client_hello = Vec::new();
    session.take_output(&mut client_hello);
    tcp.write_all(&client_hello).map(|()| Stream::new(session, tcp))
}

fn greet(mut stream: Stream<TcpStream>, app: &Credentials) -> io::Result<Stream<TcpStream>> {
    let (none, credentials) = ([0; 16], app.token().as_bytes());
    let hello = Hello {
        cluster: none,
        client: none,
        engine: 0,
        version_min: VERSION,
        version_max: VERSION,
        name: b"storm",
        credentials,
    };
    let (mut frame, mut header) = (Vec::new(), [0; HEADER_BYTES]);
    wire::frame(&mut frame, &Header::new(Hello::KIND, 1), |out| hello.encode(out));
    stream.write_all(&frame).and_then(|()| stream.read_exact(&mut header))?;
    let is_welcome = Header::parse(&header).is_ok_and(|(header, _)| header.kind == Welcome::KIND);
    if is_welcome { Ok(stream) } else { Err(io::Error::other("the hello was refused")) }
}
