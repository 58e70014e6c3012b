//! Tests of cache coherence, on real nodes with one shard. They cover keys that a near cache owns
//! and writes back, reads from followers, and how long a new leader delays writes while near caches
//! may still hold copies.

use crate::near::{await_cached, connect_near_cache};
use client::cache::ChangeKind;
use client::namespaces::{NearCacheMode, Policy};
use client::{Cache, Code, Freshness, MesiState, NearCache};
use fixture::{Nodes, Setup, servers};
use rustix::process::Signal;
use serde_json::Value;
use std::time::{Duration, Instant};
use wait::TIMEOUT;
use wire::limits::WINDOW_WAITS_MAX;

/// Starts nodes with the write-back namespace `back`, and the namespace `plain`, whose keys are
/// never cached.
fn start(setup: Setup) -> Nodes {
    let cluster = setup.start();
    let namespaces = cluster.client().cache().namespaces();
    for (name, sharing) in [("back", NearCacheMode::WriteBack), ("plain", NearCacheMode::Uncopied)]
    {
        namespaces.set(name, Policy { sharing, ..Policy::DEFAULT }).wait().expect("it is set");
    }
    cluster
}

#[test]
fn a_key_is_seen_in_all_four_states_and_asking_does_not_recall_it() {
    const KEY: &str = "back/seen";
    let cluster = &start(Setup::one_node());
    let cache = cluster.client().cache();
    let (_client, near) = connect_near_cache(cluster);
    let states = || (near.state(KEY), cache.show_state(KEY).wait().expect("it answers").1);
    // An owner releases an idle key after 0.4 s, so a slow host may need several attempts.
    let assert_reaches = |state: MesiState, step: &dyn Fn()| {
        let attempt = || {
            step();
            states()
        };
        wait::until_eq(
            "the near cache and the cluster name the state",
            attempt,
            (state, Some(state)),
        );
    };
    let write = || near.put(KEY, "x").expect("it is written");

    cache.put(KEY, "x").wait().expect("it is written");
    assert_eq!(states(), (MesiState::Invalid, Some(MesiState::Invalid)));
    assert_reaches(MesiState::Shared, &|| drop(near.get(KEY)));
    assert_reaches(MesiState::Exclusive, &|| {
        near.flush().expect("nothing is lost");
        write();
    });
    assert_reaches(MesiState::Modified, &write);

    let why = || {
        write();
        write();
        let output =
            cluster.tool().args(["--json", "cache", "why", KEY]).output().expect("it runs");
        let why: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
        format!("{} {}", why["state"], why["mesi"])
    };
    wait::until_eq("the tool names the state", why, String::from(r#""owned" "modified""#));
    assert_eq!(near.stats().writes_through, 0, "a recalled key would be written through");
}

#[test]
fn few_writes_of_an_owner_reach_the_cluster() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let ((_client, near), begun) = (connect_near_cache(cluster), Instant::now());
    let first = cache.put("back/alone", "0").wait().expect("it is written");
    count(&[&near; 4], "back/alone", 10_000);
    println!("{:.0} owned writes a second", 40_000.0 / begun.elapsed().as_secs_f64());
    near.flush().expect("nothing is lost");
    let shown = cache.show("back/alone").wait().expect("it answers");
    assert_eq!((shown.owned_ms, value(cache, "back/alone").as_str()), (0, "40000"));
    // `near` owns the key, so it applies the 40,000 writes in memory, and only its write-backs
    // create versions in the cluster. It writes back every 0.4 s, so `versions_max` grows with the
    // elapsed time.
    let versions_max = 100 + 5 * begun.elapsed().as_secs();
    assert!(shown.version - first < versions_max, "from version {first} to {shown:?}");
    let it = near.stats();
    assert_eq!(
        it.writes_in_memory + it.claims + it.writes_through,
        it.hits_exclusive + it.hits_modified + it.misses
    );
    assert!(it.writes_in_memory.min(it.hits_modified) > 39_900, "{it:?}");
    assert!(it.claims.min(it.write_backs).min(it.hits_exclusive) > 0, "{it:?}");
    count(&[&near], "back/alone", 5);
    drop(near);
    assert_eq!(value(cache, "back/alone"), "40005");
    let (client, near) = connect_near_cache(cluster);
    count(&[&near], "back/alone", 5);
    client.close();
    assert_eq!((near.flush(), value(cache, "back/alone").as_str()), (Ok(()), "40010"));
}

#[test]
fn threads_of_two_near_caches_count_exactly() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let ((_first, one), (_second, two)) =
        (connect_near_cache(cluster), connect_near_cache(cluster));
    for _ in 0..5 {
        count(&[&one, &two, &one, &two, &one, &two], "back/both", 10);
    }
    assert_eq!(value(cache, "back/both"), "300");
    assert_eq!((one.flush(), two.flush()), (Ok(()), Ok(())));
}

