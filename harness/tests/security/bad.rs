//! Tests TLS misconfigurations and bad handshakes. The error must be reported clearly on the side that can fix it,
//! client or node. Other connections must be unaffected.

use super::secure::{Secure, TIMEOUT, nodes, printed, replace, tercet, until, within, write_pair};
use super::steady::Steady;
use crate::common::program;
use harness::cluster::{Cluster, Credentials, Secret};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use tls::testing::Ca;

#[test]
fn a_bad_connection_gets_a_clear_message_and_harms_no_other() {
    within(|| {
        let secure = &Secure::start("security-bad", 1, &[]);
        let steady = Steady::begin(&secure.servers(&secure.tenant("app")), "steady");
        let node = &secure.cluster.nodes()[0];
        std::thread::scope(|scope| {
            for port in [node.address, node.http] {
                scope.spawn(move || a_slow_handshake_is_closed(port));
                scope.spawn(move || an_oversized_handshake_is_closed(port));
            }
            scope.spawn(|| plain_text_is_told_to_use_tls(secure));
            scope.spawn(|| a_wrong_ca_is_named(secure));
        });
        until("the log mentions the handshakes", || secure.log(1).contains("handshake"));
        steady.end();
    });
}

#[track_caller]
fn assert_tool_fails(secure: &Secure, servers: &str, cause: &str) {
    let output = tercet(&secure.dir, servers, "cache get app/key --deadline 2s");
    assert!(
        !output.status.success() && printed(&output).contains(cause),
        "{cause}: {}",
        printed(&output)
    );
}

fn plain_text_is_told_to_use_tls(secure: &Secure) {
    assert_tool_fails(secure, &secure.servers(Credentials::none()).connection_string(), "TLS");
    let answer = secure.is(400, Credentials::none(), "GET /v1/cache/app/key", "");
    assert!(answer.text("/detail").contains("https"), "{}", answer.text("/detail"));
}

fn a_wrong_ca_is_named(secure: &Secure) {
    let pinned = Secret::create(&secure.dir.join("other")).expect("it is written").admin;
    let by_file = secure.trusting("other-ca.pem", &Ca::generate().pem(), secure.admin());
    for credentials in [pinned, by_file] {
        assert_tool_fails(secure, &secure.servers(&credentials).connection_string(), "trusted CA");
    }
}

/// Sends `bytes`, and checks that the node closes the connection.
#[track_caller]
fn assert_closed_after(port: SocketAddr, bytes: &[u8]) {
    let mut tcp = TcpStream::connect(port).expect("the node listens");
    tcp.set_read_timeout(Some(TIMEOUT))
        .and(tcp.set_write_timeout(Some(TIMEOUT)))
        .expect("it is open");
    let ended = tcp.write_all(bytes).and_then(|()| tcp.read_to_end(&mut Vec::new()));
    assert!(
        !ended.is_err_and(|why| why.kind() == ErrorKind::WouldBlock),
        "{port} keeps the connection"
    );
}

fn a_slow_handshake_is_closed(port: SocketAddr) {
    // Send a TLS record header that announces 512 bytes of handshake data, and never send the data.
    assert_closed_after(port, &[0x16, 3, 1, 2, 0]);
}

fn an_oversized_handshake_is_closed(port: SocketAddr) {
    // Send maximum-size TLS records of a ClientHello whose header claims a length of 16 MiB.
    let record = [&[0x16, 3, 1, 0x40, 0][..], &[1, 0xff, 0xff, 0xff].repeat(0x1000)].concat();
    assert_closed_after(port, &record.repeat(8));
}

#[test]
fn a_wrong_host_name_or_an_expired_certificate_is_named() {
    within(|| {
        let (mut secure, ca) = (Secure::start("security-names", 1, &[]), Ca::generate());
        write_pair(&secure.dir, "server", ca.issue("tercet", &["other.example"], 3_600));
        let flag = |flag, file| format!("--{flag}={}", secure.dir.join(file).display());
        let flags = [flag("tls-cert", "server.pem"), flag("tls-key", "server.key")];
        secure.restart(1, &[&flags[0], &flags[1]]);
        let credentials = secure.trusting("operator-ca.pem", &ca.pem(), secure.admin());
        let servers = secure.servers(&credentials).connection_string();
        assert_tool_fails(&secure, &servers, "not valid for the host name 127.0.0.1");

        write_pair(&secure.dir, "server", ca.issue("tercet", &["127.0.0.1"], 4));
        let failure = || secure.hello(1, &credentials).err().map(|why| why.to_string());
        until("the certificate has expired", || failure().is_some_and(|it| it.contains("expired")));
        assert_tool_fails(&secure, &servers, "expired");
    });
}

#[test]
fn tls_to_an_open_node_is_named_on_both_sides() {
    within(|| {
        let open = Secure::of(Cluster::start(nodes("security-open", 1)).expect("the node starts"));
        let credentials = Secret::create(&open.dir).expect("it is written").admin;
        assert_tool_fails(&open, &open.servers(&credentials).connection_string(), "TLS");
        until("the log names the remedy", || open.log(1).contains("--node-secret"));
        assert_eq!(open.refusal(Credentials::none()), None);
    });
}

#[test]
fn a_file_that_cannot_be_used_is_named() {
    within(|| {
        let dir = nodes("security-files", 1).data_dir;
        let (secret, ca) = (Secret::create(&dir).expect("it is written"), Ca::generate());
        write_pair(&dir, "one", ca.issue("tercet", &["localhost"], 3_600));
        write_pair(&dir, "two", ca.issue("tercet", &["localhost"], 3_600));
        let pem = std::fs::read(&secret.file).expect("it is readable");
        replace(&dir.join("truncated.pem"), &pem[..pem.len() / 2]);
        // Use a directory as the unreadable file, because file permissions do not stop root.
        std::fs::create_dir(dir.join("unreadable.key")).expect("it is created");
        for (flags, file) in [
            ("--node-secret absent.pem", "absent.pem"),
            ("--node-secret truncated.pem", "truncated.pem"),
            (
                "--node-secret node-secret.pem --tls-cert one.pem --tls-key unreadable.key",
                "unreadable.key",
            ),
            ("--node-secret node-secret.pem --tls-cert one.pem --tls-key two.key", "two.key"),
        ] {
            let mut command = Command::new(program("tercetd"));
            command.current_dir(&dir).args(["--data-dir", "data"]);
            let output =
                command.args(flags.split(' ')).arg("--check-config").output().expect("it starts");
            let text = printed(&output);
            assert!(
                !output.status.success() && text.contains("E143") && text.contains(file),
                "{flags}: {text}"
            );
        }
        let output = tercet(&dir, "tercets://localhost?ca-file=absent.pem", "status");
        assert!(
            !output.status.success() && printed(&output).contains("absent.pem"),
            "{}",
            printed(&output)
        );
    });
}
