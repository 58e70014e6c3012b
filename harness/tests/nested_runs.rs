//! Tests of nested `tercet lock run`s on real nodes, and of deadlocks outside transactions.

use client::{Client, Code};
use fixture::{Nodes, Setup, TestDir, program};
use std::process::{Child, Stdio};
use std::time::Duration;
use wait::TIMEOUT;

fn start() -> Nodes {
    Setup::one_node().shards(3).start()
}

/// Starts a run for each lock, one inside the other. The innermost starts once the file `go`
/// exists.
fn nest(cluster: &Nodes, dir: &TestDir, outer: &[&str], innermost: &str) -> Child {
    let tool = program("tercet");
    let script =
        format!("until test -e go; do sleep 0.02; done; \"$0\" lock run {innermost} -- true");
    let mut command = cluster.tool();
    for (depth, lock) in outer.iter().enumerate() {
        command.args((depth > 0).then_some(&tool)).args(["lock", "run", lock, "--"]);
    }

    command.args(["sh", "-c", &script]).arg(&tool).current_dir(&**dir);
    command.env("TERCET_SERVERS", fixture::servers(cluster).join(",")).stderr(Stdio::piped());
    command.spawn().expect("the tool starts")
}

fn await_parties(client: &Client, lock: &str, expected: (u32, u32)) {
    let parties = || client.locks().show(lock).wait().map(|it| (it.holders, it.waiters));
    wait::until_eq("the lock has its holders and waiters", parties, Ok(expected));
}

fn go(dir: &TestDir) {
    std::fs::write(dir.join("go"), "").expect("it is written");
}

/// Returns the exit status and the error output of a run.
fn finish(mut run: Child) -> (Option<i32>, String) {
    wait::until("the run ends", || run.try_wait().expect("it is a child").is_some());
    let output = run.wait_with_output().expect("it has ended");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn one_inner_run_of_a_cycle_exits_as_on_a_timeout() {
    let cluster = start();
    let client = cluster.client();
    let dir = TestDir::create();
    let runs = [nest(&cluster, &dir, &["a", "middle"], "b"), nest(&cluster, &dir, &["b"], "a")];
    await_parties(&client, "middle", (1, 0));
    await_parties(&client, "b", (1, 0));

    go(&dir);

    let mut ends = runs.map(finish);
    ends.sort();
    assert_eq!([ends[0].0, ends[1].0], [Some(0), Some(3)], "{ends:?}");
    assert!(ends[1].1.contains("holds \"a\" and waits for \"b\""), "{ends:?}");
}

#[test]
fn a_run_inside_its_own_lock_gives_up_with_its_conflict_status() {
    let cluster = start();
    let dir = TestDir::create();
    go(&dir);

    let (status, error) = finish(nest(&cluster, &dir, &["a"], "a -E 42"));

    assert_eq!(status, Some(42), "{error}");
}

#[test]
fn a_cycle_is_found_behind_many_other_holders() {
    let cluster = start();
    let client = cluster.client();
    let dir = TestDir::create();
    let run = nest(&cluster, &dir, &["a"], "b");
    await_parties(&client, "a", (1, 0));
    let readers = Vec::from_iter((0..40).map(|_| client.transaction()));
    let read = |reader: &client::Transaction| reader.lock("b").shared().acquire().wait();
    let _guards = Vec::from_iter(readers.iter().map(read));
    let _waits = readers[39].lock("a").wait(TIMEOUT).acquire();

    go(&dir);

    assert_eq!(finish(run).0, Some(3));
}

#[test]
fn the_inner_run_is_the_victim_and_not_a_transaction() {
    let cluster = start();
    let client = cluster.client();
    let dir = TestDir::create();
    let run = nest(&cluster, &dir, &["a"], "b");
    await_parties(&client, "a", (1, 0));
    let transaction = client.transaction();
    let _b = transaction.lock("b").acquire().wait().expect("it is free");
    let a = transaction.lock("a").wait(TIMEOUT).acquire();

    go(&dir);

    assert_eq!(finish(run).0, Some(3));
    drop(a.wait().expect("the outer run has ended"));
}

#[test]
fn an_inner_run_waits_on_in_a_cycle_that_another_thread_may_end() {
    let cluster = start();
    let client = cluster.client();
    let dir = TestDir::create();
    let run = nest(&cluster, &dir, &["a"], "b");
    await_parties(&client, "a", (1, 0));
    let b = client.lock("b").acquire().wait().expect("it is free");
    go(&dir);
    await_parties(&client, "b", (1, 1));

    let a = client.lock("a").wait(TIMEOUT).acquire();
    await_parties(&client, "a", (1, 1));
    let why = cluster.tool().args(["lock", "why", "a"]).output().expect("the tool starts");
    let why = String::from_utf8_lossy(&why.stdout);
    assert!(why.contains("whose nested run"), "{why}");
    assert!(why.contains("the probable cause is a deadlock cycle"), "{why}");

    // This is long enough for the inner run to search twice.
    std::thread::sleep(Duration::from_secs(1));
    drop(b);
    assert_eq!(finish(run).0, Some(0));
    drop(a.wait().expect("the outer run has ended"));
}

#[test]
fn an_inner_command_gets_one_sigterm_when_the_outer_lock_is_lost() {
    let cluster = start();
    let dir = TestDir::create();
    let script = "trap 'echo term >> got' TERM; : > got; while :; do sleep 0.02; done";
    let mut run = cluster.tool();
    run.args(["lock", "run", "outer", "--grace", "3s", "--"]).arg(program("tercet"));
    run.args(["lock", "run", "inner", "--", "sh", "-c", script]).current_dir(&*dir);
    run.env("TERCET_SERVERS", fixture::servers(&cluster).join(",")).stderr(Stdio::null());
    let mut run = run.spawn().expect("the tool starts");
    wait::until("the command runs", || dir.join("got").exists());

    cluster.client().locks().revoke("outer", None, "a test").wait().expect("it is held");

    assert_eq!(run.wait().expect("it ends").code(), Some(124));
    assert_eq!(std::fs::read_to_string(dir.join("got")).expect("it is there"), "term\n");
}

#[test]
fn a_timeout_names_a_cycle_among_clients() {
    let cluster = start();
    let [one, two] = [cluster.client(), cluster.client()];
    let _a = one.lock("a").acquire().wait().expect("it is free");
    let _b = two.lock("b").acquire().wait().expect("it is free");
    let _waits = two.lock("a").wait(2 * TIMEOUT).acquire();
    await_parties(&one, "a", (1, 1));

    // On a slow host, the search may not end before the wait does.
    let time_out = || one.lock("b").wait(Duration::from_secs(1)).acquire().wait().unwrap_err();
    let names_cycle = |error: &client::Error| error.to_string().contains("probable cause");
    let error = wait::until_seen("the timeout names the cycle", time_out, names_cycle);

    assert_eq!(error.code(), Some(Code::LockTimeout));
    assert!(error.to_string().contains("holds \"b\" and waits for \"a\""), "{error}");
}
