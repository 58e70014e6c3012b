//! Tests the guarantees of the client's locks, and the output of `tercet lock`, on real nodes.

use crate::common::{program, servers, three_nodes};
use client::locks::EndReason;
use client::{Client, Code, Detail, Error, LockGuard, Transaction};
use harness::cluster::{Cluster, ClusterConfig};
use serde_json::Value;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(20);

#[test]
fn locks_semaphores_values_and_sets_of_locks_do_what_their_pages_say() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("locks") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let connect = || Client::connect(servers(&cluster)).expect("the cluster answers");
    let (one, two) = (connect(), connect());
    a_semaphore_lets_in_as_many_as_it_has_permits(&one, &two);
    the_next_holder_reads_what_the_last_one_left(&one, &two);
    a_lock_held_at_least_keeps_others_out_after_its_release(&one, &two);
    all_or_none_of_several_locks_are_acquired(&one, &two);
    any_lock_that_is_free_or_becomes_so_is_acquired(&one, &two);
    ten_thousand_waits_block_no_call_and_leave_the_wait_queue_when_dropped(&one, &two);
    a_holder_learns_the_reason_for_a_forced_release(&one, &two);
    a_restarted_holder_keeps_its_lock_without_a_gap(&one, connect());
    a_lock_is_handed_over_only_if_the_named_successor_waits(&one, &two);
    the_history_shows_a_deadlock_and_the_busiest_lock(&one, &two);
    a_holder_hears_that_somebody_waits_and_that_its_lock_was_taken(&one, &two);
    a_downgrade_that_is_given_up_releases_one_guard_and_not_the_other(&one);
    one.close();
    two.close();
    cluster.stop().expect("the nodes stop");
}

#[test]
fn leases_and_minimum_holds_last_as_long_as_their_pages_say() {
    let config = ClusterConfig { nodes: 1, shards: Some(3), ..three_nodes("holds") };
    let mut cluster = Cluster::start(config).expect("a node starts");
    let connect = || Client::connect(servers(&cluster)).expect("the node answers");
    let (one, two) = (connect(), connect());
    an_abandoned_upgrade_leaves_the_wait_queue_and_releases_the_lock(&one, &two);
    a_lease_that_its_transaction_extends_lasts_for_all_its_guards(&one);
    a_lease_begins_with_its_grant_however_long_that_was_waited_for(&one, &two);
    a_lock_that_is_closed_for_days_is_reopened_by_the_tool(&one, &servers(&cluster));
    a_command_that_never_started_does_not_close_its_lock(&one, &servers(&cluster));
    the_arguments_of_a_command_are_not_published(&servers(&cluster));
    one.close();
    two.close();
    cluster.stop().expect("the nodes stop");
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    result.err().and_then(|error| error.code())
}

fn a_semaphore_lets_in_as_many_as_it_has_permits(one: &Client, two: &Client) {
    let pool = |client: &Client, permits| client.semaphore("pool", permits).try_once();
    let first = pool(one, 2).acquire().wait().expect("there are two");
    let _second = pool(two, 2).acquire().wait().expect("there is another one");
    assert_eq!(code(pool(one, 2).acquire().wait()), Some(Code::LockHeld));
    assert_eq!(code(pool(one, 2).weight(3).acquire().wait()), Some(Code::WeightTooLarge));
    let _third = pool(one, 3).acquire().wait().expect("there is one more from now on");
    first.release().wait().expect("it was held");
    pool(two, 3).acquire().wait().expect("one came back").release().wait().expect("it was held");
}

fn the_next_holder_reads_what_the_last_one_left(one: &Client, two: &Client) {
    let lock = |client: &Client| client.lock("offsets").acquire().wait().expect("it is free");
    assert!(lock(one).value().wait().expect("it is held").is_empty(), "nobody left one");
    lock(one).release_with("page 7").wait().expect("it was held");
    let held = lock(two);
    assert_eq!(held.value().wait().expect("it is held"), "page 7");
    drop(held);
    let shared = one.lock("offsets").shared().acquire().wait().expect("it is free");
    assert_eq!(code(shared.release_with("x").wait()), Some(Code::HeldShared));
    let alone = lock(two);
    assert_eq!(alone.value().wait().expect("it is held"), "page 7", "it was released without");
}

