//! Tests the guarantees of the client's locks, and the output of `tercet lock`, on real nodes.

use crate::workers::runs;
use client::locks::EndReason;
use client::{Client, Code, Detail, Error, LockGuard, Transaction};
use fixture::{Nodes, Setup, program, servers};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};
use wait::{STALL_MAX, TIMEOUT};

const SHORT: Duration = Duration::from_millis(50);

fn start() -> Nodes {
    Setup::one_node().shards(3).start()
}

/// Waits until a lock has these numbers of holders and waiters.
#[track_caller]
fn await_parties(client: &Client, lock: &str, expected: (u32, u32)) {
    let parties = || client.locks().show(lock).wait().map(|it| (it.holders, it.waiters));
    wait::until_eq("the lock has its holders and waiters", parties, Ok(expected));
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    result.err().and_then(|error| error.code())
}

#[test]
fn a_semaphore_lets_in_as_many_as_it_has_permits() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let pool = |client: &Client, permits| client.semaphore("pool", permits).try_once();
    let first = pool(one, 2).acquire().wait().expect("there are two");
    let _second = pool(two, 2).acquire().wait().expect("there is another one");
    assert_eq!(code(pool(one, 2).acquire().wait()), Some(Code::LockHeld));
    assert_eq!(code(pool(one, 2).weight(3).acquire().wait()), Some(Code::WeightTooLarge));
    let _third = pool(one, 3).acquire().wait().expect("there is one more from now on");
    first.release().wait().expect("it was held");
    pool(two, 3).acquire().wait().expect("one came back").release().wait().expect("it was held");
}

#[test]
fn a_lock_held_at_least_keeps_others_out_after_its_release() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let run = |name, least| {
        let job = one.lock(name).hold_at_least(least).acquire().wait().expect("it is free");
        job.release().wait().expect("it was held");
    };
    run("nightly", 10 * TIMEOUT);
    assert_eq!(code(two.lock("nightly").try_once().acquire().wait()), Some(Code::LockHeld));

    let least = Duration::from_millis(600);
    let begun = Instant::now();
    run("brief", least);
    let next = two.lock("brief").wait(TIMEOUT).acquire().wait().expect("it opens");
    assert!(begun.elapsed() >= least * 9 / 10, "after {:?}", begun.elapsed());
    next.release().wait().expect("it was held");
}

#[test]
fn all_or_none_of_several_locks_are_acquired() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let set = |client: &Client| ["c", "a", "b"].map(|name| client.lock(name));
    let taken = two.lock("b").acquire().wait().expect("it is free");
    // `two` holds "b", so `acquire_all` normally fails with `LockTimeout`. On a busy host, `SHORT`
    // can elapse before the call reaches "b". The call then tries "b" without waiting, and fails
    // with `LockHeld`.
    let refused = code(one.acquire_all(set(one), SHORT).wait());
    assert!(matches!(refused, Some(Code::LockTimeout | Code::LockHeld)), "{refused:?}");
    // Check that the failed `acquire_all` has released "a", which it acquired before it waited for
    // "b".
    two.lock("a")
        .wait(TIMEOUT)
        .acquire()
        .wait()
        .expect("it is free")
        .release()
        .wait()
        .expect("held");
    drop(taken);
    let names =
        |guards: &[LockGuard]| guards.iter().map(|it| it.name().to_vec()).collect::<Vec<_>>();
    let guards = one.acquire_all(set(one), TIMEOUT).wait().expect("they are free");
    assert_eq!(names(&guards), [b"c", b"a", b"b"]);
    // A client that requests the same locks in another order waits, and gets them.
    std::thread::scope(|scope| {
        let mut other = set(two);
        other.reverse();
        let waits = scope.spawn(move || two.acquire_all(other, TIMEOUT).wait().map(|it| it.len()));
        drop(guards);
        assert_eq!(waits.join().expect("it ends"), Ok(3));
    });
    let twice = one.acquire_all([one.lock("a"), one.lock("a")], SHORT).wait();
    assert!(matches!(twice, Err(Error::Invalid { .. })), "{twice:?}");
}

#[test]
fn any_lock_that_is_free_or_becomes_so_is_acquired() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let set = || ["x", "y"].map(|name| one.lock(name));
    let x = two.lock("x").acquire().wait().expect("it is free");
    let y = one.acquire_any(set(), TIMEOUT).wait().expect("one is free");
    assert_eq!(y.name(), b"y");
    assert_eq!(code(one.acquire_any(set(), SHORT).wait()), Some(Code::LockTimeout));
    std::thread::scope(|scope| {
        let waits = scope.spawn(|| one.acquire_any(set(), TIMEOUT).wait());
        drop(x);
        let x = waits.join().expect("it ends").expect("one became free");
        assert_eq!(x.name(), b"x");
    });
}

