//! Tests of watches that are slow, resumed or cut off, through the library and the CLI, on a real
//! node.

use client::cache::{Position, Watch};
use client::{Client, Code, Error};
use fixture::{Nodes, Setup};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;
use wait::TIMEOUT;

const SHARDS: u32 = 3;

fn start() -> Nodes {
    Setup::one_node().shards(SHARDS).start()
}

fn put_all(client: &Client, keys: impl Iterator<Item = String>) {
    let puts: Vec<_> = keys.map(|key| client.cache().put(key, "v").send()).collect();
    puts.into_iter().for_each(|put| assert!(put.wait().is_ok()));
}

fn keys(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut next = || watch.next_within(TIMEOUT).expect("nothing is forgotten").expect("one comes");
    (0..count).map(|_| String::from_utf8_lossy(&next().key).into()).collect()
}

#[test]
fn shards_take_turns_and_a_resumed_watch_tells_exactly_the_rest() {
    let cluster = start();
    let client = &cluster.client();
    let all = || (0..300).map(|n| format!("fair/{n}"));
    let begun = client.cache().watch("fair/").wait().expect("it begins").position();
    put_all(client, all());
    let mut watch = client.cache().watch_from("fair/", &begun).wait().expect("it is resumed");
    let first = keys(&mut watch, 30);
    let shards = first.iter().map(|key| wire::name::shard(key.as_bytes(), SHARDS));
    assert!(shards.eq((0..SHARDS).cycle().take(30)), "{first:?}");
    let stored: Position = watch.position().to_string().parse().expect("it is a position");
    let mut watch = client.cache().watch_from("fair/", &stored).wait().expect("it is resumed");
    let told: BTreeSet<_> = first.into_iter().chain(keys(&mut watch, 270)).collect();
    assert_eq!(told, all().collect());
    assert_eq!(watch.next_within(Duration::from_millis(50)), Ok(None));
}

#[test]
fn a_position_of_other_shards_or_of_another_cluster_is_refused() {
    let cluster = start();
    let client = &cluster.client();
    let position = client.cache().watch("{one}/").wait().expect("it begins").position();
    let wider = client.cache().watch_from("", &position).wait().err();
    assert!(matches!(wider, Some(Error::Invalid { .. })), "{wider:?}");
    let foreign = format!("1{}", &position.to_string()[16..]).parse().expect("it is a position");
    let refused = client.cache().watch_from("{one}/", &foreign).wait().err();
    assert_eq!(refused.and_then(|error| error.code()), Some(Code::ChangesForgotten));
}

#[test]
fn a_quiet_prefix_is_resumed_behind_the_traffic_of_other_keys() {
    let cluster = start();
    let client = &cluster.client();
    let begun = client.cache().watch("{t}/quiet/").wait().expect("it begins").position();
    put_all(client, ["{t}/quiet/before".into()].into_iter());
    for round in 0..6 {
        put_all(client, (0..1_000).map(|n| format!("{{t}}/noise/{round}{n:x<480}")));
    }
    put_all(client, ["{t}/quiet/after".into()].into_iter());
    let noise = client.cache().watch_from("{t}/noise/", &begun).wait().err();
    assert_eq!(noise.and_then(|error| error.code()), Some(Code::ChangesForgotten));
    let mut quiet = client.cache().watch_from("{t}/quiet/", &begun).wait().expect("it is resumed");
    assert_eq!(keys(&mut quiet, 2), ["{t}/quiet/before", "{t}/quiet/after"]);
}

/// A running `tercet cache watch config/`, and the lines of its output.
struct Tool(Child, Lines<BufReader<ChildStdout>>);

impl Tool {
    fn start(cluster: &Nodes, options: &[&str]) -> Tool {
        let mut tool = cluster.tool();
        tool.args(["--deadline", "2s", "--json"]);
        tool.args(["cache", "watch", "config/"]).args(options).stdout(Stdio::piped());
        let mut tool = tool.spawn().expect("the tool starts");
        let lines = BufReader::new(tool.stdout.take().expect("it is piped")).lines();
        Tool(tool, lines)
    }

    fn next(&mut self) -> Value {
        let line = self.1.next().expect("the tool goes on").expect("it is text");
        serde_json::from_str(&line).expect("it is a document")
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn the_tool_outlasts_an_outage_and_goes_on_from_a_position() {
    let cluster = &mut start();
    let put = |cluster: &Nodes, value: &str| {
        let client = cluster.client();
        client.cache().put("config/a", value).wait().expect("it is written");
    };
    let file = cluster.data_dir().join("position");
    let with_file = ["--position-file", file.to_str().expect("it is text")];
    let saved = || std::fs::read_to_string(&file).unwrap_or_default();
    let until_saved = |other: &str| {
        wait::until_seen("a new position is saved", saved, |it| it != other);
    };
    let tool = Tool::start(cluster, &with_file);
    until_saved("");
    drop(tool);
    put(cluster, "while it was away");
    let before = saved();
    let mut tool = Tool::start(cluster, &with_file);
    let first = tool.next();
    assert_eq!(first["value"], "while it was away");
    until_saved(&before);
    cluster.kill(1).expect("the node dies");
    // Keep the node down for longer than the deadline of the watch's long poll.
    std::thread::sleep(Duration::from_secs(7));
    cluster.spawn(1, &[]).and_then(|()| cluster.wait_ready(1)).expect("the node starts");
    put(cluster, "after the outage");
    assert_eq!(tool.next()["value"], "after the outage");
    let from = ["--from", first["position"].as_str().expect("a change has its position")];
    assert_eq!(Tool::start(cluster, &from).next()["value"], "after the outage");
}
