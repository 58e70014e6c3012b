//! Tests of server and peer certificate verification, and of data transfer through a TLS session.

use super::*;
use crate::node::CERTIFICATE_LIFETIME_MS;

#[test]
fn a_pinned_ca_is_trusted_under_any_host_name_and_a_ca_file_under_the_certificates_names() {
    let cluster = Cluster::generate();
    let names = vec!["db.example.com".to_owned(), "[fd00::1]".to_owned()];
    let node = Security::load(Settings { names, ..cluster.settings(true) }, 1).unwrap();
    for host in ["elsewhere.example", "10.1.2.3", "not a name"] {
        let (client, server) = connect(&cluster.connector(), host, node.accept()).unwrap();
        assert_eq!([client.remote(), server.remote()], [&Remote::Unknown; 2]);
    }
    let connector = by_file(cluster.secret.ca_pem());
    for host in ["db.example.com", "[fd00::1]", "localhost", "127.0.0.1", "node-1.tercet.internal"]
    {
        connect(&connector, host, node.accept_http()).unwrap();
    }
    let [client, server] = connect(&connector, "elsewhere.example", node.accept()).unwrap_err();
    assert_says(&client, "not valid for the host name elsewhere.example");
    assert_eq!(server.kind(), ErrorKind::Rejected);
}

#[test]
fn another_clusters_ca_is_refused_by_clients_and_peers() {
    let (ours, theirs) = (Cluster::generate(), Cluster::generate());
    let peer = ours.node(2, true).peer_connector();
    for connector in [ours.connector(), by_file(ours.secret.ca_pem()), peer] {
        let [client, _] =
            connect(&connector, "localhost", theirs.node(1, true).accept()).unwrap_err();
        assert_says(&client, "not signed by a trusted CA");
    }
}

#[test]
fn a_chain_that_merely_contains_the_pinned_ca_is_refused() {
    let (ours, theirs) = (Cluster::generate(), Cluster::generate());
    let (mut chain, key) = Ca::generate().issue("impostor", &["localhost"], 600);
    chain.extend(ours.secret.ca_pem().bytes());
    let certificate = Some((theirs.write("chain.pem", chain), theirs.write("key.pem", key)));
    let node = Security::load(Settings { certificate, ..theirs.settings(true) }, 1).unwrap();
    let [client, _] = connect(&ours.connector(), "localhost", node.accept()).unwrap_err();
    assert_eq!(client.kind(), ErrorKind::Untrusted);
}

#[test]
fn an_expired_certificate_is_refused_until_the_node_renews_it() {
    let cluster = Cluster::generate();
    let (stale, fresh) = (cluster.expired_node(1), cluster.node(2, true));
    let [client, _] = connect(&cluster.connector(), "localhost", stale.accept()).unwrap_err();
    assert_says(&client, "certificate expired");
    let dialing = stale.peer_connector();
    let [client, server] = connect(&dialing, "localhost", fresh.accept()).unwrap_err();
    assert_says(&client, "refused our certificate: it is expired");
    assert_says(&server, "certificate expired");

    assert!(stale.reload().unwrap());
    connect(&cluster.connector(), "localhost", stale.accept()).unwrap();
    connect(&dialing, "localhost", fresh.accept()).unwrap();
}

#[test]
fn a_certificate_is_renewed_at_half_its_lifetime_and_when_the_clock_is_set_back() {
    let (cluster, now) = (Cluster::generate(), unix_ms() / 1000 * 1000);
    let node = Security::load_at(cluster.settings(true), 1, now).unwrap();
    let half = now + CERTIFICATE_LIFETIME_MS / 2;
    assert_eq!(
        [half - 1, half, half + 1].map(|at| node.reload_at(at).unwrap()),
        [false, true, false]
    );
    assert_eq!(node.expiries()[0].unix_ms, half + CERTIFICATE_LIFETIME_MS);
    let [client, _] = connect(&cluster.connector(), "localhost", node.accept()).unwrap_err();
    assert_says(&client, "not valid yet");
    assert!(node.reload().unwrap());
    connect(&cluster.connector(), "localhost", node.accept()).unwrap();
}

#[test]
fn a_node_whose_clock_is_fifty_minutes_ahead_is_trusted() {
    let cluster = Cluster::generate();
    let node = Security::load_at(cluster.settings(true), 1, unix_ms() + 50 * 60_000).unwrap();
    connect(&cluster.connector(), "localhost", node.accept()).unwrap();
}