#[test]
fn ten_thousand_waits_block_no_call_and_leave_the_wait_queue_when_dropped() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let held = two.lock("crowd/{x}").acquire().wait().expect("it is free");
    let wait = || one.lock("crowd/{x}").wait(TIMEOUT * 3).acquire();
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
        .wait(TIMEOUT)
        .acquire()
        .wait()
        .expect("it is free")
        .release()
        .wait()
        .expect("it was held");
}

#[test]
fn a_holder_learns_the_reason_for_a_forced_release() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let held = one.lock("stuck/{x}").acquire().wait().expect("it is free");
    let next = two.lock("stuck/{x}").wait(TIMEOUT).acquire();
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

#[test]
fn a_restarted_holder_keeps_its_lock_without_a_gap() {
    let cluster = start();
    let one = &cluster.client();
    let dies = cluster.client();

    let old = dies.lock("migration/{y}").acquire().wait().expect("it is free");
    let (token, fence) = (old.resume_token(), old.fence());
    let next = one.lock("migration/{y}").wait(TIMEOUT).acquire();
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

#[test]
fn a_lock_is_handed_over_only_if_the_named_successor_waits() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let held = one.lock("baton").acquire().wait().expect("it is free");
    let first = one.lock("baton").wait(TIMEOUT).acquire();
    await_parties(one, "baton", (1, 1));
    let named = two.lock("baton").wait(TIMEOUT).acquire();
    await_parties(one, "baton", (1, 2));
    let back = held.hand_over(7).wait().expect("nobody has this number");
    let held = back.expect("it is still held");
    let to = client::locks::owner(two.session());
    assert!(held.hand_over(to).wait().expect("it waits").is_none());
    named.wait().expect("it was named").release().wait().expect("it was held");
    first.wait().expect("it is next").release().wait().expect("it was held");
}

#[test]
fn the_history_shows_a_deadlock_and_the_busiest_lock() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let (first, second) = (one.transaction(), two.transaction());
    let acquire = |by: &Transaction, name: &str| by.lock(name).wait(TIMEOUT).acquire();
    let a = acquire(&first, "a/{z}").wait().expect("it is free");
    let b = acquire(&second, "b/{z}").wait().expect("it is free");
    let waits = [(a, acquire(&first, "b/{z}")), (b, acquire(&second, "a/{z}"))];
    // The two transactions now wait for each other. Each thread drops `held` when its wait ends, so
    // the transaction that is refused with `Deadlock` frees the lock that the other one waits for.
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
    let is_logged = |node: u32| cluster.log(node).contains("broke a deadlock");
    wait::until("the leader logs it", || (1..).take(cluster.nodes().len()).any(is_logged));

    let is_told = |lock| documents(&tercet(&cluster, &["why", lock]))[0]["broken"].is_object();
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

#[test]
fn a_holder_hears_that_somebody_waits_and_that_its_lock_was_taken() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let held = one.lock("scan/{x}").acquire().wait().expect("it is free");
    let (awaited, lost) = (held.until_contended(), held.until_lost());
    let next = two.lock("scan/{x}").wait(TIMEOUT).acquire();
    let others = awaited.wait().expect("somebody waits");
    assert_eq!((others.waiters, others.mode), (1, client::LockMode::Exclusive));
    two.locks().revoke("scan/{x}", None, "one does not yield").wait().expect("it is held");
    let why = lost.wait().expect("it is told");
    assert_eq!(why.detail(), Some(&Detail::Reason(b"one does not yield".into())));
    assert_eq!(held.lost(), Some(why));
    let next = next.wait().expect("it is next");
    // `until_lost` must also complete when the holder releases the lock itself.
    let over = next.until_lost();
    next.release().wait().expect("it was held");
    assert_eq!(over.wait().map(|why| why.code()), Ok(Some(Code::NotHolder)));
}

#[test]
fn a_downgrade_that_is_given_up_releases_one_guard_and_not_the_other() {
    let cluster = start();
    let one = &cluster.client();

    let both = one.transaction();
    let first = both.lock("pages").acquire().wait().expect("it is free");
    let downgrade = first.downgrade();
    let second = both.lock("pages").shared().acquire().wait().expect("it is held by the same");
    drop(downgrade);
    let acquires =
        || one.locks().show("pages").wait().expect("the cluster answers").held[0].acquires;
    wait::until_eq("the downgrade is released", acquires, 1);
    // Dropping `downgrade` must send only one release, or it would also release the hold of
    // `second`. The acquire and release below serve only as round trips: a wrong extra release
    // would reach the server before they finish, and fail the assertion.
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

#[test]
fn an_abandoned_upgrade_leaves_the_wait_queue_and_releases_the_lock() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let theirs = two.lock("draft").shared().acquire().wait().expect("it is free");
    let ours = one.transaction().lock("draft").shared().acquire().wait().expect("it is shared");
    let upgrade = ours.upgrade(2 * TIMEOUT);
    await_parties(one, "draft", (2, 1));
    drop(upgrade);
    await_parties(one, "draft", (1, 0));
    theirs.release().wait().expect("it was held");
}

