//! Tests of `tercet cache` against real nodes.

use crate::near::await_cached;
use client::Code;
use fixture::{Nodes, Setup};
use serde_json::Value;

#[test]
fn a_check_reads_every_write_through_near_caches_and_followers() {
    let tool = Tool(Setup::replicated(3).shards(3).start());
    wait::until("a check reads a cached copy", || {
        let rounds = tool.json("check --count 5 --every 50ms");
        assert!(rounds.len() == 5 && rounds.iter().all(|it| it["reads"] == 30), "{rounds:?}");
        rounds.iter().any(|it| it["copies"] != 0)
    });
}

#[test]
fn a_policy_changes_only_in_what_is_named() {
    let tool = Tool::start();
    tool.text("namespace set back --sharing write-back --budget 1MiB", 0);
    let set = tool.text("namespace set back --ttl 1m --eviction lru", 0);
    assert_eq!(set, "back: write-back, ttl 60s, lru within 1048576 bytes per shard\n");
    tool.text("namespace set back --budget 9GiB", 1);
    tool.text("namespace set back --ttl 40d", 2);
    tool.text("namespace set back/ --ttl 1m", 2);
    assert!(tool.text("namespace ls", 0).starts_with(set.trim_end()));

    tool.text("namespace set back --eviction auto", 0);
    tool.text("namespace set back --ttl 2m", 0);
    assert_eq!(tool.json("namespace ls")[0]["eviction"], "auto");
    tool.text("namespace set back --eviction s3fifo", 0);
    assert_eq!(tool.json("namespace ls")[0]["eviction"], "s3fifo");
}

#[test]
fn a_namespace_that_never_evicts_keeps_its_older_keys_and_refuses_new_ones() {
    let tool = Tool::start();
    let client = tool.0.client();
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
    let bytes = || tool.json("namespace ls")[0]["bytes"].take();
    wait::until_eq("the budget covers the older keys", bytes, 336);
    let refused = cache.put("kept/{k}3", "1").wait().expect_err("it is full");
    assert_eq!(refused.code(), Some(Code::StateFull));
    assert_eq!(cache.increment("kept/{k}0", 1, None).wait(), Ok(2));
    assert_eq!(tool.json("namespace set kept --eviction lru")[0]["eviction"], "lru");
    cache.put("kept/{k}3", "1").wait().expect("it evicts again");
}

#[test]
fn keys_are_appended_to_and_read_together() {
    let tool = Tool::start();
    let [.., version] =
        ["a{1} x", "b{1} y", "a{1} z"].map(|it| tool.text(&format!("append {it}"), 0));
    let both = tool.json(&format!("get a{{1}} b{{1}} --min-version {version}"));
    assert_eq!([&both[0]["value"], &both[1]["value"]], ["xz", "y"]);
    assert_eq!(tool.text("get a{1} --max-age 1s", 0), "xz");
    assert!(tool.text("get c{1} a{1}", 3).ends_with(" a{1}  xz\n"));
    tool.text("get a{1} b{2}", 1);
    assert_eq!(tool.json("scan b")[0]["key"], "b{1}");
}

#[test]
fn the_holders_of_a_key_are_explained_and_counted() {
    let tool = Tool::start();
    let client = tool.0.client();
    tool.text("namespace set back --sharing write-back --budget 1MiB", 0);
    tool.text("put a{1} x", 0);

    let near = client.near_cache(1 << 20).expect("there is a thread for it");
    let near_cache = format!("near cache {:016x}", near.id());
    assert!(tool.text("why nothing", 3).contains("Invalid"));
    await_cached(&near, "a{1}");
    assert!(tool.text("why a{1}", 0).contains(&format!("Shared: {near_cache}")));
    near.put("back/a", "x").expect("it is written");
    std::thread::scope(|scope| {
        let looks = scope.spawn(|| {
            assert!(tool.text("why back/a", 0).contains(&format!("{near_cache} owns it")));
            let sample = || tool.json("top --count 1 --every 300ms").remove(0);
            let has_misses = |top: &Value| top["namespaces"][0]["misses"].as_f64() > Some(0.0);
            let top = wait::until_seen("a sample has misses in the namespace", sample, has_misses);
            for rates in [&top["all"], &top["namespaces"][0]] {
                assert!(rates["misses"].as_f64() > Some(0.0) && rates["hit_percent"] == 0.0);
            }
            let table = || tool.text("top --count 1 --every 100ms", 0);
            wait::until_seen("the table has the namespace", table, |it| it.contains(" back "));
        });
        while !looks.is_finished() {
            near.put("back/a", "y").expect("it is written");
            client.cache().get("back/none").wait().expect("it answers");
        }
    });
    near.flush().expect("nothing is lost");

    near.put("back/a", "x").expect("it is owned");
    near.put("back/a", "y").expect("it is written");
    near.flush().expect("nothing is lost");
    for column in ["hits", "bytes", "granted", "write_backs"] {
        let is_counted = |stats: &Vec<Value>| {
            (0..3).any(|shard| stats[0]["shards"][shard][column].as_u64() > Some(0))
        };
        wait::until_seen(&format!("a shard counts {column}"), || tool.json("stats"), is_counted);
    }
    assert_eq!(tool.text("stats", 0).lines().count(), 14);
}

/// A runner of the `tercet` command against its own nodes.
struct Tool(Nodes);

impl Tool {
    fn start() -> Tool {
        Tool(Setup::one_node().shards(3).start())
    }

    /// Runs `tercet cache`, checks its exit status, and returns its output.
    fn text(&self, words: &str, status: i32) -> String {
        let mut command = self.0.tool();
        command.arg("cache").args(words.split_whitespace());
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
