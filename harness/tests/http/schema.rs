//! schemathesis holds the nodes to their OpenAPI document. `make api-test` installs it, and runs this.

use super::{Balancer, bad, start};
use harness::cluster::Cluster;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// From one leader's death to the next.
const KILL_EVERY: Duration = Duration::from_secs(5);

#[test]
#[ignore = "make api-test runs it: it needs schemathesis"]
fn the_nodes_do_what_their_document_says_also_while_leaders_are_killed() {
    let examples = std::env::var("TERCET_EXAMPLES").expect("make api-test says how many");
    let (mut cluster, any) = start("http-schema", &[]);
    for node in 1..=3 {
        let mut run = schemathesis(&cluster, node, &examples);
        let (mut killed_at, mut kills) = (Instant::now() - KILL_EVERY / 2, 0);
        let status = loop {
            if let Some(status) = run.try_wait().expect("it is waited for") {
                break status;
            }
            if node == 3 && killed_at.elapsed() >= KILL_EVERY && kill_a_leader(&mut cluster, node) {
                (killed_at, kills) = (Instant::now(), kills + 1);
            }
            std::thread::sleep(Duration::from_millis(50));
        };
        (1..=3).try_for_each(|node| cluster.check(node)).expect("no node has ended");
        assert!(status.success(), "schemathesis found something at node {node}");
        println!("node {node}: {kills} leaders were killed meanwhile");
        assert!(node < 3 || kills > 0);
    }
    bad::mangled_requests_end_no_node(
        &Balancer::of(&cluster),
        100 * examples.parse::<u64>().expect("a number"),
    );
    any.is(200, "GET /v1/cluster", "");
}

fn schemathesis(cluster: &Cluster, node: u32, examples: &str) -> Child {
    let program = std::env::var("TERCET_SCHEMATHESIS").expect("make api-test says where it is");
    let here = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http");
    let document = format!("http://{}/openapi.json", cluster.nodes()[node as usize - 1].http);
    // Its coverage phase is the same at each node.
    let phases = if node == 1 { "examples,coverage,fuzzing,stateful" } else { "fuzzing,stateful" };
    Command::new(program)
        .args([
            "--no-color",
            "--config-file",
            &format!("{here}/schemathesis.toml"),
            "run",
            &document,
        ])
        .args([
            "--checks",
            "all",
            "--phases",
            phases,
            "--max-examples",
            examples,
            "--seed",
            &node.to_string(),
        ])
        .env("SCHEMATHESIS_HOOKS", format!("{here}/hooks.py"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(env!("CARGO_TARGET_TMPDIR"))
        .spawn()
        .expect("schemathesis starts")
}

/// Kills a leader, but not the node that is asked, and starts it again. False: that node leads all shards.
fn kill_a_leader(cluster: &mut Cluster, asked: u32) -> bool {
    let leader = (0..3).filter_map(|shard| cluster.leader_of(shard)).find(|node| *node != asked);
    leader.is_some_and(|leader| {
        cluster.kill(leader).expect("it ends");
        cluster.restart(leader, &[]).expect("it starts again");
        true
    })
}
