//! Tests of TLS and credentials, against fake nodes that each sit behind a TLS proxy.

use super::driver::EventLoop;
use super::fake::{Act, Fake, refuse};
use super::ms;
use crate::limits::CREDENTIAL_GRACE;
use crate::{Code, Config, ConnectionString, Error};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tls::testing::{Ca, Cluster};
use tls::{Remote, Security, Session, Settings};
use wire::limits::VALUE_BYTES_MAX;
use wire::message::Status;

/// A fake cluster that speaks only TLS.
struct Secured {
    fake: Arc<Fake>,
    secret: Cluster,
    /// The identity that each connection's certificate has proved.
    remotes: Arc<Mutex<Vec<Remote>>>,
}

impl Secured {
    fn new(nodes: usize) -> Secured {
        Secured::with(nodes, |secret| secret.node(1, true))
    }

    fn with(nodes: usize, security: impl FnOnce(&Cluster) -> Arc<Security>) -> Secured {
        let (secret, remotes) = (Cluster::generate(), Arc::<Mutex<Vec<Remote>>>::default());
        let security = security(&secret);
        let fake = Fake::behind(nodes, 2, |node| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let (security, remotes) = (Arc::clone(&security), Arc::clone(&remotes));
            std::thread::spawn(move || {
                for client in listener.incoming().flatten() {
                    let (node, session) = (TcpStream::connect(&node).unwrap(), security.accept());
                    let remotes = Arc::clone(&remotes);
                    std::thread::spawn(move || proxy(&client, &node, session, &remotes));
                }
            });
            address
        });
        Secured { fake, secret, remotes }
    }

    /// Returns a connection string that lists only the first node, so that the client must discover
    /// the others.
    fn servers(&self) -> ConnectionString {
        let pins = self.secret.secret.fingerprints().into_iter().map(|it| it.0);
        ConnectionString::pinned([&self.fake.addresses()[0]], pins)
    }

    fn config(&self, token: &str) -> Config {
        Config::new([self.servers().with_token(token).reveal()])
    }

    fn presented(&self) -> Vec<Vec<u8>> {
        self.fake.memory.lock().unwrap().access.presented.clone()
    }
}

/// Terminates TLS for one connection, and forwards it to the node.
fn proxy(client: &TcpStream, node: &TcpStream, session: Session, remotes: &Mutex<Vec<Remote>>) {
    let session = Mutex::new(session);
    let flush = |session: &mut Session| {
        let mut out = Vec::new();
        session.take_output(&mut out);
        (&*client).write_all(&out).is_ok()
    };
    let pump = |mut from: &TcpStream, on_bytes: &mut dyn FnMut(&[u8]) -> bool| {
        from.set_nodelay(true).unwrap();
        let mut piece = vec![0; 64 << 10];
        while from.read(&mut piece).is_ok_and(|count| count > 0 && on_bytes(&piece[..count])) {}
        let _ = [client, node].map(|socket| socket.shutdown(Shutdown::Both));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            pump(node, &mut |bytes| {
                let mut session = session.lock().unwrap();
                session.send(bytes);
                flush(&mut session)
            });
        });
        pump(client, &mut |bytes| {
            let (mut session, mut plain) = (session.lock().unwrap(), Vec::new());
            let was_handshaking = session.is_handshaking();
            let is_ok = session.receive(bytes, &mut plain).is_ok() & flush(&mut session);
            if was_handshaking && !session.is_handshaking() {
                remotes.lock().unwrap().push(session.remote().clone());
            }
            drop(session);
            is_ok && (&*node).write_all(&plain).is_ok()
        });
    });
}

fn failure(config: Config) -> String {
    config.deadline(super::DEADLINE).connect().err().unwrap().to_string()
}

#[test]
fn calls_reach_a_discovered_leader_with_the_token() {
    let cluster = Secured::new(2);
    cluster.fake.lead(2);
    let client = cluster.config("token").connect().unwrap();
    client.cache().put("k", "v").wait().unwrap();
    assert_eq!(client.cache().get("k").wait().unwrap().unwrap().value, "v");
    let presented = cluster.presented();
    assert!(presented.len() >= 2 && presented.iter().all(|it| it == b"token"), "{presented:?}");
}