#[test]
fn an_owner_gives_up_what_another_one_wants() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let (_client, near) = connect_near_cache(cluster);
    let recalls = || counted(cluster, 1, "/copies/recalls");
    count(&[&near], "back/read", 2);
    assert_eq!(value(cache, "back/read"), "2");
    let after_read = wait::until_seen("the read has recalled its key", recalls, |&it| it > 0);

    count(&[&near], "back/written", 2);
    cache.put("back/written", "7").wait().expect("it is written");
    assert_eq!(near.get("back/written").expect("it answers").expect("it is there").value, "7");
    wait::until_seen("the write has recalled its key", recalls, |&it| it > after_read);
}

#[test]
fn a_write_back_passes_the_calls_that_wait_for_it() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let (client, near) = connect_near_cache(cluster);
    // Use up the session's wait window, which is its range of sequence numbers for calls that may
    // wait. The window cannot advance while `_waits` is unanswered, so `WINDOW_WAITS_MAX` further
    // acquires fill it.
    let _held = client.lock("long").acquire().wait().expect("it is free");
    let _waits = client.lock("long").wait(2 * TIMEOUT).acquire();
    for _ in 0..WINDOW_WAITS_MAX / 128 {
        let tries: Vec<_> = (0..128).map(|_| client.lock("long").try_once().acquire()).collect();
        tries.into_iter().for_each(|tried| _ = tried.wait().expect_err("it is held"));
    }
    count(&[&near], "back/window", 2);
    // Fill the session's second window too, which admits 256 unanswered ordinary calls. These
    // increments are not answered until `near` writes the key back. The write-back uses the same
    // session, so it would deadlock if it needed room in either window.
    let more: Vec<_> = (0..300).map(|_| client.cache().increment("back/window", 1, None)).collect();
    more.into_iter().for_each(|sum| assert!(sum.wait().expect("it is counted") > 2));
    assert_eq!((near.flush(), value(cache, "back/window").as_str()), (Ok(()), "302"));
}

#[test]
fn a_write_hot_key_is_not_cached_until_it_is_read_often() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let (_client, near) = connect_near_cache(cluster);
    let write = || _ = cache.put("busy", "x").wait().expect("it is written");
    let write_hot = || cache.show("busy").wait().expect("it answers").restless;
    write();
    await_cached(&near, "busy");
    (0..10).for_each(|_| write());
    near.get("busy").expect("it answers").expect("it is there");
    assert_eq!((near.get_cached("busy"), write_hot()), (None, 1));
    await_cached(&near, "busy");
    assert_eq!(write_hot(), 0);
    assert!(near.stats().hits_shared >= 2, "it had a copy twice");
}

#[test]
fn the_key_of_a_dead_owner_is_lost_and_watchers_are_notified() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let (dead, near) = connect_near_cache(cluster);
    let changes = cache.watch("back/dead").wait().expect("it answers");
    count(&[&near], "back/dead", 2);
    dead.detach();
    assert_eq!(near.flush().expect_err("its client is gone").keys, [b"back/dead"[..].into()]);
    assert_eq!(cache.get("back/dead").wait().expect("it answers after the lease"), None);
    let mut told = changes.map(|change| change.expect("nothing is forgotten").became);
    assert_eq!(told.find(|became| !became.exists()), Some(ChangeKind::Lost));
    wait::until_eq("the loss is counted", || counted(cluster, 1, "/machine/lines_lost"), 1);
}

