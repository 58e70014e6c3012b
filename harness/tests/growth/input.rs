//! Tests how settings, plans and zones appear to an operator, and that invalid input is refused.

use super::{add, await_healthy, await_status, fail, rows, run, start, start_with, succeed};
use client::Code;
use client::namespaces::Policy;
use fixture::{Nodes, Setup};
use harness::cluster::resp::{Reply, Resp};
use serde_json::{Value, json};
use wait::TIMEOUT;

/// Returns the cluster's settings, topology epoch, shard count and split progress. A refused
/// command must change none of them.
fn shape(cluster: &Nodes) -> [Value; 4] {
    let status = await_status(cluster, "a node answers", Value::is_object);
    let [epoch, shards, split] = ["epoch", "shards", "split"].map(|key| status[key].clone());
    [succeed(cluster, "config get"), epoch, shards, split]
}

#[test]
fn bad_input_is_refused_with_its_reason_and_changes_nothing() {
    let mut cluster = start(3, 3);

    // The last change that a new cluster makes by itself, which raises the epoch.
    let settings = || succeed(&cluster, "config get");
    wait::until_seen("the cache is automatic", settings, |it| it["cache-automatic"] == true);

    let before = shape(&cluster);
    for (line, status, reason) in [
        ("split --shards 4", 1, "3 shards cannot become 4"),
        ("split --shards 9", 1, "restore --shards"),
        ("split --shards 1", 1, "never merge"),
        ("split --shards 0", 1, "cannot become 0"),
        ("split --shards 6144", 1, "at most 4096"),
        ("split --shards many", 2, "--shards"),
        ("config set colour red", 2, "cache-total"),
        ("config set cache-total lots", 2, "invalid cache-total"),
        ("config set cache-total 1MiB", 1, "from 1MiB"),
        ("config set cache-size 1024GiB", 1, "of its memory"),
        ("config set locks-max 0", 1, "locks-max must be from 1"),
        ("config set replicas 2", 1, "1, 3 or 5"),
        ("config set replicas 5", 1, "5 voting nodes"),
        ("config set leader-zone moon", 1, "no voting node is in zone moon"),
    ] {
        fail(&cluster, line, status, reason);
    }
    assert_eq!(succeed(&cluster, "split --shards 3")["shards"], 3);
    cluster.kill(3).unwrap();
    fail(&cluster, "split", 1, "node 3 does not answer");
    assert_eq!(shape(&cluster), before);
}

#[test]
fn below_the_feature_level_nothing_grows_and_the_plan_says_why() {
    let cluster = Setup::one_node().level_max(16).start();
    fail(&cluster, "split", 1, "level 17");
    fail(&cluster, "config set locks-max 5", 1, "level 17");
    assert_eq!(succeed(&cluster, "plan")["next"][0]["step"], "upgrade");
    assert_eq!(succeed(&cluster, "status")["shards"], 1);
}

#[test]
fn a_split_warns_only_while_redis_databases_contain_keys() {
    let cluster = start_with(Setup::one_node().redis());
    let (client, address) = (cluster.client(), cluster.nodes()[0].resp.unwrap());
    let mut redis = Resp::connect(address, &cluster.servers().credentials, TIMEOUT).unwrap();
    let ok = Reply::Text("OK".into());

    // `split` warns if a Redis database contains keys. Set up two cases that must not trigger the
    // warning: a key in database 0 that is deleted again, and a key in the namespace `redis16`,
    // which only looks like the name of a Redis database.
    assert_eq!(redis.call(&["SET", "a", "1"]).unwrap(), ok);
    assert_eq!(redis.call(&["DEL", "a"]).unwrap(), Reply::Integer(1));
    let policy = Policy { bytes_max: 1 << 20, ..Policy::DEFAULT };
    client.cache().namespaces().set("redis16", policy).wait().unwrap();
    client.cache().put("redis16/a", "1").wait().unwrap();
    assert_eq!(succeed(&cluster, "split")["warning"], Value::Null);

    assert_eq!(redis.call(&["SELECT", "3"]).unwrap(), ok);
    assert_eq!(redis.call(&["SET", "a", "1"]).unwrap(), ok);
    let (status, _, notes) = run(&cluster, "split");
    assert_eq!(status, 0, "{notes}");
    assert!(notes.contains("warning: Redis databases contain keys (redis3)"), "{notes}");
    let warning = &succeed(&cluster, "split")["warning"];
    assert!(warning.as_str().is_some_and(|it| it.contains("CROSSSLOT")), "{warning}");
}