#[test]
fn large_and_pipelined_values_arrive_intact_from_several_threads() {
    let cluster = Secured::new(1);
    cluster.fake.memory.lock().unwrap().credit_bytes = 32 << 20;
    let timeout = Duration::from_secs(30);
    let client = cluster.config("token").deadline(timeout).connect().unwrap();
    std::thread::scope(|scope| {
        for thread in 0..3u8 {
            let cache = client.cache();
            scope.spawn(move || {
                let sizes = [1, VALUE_BYTES_MAX, 16_384, 100, VALUE_BYTES_MAX, 70_000];
                let value = |at: usize| vec![thread * 10 + at as u8; sizes[at]];
                let key = |at| format!("{thread}/{at}");
                let puts: Vec<_> = (0..6).map(|at| cache.put(key(at), value(at)).send()).collect();
                puts.into_iter().for_each(|put| _ = put.wait().unwrap());
                let gets: Vec<_> = (0..6).map(|at| cache.get(key(at))).collect();
                for (at, get) in gets.into_iter().enumerate() {
                    assert!(get.wait().unwrap().unwrap().value == value(at), "{}", key(at));
                }
            });
        }
    });
}

#[test]
fn a_driven_client_speaks_tls() {
    let cluster = Secured::new(1);
    let (mut events, client) = EventLoop::connect(cluster.config("token"));
    events.run(client.cache().put("k", "v").send()).unwrap();
    assert_eq!(events.run(client.cache().get("k")).unwrap().unwrap().value, "v");
    events.run(client.close_async());
}

#[test]
fn administrative_calls_use_the_transport_for_every_node() {
    let cluster = Secured::new(3);
    cluster.fake.memory.lock().unwrap().nodes.meta_leader = 2;
    let servers = cluster.servers().with_token("token");
    let (transport, addresses) = (servers.transport().unwrap(), servers.addresses());
    for node in transport.topology(addresses).unwrap().nodes {
        assert_eq!(transport.probe(&node.address).unwrap().node, node.id);
        assert_eq!(transport.identify(&node.address).unwrap().node, node.id);
    }
    transport.node_drain(addresses, 3).unwrap();
    let summary = transport.stream_backup(addresses, &mut |_| Ok(()), ms(5_000)).unwrap();
    assert_eq!(summary.head.shards, 2);
    assert!(cluster.presented().iter().all(|it| it == b"token"));
    cluster.fake.once(Status::KIND, refuse(Code::NotAllowed));
    assert_eq!(transport.probe(&addresses[0]).unwrap_err().code(), Some(Code::NotAllowed));
}

#[test]
fn a_refused_credential_is_reported_with_its_code() {
    let cluster = Secured::new(1);
    cluster.fake.refuse_credential("old", Code::CredentialExpired);
    let servers = cluster.servers().with_token("old");
    let (transport, addresses) = (servers.transport().unwrap(), servers.addresses());
    let calls: [&(dyn Fn() -> Option<Error> + Sync); 4] = [
        &|| Config::from(&servers).deadline(wait::TIMEOUT).connect().err(),
        &|| transport.topology(addresses).err(),
        &|| transport.auth(addresses).policy().err(),
        &|| transport.watch(addresses.to_vec()).next(wait::TIMEOUT).err(),
    ];
    std::thread::scope(|scope| {
        for call in calls {
            scope.spawn(move || assert_eq!(call().unwrap().code(), Some(Code::CredentialExpired)));
        }
    });
}

#[test]
fn a_token_that_the_node_learns_late_is_accepted() {
    let cluster = Secured::new(1);
    cluster.fake.refuse_credential("new", Code::CredentialRevoked);
    let connecting = cluster.config("new").start();
    wait::until("a hello is refused", || !cluster.presented().is_empty());
    cluster.fake.memory.lock().unwrap().access.refused.clear();
    assert!(connecting.wait().is_ok());
}

