//! Tests of `tercet auth`, `tercet provision scraper` and `tercet status --http`. They run against
//! a mock TLS server whose only state is an access policy.

use crate::init::{printed, tool};
use crate::rotation::Dir;
use crate::tool::{code, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use tls::{Remote, Security, Stream};
use wire::auth::{Policy, PrincipalId};
use wire::message::{AuthIdentity, AuthPolicy, AuthRead, AuthWho, AuthWrite, Done, Hello, Welcome};
use wire::{Header, Kind};

/// The security files that `tercet init` creates, and a test server that uses them.
struct Secured {
    dir: Dir,
    security: Arc<Security>,
    policy: Arc<Mutex<Policy>>,
}

impl Secured {
    fn new(test: &str) -> Secured {
        let (dir, listener) = (Dir::new(test), TcpListener::bind("127.0.0.1:0").unwrap());
        let address = listener.local_addr().unwrap().to_string();
        assert_eq!(code(&tool(&dir, &["init", "--servers", &address]).output().unwrap()), 0);
        let settings = tls::Settings {
            required: true,
            node_secret: dir.0.join("node-secret.pem"),
            names: Vec::new(),
            certificate: None,
            client_ca: None,
            jwt: None,
        };
        let security = Arc::new(Security::load(settings, 1).unwrap());
        let secured = Secured { dir, security: security.clone(), policy: Arc::default() };
        let policy = secured.policy.clone();
        std::thread::spawn(move || {
            listener.incoming().for_each(|socket| serve(socket.unwrap(), &security, &policy));
        });
        secured
    }

    fn command(&self, servers: &str, line: &str) -> Command {
        let mut command = tool(&self.dir, &Vec::from_iter(line.split(' ')));
        command.env("TERCET_SERVERS", servers);
        command
    }

    fn admin(&self, line: &str) -> Output {
        self.command("@admin.tercet", line).output().unwrap()
    }

    fn policy(&self) -> Policy {
        self.policy.lock().unwrap().clone()
    }
}

fn serve(socket: TcpStream, security: &Security, policy: &Mutex<Policy>) {
    let mut stream = Stream::new(security.accept(), socket);
    let (mut bytes, mut piece, mut caller) = (Vec::new(), [0; 4096], PrincipalId::ANONYMOUS);
    while let Ok(count @ 1..) = stream.read(&mut piece) {
        bytes.extend_from_slice(&piece[..count]);
        while let Some(frame) = wire::split(&bytes, wire::limits::FRAME_BYTES_MAX).unwrap() {
            let policy = &mut policy.lock().unwrap();
            if frame.header.kind == Hello::KIND {
                let token = Hello::decode(frame.body).unwrap().credentials;
                let credential = security.credential(&Remote::Unknown, token, 0).unwrap();
                caller = policy.authenticate(&credential, 0).unwrap().0;
            }
            let (mut body, mut reply) = (Vec::new(), Vec::new());
            let kind = answer(policy, caller, frame.header.kind, frame.body, &mut body);
            wire::frame(&mut reply, &Header::new(kind, frame.header.request), |it| it.extend(body));
            stream.write_all(&reply).and_then(|()| stream.flush()).unwrap();
            bytes.drain(..frame.used);
        }
    }
}

fn answer(
    policy: &mut Policy,
    id: PrincipalId,
    kind: Kind,
    body: &[u8],
    out: &mut Vec<u8>,
) -> Kind {
    match kind {
        Hello::KIND => {
            let (cluster, node, engine, engines, shards, epoch) = ([7; 16], 1, 0, 1, 1, 1);
            let (credit_frames, credit_bytes, version) = (512, 1 << 22, 1);
            Welcome {
                cluster,
                node,
                engine,
                engines,
                shards,
                epoch,
                credit_frames,
                credit_bytes,
                version,
            }
            .encode(out);
            Welcome::KIND
        }
        AuthWho::KIND => {
            let (name, policy) =
                (policy.name_of(id).unwrap().as_bytes(), &policy.excerpt(id).to_bytes());
            AuthIdentity { principal: id.0, expires_unix_ms: 0, name, policy }.encode(out);
            AuthIdentity::KIND
        }
        AuthRead::KIND if id == PrincipalId::ADMIN => {
            AuthPolicy { policy: &policy.to_bytes() }.encode(out);
            AuthPolicy::KIND
        }
        AuthWrite::KIND if id == PrincipalId::ADMIN => {
            let new = Policy::decode(AuthWrite::decode(body).unwrap().policy).unwrap();
            assert!(new.version == policy.version && new.may_follow(policy));
            *policy = Policy { version: new.version + 1, ..new };
            Done { token: policy.version, index: 1 }.encode(out);
            Done::KIND
        }
        wire::message::Topology::KIND => {
            let code = wire::Code::NotReady.number();
            wire::message::Error { code, retry_ms: 0, node: 0, engine: 0, text: b"" }.encode(out);
            wire::message::Error::KIND
        }
        _ => panic!("{id:?} sent {kind:?}"),
    }
}

#[test]
fn a_created_token_is_printed_once_and_identifies_its_principal() {
    let cluster = Secured::new("auth-token");
    assert_eq!(code(&cluster.admin("auth principal add app --allow lock:use,queue:push=a/")), 0);
    let created = cluster.admin("auth token create app --expires 1h");
    let string = String::from_utf8(created.stdout.clone()).unwrap();
    let token = client::ConnectionString::parse(&string).unwrap().token().unwrap().to_owned();
    assert_eq!(printed(&created).matches(&token).count(), 1);
    let app = |line: &str| cluster.command(&string, line).output().unwrap();
    let who = json(&app("auth whoami --json"));
    assert!(who["principal"] == "app" && who["permissions"][1]["verb"] == "queue:push", "{who}");
    assert_eq!(code(&app("auth can app lock:use a/1")), 0);
    let denied = app("auth can app lock:use b/1 --json");
    assert_eq!((code(&denied), &json(&denied)["allowed"]), (1, &false.into()));
    for line in ["auth token list", "auth principal show app --json", "auth principal list"] {
        let text = printed(&cluster.admin(line));
        assert!(text.contains("app") && !text.contains(&token), "{text}");
    }
    let mistaken = cluster.admin(&format!("auth token revoke {token}"));
    assert!(code(&mistaken) == 2 && !printed(&mistaken).contains(&token));
    let listed = json(&cluster.admin("auth token list app --json"));
    assert!(listed["expires_unix_ms"].is_u64());
    let revoke = format!("auth token revoke {}", listed["id"].as_str().unwrap());
    assert_eq!([code(&cluster.admin(&revoke)), code(&cluster.admin(&revoke))], [0, 3]);
}

#[test]
fn a_token_that_cannot_be_printed_is_revoked() {
    let cluster = Secured::new("auth-unprinted");
    cluster.admin("auth principal add app");
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let ended = cluster.command("@admin.tercet", "auth token create app").stdout(full).output();
    assert_eq!(code(&ended.unwrap()), 7);
    assert!(cluster.policy().principals[0].tokens.is_empty());
}

#[test]
fn every_auth_command_prints_json() {
    let cluster = Secured::new("auth-json");
    for (line, pointer, expected) in [
        ("whoami", "/principal", "\"admin\""),
        ("role set r --allow cache:read=p/", "/permissions/0/prefix", "\"p/\""),
        ("principal add app --allow cluster:admin", "/roles", "[\"app\"]"),
        ("principal set app --role app,r", "/roles", "[\"app\",\"r\"]"),
        ("quota app --bytes 1KiB", "/quota/bytes_per_second", "1024"),
        ("quota app", "/quota/bytes_per_second", "1024"),
        ("can app cache:read p/1", "/allowed", "true"),
        ("token create app", "/principal", "\"app\""),
        ("principal list", "/tokens/0/expires_unix_ms", "null"),
        ("principal remove app", "/removed", "true"),
        ("role list", "/principals", "[]"),
        ("role remove r", "/removed", "true"),
        ("principal add root --allow cluster:admin", "/principal", "\"root\""),
        ("token revoke --initial", "/revoked", "true"),
    ] {
        let document = json(&cluster.admin(&format!("auth {line} --json")));
        assert_eq!(document.pointer(pointer).unwrap().to_string(), expected, "{line}");
    }
    assert_eq!(cluster.policy().revoked_initial.len(), 1);
}

#[test]
fn the_scraper_gets_one_token_however_often_it_is_provisioned() {
    let cluster = Secured::new("auth-scraper");
    let line = "provision scraper --dir . --json";
    assert_eq!(json(&cluster.command("127.0.0.1:1", line).output().unwrap())["secure"], false);
    assert_eq!([code(&cluster.admin(line)), code(&cluster.admin(line))], [0, 0]);
    let token = std::fs::read(cluster.dir.path("token")).unwrap();
    let policy = cluster.policy();
    assert_eq!((policy.version, policy.principals[0].tokens[0].hash.0), (1, tls::sha256(&token)));
    assert_eq!(code(&cluster.admin("auth can prometheus cluster:read")), 0);
    assert_eq!(code(&cluster.admin("auth can prometheus queue:pop q")), 1);
}

/// Answers one HTTP request with JSON that reports whether the request carried a bearer token.
fn echo_token(mut stream: impl Read + Write) {
    let lines = BufReader::new(&mut stream).lines().map(Result::unwrap);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let has_token = head.iter().any(|line| line.starts_with("Authorization: Bearer tercet_"));
    write!(stream, "HTTP/1.0 200 OK\r\n\r\n{has_token}").and_then(|()| stream.flush()).unwrap();
}

#[test]
fn status_over_http_sends_the_token_only_with_tls() {
    let cluster = Secured::new("auth-http");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, security) = (listener.local_addr().unwrap(), cluster.security.clone());
    std::thread::spawn(move || {
        echo_token(Stream::new(security.accept_http(), listener.accept().unwrap().0));
        echo_token(listener.accept().unwrap().0);
    });
    for (scheme, has_token) in [("https", true), ("http", false)] {
        assert_eq!(json(&cluster.admin(&format!("status --http {scheme}://{address}"))), has_token);
    }
}
