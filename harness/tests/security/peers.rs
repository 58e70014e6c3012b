//! Checks that a node is treated as a peer only if the cluster's CA issued its certificate for that
//! node's id.

use super::requests::Examples;
use super::secure::{Secure, replace};
use super::steady::Steady;
use fixture::Setup;
use harness::cluster::ask::{Ask, http_status};
use harness::cluster::{Credentials, Secret, Socket};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use tls::{Security, Settings};
use wait::TIMEOUT;
use wire::message::Error;
use wire::peer::{PEER_FIRST, RollCall, RollCallReply};
use wire::{Code, Header, Kind, catalog};

#[test]
fn a_plain_or_wrongly_signed_peer_is_refused() {
    let mut secure = Secure::start(Setup::failover(3));
    let mut steady = Steady::begin(&secure.servers(&secure.tenant("app")), "steady");

    let foreign = Secret::create(&secure.dir.join("foreign")).expect("it is written").file;
    let foreign = format!("--node-secret={}", foreign.display());
    for (flag, remedy) in [("--security=open", "--node-secret"), (&*foreign, "CA")] {
        secure.cluster.stop_node(3).expect("the node stops");
        let before = secure.cluster.log(3).len();
        secure.cluster.spawn(3, &[flag]).expect("the node starts");
        let names_remedy = |line: &str| line.contains("WARN") && line.contains(remedy);
        wait::until(&format!("the log names {remedy}"), || {
            secure.cluster.log(3)[before..].lines().any(names_remedy)
        });
        steady.assert_goes_on();
        let ready = http_status(secure.cluster.nodes()[2].http, "/readyz", TIMEOUT);
        assert_eq!(ready.expect("it answers"), 503, "{flag}");
    }
    secure.restart(3, &[]);
    steady.end();
}

/// Sends one frame, and returns the kind of the answer, or `None` if the node closes the connection
/// without one.
fn answer_to(mut socket: Socket, kind: Kind, body: &[u8]) -> Option<Kind> {
    let (mut frame, mut header) = (Vec::new(), [0; wire::header::HEADER_BYTES]);
    wire::frame(&mut frame, &Header::new(kind, 1), |out| out.extend(body));
    match socket.write_all(&frame).and_then(|()| socket.read_exact(&mut header)) {
        Ok(()) => Some(Header::parse(&header).expect("it is a frame").0.kind),
        Err(why) => {
            assert_ne!(why.kind(), std::io::ErrorKind::WouldBlock, "the connection stays open");
            None
        }
    }
}

#[test]
fn no_peer_frame_is_answered_without_a_node_certificate() {
    let secure = Secure::start(Setup::replicated(3));
    let target = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = target.local_addr().expect("it is bound").to_string();
    let examples = Examples { caller: [1; 16], named: [1; 16], address };
    for message in catalog::all().filter(|it| it.kind.0 >= PEER_FIRST.0) {
        for credentials in [Credentials::none(), &secure.admin().with_token("")] {
            let socket = credentials.connect(secure.cluster.addresses()[0], TIMEOUT);
            let answer =
                answer_to(socket.expect("it listens"), message.kind, &examples.body(message));
            assert!(answer.is_none_or(|kind| kind == Error::KIND), "{}: {answer:?}", message.name);
        }
    }
    target.set_nonblocking(true).expect("it is open");
    assert!(target.accept().is_err(), "the node followed a `Reach` without a credential");
    // A token of the form `principal:ID` asks to act on behalf of that principal. Only a node's
    // gateway may do so, so an ordinary client must be refused.
    assert_eq!(secure.refusal(&secure.admin().with_token("principal:1")), Some(Code::NotAllowed));
}

#[test]
fn a_certificate_must_be_the_clusters_and_for_the_senders_id() {
    let secure = Secure::start(Setup::replicated(3));
    let address = secure.cluster.addresses()[0];
    let (_, welcome) =
        Ask::connect_as(address, secure.admin(), 0, [0; 16], TIMEOUT).expect("it answers");
    let mut call = Vec::new();
    RollCall { cluster: welcome.cluster, from: 2, to: 1 }.encode(&mut call);
    let is_answered = |node_secret: &PathBuf, node| {
        let (node_secret, names) = (node_secret.clone(), Vec::new());
        let settings = Settings {
            required: true,
            node_secret,
            names,
            certificate: None,
            client_ca: None,
            jwt: None,
        };
        let connector =
            Security::load(settings, node).expect("the secret is valid").peer_connector();
        let (tcp, _) =
            Credentials::none().connect(address, TIMEOUT).expect("it listens").into_parts();
        let stream =
            tls::Stream::new(connector.connect("127.0.0.1").expect("it is an address"), tcp);
        answer_to(Socket::Tls(Box::new(stream)), RollCall::KIND, &call) == Some(RollCallReply::KIND)
    };
    let own = &secure.cluster.secret().expect("the cluster is secure").file;
    assert!(is_answered(own, 2));
    assert!(!is_answered(own, 3), "the certificate is for another id");

    // Build a node secret that trusts the cluster's CA, but issues its own certificate from a new
    // CA that the cluster does not trust.
    let mut secret = tls::NodeSecret::from_bytes(&std::fs::read(own).expect("it is readable"))
        .expect("it is valid");
    secret.add_ca();
    secret.promote_ca().expect("it has two CAs");
    let file = secure.dir.join("unknown-ca.pem");
    replace(&file, secret.to_pem());
    assert!(!is_answered(&file, 2), "the certificate is from another CA");
}
