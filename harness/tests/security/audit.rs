//! Tests the audit log's records, and that no output contains a secret.

use super::secure::{Secure, hash, printed, tercet};
use fixture::{Setup, program};
use serde_json::Value;
use std::fs;
use std::process::Command;
use wire::auth::{Permission, Quota, Verb};

/// The number of denied requests that the test sends. The audit log must record only a sample of
/// them.
const DENIALS: usize = 300;

/// Starts three nodes that append to one audit log.
fn start() -> Secure {
    let setup = Setup::replicated(3);
    let flag = format!("--audit-log={}", setup.dir().join("audit.jsonl").display());
    Secure::start(setup.flags(&[&flag]))
}

/// Returns the text of the audit log, to which all nodes append.
fn audit_log(secure: &Secure) -> String {
    fs::read_to_string(secure.dir.join("audit.jsonl")).expect("the audit log exists")
}

/// Waits for an audit record with this principal, action and outcome, whose `object` field contains
/// the given substring.
#[track_caller]
fn await_record(secure: &Secure, [principal, action, object, outcome]: [&str; 4]) {
    let matches = |line: &str| {
        let record: Value = serde_json::from_str(line).expect("each line is JSON");
        [&record["principal"], &record["action"], &record["outcome"]]
            == [principal, action, outcome]
            && record["object"].as_str().is_some_and(|it| it.contains(object))
    };
    let is_there =
        || audit_log(secure).split_inclusive('\n').filter(|it| it.ends_with('\n')).any(matches);
    wait::until(&format!("the audit log has {principal}: {action} {object}: {outcome}"), is_there);
}

#[test]
fn changes_backups_and_a_sample_of_denials_are_recorded() {
    let secure = &start();
    let rights =
        [Permission::new(Verb::LockForce, "audit/"), Permission::new(Verb::ClusterBackup, "")];
    let operator = secure.principal("operator", &rights, Quota::default());
    await_record(secure, ["admin", "change policy", "operator", "done"]);

    let admin = secure.client(secure.admin());
    let _guard = admin.lock("audit/lock").acquire().wait().expect("the lock is free");
    secure.is(200, &operator, "POST /v1/locks/audit%2Flock/break?reason=stuck", "");
    await_record(secure, ["operator", "revoke lock", "audit/lock", "done"]);
    await_record(secure, ["operator", "http request", "audit%2Flock/break", "received"]);
    assert!(audit_log(secure).contains(&format!("\"token\":\"{}\"", hash(operator.token()))));

    secure.tool("queue create audit/topic");
    for (line, action, object) in [
        ("queue purge audit/topic", "modify messages in queue", "\"audit/topic\": remove"),
        ("queue delete audit/topic", "configure topic", "\"audit/topic\": delete"),
        ("queue quota audit --bytes 1GiB", "set queue quota", "\"audit\": unlimited messages"),
        ("cache namespace set audit --ttl 1s", "configure namespace", "ttl_ms: 1000"),
    ] {
        secure.tool(line);
        await_record(secure, ["admin", action, object, "done"]);
    }

    secure.is(200, &operator, "GET /v1/cluster/backup", "");
    await_record(secure, ["operator", "begin backup", "", "done"]);

    let client = secure.client(&operator);
    for _ in 0..DENIALS {
        client.cache().get("audit/denied").wait().expect_err("the operator may not read");
    }
    // Retry, because only a sample of denials is logged.
    wait::until("a denial is recorded", || {
        client.cache().get("audit/denied").wait().is_err()
            && audit_log(secure).contains("audit/denied")
    });
    await_record(secure, ["operator", "get", "audit/denied", "denied"]);
    assert!(audit_log(secure).matches("audit/denied").count() < DENIALS / 2);
}

#[test]
fn no_secret_is_shown() {
    let secure = &start();
    // Create, use and revoke tokens, so that the outputs below have had the occasion to show one.
    let tenant = secure.tenant("app");
    secure.client(&tenant).cache().put("app/key", "x").wait().expect("it is allowed");
    secure.is(403, &tenant, "GET /v1/cache/other/key", "");
    let login = "POST /console/login\nContent-Type: application/x-www-form-urlencoded";
    secure.is(303, &tenant.with_token(""), login, &format!("token={}", secure.admin().token()));
    let rotated = secure.add_token("app", 0);
    secure.revoke(&tenant);
    let status = || secure.ask(&tenant, "GET /v1/cache/app/key", "").status;
    wait::until_eq("the revocation reaches the node", status, 401);
    await_record(secure, ["admin", "change policy", "app", "done"]);

    let (admin, unknown) = (secure.admin(), secure.admin().with_token(&tls::new_token()));
    let file = &secure.cluster.secret().expect("the cluster is secure").file;
    let mut check = Command::new(program("tercetd"));
    let check =
        check.arg("--check-config").arg("--node-secret").arg(file).output().expect("it starts");
    assert!(check.status.success(), "{}", printed(&check));
    let [as_admin, as_unknown] = [admin, &unknown].map(|it| secure.servers(it).connection_string());
    let body =
        |credentials, line| secure.ask(credentials, line, "").body.escape_ascii().to_string();
    let mut outputs = vec![
        ("--check-config", printed(&check)),
        ("a refused request", body(&unknown, "GET /status")),
        ("a refused command", printed(&tercet(&secure.dir, &as_unknown, "cache get a"))),
        (
            "a malformed string",
            printed(&tercet(&secure.dir, &format!("{as_admin}&what=1"), "status")),
        ),
        ("--help", printed(&tercet(&secure.dir, &as_admin, "--help"))),
        ("tercet status", printed(&tercet(&secure.dir, &as_admin, "status --json"))),
        ("the token list", secure.tool("auth token list --json")),
        (
            "Debug",
            format!("{:?} {:?}", secure.cluster.servers(), secure.cluster.servers().config()),
        ),
        ("the audit log", audit_log(secure)),
    ];
    for line in ["GET /status", "GET /metrics", "GET /v1/cluster", "GET /console/node"] {
        outputs.push((line, body(admin, line)));
    }
    outputs.extend((1..=3).map(|node| ("a node's log", secure.cluster.log(node))));

    let mut secrets =
        Vec::from([admin, &unknown, &tenant, &rotated].map(|it| it.token().to_owned()));
    let pem = fs::read_to_string(file).expect("the node secret is readable");
    let key = pem.lines().skip_while(|line| !line.contains("BEGIN PRIVATE KEY")).nth(1);
    secrets.push(key.expect("the node secret has a key").into());
    for (name, output) in outputs {
        assert!(!output.is_empty(), "{name} is empty");
        assert!(!secrets.iter().any(|secret| output.contains(secret)), "{name} shows a secret");
    }
    let backup = secure.is(200, admin, "GET /v1/cluster/backup", "").body;
    let backup = String::from_utf8_lossy(&backup);
    assert!(!secrets.iter().any(|secret| backup.contains(secret)), "a backup contains a secret");
}