#[test]
fn a_rotated_token_file_heals_the_client_and_keeps_its_lock() {
    let cluster = Secured::new(1);
    let file = cluster.secret.write("token", "old\r\n");
    let text = format!("{}&token-file={}", cluster.servers(), file.display());
    let client =
        Config::new([text]).session_ttl(ms(60_000)).deadline(wait::TIMEOUT).connect().unwrap();
    let (guard, session) = (client.lock("l").acquire().wait().unwrap(), client.session());

    cluster.fake.refuse_credential("old", Code::CredentialRevoked);
    let begun = Instant::now();
    let refused = client.cache().get("k").wait().unwrap_err();
    assert_eq!(refused.code(), Some(Code::CredentialRevoked), "{refused}");
    assert!(begun.elapsed() >= CREDENTIAL_GRACE / 2);

    cluster.secret.write("token", "new\n");
    wait::until("the new token is used", || client.cache().get("k").wait().is_ok());
    assert!(guard.is_valid() && client.session() == session);
    guard.release().wait().unwrap();
}

#[test]
fn a_printed_connection_string_rotates_the_token_in_either_kind_of_file() {
    let cluster = Secured::new(1);
    let write = |token| cluster.secret.write("app", cluster.servers().with_token(token).reveal());
    let file = write("old").display().to_string();
    let whole = ConnectionString::parse(&format!("@{file}")).unwrap();
    let token_file = ConnectionString::parse(&format!("{}&token-file={file}", cluster.servers()));
    let strings = [whole.clone(), token_file.unwrap(), whole.with_token("own")];
    let transports = strings.map(|it| it.transport().unwrap());
    write("new");
    for (transport, token) in transports.iter().zip(["new", "new", "own"]) {
        transport.probe(&cluster.fake.addresses()[0]).unwrap();
        assert_eq!(cluster.presented().pop().unwrap(), token.as_bytes());
    }
}

#[test]
fn the_trusted_cas_follow_the_file() {
    let cluster = Secured::new(1);
    let (right, wrong) = (cluster.servers(), cluster.servers().with_fingerprints([[1; 32]]));
    let file = format!("@{}", cluster.secret.write("app", wrong.reveal()).display());
    let transport = ConnectionString::parse(&file).unwrap().transport().unwrap();
    for (string, is_trusted) in [(&wrong, false), (&right, true), (&wrong, false)] {
        cluster.secret.write("app", string.reveal());
        assert_eq!(transport.probe(&cluster.fake.addresses()[0]).is_ok(), is_trusted);
    }
}

#[test]
fn an_unusable_file_is_reported_and_the_client_keeps_tls_and_its_token() {
    let cluster = Secured::new(1);
    let write = |text: &str| cluster.secret.write("app", text);
    let file = write(&cluster.servers().with_token("old").reveal());
    let config = Config::new([format!("@{}", file.display())]);
    let client = config.session_ttl(ms(60_000)).deadline(wait::TIMEOUT).connect().unwrap();
    let address = cluster.fake.addresses()[0].clone();
    let foreign = ConnectionString::pinned(["other"], [[1; 32]]).with_token("other").reveal();
    for (text, cause) in [
        (&*address, "never drops"),
        (&cluster.servers().reveal(), "never drops"),
        (&foreign, "another cluster"),
        ("", "neither"),
    ] {
        write(text);
        assert!(client.transport().file_error().unwrap().contains(cause), "{text}");
        client.cache().put("k", "v").wait().unwrap();
        client.transport().probe(&address).unwrap();
        assert_eq!(cluster.presented().pop().unwrap(), b"old");
    }
    cluster.fake.refuse_credential("old", Code::CredentialRevoked);
    let refused = client.cache().get("k").wait().unwrap_err();
    assert_eq!(refused.code(), Some(Code::CredentialRevoked));
    assert!(refused.to_string().contains(&*file.to_string_lossy()), "{refused}");
    write(&cluster.servers().with_token("new").reveal());
    wait::until("the new token is used", || client.cache().get("k").wait().is_ok());
    assert_eq!(client.transport().file_error(), None);
}

