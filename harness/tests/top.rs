//! Tests of `tercet top` against real nodes.

use crate::common::{program, servers, three_nodes};
use client::namespaces::Policy;
use client::{Client, Error};
use harness::cluster::Cluster;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(60);

#[test]
fn top_shows_the_load_and_continues_when_nodes_die() {
    let mut cluster = Cluster::start(three_nodes("top")).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let policy = Policy { ttl_ms: 60_000, ..Policy::DEFAULT };
    client.cache().namespaces().set("users", policy).wait().unwrap();
    let top = |words: &[&str]| {
        let mut command = Command::new(program("tercet"));
        command.args(["--servers", &servers(&cluster).join(","), "top", "--every", "200ms"]);
        command.args(words).stdout(Stdio::piped()).spawn().expect("the tool runs")
    };

    let once = top(&["--once"]).wait_with_output().unwrap();
    let text = String::from_utf8(once.stdout).unwrap();
    assert!(once.status.success() && !text.contains('\x1b'), "{text}");
    assert_eq!(text.matches("sync p99").count(), 1, "{text}");
    assert!(servers(&cluster).iter().all(|address| text.contains(address)), "{text}");

    let mut tool = top(&["--json"]);
    let mut lines = BufReader::new(tool.stdout.take().unwrap()).lines();
    let mut await_frame = |meanwhile: &dyn Fn(), holds: &dyn Fn(&Value) -> bool| {
        let begun = Instant::now();
        loop {
            meanwhile();
            let frame: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
            if holds(&frame) {
                return frame;
            }
            assert!(begun.elapsed() < LONG, "{frame:#}");
        }
    };
    await_frame(&|| load(&client).unwrap(), &|frame| {
        let is_push =
            |it: &Value| it["kind"] == "QueuePush" && it["p99_below_us"].as_u64() > Some(1);
        frame["requests"].as_array().unwrap().iter().any(is_push)
            && frame["locks"][0]["lock"] == "hot"
            && frame["queues"][0]["queue"] == "mail"
            && frame["namespaces"][0]["namespace"] == "users"
    });
    await_frame(&|| {}, &|frame| frame["requests"] == Value::Array(vec![]));
    client.close();

    (1..=3).for_each(|node| cluster.kill(node).unwrap());
    let frame = await_frame(&|| {}, &|frame| (0..3).all(|at| frame["nodes"][at]["up"] == false));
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
