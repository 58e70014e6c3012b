//! Tests the HTTP port of a node that requires security: the gateway's rights, the console's login
//! and the audit log.

use crate::process::{Node, free, tercetd};
use client::auth::{Policy, Token, TokenHash};
use fixture::TestDir;
use serde_json::Value;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tls::testing::Cluster;
use wait::TIMEOUT;

struct Secure {
    process: Node,
    cluster: Cluster,
    place: TestDir,
    listen: SocketAddr,
    http: SocketAddr,
}

impl Secure {
    fn start() -> Secure {
        let (place, cluster, [listen, http]) = (TestDir::create(), Cluster::generate(), free());
        let (secret, audit) = (cluster.settings(true).node_secret, place.join("audit"));
        let (secret, audit) = (secret.to_str().unwrap(), audit.to_str().unwrap());
        let flags = ["--cores", "1", "--node-secret", secret, "--audit-log", audit];
        let mut node = Node::start(&place.join("data"), listen, http, &flags);
        node.wait_for("/readyz");
        Secure { process: node, cluster, place, listen, http }
    }

    /// Changes the policy, and waits until the node enforces the change.
    fn change(&self, change: impl Fn(&mut Policy)) {
        let transport =
            client::Transport::tls(self.cluster.connector(), self.cluster.token.clone());
        let auth = transport.auth(&[self.listen.to_string()]);
        let update = |policy: &mut Policy| {
            change(policy);
            Ok::<_, client::Error>(())
        };
        auth.update(update).unwrap();
        let version = auth.policy().unwrap().version;
        let enforced = || {
            let (_, status) = self.call(&self.cluster.token, "GET /status", "");
            json(&status)["security"]["policy_version"].take()
        };
        wait::until_eq("the node has the policy", enforced, version);
    }

    /// Adds a principal with a role of the same name, and returns its token.
    fn add(&self, name: &str, permissions: &[&str]) -> String {
        let token = tls::new_token();
        self.change(|policy| {
            policy.set_role(name, permissions.iter().map(|it| it.parse().unwrap()).collect());
            let principal = policy.add_principal(name).unwrap();
            principal.roles.push(name.into());
            let hash = TokenHash(tls::sha256(token.as_bytes()));
            principal.tokens.push(Token { hash, expires_unix_ms: 0 });
        });
        token
    }

    /// Sends an HTTPS request, and returns the status code and the whole response. Each line of
    /// `headers` must end with CRLF.
    fn send(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        let socket = TcpStream::connect(self.http).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut stream =
            tls::Stream::new(self.cluster.connector().connect("node").unwrap(), socket);
        let head = format!("{line} HTTP/1.1\r\nhost: node\r\nconnection: close\r\n{headers}");
        write!(stream, "{head}content-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let mut answer = Vec::new();
        std::io::Read::read_to_end(&mut stream, &mut answer).unwrap();
        let answer = String::from_utf8_lossy(&answer).into_owned();
        (answer[9..12].parse().unwrap(), answer)
    }

    fn call(&self, token: &str, line: &str, body: &str) -> (u16, String) {
        self.send(line, &format!("authorization: Bearer {token}\r\n"), body)
    }

    /// Waits for an audit record with this principal, action and outcome.
    fn await_audit(&self, expected: [&str; 3]) {
        let read = || std::fs::read_to_string(self.place.join("audit")).unwrap();
        wait::until_seen(&format!("the audit log has {expected:?}"), read, |text| {
            let mut records = text.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok());
            records.any(|it| [&it["principal"], &it["action"], &it["outcome"]] == expected)
        });
    }
}

fn json(answer: &str) -> Value {
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).expect(answer)
}

#[track_caller]
fn expect(status: u16, (got, answer): (u16, String)) -> String {
    assert_eq!(got, status, "{answer}");
    answer
}