#[test]
fn a_lease_that_its_transaction_extends_lasts_for_all_its_guards() {
    let cluster = start();
    let one = &cluster.client();

    let both = one.transaction();
    let acquire = |lease| both.lock("extended").lease(lease).acquire().wait().expect("it is ours");
    let first = acquire(STALL_MAX);
    acquire(TIMEOUT * 20).release().wait().expect("it is held");
    let third = acquire(SHORT);
    std::thread::sleep(STALL_MAX);
    assert_eq!((first.lost(), third.lost()), (None, None));
    first.release().wait().expect("it was held to the end");
}

#[test]
fn a_lease_begins_with_its_grant_however_long_that_was_waited_for() {
    let cluster = start();
    let [one, two] = &[cluster.client(), cluster.client()];

    let lease = STALL_MAX;
    let held = two.lock("late").acquire().wait().expect("it is free");
    // Queue more waiters than an inspection of the lock can list.
    let waits = (0..70).map(|_| one.lock("late").shared().lease(lease).wait(TIMEOUT).acquire());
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

#[test]
fn a_lock_that_is_closed_for_days_is_reopened_by_the_tool() {
    let cluster = start();
    let one = &cluster.client();

    let run =
        || tercet(&cluster, &["run", "weekly", "--min-hold", "6d", "--wait", "0", "--", "true"]);
    assert_eq!([run(), run()].map(|it| it.status.code()), [Some(0), Some(3)]);
    let closed = one.locks().show("weekly").wait().expect("the cluster answers").closed;
    assert!(closed > Duration::from_secs(5 * 86_400), "{closed:?}");
    let refused =
        cluster.tool().args(["lock", "acquire", "weekly"]).output().expect("the tool starts");
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(3) && printed.contains("minimum hold"), "{refused:?}");
    let wrong = tercet(&cluster, &["revoke", "weekly", "--reason", "rerun", "--fence", "1"]);
    assert_eq!(wrong.status.code(), Some(3), "{wrong:?}");
    let broken = tercet(&cluster, &["revoke", "weekly", "--reason", "rerun"]);
    assert!(broken.status.success() && documents(&broken)[0]["reopened"] == true, "{broken:?}");
    assert_eq!(run().status.code(), Some(0));
}

#[test]
fn a_command_that_never_started_does_not_close_its_lock() {
    let cluster = start();
    let one = &cluster.client();

    let ran = tercet(&cluster, &["run", "typo", "--min-hold", "1h", "--", "/dev/null"]);
    assert_eq!(ran.status.code(), Some(126), "{ran:?}");
    drop(one.lock("typo").wait(TIMEOUT).acquire().wait().expect("it is free"));
}

#[test]
fn the_command_of_a_stopped_tool_has_ended_when_its_lock_is_granted_again() {
    let cluster = start();
    let script = "trap '' TERM; echo $$; exec sleep 600";
    let mut tool = cluster.tool();
    tool.args(["lock", "run", "job", "--ttl", "15s", "--", "sh", "-c", script]);
    let mut tool = tool.stdout(Stdio::piped()).spawn().expect("the tool starts");
    let mut lines = BufReader::new(tool.stdout.take().expect("it is piped")).lines();
    let pid = lines.next().expect("the command runs").expect("it prints its id");

    kill_process(Pid::from_child(&tool), Signal::STOP).expect("the tool runs");
    let next = cluster.client().lock("job").wait(TIMEOUT).acquire().wait();
    let still_runs = runs(&pid);
    tool.kill().and_then(|()| tool.wait()).expect("the tool ends");
    assert!(next.is_ok() && !still_runs, "{next:?}");
}