fn a_lock_held_at_least_keeps_others_out_after_its_release(one: &Client, two: &Client) {
    let (least, begun) = (Duration::from_millis(600), Instant::now());
    let job = one.lock("nightly").hold_at_least(least).acquire().wait().expect("it is free");
    job.release().wait().expect("it was held");
    assert_eq!(code(two.lock("nightly").try_once().acquire().wait()), Some(Code::LockHeld));
    let next = two.lock("nightly").wait(LONG).acquire().wait().expect("it opens");
    assert!(begun.elapsed() >= least * 9 / 10, "after {:?}", begun.elapsed());
    next.release().wait().expect("it was held");
}

fn all_or_none_of_several_locks_are_acquired(one: &Client, two: &Client) {
    let set = |client: &Client| ["c", "a", "b"].map(|name| client.lock(name));
    let taken = two.lock("b").acquire().wait().expect("it is free");
    // `two` holds "b", so `acquire_all` normally fails with `LockTimeout`. On a busy host, `SHORT` can elapse before
    // the call reaches "b". The call then tries "b" without waiting, and fails with `LockHeld`.
    let refused = code(one.acquire_all(set(one), SHORT).wait());
    assert!(matches!(refused, Some(Code::LockTimeout | Code::LockHeld)), "{refused:?}");
    // Check that the failed `acquire_all` has released "a", which it acquired before it waited for "b".
    two.lock("a").wait(LONG).acquire().wait().expect("it is free").release().wait().expect("held");
    drop(taken);
    let names =
        |guards: &[LockGuard]| guards.iter().map(|it| it.name().to_vec()).collect::<Vec<_>>();
    let guards = one.acquire_all(set(one), LONG).wait().expect("they are free");
    assert_eq!(names(&guards), [b"c", b"a", b"b"]);
    // A client that requests the same locks in another order waits, and gets them.
    std::thread::scope(|scope| {
        let mut other = set(two);
        other.reverse();
        let waits = scope.spawn(move || two.acquire_all(other, LONG).wait().map(|it| it.len()));
        drop(guards);
        assert_eq!(waits.join().expect("it ends"), Ok(3));
    });
    let twice = one.acquire_all([one.lock("a"), one.lock("a")], SHORT).wait();
    assert!(matches!(twice, Err(Error::Invalid { .. })), "{twice:?}");
}

fn any_lock_that_is_free_or_becomes_so_is_acquired(one: &Client, two: &Client) {
    let set = || ["x", "y"].map(|name| one.lock(name));
    let x = two.lock("x").acquire().wait().expect("it is free");
    let y = one.acquire_any(set(), SHORT).wait().expect("one is free");
    assert_eq!(y.name(), b"y");
    assert_eq!(code(one.acquire_any(set(), SHORT).wait()), Some(Code::LockTimeout));
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| one.acquire_any(set(), LONG).wait());
        drop(x);
        let x = waits.join().expect("it ends").expect("one became free");
        assert_eq!(x.name(), b"x");
    });
}

fn ten_thousand_waits_block_no_call_and_leave_the_wait_queue_when_dropped(
    one: &Client,
    two: &Client,
) {
    let held = two.lock("crowd/{x}").acquire().wait().expect("it is free");
    let wait = || one.lock("crowd/{x}").wait(LONG * 3).acquire();
    let (mut first, others): (Vec<_>, Vec<_>) =
        ((0..100).map(|_| wait()).collect(), (0..9_900).map(|_| wait()).collect());
    for number in 0..1_000_u32 {
        one.cache().put("beside/{x}", number.to_be_bytes()).wait().expect("it passes them");
    }
    drop(others);
    held.release().wait().expect("it was held");
    let mut fence = 0;
    for pending in first.drain(..) {
        let guard = pending.wait().expect("it is next");
        assert!(guard.fence() > fence, "who came first is served first");
        fence = guard.fence();
    }
    // This acquire succeeds only if the 9,900 dropped waits have left the wait queue.
    two.lock("crowd/{x}")
        .wait(LONG)
        .acquire()
        .wait()
        .expect("it is free")
        .release()
        .wait()
        .expect("it was held");
}

