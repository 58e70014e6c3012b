//! Tests of `tercet top` against real nodes.

use client::namespaces::Policy;
use client::{Client, Error};
use fixture::{Setup, servers};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

#[test]
fn top_shows_the_load_and_continues_when_nodes_die() {
    let mut cluster = Setup::replicated(3).start();
    let client = cluster.client();
    let policy = Policy { ttl_ms: 60_000, ..Policy::DEFAULT };
    client.cache().namespaces().set("users", policy).wait().unwrap();
    let top = |words: &[&str]| {
        let mut command = cluster.tool();
        command.env_remove("TERCET_DEADLINE").args(["top", "--every", "200ms"]);
        command.args(words).stdout(Stdio::piped()).spawn().expect("the tool runs")
    };

    let once = top(&["--once"]).wait_with_output().unwrap();
    let text = String::from_utf8(once.stdout).unwrap();
    assert!(once.status.success() && !text.contains('\x1b'), "{text}");
    assert_eq!(text.matches("sync p99").count(), 1, "{text}");
    assert!(servers(&cluster).iter().all(|address| text.contains(address)), "{text}");

    let mut tool = top(&["--json"]);
    let mut lines = BufReader::new(tool.stdout.take().unwrap()).lines();
    let mut next_frame =
        || -> Value { serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap() };
    let under_load = || {
        load(&client).unwrap();
        next_frame()
    };
    wait::until_seen("a frame shows the load", under_load, |frame| {
        let is_push =
            |it: &Value| it["kind"] == "QueuePush" && it["p99_below_us"].as_u64() > Some(1);
        frame["requests"].as_array().unwrap().iter().any(is_push)
            && frame["locks"][0]["lock"] == "hot"
            && frame["queues"][0]["queue"] == "mail"
            && frame["namespaces"][0]["namespace"] == "users"
    });
    wait::until_seen("a frame shows no requests", &mut next_frame, |frame| {
        frame["requests"] == Value::Array(vec![])
    });
    client.close();

    cluster.kill_all();
    let frame = wait::until_seen("all nodes are down", next_frame, |frame| {
        (0..3).all(|at| frame["nodes"][at]["up"] == false)
    });
    assert_eq!(frame["unknown"]["locks"], "a shard has no leader");
    drop(lines);
    assert_eq!(tool.wait().unwrap().code(), Some(7), "it ends when nobody reads");
}

fn load(client: &Client) -> Result<(), Error> {
    for name in ["hot", "hot", "cold", "hot"] {
        client.lock(name).acquire().wait()?.release().wait()?;
    }
    client.queue("mail").push("x").wait()?;
    client.cache().get("users/1").wait().map(drop)
}
