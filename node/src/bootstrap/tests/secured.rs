//! Tests of joining a cluster in each security mode.

use super::*;
use crate::net::gate::QUESTION_NAME;
use exchange::ExchangeError;
use tls::testing::Cluster;
use wait::TIMEOUT;

fn hello_of(node: u32, at: &Host) -> PeerHello {
    at.fresh(node).record().hello()
}

fn refusal<T>(answer: Result<T, ExchangeError>) -> (Option<Code>, String) {
    match answer {
        Err(ExchangeError::Refused { code, text }) => (Code::from_number(code), text),
        Err(ExchangeError::Unreachable(error)) => panic!("{error}"),
        Ok(_) => panic!("it was answered"),
    }
}

/// Sends frames over TLS without a certificate, and returns the first reply.
fn ask_as_client(cluster: &Cluster, at: &Host, frames: &[u8]) -> (Header, Vec<u8>) {
    let socket = TcpStream::connect(at.address()).unwrap();
    let mut stream = tls::Stream::new(cluster.connector().connect("localhost").unwrap(), socket);
    stream.write_all(frames).unwrap();
    let mut received = Vec::new();
    // Ignore a read error, because the node's close may arrive as a TCP reset.
    let _ = stream.read_to_end(&mut received);
    let frame = wire::split(&received, 4096).unwrap().unwrap();
    (frame.header, frame.body.to_vec())
}

#[test]
fn a_cluster_is_founded_over_tls_and_by_optional_nodes_with_an_open_one() {
    let cluster = Cluster::generate();
    let (required, optional) = (Some(true), Some(false));
    for modes in [[required; 3], [optional, None, optional], [required, optional, required]] {
        let (mut m, peers) = hosts();
        for (node, (host, mode)) in (1..).zip(m.iter_mut().zip(modes)) {
            host.security = mode.map(|is_required| cluster.node(node, is_required));
        }
        let bootstrapped =
            all((1..).zip(&m).map(|(node, host)| host.start(node, &peers)).collect());
        assert!(
            bootstrapped.iter().all(|it| it.has_cluster() && it.cluster == bootstrapped[0].cluster),
            "{modes:?}"
        );
    }
}

#[test]
fn a_waiting_node_that_requires_tls_answers_only_the_node_that_a_certificate_names() {
    let (cluster, (mut m, peers)) = (Cluster::generate(), hosts());
    m[0].security = Some(cluster.node(1, true));
    let waiting = m[0].start(1, &peers);
    let ask = |security: Option<Arc<Security>>, node| {
        exchange::ask_within(security.as_deref(), &m[0].address(), &hello_of(node, &m[1]), TIMEOUT)
    };
    assert_eq!(ask(Some(cluster.node(2, true)), 2).unwrap().node, 1);
    assert_eq!(refusal(ask(None, 2)).0, Some(Code::CredentialMissing));
    let (_, text) = refusal(ask(Some(cluster.node(3, true)), 2));
    assert_eq!(text, "the certificate of node 3 was used for node 2");
    let (_, text) = refusal(ask(Some(Cluster::generate().node(2, true)), 2));
    assert!(text.contains("not signed by a trusted CA"), "{text}");

    let bootstrapped = bootstrap_on(&hosts().0);
    for frames in [frame_of(&hello_of(2, &m[1])), announcement(&bootstrapped[1], &[])] {
        let (_, body) = ask_as_client(&cluster, &m[0], &frames);
        assert_eq!(wire::message::Error::decode(&body).unwrap().code, Code::NotAllowed.number());
    }
    assert!(
        is_member_at(&bootstrapped[1], &m[0].address(), TIMEOUT, None),
        "it may be of that cluster"
    );
    assert!(matches!(m[0].stop(waiting), Err(JoinError::Stopped)));
}

#[test]
fn only_an_optional_node_falls_back_to_plain_text() {
    let (cluster, (m, peers)) = (Cluster::generate(), hosts());
    let waiting = m[0].start(1, &peers);
    let ask = |required| {
        exchange::identify(
            Some(&cluster.node(2, required)),
            &m[0].address(),
            &exchange::ANONYMOUS_HELLO,
            TIMEOUT,
        )
    };
    assert_eq!(ask(false).unwrap().node, 1);
    assert!(refusal(ask(true)).1.contains("does not use TLS"));
    assert!(matches!(m[0].stop(waiting), Err(JoinError::Stopped)));
}

#[test]
fn a_node_without_a_cluster_tells_a_client_with_a_token_who_it_is() {
    let (cluster, (mut m, peers)) = (Cluster::generate(), hosts());
    m[0].security = Some(cluster.node(1, true));
    let waiting = m[0].start(1, &peers);
    let ask = |credentials| {
        let early = client_hello();
        let hello = Hello::view(&early[wire::HEADER_BYTES..]).unwrap();
        let hello = Hello { name: QUESTION_NAME, credentials, ..hello };
        let mut frames = Vec::new();
        wire::frame(&mut frames, &Header::new(Hello::KIND, 1), |body| hello.encode(body));
        frames.extend(frame_of(&hello_of(0, &m[1])));
        ask_as_client(&cluster, &m[0], &frames)
    };
    assert_eq!(PeerHello::decode(&ask(cluster.token.as_bytes()).1).unwrap().node, 1);
    let code = wire::message::Error::decode(&ask(b"").1).unwrap().code;
    assert_eq!(code, Code::CredentialMissing.number());
    assert!(matches!(m[0].stop(waiting), Err(JoinError::Stopped)));
}