fn a_holder_learns_the_reason_for_a_forced_release(one: &Client, two: &Client) {
    let held = one.lock("stuck/{x}").acquire().wait().expect("it is free");
    let next = two.lock("stuck/{x}").wait(LONG).acquire();
    let take = |reason| two.locks().revoke("stuck/{x}", Some(held.fence()), reason).wait();
    assert_eq!(take("one is gone"), Ok(held.fence()));
    assert_eq!(code(take("again")), Some(Code::NotHolder));
    let next = next.wait().expect("it is next");
    let late = one.cache().put("under/{x}", "late").under(&held).wait();
    assert_eq!(code(late), Some(Code::Taken));
    let Err(Error::Refused { code: Code::Taken, detail, .. }) = held.release().wait() else {
        panic!("it was taken away")
    };
    assert_eq!(detail, Some(Detail::Reason(b"one is gone".into())));
    next.release().wait().expect("it was held");
}

fn a_restarted_holder_keeps_its_lock_without_a_gap(one: &Client, dies: Client) {
    let old = dies.lock("migration/{y}").acquire().wait().expect("it is free");
    let (token, fence) = (old.resume_token(), old.fence());
    let next = one.lock("migration/{y}").wait(LONG).acquire();
    let new = one.lock("migration/{y}").resume(&token).wait().expect("its session lives");
    assert!(new.fence() > fence);
    one.cache().put("rows/{y}", "1000").under(&new).wait().expect("it is held");
    assert_eq!(code(old.release().wait()), Some(Code::Taken));
    assert_eq!(code(one.lock("migration/{y}").resume(&token).wait()), Some(Code::Taken));
    assert!(one.lock("migration/{y}").resume("no token").wait().is_err());
    dies.close();
    assert!(new.is_valid());
    new.release().wait().expect("it was held to the end");
    next.wait().expect("it is next").release().wait().expect("it was held");
}

fn a_lock_is_handed_over_only_if_the_named_successor_waits(one: &Client, two: &Client) {
    let until_waiting = |count: u32| {
        let waiting = || one.locks().show("baton").wait().expect("the cluster answers").waiters;
        while waiting() < count {}
    };
    let held = one.lock("baton").acquire().wait().expect("it is free");
    let first = one.lock("baton").wait(LONG).acquire();
    until_waiting(1);
    let named = two.lock("baton").wait(LONG).acquire();
    until_waiting(2);
    let back = held.hand_over(7).wait().expect("nobody has this number");
    let held = back.expect("it is still held");
    let to = client::locks::owner(two.session());
    assert!(held.hand_over(to).wait().expect("it waits").is_none());
    named.wait().expect("it was named").release().wait().expect("it was held");
    first.wait().expect("it is next").release().wait().expect("it was held");
}

