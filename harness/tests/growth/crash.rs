//! Tests of a shard split that is interrupted by `kill -9`.

use super::{assert_replicas_agree, await_healthy, await_status, fail, name_in, start, succeed};
use crate::common::written::WrittenKeys;
use serde_json::json;
use wait::TIMEOUT;

#[test]
fn a_split_finishes_after_one_node_and_then_all_nodes_were_killed() {
    let mut cluster = start(3, 2);
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 200);
    let (lock, queue) = (name_in(15, 16, "lock"), name_in(15, 16, "queue"));
    let guard = client.lock(&lock).acquire().wait().unwrap();
    for payload in ["1", "2"] {
        client.queue(&queue).push(payload).wait().unwrap();
    }

    succeed(&cluster, "split --shards 16 --no-wait");
    await_status(&cluster, "a shard has split", |status| status["shards"].as_u64() > Some(2));
    cluster.kill(3).unwrap();
    // The split stalls, because the next shard to split waits for its replica on the dead node 3.
    // All keys must stay readable meanwhile.
    fail(&cluster, "split --timeout 2s", 6, "tercet cluster split --shards 16");
    fail(&cluster, "split --shards 32", 1, "must wait for the split to 16");
    written_keys.assert_present(&client);
    let stalled =
        await_status(&cluster, "the split is shown", |status| status["split"]["target"] == 16);

    cluster.spawn(3, &[]).unwrap();
    await_status(&cluster, "the split goes on", |status| {
        status["shards"].as_u64() > stalled["shards"].as_u64()
    });
    cluster.kill_all();
    cluster.restart_all();

    assert_eq!(succeed(&cluster, "split --shards 16")["shards"], 16);
    let status = await_healthy(&cluster);
    assert_eq!((&status["shards"], &status["split"]), (&json!(16), &json!(null)));
    written_keys.assert_present(&client);
    guard.release().wait().expect("the lock has survived");
    let (queue, visibility) = (client.queue(&queue), TIMEOUT);
    let pop = || queue.pop(visibility, Default::default()).wait().unwrap();
    let popped = [pop(), pop(), pop()].map(|it| it.map(|message| message.payload.to_vec()));
    assert_eq!(popped, [Some(b"1".to_vec()), Some(b"2".to_vec()), None]);
    assert_replicas_agree(&cluster);
}
