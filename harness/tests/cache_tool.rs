//! Tests of `tercet cache` against real nodes.

use crate::common::{program, servers, three_nodes};
use crate::near::await_cached;
use client::{Client, Code};
use harness::cluster::{Cluster, ClusterConfig};
use serde_json::Value;
use std::process::Command;
use std::time::Instant;

#[test]
fn the_tool_reads_explains_and_checks_the_cache() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("cache-tool") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let tool = Tool(servers(&cluster).join(","));
    a_policy_changes_only_in_what_is_named(&tool);
    keys_are_appended_to_and_read_together(&tool);
    the_holders_of_a_key_are_explained_and_counted(&tool, &client);
    let rounds = tool.json("check --count 5 --every 50ms");
    assert!(rounds.len() == 5 && rounds.iter().all(|it| it["reads"] == 30), "{rounds:?}");
    assert!(rounds.iter().any(|it| it["copies"] != 0), "{rounds:?}");
    a_namespace_that_never_evicts_keeps_its_older_keys_and_refuses_new_ones(&tool, &client);
    client.close();
    cluster.stop().expect("the nodes stop");
}

fn a_policy_changes_only_in_what_is_named(tool: &Tool) {
    tool.text("namespace set back --sharing write-back --budget 1MiB", 0);
    let set = tool.text("namespace set back --ttl 1m --eviction lru", 0);
    assert_eq!(set, "back: write-back, ttl 60s, lru within 1048576 bytes per shard\n");
    tool.text("namespace set back --budget 9GiB", 1);
    tool.text("namespace set back --ttl 40d", 2);
    tool.text("namespace set back/ --ttl 1m", 2);
    assert!(tool.text("namespace ls", 0).starts_with(set.trim_end()));
}

fn a_namespace_that_never_evicts_keeps_its_older_keys_and_refuses_new_ones(
    tool: &Tool,
    client: &Client,
) {
    let cache = client.cache();
    (0..3).for_each(|it| {
        assert_eq!(cache.increment(format!("kept/{{k}}{it}"), 1, None).wait(), Ok(1))
    });
    tool.text("namespace set kept --eviction lru", 1);
    assert_eq!(
        tool.text("namespace set kept --eviction never", 0),
        "kept: write-through, no eviction\n"
    );
    let set = tool.text("namespace set kept --eviction never --budget 300", 0);
    assert_eq!(set, "kept: write-through, no eviction within 300 bytes per shard\n");
    let set = &tool.json("namespace set kept --sharing none")[0];
    assert_eq!([&set["sharing"], &set["eviction"]], ["uncopied", "never"]);
    let begun = Instant::now();
    while tool.json("namespace ls")[1]["bytes"] != 336 {
        assert!(begun.elapsed().as_secs() < 20, "the budget does not cover the older keys");
    }
    let refused = cache.put("kept/{k}3", "1").wait().expect_err("it is full");
    assert_eq!(refused.code(), Some(Code::StateFull));
    assert_eq!(cache.increment("kept/{k}0", 1, None).wait(), Ok(2));
    assert_eq!(tool.json("namespace set kept --eviction lru")[0]["eviction"], "lru");
    cache.put("kept/{k}3", "1").wait().expect("it evicts again");
}

fn keys_are_appended_to_and_read_together(tool: &Tool) {
    let [.., version] =
        ["a{1} x", "b{1} y", "a{1} z"].map(|it| tool.text(&format!("append {it}"), 0));
    let both = tool.json(&format!("get a{{1}} b{{1}} --min-version {version}"));
    assert_eq!([&both[0]["value"], &both[1]["value"]], ["xz", "y"]);
    assert_eq!(tool.text("get a{1} --max-age 1s", 0), "xz");
    assert!(tool.text("get c{1} a{1}", 3).ends_with(" a{1}  xz\n"));
    tool.text("get a{1} b{2}", 1);
    assert_eq!(tool.json("scan b")[0]["key"], "b{1}");
}

fn the_holders_of_a_key_are_explained_and_counted(tool: &Tool, client: &Client) {
    let near = client.near_cache(1 << 20).expect("there is a thread for it");
    let near_cache = format!("near cache {:016x}", near.id());
    assert!(tool.text("why nothing", 3).contains("Not cached"));
    await_cached(&near, "a{1}");
    assert!(tool.text("why a{1}", 0).contains(&format!("Shared: {near_cache}")));
    near.put("back/a", "x").expect("it is written");
    std::thread::scope(|scope| {
        let looks = scope.spawn(|| {
            assert!(tool.text("why back/a", 0).contains(&format!("{near_cache} owns it")));
            // A sample that spans a change of leader has no namespaces.
            let mut tops = (0..5).map(|_| tool.json("top --count 1 --every 300ms").remove(0));
            let top = tops.find(|it| it["namespaces"][0].is_object()).expect("leaders settle");
            for rates in [&top["all"], &top["namespaces"][0]] {
                assert!(rates["misses"].as_f64() > Some(0.0) && rates["hit_percent"] == 0.0);
            }
            assert!((0..5).any(|_| tool.text("top --count 1 --every 100ms", 0).contains(" back ")));
        });
        while !looks.is_finished() {
            near.put("back/a", "y").expect("it is written");
            client.cache().get("back/none").wait().expect("it answers");
        }
    });
    near.flush().expect("nothing is lost");
    // A new leader counts from zero, and leaders are rebalanced soon after the start.
    let is_counted = (0..5).any(|round| {
        let key = format!("counted{round}");
        client.cache().put(&key, "x").wait().expect("it is written");
        await_cached(&near, &key);
        near.put("back/a", "x").expect("it is owned");
        near.put("back/a", "y").expect("it is written");
        near.flush().expect("nothing is lost");
        let stats = tool.json("stats");
        ["hits", "bytes", "granted", "write_backs"]
            .iter()
            .all(|column| (0..3).any(|shard| stats[0]["shards"][shard][column].as_u64() > Some(0)))
    });
    assert!(is_counted, "a counter stays at zero");
    assert_eq!(tool.text("stats", 0).lines().count(), 14);
}

/// A runner of the `tercet` command. The field is the value of `--servers`.
struct Tool(String);

impl Tool {
    /// Runs `tercet cache`, checks its exit status, and returns its output.
    fn text(&self, words: &str, status: i32) -> String {
        let mut command = Command::new(program("tercet"));
        command.args(["--servers", &self.0, "cache"]).args(words.split_whitespace());
        let output = command.output().expect("the tool runs");
        assert_eq!(output.status.code(), Some(status), "{words}: {output:?}");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("$ tercet cache {words}\n{text}");
        text
    }

    fn json(&self, words: &str) -> Vec<Value> {
        let text = self.text(&format!("{words} --json"), 0);
        text.lines().map(|line| serde_json::from_str(line).expect("it is a document")).collect()
    }
}