#[test]
fn an_update_keeps_the_ttl_and_a_put_replaces_it() {
    let cluster = &start(Setup::one_node());
    let cache = &cluster.client().cache();
    let (_client, near) = connect_near_cache(cluster);
    let left_ms = |key| {
        near.flush().expect("nothing is lost");
        cache.show(key).wait().expect("it answers").left_ms
    };
    for key in ["plain/timed", "back/timed"] {
        cache.put(key, "0").ttl(Duration::from_secs(600)).wait().expect("it is written");
        count(&[&near], key, 5);
        assert!((1..=600_000).contains(&left_ms(key)) && value(cache, key) == "5");
        count(&[&near], key, 2);
        near.put(key, "0").expect("it is written");
        assert_eq!(left_ms(key), 0);
    }
}

#[test]
fn an_owner_whose_counter_was_lost_gets_an_error_before_it_counts_on() {
    let cluster = start(Setup::one_node());
    let (client, near) = connect_near_cache(&cluster);
    let update = || near.update("back/n", |before| [before.unwrap_or_default(), b"x"].concat());
    wait::until("the key is lost while its node stands still", || {
        update().expect("it counts");
        cluster.signal(1, Signal::STOP).expect("it stands still");
        std::thread::sleep(Duration::from_millis(2_500));
        cluster.signal(1, Signal::CONT).expect("it goes on");
        // The near cache's ownership of the key expired during the pause, so its unflushed value is
        // lost and the update should fail with `NotOwner`. On a slow host, the near cache may have
        // written the key back before the pause. In that case the update succeeds, and `until`
        // tries again.
        match update() {
            Ok(value) => assert!(value.len() > 1, "it began again without an error"),
            Err(error) => return error.code() == Some(Code::NotOwner),
        }
        false
    });
    update().expect("the loss is reported once");
    client.close();
}

#[test]
fn followers_show_several_keys_as_of_one_moment() {
    let cluster = &start(Setup::replicated(3));
    let client = cluster.client();
    let (cache, keys) = (client.cache(), ["left/{1}", "right/{1}"]);
    let hits = || [1, 2, 3].map(|node| counted(cluster, node, "/machine/line_hits"));
    let write = |number: u32| {
        let put = |key| cache.put(key, number.to_string());
        client.batch().put(put(keys[0])).put(put(keys[1])).send()
    };
    let read = |freshness| {
        let entries = cache.read(keys, freshness).wait().expect("it answers");
        let [Some(left), Some(right)] = &entries[..] else { panic!("{entries:?}") };
        assert_eq!(left.value, right.value);
        right.version
    };
    write(0).wait().expect("both are written");
    let before = hits();
    wait::until("each node has answered", || {
        for number in 1..=20 {
            let (beside, version) = (write(number), read(Freshness::Linearizable));
            assert!((0..5).all(|_| read(Freshness::AtLeast(version)) >= version));
            assert!(read(Freshness::AtMost(TIMEOUT)) >= version);
            beside.wait().expect("both are written");
        }
        // A follower that is short of CPU time catches up only once the writes pause.
        let version = read(Freshness::Linearizable);
        let applied = || [1, 2, 3].map(|node| counted(cluster, node, "/applied"));
        wait::until_seen("the followers catch up", applied, |all| {
            all.iter().all(|it| *it == all[0])
        });
        assert!((0..20).all(|_| read(Freshness::AtLeast(version)) >= version));
        hits().iter().zip(before).all(|(now, before)| *now > before)
    });
}

/// A stall can delay the near caches' answers until their leases, of 550 ms, have expired. So
/// leadership moves until the leader's own counter shows a shorter delay.
#[test]
fn a_new_leader_invalidates_old_copies_without_waiting_for_the_leases_of_living_near_caches() {
    let cluster = &start(Setup::replicated(3));
    let cache = cluster.client().cache();
    let near_caches = [connect_near_cache(cluster), connect_near_cache(cluster)];
    cache.put("copied", "old").wait().expect("it is written");

    let delay_of_a_transfer = || {
        near_caches.iter().for_each(|(_, near)| await_cached(near, "copied"));
        let before = closed_ms(cluster);
        move_leader(cluster);
        cache.put("copied", "new").wait().expect("it is written");
        assert!(near_caches.iter().all(|(_, near)| near.get_cached("copied").is_none()));
        closed_ms(cluster) - before
    };
    wait::until_seen("writes resume within half a lease", delay_of_a_transfer, |&ms| ms < 250);
}

