//! Tests the nodes against their OpenAPI document with schemathesis. `make api-test` installs the
//! tool and runs this test.

use super::{Balancer, bad, start};
use fixture::{Nodes, Setup};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The interval between leader kills.
const KILL_EVERY: Duration = Duration::from_secs(5);

#[test]
#[ignore = "make api-test runs it: it needs schemathesis"]
fn the_nodes_do_what_their_document_says_also_while_leaders_are_killed() {
    let examples = std::env::var("TERCET_EXAMPLES").expect("make api-test says how many");
    let (mut cluster, any) = start(Setup::failover(3));
    // Run schemathesis's coverage phase only once, because it would send the same requests to every
    // node.
    run(
        &mut cluster,
        1,
        &examples,
        &["--phases", "examples,coverage,fuzzing,stateful"],
        Faults::None,
    );
    run(&mut cluster, 2, &examples, &["--phases", "fuzzing,stateful"], Faults::None);
    // The next runs kill nodes, so exclude backups and leadership transfers. Those operations are
    // documented to fail when a node dies, and schemathesis would report their errors as bugs.
    let flags = [
        "--phases",
        "fuzzing,stateful",
        "--exclude-operation-id",
        "backup",
        "--exclude-operation-id",
        "transfer_leader",
    ];
    assert!(
        (0..5).any(|_| run(&mut cluster, 3, &examples, &flags, Faults::Kills) > 0),
        "no leader was killed"
    );
    bad::send_mangled_requests(
        &Balancer::of(&cluster),
        100 * examples.parse::<u64>().expect("a number"),
    );
    any.is(200, "GET /v1/cluster", "");
}

#[derive(PartialEq)]
enum Faults {
    None,
    Kills,
}

/// Runs schemathesis against one node. Returns the number of leaders killed meanwhile.
fn run(cluster: &mut Nodes, node: u32, examples: &str, flags: &[&str], faults: Faults) -> u32 {
    let mut run = schemathesis(cluster, node, examples, flags);
    let (mut kill_at, mut kills) = (Instant::now() + KILL_EVERY / 2, 0);
    let status = loop {
        if let Some(status) = run.try_wait().expect("it is waited for") {
            break status;
        }
        if faults == Faults::Kills && Instant::now() >= kill_at && kill_a_leader(cluster, node) {
            (kill_at, kills) = (Instant::now() + KILL_EVERY, kills + 1);
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    (1..=3).try_for_each(|node| cluster.check(node)).expect("no node has ended");
    assert!(status.success(), "schemathesis found something at node {node}");
    println!("node {node}: {kills} leaders were killed meanwhile");
    kills
}

fn schemathesis(cluster: &Nodes, node: u32, examples: &str, flags: &[&str]) -> Child {
    let program = std::env::var("TERCET_SCHEMATHESIS").expect("make api-test says where it is");
    let here = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http");
    let document = format!("http://{}/openapi.json", cluster.nodes()[node as usize - 1].http);
    Command::new(program)
        .args([
            "--no-color",
            "--config-file",
            &format!("{here}/schemathesis.toml"),
            "run",
            &document,
        ])
        .args(["--checks", "all", "--max-examples", examples, "--seed", &node.to_string()])
        .args(flags)
        .env("SCHEMATHESIS_HOOKS", format!("{here}/hooks.py"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(env!("CARGO_TARGET_TMPDIR"))
        .spawn()
        .expect("schemathesis starts")
}

/// Kills and restarts a node that leads a shard, sparing the node `asked`. Returns false if no
/// other node leads one.
fn kill_a_leader(cluster: &mut Nodes, asked: u32) -> bool {
    let leader = (0..3).filter_map(|shard| cluster.leader_of(shard)).find(|node| *node != asked);
    leader.is_some_and(|leader| {
        cluster.kill(leader).expect("it ends");
        cluster.restart(leader, &[]).expect("it starts again");
        true
    })
}