#[test]
fn a_client_certificate_is_read_again_for_each_connection() {
    let ca = Ca::generate();
    let cluster = Secured::with(1, |secret| {
        let client_ca = Some(secret.write("clients.pem", ca.pem()));
        Arc::new(Security::load(Settings { client_ca, ..secret.settings(true) }, 1).unwrap())
    });
    let (first, second) = (ca.issue("first", &[], 600), ca.issue("second", &[], 600));
    let (cert, key) = (cluster.secret.write("cert", first.0), cluster.secret.write("key", first.1));
    let text = format!("{}&cert={}&key={}", cluster.servers(), cert.display(), key.display());
    let transport = ConnectionString::parse(&text).unwrap().transport().unwrap();
    let name = || {
        transport.probe(&cluster.fake.addresses()[0]).unwrap();
        let Some(Remote::Client { name, .. }) = cluster.remotes.lock().unwrap().pop() else {
            panic!()
        };
        name
    };
    assert_eq!(name(), "first");
    cluster.secret.write("cert", second.0);
    assert_eq!(name(), "first", "half a pair is ignored");
    cluster.secret.write("key", second.1);
    assert_eq!(name(), "second");
}

#[test]
fn an_untrusted_node_is_explained_and_never_gets_the_token() {
    let cluster = Secured::new(1);
    let other = cluster.servers().with_fingerprints([[1; 32]]).with_token("token");
    let error = failure(Config::from(&other));
    assert!(error.contains("CA"), "{error}");

    let expired = Secured::with(1, |secret| secret.expired_node(1));
    let error = failure(expired.config("token"));
    assert!(error.contains("expired"), "{error}");

    let ca = Ca::generate();
    let misnamed = Secured::with(1, |secret| {
        let (cert, key) = ca.issue("node", &["elsewhere.example"], 600);
        let certificate = Some((secret.write("cert", cert), secret.write("key", key)));
        Arc::new(Security::load(Settings { certificate, ..secret.settings(true) }, 1).unwrap())
    });
    let (address, file) =
        (&misnamed.fake.addresses()[0], misnamed.secret.write("ca.pem", ca.pem()));
    let error =
        failure(Config::new([format!("tercets://token@{address}?ca-file={}", file.display())]));
    assert!(error.contains("host name 127.0.0.1"), "{error}");
    assert!([cluster, expired, misnamed].iter().all(|it| it.presented().is_empty()));
}

#[test]
fn tls_to_a_plain_node_is_explained() {
    let fake = Fake::new(1, 1);
    let servers = ConnectionString::pinned(fake.addresses(), [[1; 32]]).with_token("token");
    let probed = servers.transport().unwrap().probe(&fake.addresses()[0]).unwrap_err();
    for error in [failure(Config::from(&servers)), probed.to_string()] {
        assert!(error.contains("without TLS"), "{error}");
    }
}

#[test]
fn a_gateway_supplies_its_own_connector_and_credentials() {
    let cluster = Secured::new(1);
    let connector = cluster.secret.node(2, true).peer_connector();
    let client = Config::new(cluster.fake.addresses()).tls(connector, "principal:7").connect();
    client.unwrap().cache().put("k", "v").wait().unwrap();
    assert_eq!(cluster.remotes.lock().unwrap()[0], Remote::Node(2));
    assert_eq!(cluster.presented()[0], b"principal:7");
}

#[test]
fn a_lost_connection_is_replaced_and_the_call_is_applied_once() {
    let cluster = Secured::new(1);
    let client = cluster.config("token").connect().unwrap();
    cluster.fake.once(wire::message::CachePut::KIND, Act::ApplyAndClose);
    client.cache().put("k", "v").wait().unwrap();
    assert_eq!(cluster.fake.seen(wire::message::CachePut::KIND).len(), 2);
    cluster.fake.nothing_was_applied_twice();
}