#[test]
fn nodes_one_step_apart_in_a_ca_rotation_identify_each_other() {
    let mut cluster = Cluster::generate();
    let (ahead, behind, expelled) =
        (cluster.node(1, true), cluster.node(2, true), cluster.node(3, true));
    let (_, old_link) = connect(&expelled.peer_connector(), "peer", ahead.accept()).unwrap();
    let steps: [fn(&mut NodeSecret); 3] = [
        |secret| _ = secret.add_ca(),
        |secret| _ = secret.promote_ca().unwrap(),
        |secret| _ = secret.retire_ca().unwrap(),
    ];
    for step in steps {
        assert!(!ahead.is_retired(&old_link));
        step(&mut cluster.secret);
        cluster.save();
        assert!(ahead.reload().unwrap());
        for (from, to, ids) in [(&ahead, &behind, [2, 1]), (&behind, &ahead, [1, 2])] {
            let (client, server) = connect(&from.peer_connector(), "peer", to.accept()).unwrap();
            assert_eq!([client.remote(), server.remote()], ids.map(Remote::Node).each_ref());
            assert!(!from.is_retired(&client) && !to.is_retired(&server));
            connect(&cluster.connector(), "localhost", to.accept()).unwrap();
        }
        assert!(behind.reload().unwrap());
    }
    assert!(ahead.is_retired(&old_link));
    connect(&expelled.peer_connector(), "peer", ahead.accept()).unwrap_err();
    assert_says(&cluster.secret.retire_ca().unwrap_err(), "only one CA");
}

#[test]
fn the_operators_certificate_is_for_clients_that_do_not_pin_the_node_ca() {
    let (cluster, ca) = (Cluster::generate(), Ca::generate());
    let (mut chain, key) = ca.issue("public", &["db.example.com"], 600);
    chain.extend(ca.pem());
    let certificate = Some((cluster.write("chain.pem", chain), cluster.write("key.pem", key)));
    let node = Security::load(Settings { certificate, ..cluster.settings(true) }, 1).unwrap();
    let pinned = Connector::new(Trust::Fingerprints(vec![ca.fingerprint()]), None).unwrap();
    for connector in [by_file(ca.pem()), pinned, cluster.connector(), node.peer_connector()] {
        connect(&connector, "db.example.com", node.accept()).unwrap();
    }
    let kinds: Vec<_> = node.expiries().iter().map(|it| it.kind).collect();
    assert_eq!(kinds, ["node", "node-ca", "server", "server"]);
}

#[test]
fn a_megabyte_arrives_however_its_ciphertext_is_cut_and_then_the_close() {
    let cluster = Cluster::generate();
    let sent: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();
    for piece in [7, 4096, usize::MAX] {
        let (mut client, mut server) =
            connect(&cluster.connector(), "localhost", cluster.node(1, true).accept()).unwrap();
        let (mut ciphertext, mut received) = (Vec::new(), Vec::new());
        client.send(&sent);
        client.close();
        client.send(b"too late");
        client.take_output(&mut ciphertext);
        ciphertext.chunks(piece).for_each(|it| server.receive(it, &mut received).unwrap());
        assert!(received == sent && server.is_closed());
    }
}

#[test]
fn plain_text_and_an_oversized_handshake_are_named() {
    let cluster = Cluster::generate();
    let node = cluster.node(1, true);
    for mut session in [node.accept(), cluster.connector().connect("localhost").unwrap()] {
        let error = session.receive(b"TCT1", &mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PlainText);
        assert_eq!(session.receive(&[HANDSHAKE_RECORD], &mut Vec::new()), Err(error));
    }
    // A TLS handshake record of 16,000 bytes (0x3e80). It begins a ClientHello that claims 60,000
    // bytes (0xea60), which exceeds `HANDSHAKE_BYTES_MAX`.
    let record = [&[0x16, 3, 1, 0x3e, 0x80, 1, 0, 0xea, 0x60][..], &[0; 15_996]].concat();
    let error = node.accept().receive(&record.repeat(3), &mut Vec::new()).unwrap_err();
    assert_says(&error, "larger than 32 KiB");
}

#[test]
fn only_a_peers_hello_claims_to_be_one() {
    let cluster = Cluster::generate();
    let claims = [cluster.node(1, true).peer_connector(), cluster.connector()].map(|connector| {
        let mut hello = Vec::new();
        connector.connect("localhost").unwrap().take_output(&mut hello);
        claims_peer(&hello)
    });
    assert_eq!(claims, [true, false]);
}