fn the_history_shows_a_deadlock_and_the_busiest_lock(one: &Client, two: &Client) {
    let (first, second) = (one.transaction(), two.transaction());
    let acquire = |by: &Transaction, name: &str| by.lock(name).wait(LONG).acquire();
    let a = acquire(&first, "a/{z}").wait().expect("it is free");
    let b = acquire(&second, "b/{z}").wait().expect("it is free");
    let waits = [(a, acquire(&first, "b/{z}")), (b, acquire(&second, "a/{z}"))];
    // The two transactions now wait for each other. Each thread drops `held` when its wait ends, so the transaction
    // that is refused with `Deadlock` frees the lock that the other one waits for.
    let each = waits.map(|(held, wait)| {
        std::thread::spawn(move || {
            let error = wait.wait().err();
            drop(held);
            error
        })
    });
    let refused = each.map(|wait| wait.join().expect("it does not panic"));
    let ([Some(Error::Refused { code: Code::Deadlock, detail, .. }), None]
    | [None, Some(Error::Refused { code: Code::Deadlock, detail, .. })]) = refused
    else {
        panic!("one of them is refused, not {refused:?}")
    };
    let mut broken = Vec::new();
    for shard in one.locks().deadlocks() {
        broken.extend(shard.wait().expect("the cluster answers"));
    }
    assert!(broken.iter().any(|it| Some(&it.circle) == detail.as_ref()), "{broken:?}");
    let nodes: Vec<String> = one.topology().0.into_iter().map(|node| node.address).collect();
    let is_told = |lock| documents(&tercet(&nodes, &["why", lock]))[0]["broken"].is_object();
    assert_eq!(["a/{z}", "b/{z}", "c/{z}"].map(is_told), [true, true, false]);
    for _ in 0..200 {
        one.lock("busy").acquire().wait().expect("it is free").release().wait().expect("held");
    }
    let busiest = one.locks().busiest().into_iter().flat_map(|it| it.wait().expect("it answers"));
    let busiest = busiest.max_by(|a, b| a.rate().total_cmp(&b.rate())).expect("there are some");
    assert_eq!(busiest.name, b"busy");
    let history = one.locks().history("busy").wait().expect("the cluster answers");
    assert!(history.stays.iter().all(|stay| stay.end == EndReason::Released), "{history:?}");
    assert_eq!(history.stays.len(), 32);
}

fn a_holder_hears_that_somebody_waits_and_that_its_lock_was_taken(one: &Client, two: &Client) {
    let held = one.lock("scan/{x}").acquire().wait().expect("it is free");
    let (awaited, lost) = (held.until_contended(), held.until_lost());
    let next = two.lock("scan/{x}").wait(LONG).acquire();
    let others = awaited.wait().expect("somebody waits");
    assert_eq!((others.waiters, others.mode), (1, client::LockMode::Exclusive));
    two.locks().revoke("scan/{x}", None, "one does not yield").wait().expect("it is held");
    let why = lost.wait().expect("it is told");
    assert_eq!(why.detail(), Some(&Detail::Reason(b"one does not yield".into())));
    assert_eq!(held.lost(), Some(why));
    let (next, begun) = (next.wait().expect("it is next"), Instant::now());
    // `until_lost` must also complete when the holder releases the lock itself.
    let over = next.until_lost();
    next.release().wait().expect("it was held");
    assert_eq!(over.wait().map(|why| why.code()), Ok(Some(Code::NotHolder)));
    assert!(begun.elapsed() < LONG);
}

fn a_downgrade_that_is_given_up_releases_one_guard_and_not_the_other(one: &Client) {
    let both = one.transaction();
    let first = both.lock("pages").acquire().wait().expect("it is free");
    let downgrade = first.downgrade();
    let second = both.lock("pages").shared().acquire().wait().expect("it is held by the same");
    drop(downgrade);
    let acquires =
        || one.locks().show("pages").wait().expect("the cluster answers").held[0].acquires;
    while acquires() > 1 {}
    // Dropping `downgrade` must send only one release, or it would also release the hold of `second`. The acquire and
    // release below serve only as round trips: a wrong extra release would reach the server before they finish, and
    // fail the assertion.
    one.lock("pages")
        .shared()
        .acquire()
        .wait()
        .expect("it is shared")
        .release()
        .wait()
        .expect("held");
    assert_eq!(acquires(), 1, "the second guard still holds it");
    second.release().wait().expect("it was held to the end");
}

fn an_abandoned_upgrade_leaves_the_wait_queue_and_releases_the_lock(one: &Client, two: &Client) {
    let theirs = two.lock("draft").shared().acquire().wait().expect("it is free");
    let ours = one.transaction().lock("draft").shared().acquire().wait().expect("it is shared");
    let upgrade = ours.upgrade(LONG * 20);
    let until = |parties| {
        let begun = Instant::now();
        let look = || one.locks().show("draft").wait().map(|it| (it.holders, it.waiters));
        while look() != Ok(parties) {
            assert!(begun.elapsed() < LONG, "{:?}", look());
        }
    };
    until((2, 1));
    drop(upgrade);
    until((1, 0));
    theirs.release().wait().expect("it was held");
}

