//! Tests `tercet queue work` against a real node when the worker process is killed or stopped.

use fixture::Setup;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use wait::TIMEOUT;

/// Returns true if the process exists and is not a zombie.
pub fn runs(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z"))
}

#[test]
fn the_command_of_a_killed_worker_does_not_run_beside_the_next_delivery() {
    assert_command_ends_after(Signal::KILL);
}

#[test]
fn the_command_of_a_stopped_worker_does_not_run_beside_the_next_delivery() {
    assert_command_ends_after(Signal::STOP);
}

fn assert_command_ends_after(signal: Signal) {
    let cluster = Setup::one_node().start();
    let client = cluster.client();
    client.queue("jobs").push("job").wait().expect("it is pushed");
    // The script prints two process ids: that of an orphaned child in a new Unix session, and its
    // own.
    let script = "(setsid sleep 60 & echo $!); echo $$; exec sleep 60";
    let mut worker = cluster.tool();
    worker.args(["queue", "work", "jobs", "--visibility", "10s"]);
    worker.args(["--", "sh", "-c", script]).stdout(Stdio::piped());
    let mut worker = worker.spawn().expect("the tool starts");
    let lines = BufReader::new(worker.stdout.take().expect("it is piped")).lines();
    let pids: Vec<_> = lines.take(2).map(|line| line.expect("it is a number")).collect();
    assert!(pids.len() == 2 && pids.iter().all(|pid| runs(pid)), "{pids:?}");
    kill_process(Pid::from_child(&worker), signal).expect("it runs");
    let again = client.queue("jobs").pop(TIMEOUT, TIMEOUT).wait().expect("the node answers");
    let still_run = pids.iter().any(|pid| runs(pid));
    worker.kill().and_then(|()| worker.wait()).expect("it ends");
    assert!(again.is_some() && !still_run);
}

#[test]
fn what_a_command_leaves_running_outlives_its_worker() {
    let cluster = Setup::one_node().start();
    let client = cluster.client();
    let leaves = "sleep 60 > /dev/null 2>&1 & echo $!";
    client.queue("leaves").push("job").wait().expect("it is pushed");
    let mut worker = cluster.tool();
    worker.args(["queue", "work", "leaves", "--count", "1"]);
    let output = worker.args(["--", "sh", "-c", leaves]).output().expect("the tool runs");
    let left = String::from_utf8_lossy(&output.stdout);
    assert!(runs(left.trim()), "what a command leaves when it exits goes on: {output:?}");
    let left = left.trim().parse().ok().and_then(Pid::from_raw).expect("it is a number");
    kill_process(left, Signal::KILL).expect("it runs");
    client.close();
}
