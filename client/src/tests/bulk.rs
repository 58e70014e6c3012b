//! Tests of `get_many` and `put_many` under faults. The fake has no multi-key reads, like a cluster
//! below feature level 18.

use super::fake::{Act, Fake, refuse};
use super::{config, connect, ms};
use crate::Error;
use wire::Code;
use wire::message::CachePut;

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("key/{n}")).collect()
}

#[test]
fn each_write_is_applied_once_although_its_reply_is_lost() {
    let (fake, keys) = (Fake::new(1, 4), keys(2_000));
    let cache = config(&fake).deadline(ms(60_000)).connect().unwrap().cache();
    let mut frames = 0;
    fake.rule(move |_| {
        frames += 1;
        if [700, 1_400].contains(&frames) { Act::ApplyAndClose } else { Act::Serve }
    });
    let versions = cache.put_many(keys.iter().zip(&keys), None).wait().unwrap();
    let entries = cache.get_many(&keys).wait().unwrap();
    for (at, key) in keys.iter().enumerate() {
        let entry = entries[at].clone().unwrap().unwrap();
        assert!(entry.value == key && Ok(entry.version) == versions[at]);
    }
    assert_eq!(fake.memory.lock().unwrap().applied.len(), keys.len());
}

#[test]
fn the_last_value_of_a_repeated_key_wins_although_the_first_is_retried() {
    let fake = Fake::new(1, 1);
    let cache = connect(&fake).cache();
    fake.once(CachePut::KIND, refuse(Code::Busy));
    let results = cache.put_many([("k", "first"), ("", "no key"), ("k", "last")], None).wait();
    assert!(matches!(results.unwrap()[..], [Ok(_), Err(Error::Invalid { .. }), Ok(_)]));
    assert!(matches!(cache.put_many([("k", "no TTL")], ms(0)).wait(), Err(Error::Invalid { .. })));
    assert_eq!(cache.get("k").wait().unwrap().unwrap().value, "last");
}

#[test]
fn an_unavailable_shard_fails_only_its_own_keys_and_gets_no_further_calls() {
    let (fake, keys) = (Fake::new(1, 2), keys(3_000));
    let client = config(&fake).deadline(wait::STALL_MAX).connect().unwrap();
    fake.rule(|seen| match (seen.kind, seen.header.shard) {
        (CachePut::KIND, 1) => Act::Refuse { code: Code::Busy, retry_ms: 10_000, node: 0 },
        _ => Act::Serve,
    });
    let results = client.cache().put_many(keys.iter().zip(&keys), None).wait().unwrap();
    for (at, key) in keys.iter().enumerate() {
        assert_eq!(results[at].is_ok(), client.layout().shard(key.as_bytes()) == 0);
    }
    let last = results.into_iter().rev().find_map(Result::err).unwrap();
    assert!(matches!(&last, Error::Deadline { last, .. } if last.contains("an earlier request")));
}