#[test]
fn settings_take_effect_while_the_node_serves_and_survive_a_restart() {
    let mut cluster = start(1, 1);
    let client = cluster.client();
    let set = succeed(&cluster, "config set cache-size 8MiB");
    assert_eq!(
        set,
        json!({ "cache-size": 8 << 20, "cache-total": 8 << 20, "cache-automatic": false })
    );
    succeed(&cluster, "config set locks-max 1");
    let _held = client.lock("first").acquire().wait().unwrap();
    let acquire =
        || client.lock("second").acquire().wait().and_then(|guard| guard.release().wait());
    let refusal = wait::until_seen("the shard enforces the limit", acquire, Result::is_err);
    assert_eq!(refusal.unwrap_err().code(), Some(Code::StateFull));

    succeed(&cluster, "split");
    cluster.kill(1).unwrap();
    cluster.restart(1, &[]).unwrap();
    assert_eq!(run(&cluster, "config get cache-size").1, "4MiB\n");
    assert_eq!(succeed(&cluster, "config get locks-max"), json!({ "locks-max": 1 }));
    assert_eq!(cluster.status_of(1)["shards"], 2);
}

#[test]
fn locate_names_the_shard_that_has_a_key_also_after_a_split() {
    let cluster = start(1, 3);
    succeed(&cluster, "split");
    let cache = cluster.client().cache();

    for key in ["a", "b", "c", "d", "e/{tag}", "f/{tag}"] {
        cache.put(key, "value").wait().unwrap();
        let found = succeed(&cluster, &format!("locate {key}"));

        let shard = found["shard"].as_u64().unwrap() as u32;
        let page = cache.list().prefix(key).shard(shard).page().wait().unwrap();
        assert_eq!(page.lines.len(), 1, "{found}");
        assert_eq!((&found["leader"], &found["voters"]), (&json!(1), &json!([1])));
    }
    assert!(
        run(&cluster, "locate e/{tag}").1.contains("by the hash tag tag\nleader      node 1 at ")
    );
    fail(&cluster, &format!("locate {}", "x".repeat(600)), 2, "this one has 600");
}

#[test]
fn status_and_plan_show_zones_idle_nodes_and_non_voting_replicas() {
    let mut cluster = start(1, 1);
    assert_eq!(succeed(&cluster, "plan")["next"][0]["step"], "add-node");
    for _ in 2..=3 {
        assert_eq!(add(&mut cluster, &["--zone", "b"])["warning"], Value::Null);
    }
    assert_eq!(succeed(&cluster, "status")["critical_zones"], json!({ "b": [0, 1] }));
    let text = run(&cluster, "status").1;
    assert!(
        text.contains("without zone b there is no majority for the meta shard, shard 0"),
        "{text}"
    );

    let idle = add(&mut cluster, &["--zone", "b"]);
    assert!(idle["warning"].as_str().is_some_and(|it| it.contains("gets no replica")), "{idle}");
    let plan = succeed(&cluster, "plan");
    let steps: Vec<_> = rows(&plan, "next").iter().map(|it| &it["step"]).collect();
    assert!(steps.contains(&&json!("split")) && steps.contains(&&json!("zones")), "{plan}");

    assert_eq!(add(&mut cluster, &["--zone", "far", "--non-voting"])["replicas"], json!([1]));
    let status = await_healthy(&cluster);
    assert_eq!(
        (&status["nodes"][4]["zone"], &status["nodes"][4]["voting"]),
        (&json!("far"), &json!(false))
    );
    assert_eq!(status["groups"][1]["non_voting"], json!([5]));

    succeed(&cluster, "split");
    await_status(&cluster, "the new shard has the non-voting replica", |status| {
        status["groups"][2]["non_voting"] == json!([5])
    });
    succeed(&cluster, "remove-node 5");
    assert_eq!(await_healthy(&cluster)["groups"][1]["non_voting"], json!([]));
}