/// A new leader delays the writes of cacheable keys for a near cache's lease, 550 ms, if one has
/// died. A busy host can hide that delay, so leadership moves until it is seen.
#[test]
fn a_new_leader_writes_uncopied_keys_while_it_waits_for_a_dead_near_cache() {
    let cluster = &start(Setup::replicated(3));
    let cache = cluster.client().cache();
    let write = |key| _ = cache.put(key, "x").wait().expect("it is written");
    let dies = || {
        let (client, near) = connect_near_cache(cluster);
        await_cached(&near, "copied");
        client.detach();
    };
    write("copied");

    wait::until("an uncopied key is written while others wait", || {
        dies();
        std::thread::scope(|scope| {
            let moves = scope.spawn(|| {
                move_leader(cluster);
                write("plain/a");
                cache.show("copied").wait().expect("it answers").closed_ms > 0
            });
            // The shard must still remember a dead near cache when leadership moves, so keep
            // creating them. One is not enough: a recently elected leader waits a second before it
            // transfers leadership, and forgets a dead near cache within that time.
            while !moves.is_finished() {
                dies();
            }
            moves.join().expect("it does not panic")
        })
    });
    write("copied");
    wait::until_seen("the delay is counted", || closed_ms(cluster), |&it| it >= 500);
}

/// Increments a key `times` times through each near cache, with one thread each.
fn count(nears: &[&NearCache], key: &str, times: u32) {
    let next = |before: Option<&[u8]>| {
        let before = String::from_utf8_lossy(before.unwrap_or(b"0")).parse::<u64>();
        (before.expect("it is a number") + 1).to_string().into_bytes()
    };
    std::thread::scope(|scope| {
        for near in nears {
            scope.spawn(|| (0..times).for_each(|_| _ = near.update(key, next).expect("it counts")));
        }
    });
}

fn value(cache: &Cache, key: &str) -> String {
    let entry = cache.get(key).wait().expect("it answers").expect("it is there");
    String::from_utf8_lossy(&entry.value).into_owned()
}

/// Reads shard 0's counter at the JSON pointer `path` from a node's status. The value may be a few
/// milliseconds old.
fn counted(cluster: &Nodes, node: u32, path: &str) -> u64 {
    let status = cluster.status_of(node);
    let shard = status["groups"].as_array().into_iter().flatten().find(|it| it["shard"] == 0);
    shard.and_then(|shard| shard.pointer(path)?.as_u64()).expect("the status has it")
}

/// Returns the total time for which new leaders have delayed writes, up to this call.
fn closed_ms(cluster: &Nodes) -> u64 {
    let of_node = |node| {
        // A node reuses its gathered counters for some milliseconds, so wait until it must have
        // newer ones.
        let uptime_ms = |status: &Value| status["uptime_ms"].as_u64().expect("it is a number");
        let asked_at = uptime_ms(&cluster.status_of(node));
        cluster.await_status(node, "the counters are new", |it| uptime_ms(it) > asked_at + 100);
        counted(cluster, node, "/copies/closed_ms")
    };
    (1..=3).map(of_node).sum()
}

/// Transfers the leadership of shard 0, and waits until every node is in a new term. A leader
/// abandons a transfer whose target stalls for an election timeout, as it may on a busy host, so
/// the request is repeated every second.
fn move_leader(cluster: &Nodes) {
    let terms = || [1, 2, 3].map(|node| counted(cluster, node, "/term"));
    let before = terms().into_iter().max().expect("there are nodes");
    let mut due = Instant::now();
    wait::until("an election begins", || {
        let has_begun = terms().iter().any(|term| *term > before);
        if !has_begun
            && Instant::now() >= due
            && let Some(leader) = cluster.leader_of(0)
        {
            client::admin::leader_move(&servers(cluster), 1, leader % 3 + 1).expect("it starts");
            due = Instant::now() + Duration::from_secs(1);
        }
        has_begun
    });
    wait::until("every node is in the new term", || terms().iter().all(|term| *term > before));
}
