//! Tests of operations that begin before a shard split and continue after it: watches, listings,
//! backups, and the session of a client that does not support splits.

use super::{add, name_in, start, succeed};
use client::cache::{Position, Watch};
use fixture::servers;
use harness::cluster::ask::{Ask, AskError};
use std::collections::BTreeMap;
use std::time::Duration;
use wait::TIMEOUT;
use wire::message::{Alive, CacheNamespaces, Heartbeat, SessionOpen};
use wire::{Code, Header};

const KEYS: usize = 3 * wire::limits::CACHE_ROWS_MAX as usize;

/// Reads `count` changes, and asserts that no more follow. Returns each key's change numbers in the
/// order of arrival.
fn changes(watch: &mut Watch, count: usize) -> BTreeMap<Vec<u8>, Vec<u64>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for _ in 0..count {
        let change =
            watch.next_within(TIMEOUT).expect("the watch works").expect("a change is missing");
        all.entry(change.key).or_default().push(change.number);
    }
    assert_eq!(
        watch.next_within(Duration::from_millis(300)).expect("the watch works"),
        None,
        "a change is repeated"
    );
    all
}

#[test]
fn a_watch_and_its_stored_position_miss_no_change_of_two_doublings() {
    let cluster = start(1, 1);
    let cache = cluster.client().cache();
    let tagged = format!("{{{}}}", name_in(3, 4, "tag"));
    let mut keys: Vec<String> = (0..3).map(|shard| name_in(shard, 4, "key")).collect();
    keys.push(tagged.clone());
    let mut watches = ["", &tagged].map(|prefix| (prefix, cache.watch(prefix).wait().unwrap()));
    let stored = watches.each_ref().map(|(_, watch)| Watch::position(watch).to_string());
    let mut written = BTreeMap::<_, Vec<_>>::new();
    for shards in [2, 4, 0] {
        for key in &keys {
            let version = cache.put(key, "value").wait().unwrap();
            written.entry(key.as_bytes().to_vec()).or_default().push(version);
        }
        if shards > 0 {
            succeed(&cluster, &format!("split --shards {shards}"));
        }
    }
    for ((prefix, watch), stored) in watches.iter_mut().zip(stored) {
        let mut expected = written.clone();
        expected.retain(|key, _| key.starts_with(prefix.as_bytes()));
        // Resume from two positions, which must both yield every change. `stored` was saved before
        // the splits. The other is taken now from `watch`, which has not been read and so has not
        // noticed the splits.
        for position in [stored.parse::<Position>().unwrap(), Watch::position(watch)] {
            let mut resumed = cache.watch_from(*prefix, &position).wait().unwrap();
            assert_eq!(changes(&mut resumed, 3 * expected.len()), expected, "from {position}");
        }
        assert_eq!(changes(watch, 3 * expected.len()), expected);
    }
}

#[test]
fn a_watch_goes_on_at_a_replica_that_began_with_a_snapshot() {
    let mut cluster = start(1, 1);
    // Split first. The new shard's log begins with a snapshot, so the replica added below must
    // install a snapshot instead of replaying the log from its start.
    succeed(&cluster, "split");
    let (cache, key) = (cluster.client().cache(), name_in(1, 2, "key"));
    let position = Watch::position(&cache.watch("").wait().unwrap());
    let version = cache.put(&key, "value").wait().unwrap();
    add(&mut cluster, &[]);
    succeed(&cluster, "remove-node 1");
    cluster.kill(1).unwrap();
    let mut watch = cluster.client().cache().watch_from("", &position).wait().unwrap();
    assert_eq!(changes(&mut watch, 1), [(key.into_bytes(), vec![version])].into());
}

#[test]
fn a_listing_has_each_key_once_and_its_cursor_misses_none() {
    let cluster = start(1, 2);
    let cache = cluster.client().cache();
    let puts: Vec<_> = (0..KEYS).map(|number| cache.put(format!("key-{number}"), "v")).collect();
    puts.into_iter().for_each(|put| _ = put.wait().unwrap());
    // Before the split, list all of shard 0 and part of shard 1.
    let (mut list, mut before) = (cache.list(), Vec::new());
    while list.cursor().shard == 0 || list.cursor().place == 0 {
        let page = list.page().wait().unwrap();
        before.extend(page.lines.into_iter().map(|entry| entry.key));
        list = page.rest.expect("shard 1 has several pages");
    }
    let cursor = list.cursor();

    succeed(&cluster, "split --shards 8");

    let keys = |list: client::cache::List| {
        let mut keys: Vec<_> =
            list.each().map(|line| line.unwrap().key).chain(before.clone()).collect();
        keys.sort();
        keys
    };
    let mut resumed = keys(cluster.client().cache().list().from(cursor));
    resumed.dedup();
    assert_eq!(resumed.len(), KEYS);
    assert_eq!(keys(list), resumed);
}

#[test]
fn a_backup_starts_over_when_a_shard_splits_before_it_is_read() {
    let cluster = start(1, 2);
    let (file, mut is_split) = (cluster.data_dir().join("during.backup"), false);
    let mut split_once = |progress: client::backup::Progress| {
        if progress.group == 1 && progress.bytes == progress.total && !is_split {
            is_split = succeed(&cluster, "split")["shards"] == 4;
        }
    };
    let taken = client::backup::take(&servers(&cluster), &file, TIMEOUT, &mut split_once).unwrap();
    assert_eq!(taken.head.shards, 4);
    assert_eq!(client::backup::verify(&file).unwrap(), taken);
}

#[test]
fn a_client_that_cannot_follow_is_not_misled_over_a_later_connection() {
    let cluster = start(1, 1);
    let (address, session) = (cluster.addresses()[0], [1; 16]);
    let (mut first, welcome) = Ask::connect(address, 0, session, TIMEOUT).unwrap();
    let open = |ask: &mut Ask| {
        ask.call(SessionOpen::KIND, 0, |out| SessionOpen { session, ttl_ms: 120_000 }.encode(out))
    };
    open(&mut first).unwrap();
    drop(first);

    succeed(&cluster, "split --ignore-old-clients");

    let is_busy = |reply| matches!(reply, Err(AskError::Refused { code: Some(Code::Busy), .. }));
    let alive = |ask: &mut Ask| {
        let reply = ask.call(Heartbeat::KIND, 0, |out| Heartbeat { session }.encode(out)).unwrap();
        Alive::decode(&reply.1).unwrap().shards.len() / 4
    };
    let (mut later, present) = Ask::connect(address, 0, session, TIMEOUT).unwrap();
    let list = |ask: &mut Ask, epoch| {
        let header = Header { epoch, ..Header::new(CacheNamespaces::KIND, 0) };
        ask.send_with(header, |out| CacheNamespaces { reserved: 0 }.encode(out))?;
        ask.receive()
    };
    assert!(is_busy(list(&mut later, welcome.epoch)) && is_busy(open(&mut later)));
    list(&mut later, present.epoch).unwrap();
    assert!((0..20).all(|_| alive(&mut later) == 0));

    later.follow().unwrap();
    wait::until_eq("both halves confirm the session to a follower", || alive(&mut later), 2);
}
