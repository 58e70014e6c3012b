//! CPU profiles of real nodes, through HTTP, the tool and the console.

use crate::common::background::BackgroundLoad;
use crate::common::balancer::Balancer;
use fixture::{Nodes, Setup};
use harness::scenario::Scenario;
use rustix::process::Signal;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Output;

const ROUTE: &str = "GET /v1/cluster/profile";
/// The start of the names of the engine's functions.
const ENGINE: &str = "engine::";

fn begin_load(cluster: &Nodes) -> BackgroundLoad {
    BackgroundLoad::begin_with(cluster, BackgroundLoad::config(Scenario::Mixed, 4, 8))
}

/// Runs `tercet profile` in the test's directory. The words of `line` are separated by spaces.
fn tool(cluster: &Nodes, line: &str) -> Output {
    let mut command = cluster.tool();
    command.current_dir(cluster.data_dir()).arg("profile").args(line.split(' '));
    command.output().expect("tercet starts")
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{}", output.stderr.escape_ascii());
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn assert_fails(output: &Output, status: i32, cause: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(status), "{error}");
    assert!(error.contains(cause), "{error}");
}

/// Profiles a node under load in each format. The engine's functions must appear in a data thread,
/// below the loop that calls them, and the load must see no violation.
fn assert_profiles_under_load(flags: &[&str]) {
    let cluster = Setup::one_node().flags(flags).start();
    let load = begin_load(&cluster);

    // On a busy host, a short profile may have no sample in the engine, so it is repeated.
    let is_engine_in_loop = |line: &str| {
        let callees = line.split_once(";node::data_plane::").map(|(_, callees)| callees);
        line.starts_with("tercet-core-0;") && callees.is_some_and(|it| it.contains(ENGINE))
    };
    wait::until("the folded stacks show the engine", || {
        let folded = printed(tool(&cluster, "1 --seconds 1 --format folded -o -"));
        folded.lines().any(is_engine_in_loop)
    });

    for (arguments, format) in [("", "svg"), (" -o cpu.pb", "pprof")] {
        wait::until(&format!("the format {format} shows the engine"), || {
            let report = printed(tool(&cluster, &format!("1 --seconds 1s --json{arguments}")));
            let report: Value = serde_json::from_str(&report).expect("it is JSON");
            assert_eq!(report["format"], format);

            let file = cluster.data_dir().join(report["file"].as_str().expect("it names the file"));
            let bytes = std::fs::read(file).expect("the file exists");
            let content = String::from_utf8_lossy(&bytes);
            assert_eq!(content.contains("<svg"), format == "svg");
            content.contains("tercet-core-0") && content.contains(ENGINE)
        });
    }

    // A signal that arrives after its profile must not end the node.
    cluster.signal(1, Signal::PROF).expect("the node runs");
    load.assert_no_violation();
}

#[test]
fn a_node_under_load_names_its_threads_and_functions_in_each_format() {
    assert_profiles_under_load(&[]);
}

#[test]
fn a_node_with_epoll_keeps_serving_through_profiles() {
    assert_profiles_under_load(&["--io=epoll"]);
}

#[test]
fn one_profile_runs_at_a_time_until_its_caller_disconnects_or_the_node_stops() {
    let mut cluster = Setup::one_node().start();
    let node = Balancer::of(&cluster);
    let timers = format!("/proc/{}/timers", cluster.pid(1).expect("the node runs"));
    let first = node.begin(&format!("{ROUTE}?seconds=300"));
    cluster.await_log(1, "recording a CPU profile for 300 s");

    node.fails(429, "busy", ROUTE, "");
    assert_fails(&tool(&cluster, "1"), 1, "already recording a profile");
    node.is(200, "GET /readyz", "");
    node.is(200, "GET /metrics", "");

    drop(first);
    node.until(&format!("{ROUTE}?seconds=1"), |answer| answer.status == 200);

    // A disconnect right after the request counts too.
    drop(node.begin(&format!("{ROUTE}?seconds=298")));
    node.until(&format!("{ROUTE}?seconds=1"), |answer| answer.status == 200);

    // Only kernels with checkpoint support list a process's timers.
    assert_eq!(std::fs::read_to_string(timers).unwrap_or_default(), "");

    let mut last = node.begin(&format!("{ROUTE}?seconds=299"));
    cluster.await_log(1, "recording a CPU profile for 299 s");
    let status = cluster.stop_node(1).expect("the node stops");
    assert!(status.is_some_and(|it| it.success()), "{status:?}");
    assert_eq!(last.answer().expect("the caller is answered").text("/title"), "stopping");
}

#[test]
fn a_bad_request_for_a_profile_is_refused_with_its_cause() {
    let cluster = Setup::one_node().start();
    let node = Balancer::of(&cluster);
    for (query, status, cause) in [
        ("seconds=0", 400, "from 1 to 300"),
        ("seconds=301", 400, "from 1 to 300"),
        ("seconds=soon", 400, "from 1 to 300"),
        ("format=png", 400, "`folded`"),
        ("node=2", 422, "this is node 1, not node 2"),
    ] {
        let detail = node.is(status, &format!("{ROUTE}?{query}"), "").text("/detail");
        assert!(detail.contains(cause), "{query}: {detail}");
    }

    for (line, status, cause) in [
        ("1 --seconds 0", 2, "from 1 to 300"),
        ("1 --seconds 6m", 2, "from 1 to 300"),
        ("1 --format png", 2, "svg, pprof, folded"),
        ("1 --json -o -", 2, "standard output"),
        ("1 -o cpu.png", 2, "cannot be saved as .png"),
        ("1 -o .", 2, "is a directory"),
        ("1 -o missing/cpu.svg", 1, "missing/cpu.svg"),
        ("7", 1, "no node 7. Its nodes are 1"),
    ] {
        assert_fails(&tool(&cluster, line), status, cause);
    }
    assert!(!cluster.log(1).contains("recording a CPU profile"));
}

#[test]
fn the_tool_explains_an_older_node_and_saves_no_truncated_profile() {
    let cluster = Setup::one_node().start();
    let mock = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let line = format!("1 -o cpu.svg --http {}", mock.local_addr().expect("it is bound"));

    let live = "200 OK\r\n\r\n";
    let answers = [live, "404 Not Found\r\n\r\n", live, "200 OK\r\nContent-Length: 9\r\n\r\n<svg"];
    std::thread::spawn(move || {
        for (answer, mut socket) in answers.into_iter().zip(mock.incoming().flatten()) {
            let request = BufReader::new(&socket).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            write!(socket, "HTTP/1.0 {answer}").expect("the tool reads");
        }
    });

    assert_fails(&tool(&cluster, &line), 1, "node 1 has no profiler");
    assert_fails(&tool(&cluster, &line), 4, "after 4 of 9 bytes");
    assert!(!cluster.data_dir().join("cpu.svg").exists());
}