#[test]
fn the_arguments_of_a_command_are_not_published() {
    let cluster = start();

    let tool = program("tercet").display().to_string();
    let servers = servers(&cluster).join(",");
    let note = |options: &[&str]| {
        let show = ["--", &tool, "--servers", &servers, "--json", "lock", "show", "noted"];
        let shown = documents(&tercet(&cluster, &[&["run", "noted"], options, &show].concat()));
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

fn tercet(cluster: &Nodes, arguments: &[&str]) -> Output {
    cluster.tool().args(["--json", "lock"]).args(arguments).output().expect("the tool starts")
}

fn documents(output: &Output) -> Vec<Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    let parsed = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>();
    parsed.unwrap_or_else(|why| panic!("{why}: {output:?}"))
}

#[test]
fn a_cross_shard_deadlock_is_reported_even_after_a_leader_died() {
    let shards = 4;
    let mut cluster = Setup::failover(3).shards(shards).start();
    let (a, b) = names_in_two_shards(shards);
    let [one, other] = [(); 2].map(|()| cluster.client());
    let first = one.lock(&a).note("first").acquire().wait().expect("it is free");
    let second = other.lock(&b).acquire().wait().expect("it is free");
    let permits = one.semaphore("pool", 5).weight(2).acquire().wait().expect("there are five");
    let wait = 3 * TIMEOUT;
    let waits = (one.lock(&b).wait(wait).acquire(), other.lock(&a).wait(wait).acquire());
    for dead in [None, Some(1)] {
        if let Some(node) = dead {
            cluster.kill(node).expect("a node dies");
            cluster.wait_leaders().expect("the others go on");
        }
        let why = wait::until_seen(
            "a cycle is found",
            || documents(&tercet(&cluster, &["why", &a])).remove(0),
            |why| why["circles"][0].is_array(),
        );
        assert_eq!(why["circles"][0].as_array().map(Vec::len), Some(2), "{why}");
        let held = &why["locks"][0]["held"][0];
        assert_eq!(held["fence"], first.fence());
        assert!(held["note"].as_str().is_some_and(|note| note.ends_with(" first")), "{held}");
        assert!(held["since_ms"].as_u64() > Some(0), "{held}");
        let graph = documents(&tercet(&cluster, &["graph"])).remove(0);
        assert_eq!(graph["waits"].as_array().map(Vec::len), Some(2), "{graph}");
        let listed = documents(&tercet(&cluster, &["ls", "--namespace", "money", "--waiters"]));
        assert_eq!(listed.len(), 2, "{listed:?}");
        let pool = documents(&tercet(&cluster, &["show", "pool"])).remove(0);
        assert_eq!((&pool["taken"], &pool["permits"]), (&2.into(), &5.into()), "{pool}");
    }
    let broken = tercet(&cluster, &["revoke", "pool", "--reason", "a test"]);
    assert_eq!(documents(&broken)[0]["taken"][0]["fence"], permits.fence(), "{broken:?}");
    assert_eq!(code(permits.release().wait()), Some(Code::Taken));
    let taken = documents(&tercet(&cluster, &["history", "--revoked"])).remove(0);
    assert_eq!((&taken["lock"], &taken["reason"]), (&"pool".into(), &"a test".into()), "{taken}");
    let history = documents(&tercet(&cluster, &["history", "pool"])).remove(0);
    assert_eq!(history["past"][0]["end"], "taken", "{history}");
    drop(second);
    let held = waits.0.wait().expect("the other one gave it back");
    drop((first, held));
    assert!(waits.1.wait().is_ok());
    let free = tercet(&cluster, &["show", "money/none"]);
    assert_eq!(free.status.code(), Some(3), "{free:?}");
}

#[test]
fn a_long_wait_outlasts_a_full_wait_queue() {
    let cluster = start();
    let client = cluster.client();
    let limit =
        cluster.tool().args(["cluster", "config", "set", "waiters-max", "1"]).output().unwrap();
    assert!(limit.status.success(), "{limit:?}");
    let lock = || client.lock("full");
    let held = lock().acquire().wait().expect("it is free");
    let first = lock().wait(TIMEOUT).acquire();
    await_parties(&client, "full", (1, 1));
    let refusal = || code(lock().wait(SHORT).acquire().wait());
    wait::until_eq("the queue is full", refusal, Some(Code::WaitersFull));

    assert_eq!(code(lock().acquire_within(SHORT).wait()), Some(Code::LockTimeout));
    assert_eq!(
        code(lock().max_waiters_ahead(0).acquire_within(TIMEOUT).wait()),
        Some(Code::WaitersFull)
    );

    std::thread::scope(|scope| {
        let second = scope.spawn(|| lock().acquire_within(TIMEOUT).wait());
        std::thread::sleep(SHORT);
        drop((first, held));
        drop(second.join().unwrap().expect("it has found a place"));
    });
}

#[test]
fn a_run_with_a_wait_outlasts_a_cluster_that_is_down_at_its_start() {
    let mut cluster = start();
    let mut run = cluster.tool();
    cluster.stop_node(1).expect("it stops");
    run.args(["--deadline", "1s", "lock", "run", "late", "--wait", "10m", "--", "true"]);
    let mut run = run.stderr(Stdio::piped()).spawn().expect("the tool starts");
    let mut warnings = BufReader::new(run.stderr.take().expect("a pipe")).lines();
    let warning = warnings.next().expect("it warns").expect("it is text");
    assert!(warning.contains("keeps waiting"), "{warning}");

    cluster.restart(1, &[]).expect("it starts");

    assert!(run.wait().expect("it ends").success());
}