#[test]
fn the_gateway_acts_with_its_callers_rights_and_shares_no_cached_entry() {
    let node = Secure::start();
    let a =
        node.add("a", &["cache:read=a/", "cache:write=a/", "queue:push=a-", "queue:inspect=a-"]);
    let b = node.add("b", &["cache:read=b/", "queue:push=b-", "queue:inspect=b-"]);
    assert!(node.call(&a, "PUT /v1/cache/a/key", "private").0 < 300);
    assert!(
        expect(200, node.call(&a, "GET /v1/cache/a/key?freshness=near", "")).ends_with("private")
    );
    expect(403, node.call(&b, "GET /v1/cache/a/key?freshness=near", ""));
    expect(403, node.call(&b, "GET /v1/cluster/backup", ""));
    expect(200, node.call(&a, "GET /v1/cache/-/namespaces/a", ""));
    expect(403, node.call(&b, "GET /v1/cache/-/namespaces/a", ""));
    assert!(node.call(&a, "POST /v1/queues/a-jobs/push", "job").0 < 300);
    assert!(expect(200, node.call(&a, "GET /v1/metrics/queues", "")).contains("a-jobs"));
    assert!(!expect(200, node.call(&b, "GET /v1/metrics/queues", "")).contains("a-jobs"));
    node.change(|policy| policy.set_role("a", vec!["cache:write=a/".parse().unwrap()]));
    expect(403, node.call(&a, "GET /v1/cache/a/key?freshness=near", ""));
    let metrics = expect(200, node.call(&node.cluster.token, "GET /metrics", ""));
    assert!(metrics.contains(r#"tercet_tls_certificate_expiry_timestamp_seconds{kind="node","#));
    for line in ["GET /v1/cluster", "GET /v1/cluster/backup", "GET /docs"] {
        expect(200, node.call(&node.cluster.token, line, ""));
        expect(401, node.send(line, "", ""));
    }
}

#[test]
fn locks_and_deliveries_outlast_the_gateway_that_got_them() {
    let node = Secure::start();
    let kept = ["lock:use", "queue:push", "queue:pop"];
    let token = node.add("a", &[&kept[..], &["cache:read"]].concat());
    let call = |line: &str| node.call(&token, line, "");
    let lock = json(&call("POST /v1/locks/l?ttl=5m").1)["token"].as_str().unwrap().to_owned();
    assert!(node.call(&token, "POST /v1/queues/q/push", "job").0 < 300);
    let popped = json(&expect(200, call("POST /v1/queues/q/pop")));
    let receipt = popped["messages"][0]["receipt"].as_str().unwrap();
    node.change(|policy| policy.set_role("a", kept.map(|it| it.parse().unwrap()).to_vec()));
    expect(403, call("GET /v1/cache/key"));
    // The change of rights made the node replace this principal's gateway (its internal client).
    // The old gateway closes in the background, which no event reveals. Give it time to release the
    // message and the lock, which would be wrong.
    std::thread::sleep(Duration::from_millis(500));
    expect(204, call(&format!("POST /v1/queues/q/ack?receipt={receipt}")));
    expect(204, call(&format!("POST /v1/locks/l/release?token={lock}")));
}

#[test]
fn the_console_takes_a_login_and_the_audit_log_names_no_token() {
    let node = Secure::start();
    let (viewer, tenant) =
        (node.add("viewer", &["cluster:read", "cache:write"]), node.add("tenant", &[]));
    let form = expect(401, node.send("GET /console/cluster", "accept: text/html\r\n", ""));
    assert!(form.contains("name=\"token\"") && form.contains("www-authenticate"), "{form}");
    expect(200, node.send("GET /console/assets/console.css", "", ""));
    let log_in =
        |headers, token: &str| node.send("POST /console/login", headers, &format!("token={token}"));
    expect(401, log_in("", "wrong"));
    expect(403, log_in("", &tenant));
    expect(403, log_in("origin: https://other\r\n", &viewer));
    let answer = expect(303, log_in("origin: https://node\r\n", &viewer));
    let cookie = answer.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let (cookie, own) = (format!("cookie: {cookie}\r\n"), "origin: https://node\r\n");
    let page = expect(200, node.send("GET /console/cluster", &cookie, ""));
    assert!(page.contains("Log out") && page.contains("Healthy"), "{page}");
    assert!(!cookie.contains(&viewer));
    assert!(node.call(&viewer, "PUT /v1/cache/key", "value").0 < 300);
    expect(403, node.send("DELETE /v1/cache/key", &cookie, ""));
    let from_console = |line: &str| node.send(line, &format!("{cookie}{own}"), "");
    assert!(from_console("DELETE /v1/cache/key").0 < 300);
    expect(200, from_console("GET /docs"));
    for line in ["PUT /v1/cache/key", "GET /v1/cluster/backup", "GET /status", "POST /v1/locks/l"] {
        expect(401, from_console(line));
    }
    let answer = expect(303, node.send("POST /console/logout", &format!("{cookie}{own}"), ""));
    assert!(answer.contains("Max-Age=0"), "{answer}");
    node.await_audit(["tenant", "http request", "denied"]);
    node.await_audit(["viewer", "log in", "done"]);
    node.await_audit(["viewer", "log out", "done"]);
    let files =
        ["audit", "data.log"].map(|it| std::fs::read_to_string(node.place.join(it)).unwrap());
    let seen = files.concat() + &page + &node.call(&viewer, "GET /status", "").1;
    assert!([&viewer, &tenant, &node.cluster.token].iter().all(|token| !seen.contains(*token)));
}

#[test]
fn a_secured_directory_is_opened_only_by_an_explicit_mode() {
    let node = Secure::start();
    node.add("app", &[]);
    let Secure { process, place, listen, http, .. } = node;
    assert_eq!(process.stop(), Some(0));
    let (dir, marker) = (place.join("data"), place.join("data/SECURITY"));
    let assert_refused = |why: &str| {
        let mut node = Node::start(&dir, listen, http, &["--cores", "1"]);
        assert_eq!(node.await_exit(), Some(78));
        assert!(node.log().contains(why), "{}", node.log());
    };
    assert_eq!(std::fs::read_to_string(&marker).unwrap(), "required\n");
    assert_refused("last used with a node secret");
    std::fs::write(&marker, [0xff, 0]).unwrap();
    assert_refused("SECURITY is damaged");
    // Simulate a directory from an earlier release, which did not record the security mode.
    std::fs::remove_file(&marker).unwrap();
    assert_refused("its policy has principals");
    for flags in [&["--cores=1", "--security=open"][..], &["--cores=1"]] {
        let mut node = Node::start(&dir, listen, http, flags);
        node.wait_for("/status");
        assert_eq!(node.stop(), Some(0));
    }
}

#[test]
fn the_health_check_needs_no_credential() {
    let node = Secure::start();
    let checked = tercetd(&["--check-ready", "--http", &node.http.to_string()]).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
}

#[test]
fn checking_the_configuration_loads_the_node_secret_and_prints_only_its_path() {
    let cluster = Cluster::generate();
    let secret = cluster.settings(true).node_secret;
    let check = || {
        let it = tercetd(&["--check-config", "--node-secret", secret.to_str().unwrap()])
            .output()
            .unwrap();
        (it.status.code(), String::from_utf8([it.stdout, it.stderr].concat()).unwrap())
    };
    let pem = cluster.secret.to_pem();
    let is_quoted = |text: &str| pem.lines().any(|line| line.len() > 40 && text.contains(line));
    let (code, text) = check();
    assert!(
        code == Some(0) && text.contains("security = \"required\"") && !is_quoted(&text),
        "{text}"
    );
    cluster.write("node-secret.pem", &pem[..pem.len() / 2]);
    let (code, text) = check();
    assert!(code == Some(78) && text.contains("node-secret.pem") && !is_quoted(&text), "{text}");
}
