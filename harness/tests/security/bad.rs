//! Tests TLS misconfigurations and bad handshakes. The error must be reported clearly on the side
//! that can fix it, client or node. Other connections must be unaffected.

use super::secure::{Secure, printed, replace, tercet, write_pair};
use super::steady::Steady;
use fixture::{Setup, TestDir, program};
use harness::cluster::{Credentials, Secret};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use tls::testing::Ca;
use wait::TIMEOUT;

/// Runs `misbehave` against a secure node, and checks that the calls of another client succeed
/// meanwhile.
fn beside_a_client(misbehave: impl FnOnce(&Secure)) {
    let secure = Secure::start(Setup::one_node());
    let steady = Steady::begin(&secure.servers(&secure.tenant("app")), "steady");
    misbehave(&secure);
    steady.end();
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

#[test]
fn plain_text_is_told_to_use_tls() {
    beside_a_client(|secure| {
        assert_tool_fails(secure, &secure.servers(Credentials::none()).connection_string(), "TLS");
        let answer = secure.is(400, Credentials::none(), "GET /v1/cache/app/key", "");
        assert!(answer.text("/detail").contains("https"), "{}", answer.text("/detail"));
    });
}

#[test]
fn a_wrong_ca_is_named() {
    beside_a_client(|secure| {
        let pinned = Secret::create(&secure.dir.join("other")).expect("it is written").admin;
        let by_file = secure.trusting("other-ca.pem", &Ca::generate().pem(), secure.admin());
        for credentials in [pinned, by_file] {
            assert_tool_fails(
                secure,
                &secure.servers(&credentials).connection_string(),
                "trusted CA",
            );
        }

        let other = secure.trusting("other-ca.pem", &Ca::generate().pem(), secure.admin());
        assert!(secure.http(1, &other).ask("GET /livez", b"").is_err());
        secure.cluster.await_log(1, "a TLS handshake on the HTTP port failed");
    });
}

/// Sends `bytes` to the client port and the HTTP port, and checks that the node closes both
/// connections.
fn assert_closed_after(bytes: &[u8]) {
    let assert_closed = |port: SocketAddr| {
        let mut tcp = TcpStream::connect(port).expect("the node listens");
        tcp.set_read_timeout(Some(TIMEOUT)).expect("it is open");
        tcp.set_write_timeout(Some(TIMEOUT)).expect("it is open");
        let ended = tcp.write_all(bytes).and_then(|()| tcp.read_to_end(&mut Vec::new()));
        assert!(
            !ended.is_err_and(|why| why.kind() == ErrorKind::WouldBlock),
            "{port} keeps the connection"
        );
    };
    beside_a_client(|secure| {
        let node = &secure.cluster.nodes()[0];
        std::thread::scope(|scope| {
            scope.spawn(|| assert_closed(node.address));
            assert_closed(node.http);
        });
    });
}

#[test]
fn a_slow_handshake_is_closed() {
    // Send a TLS record header that announces 512 bytes of handshake data, and never send the data.
    assert_closed_after(&[0x16, 3, 1, 2, 0]);
}

#[test]
fn an_oversized_handshake_is_closed() {
    // Send maximum-size TLS records of a ClientHello whose header claims a length of 16 MiB.
    let record = [&[0x16, 3, 1, 0x40, 0][..], &[1, 0xff, 0xff, 0xff].repeat(0x1000)].concat();
    assert_closed_after(&record.repeat(8));
}

#[test]
fn a_wrong_host_name_or_an_expired_certificate_is_named() {
    let (mut secure, ca) = (Secure::start(Setup::one_node()), Ca::generate());
    write_pair(&secure.dir, "server", ca.issue("tercet", &["other.example"], 3_600));
    let flag = |flag, file| format!("--{flag}={}", secure.dir.join(file).display());
    let flags = [flag("tls-cert", "server.pem"), flag("tls-key", "server.key")];
    secure.restart(1, &[&flags[0], &flags[1]]);
    let credentials = secure.trusting("operator-ca.pem", &ca.pem(), secure.admin());
    let servers = secure.servers(&credentials).connection_string();
    assert_tool_fails(&secure, &servers, "not valid for the host name 127.0.0.1");

    write_pair(&secure.dir, "server", ca.issue("tercet", &["127.0.0.1"], 4));
    let failure = || secure.hello(1, &credentials).err().map(|why| why.to_string());
    wait::until("the certificate has expired", || {
        failure().is_some_and(|it| it.contains("expired"))
    });
    assert_tool_fails(&secure, &servers, "expired");
}

#[test]
fn tls_to_an_open_node_is_named_on_both_sides() {
    let open = Secure::of(Setup::one_node().start());
    let credentials = Secret::create(&open.dir).expect("it is written").admin;
    assert_tool_fails(&open, &open.servers(&credentials).connection_string(), "TLS");
    open.cluster.await_log(1, "--node-secret");
    assert_eq!(open.refusal(Credentials::none()), None);
}

#[test]
fn a_file_that_cannot_be_used_is_named() {
    let dir = TestDir::create();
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
        command.current_dir(&*dir).args(["--data-dir", "data"]);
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
}