fn a_lease_that_its_transaction_extends_lasts_for_all_its_guards(one: &Client) {
    let (both, short) = (one.transaction(), Duration::from_secs(2));
    let acquire = |lease| both.lock("extended").lease(lease).acquire().wait().expect("it is ours");
    let first = acquire(short);
    acquire(LONG * 20).release().wait().expect("it is held");
    let third = acquire(SHORT);
    std::thread::sleep(short);
    assert_eq!((first.lost(), third.lost()), (None, None));
    first.release().wait().expect("it was held to the end");
}

fn a_lease_begins_with_its_grant_however_long_that_was_waited_for(one: &Client, two: &Client) {
    let lease = Duration::from_secs(3);
    let held = two.lock("late").acquire().wait().expect("it is free");
    // Queue more waiters than an inspection of the lock can list.
    let waits = (0..70).map(|_| one.lock("late").shared().lease(lease).wait(LONG).acquire());
    let waits: Vec<_> = waits.collect();
    std::thread::sleep(lease);
    drop(held);
    let guards: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = waits.into_iter().map(|it| scope.spawn(|| it.wait())).collect();
        threads.into_iter().map(|it| it.join().expect("it ends").expect("it is next")).collect()
    });
    assert!(guards.iter().all(|guard| guard.is_valid() && guard.remaining() < lease));
    let seen = one.locks().show("late").wait().expect("the cluster answers");
    assert_eq!(seen.holders, 70);
    drop(guards);
}

fn a_lock_that_is_closed_for_days_is_reopened_by_the_tool(one: &Client, nodes: &[String]) {
    let run = || tercet(nodes, &["run", "weekly", "--min-hold", "6d", "--wait", "0", "--", "true"]);
    assert_eq!([run(), run()].map(|it| it.status.code()), [Some(0), Some(3)]);
    let closed = one.locks().show("weekly").wait().expect("the cluster answers").closed;
    assert!(closed > Duration::from_secs(5 * 86_400), "{closed:?}");
    let mut acquire = Command::new(program("tercet"));
    acquire.args(["--servers", &nodes.join(","), "lock", "acquire", "weekly"]);
    let refused = acquire.output().expect("the tool starts");
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(3) && printed.contains("minimum hold"), "{refused:?}");
    let wrong = tercet(nodes, &["revoke", "weekly", "--reason", "rerun", "--fence", "1"]);
    assert_eq!(wrong.status.code(), Some(3), "{wrong:?}");
    let broken = tercet(nodes, &["revoke", "weekly", "--reason", "rerun"]);
    assert!(broken.status.success() && documents(&broken)[0]["reopened"] == true, "{broken:?}");
    assert_eq!(run().status.code(), Some(0));
}

fn a_command_that_never_started_does_not_close_its_lock(one: &Client, nodes: &[String]) {
    let ran = tercet(nodes, &["run", "typo", "--min-hold", "1h", "--", "/dev/null"]);
    assert_eq!(ran.status.code(), Some(126), "{ran:?}");
    drop(one.lock("typo").wait(LONG).acquire().wait().expect("it is free"));
}

fn the_arguments_of_a_command_are_not_published(nodes: &[String]) {
    let (tool, servers) = (program("tercet").display().to_string(), nodes.join(","));
    let note = |options: &[&str]| {
        let show = ["--", &tool, "--servers", &servers, "--json", "lock", "show", "noted"];
        let shown = documents(&tercet(nodes, &[&["run", "noted"], options, &show].concat()));
        let note = shown[0]["held"][0]["note"].as_str().expect("it is held");
        // Strip the host name and the process id, with which every note begins.
        note.splitn(3, ' ').last().map(String::from)
    };
    assert_eq!(note(&[]).as_deref(), Some("tercet"));
    assert_eq!(note(&["--note", "a report"]).as_deref(), Some("a report"));
}

