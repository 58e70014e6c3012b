//! What a relay does and refuses, frame by frame. `networks::relays` tests the clients that use it.

use fixture::{Nodes, Setup};
use rustix::net::{AddressFamily, SocketType};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use wait::TIMEOUT;
use wire::message::{Error, Hello, Topology, Welcome};
use wire::peer::{Reach, Relay, RelayReady, Relayed, RollCall};
use wire::{Code, Header, Kind};

/// The address from which the tests connect. It differs from the one that the nodes use.
const CALLER: &str = "127.0.0.9";

fn connect(to: SocketAddr) -> TcpStream {
    let from = SocketAddr::new(CALLER.parse().expect("it is an address"), 0);
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None);
    let socket = socket.expect("a socket is made");
    rustix::net::bind(&socket, &from).expect("the address is on loopback");
    rustix::net::connect(&socket, &to).expect("the node listens");

    let socket = TcpStream::from(socket);
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    socket
}

/// Sends a frame, and returns the kind and the body of the answer.
fn ask(socket: &mut TcpStream, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> (Kind, Vec<u8>) {
    let mut bytes = Vec::new();
    wire::frame(&mut bytes, &Header::new(kind, 1), body);
    socket.write_all(&bytes).expect("the connection is open");

    let mut answer = Vec::new();
    loop {
        if let Some(frame) = wire::split(&answer, 1 << 20).expect("the node sends frames") {
            return (frame.header.kind, frame.body.to_vec());
        }
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("the node answers");
        answer.extend(byte);
    }
}

fn ask_relay(socket: &mut TcpStream, to: SocketAddr) -> (Kind, Vec<u8>) {
    let address = to.to_string();
    let relay = Relay { address: address.as_bytes(), credentials: b"" };
    ask(socket, Relay::KIND, |out| relay.encode(out))
}

/// Returns a socket that node 1 relays to the node at index `to`.
fn relayed(cluster: &Nodes, to: usize) -> TcpStream {
    wait::until_ok("node 1 relays", || {
        let mut socket = connect(cluster.addresses()[0]);
        let (kind, body) = ask_relay(&mut socket, cluster.addresses()[to]);
        if kind == RelayReady::KIND { Ok(socket) } else { Err(format!("{:?}", code_of(&body))) }
    })
}

fn code_of(error: &[u8]) -> Option<Code> {
    Code::from_number(Error::decode(error).expect("it is an error").code)
}

#[test]
fn a_member_serves_a_relayed_client_on_any_engine_and_knows_its_own_address() {
    let cluster = Setup::replicated(3).shards(4).cores(2).start();
    for (to, engine) in [(0, 1), (2, 0), (2, 1)] {
        let mut socket = relayed(&cluster, to);
        let name = format!("to {to} {engine}");
        let hello = Hello {
            cluster: [0; 16],
            client: [0; 16],
            engine,
            version_min: 1,
            version_max: 1,
            name: name.as_bytes(),
            credentials: b"",
        };
        let (_, welcome) = ask(&mut socket, Hello::KIND, |out| hello.encode(out));
        let welcome = Welcome::decode(&welcome).unwrap();
        assert_eq!((welcome.node, welcome.engine), (to as u32 + 1, engine));

        // The status lists a client that does not follow splits with its address.
        ask(&mut socket, Topology::KIND, |out| Topology { known: 0 }.encode(out));
        cluster.await_status(welcome.node, "the caller is listed", |status| {
            let mut clients = status["old_clients"].as_array().into_iter().flatten();
            clients.any(|it| it["name"] == name && it["address"] == CALLER)
        });
    }
}

#[test]
fn a_relayed_connection_carries_no_peer_frame_and_is_not_relayed_again() {
    let cluster = Setup::replicated(3).start();
    let refusal = |kind: Kind, body: &dyn Fn(&mut Vec<u8>)| {
        code_of(&ask(&mut relayed(&cluster, 1), kind, body).1)
    };

    let roll_call = RollCall { cluster: [1; 16], from: 3, to: 2 };
    let relayed_for = Relayed { cluster: [1; 16], to: 2, caller: b"10.0.0.1:1" };
    let reach = Reach { address: b"127.0.0.1:1" };
    let refusals = [
        refusal(RollCall::KIND, &|out| roll_call.encode(out)),
        refusal(Relayed::KIND, &|out| relayed_for.encode(out)),
        refusal(Reach::KIND, &|out| reach.encode(out)),
        code_of(&ask_relay(&mut relayed(&cluster, 1), cluster.addresses()[2]).1),
    ];
    assert_eq!(refusals, [Some(Code::NotAllowed); 4]);
}

#[test]
fn a_node_relays_only_to_members_that_it_reaches() {
    let mut cluster = Setup::failover(3).start();
    let refusal =
        |cluster: &Nodes, to| code_of(&ask_relay(&mut connect(cluster.addresses()[0]), to).1);

    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_eq!(refusal(&cluster, stranger.local_addr().unwrap()), Some(Code::NodeUnknown));
    stranger.set_nonblocking(true).unwrap();
    assert!(stranger.accept().is_err(), "nothing has connected");

    cluster.kill(3).expect("a node dies");
    assert_eq!(refusal(&cluster, cluster.addresses()[2]), Some(Code::Unavailable));
}