/// Returns two lock names that are in different shards.
fn names_in_two_shards(shards: u32) -> (String, String) {
    let shard = |name: &String| wire::name::shard(name.as_bytes(), shards);
    let (first, mut names) = (String::from("money/0"), (1..).map(|n| format!("money/{n}")));
    let second = names.find(|name| shard(name) != shard(&first)).expect("shards differ");
    (first, second)
}

fn tercet(servers: &[String], arguments: &[&str]) -> Output {
    let mut command = Command::new(program("tercet"));
    command.args(["--servers", &servers.join(","), "--json", "lock"]).args(arguments);
    command.output().expect("the tool starts")
}

fn documents(output: &Output) -> Vec<Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    let parsed = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>();
    parsed.unwrap_or_else(|why| panic!("{why}: {output:?}"))
}

#[test]
fn a_cross_shard_deadlock_is_reported_even_after_a_leader_died() {
    let shards = 4;
    let config = ClusterConfig { shards: Some(shards), ..three_nodes("looks") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let (a, b) = names_in_two_shards(shards);
    let [one, other] = [(); 2].map(|()| Client::connect(servers(&cluster)).expect("it answers"));
    let first = one.lock(&a).note("first").acquire().wait().expect("it is free");
    let second = other.lock(&b).acquire().wait().expect("it is free");
    let permits = one.semaphore("pool", 5).weight(2).acquire().wait().expect("there are five");
    let wait = Duration::from_secs(120);
    let waits = (one.lock(&b).wait(wait).acquire(), other.lock(&a).wait(wait).acquire());
    for dead in [None, Some(1)] {
        if let Some(node) = dead {
            cluster.kill(node).expect("a node dies");
            cluster.wait_leaders().expect("the others go on");
        }
        let living: Vec<String> = servers(&cluster).split_off(usize::from(dead.is_some()));
        let begun = Instant::now();
        let why = loop {
            let why = documents(&tercet(&living, &["why", &a])).remove(0);
            if why["circles"].as_array().is_some_and(|cycles| !cycles.is_empty()) {
                break why;
            }
            assert!(begun.elapsed() < LONG, "no cycle is found: {why}");
        };
        assert_eq!(why["circles"][0].as_array().map(Vec::len), Some(2), "{why}");
        let held = &why["locks"][0]["held"][0];
        assert_eq!(held["fence"], first.fence());
        assert!(held["note"].as_str().is_some_and(|note| note.ends_with(" first")), "{held}");
        assert!(held["since_ms"].as_u64() > Some(0), "{held}");
        let graph = documents(&tercet(&living, &["graph"])).remove(0);
        assert_eq!(graph["waits"].as_array().map(Vec::len), Some(2), "{graph}");
        let listed = documents(&tercet(&living, &["ls", "--namespace", "money", "--waiters"]));
        assert_eq!(listed.len(), 2, "{listed:?}");
        let pool = documents(&tercet(&living, &["show", "pool"])).remove(0);
        assert_eq!((&pool["taken"], &pool["permits"]), (&2.into(), &5.into()), "{pool}");
    }
    let broken = tercet(&servers(&cluster)[1..], &["revoke", "pool", "--reason", "a test"]);
    assert_eq!(documents(&broken)[0]["taken"][0]["fence"], permits.fence(), "{broken:?}");
    assert_eq!(code(permits.release().wait()), Some(Code::Taken));
    let taken = documents(&tercet(&servers(&cluster)[1..], &["history", "--revoked"])).remove(0);
    assert_eq!((&taken["lock"], &taken["reason"]), (&"pool".into(), &"a test".into()), "{taken}");
    let history = documents(&tercet(&servers(&cluster)[1..], &["history", "pool"])).remove(0);
    assert_eq!(history["past"][0]["end"], "taken", "{history}");
    drop(second);
    let held = waits.0.wait().expect("the other one gave it back");
    drop((first, held));
    assert!(waits.1.wait().is_ok());
    let free = tercet(&servers(&cluster)[1..], &["show", "money/none"]);
    assert_eq!(free.status.code(), Some(3), "{free:?}");
    cluster.stop().expect("the nodes stop");
}
