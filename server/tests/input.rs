//! Tests of how the server handles environment variables, an unwritable standard error, signals and
//! its listening sockets.

use crate::process::{Node, free, tercetd};
use fixture::TestDir;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use wait::TIMEOUT;

fn lone_node(place: &TestDir, [listen, http]: [SocketAddr; 2]) -> Command {
    let mut command = tercetd(&["--listen", &listen.to_string(), "--http", &http.to_string()]);
    command.args(["--cores", "1", "--shards", "1", "--pin", "none", "--segment-size", "17Mi"]);
    command.args(["--wal", "mapped", "--data-dir"]).arg(place.join("data"));
    command
}

fn signal(node: &Node, signal: Signal) {
    kill_process(Pid::from_child(&node.child), signal).unwrap();
}

/// Runs `tercetd --check-config` with `file` as the text of its configuration file, and with one
/// environment variable set. Returns the exit code, standard output and standard error.
fn check(file: &str, (variable, value): (&str, &str)) -> (i32, String, String) {
    let place = TestDir::create();
    let path = place.join("tercet.toml");
    fs::write(&path, file).unwrap();
    let mut command = tercetd(&["--check-config", "--config", path.to_str().unwrap()]);
    let ended = command.env(variable, value).output().unwrap();
    let [out, err] = [ended.stdout, ended.stderr].map(|it| String::from_utf8(it).unwrap());
    (ended.status.code().unwrap(), out, err)
}

#[test]
fn an_empty_variable_does_not_hide_the_file() {
    let file = "peers = \"1=a:1,2=b:1,3=c:1\"\n";
    for variable in [("TERCET_PEERS", ""), ("TERCET_PEERS", " ,,\n"), ("TERCET_NODE", "")] {
        let (code, out, err) = check(file, variable);
        assert!(code == 0 && out.contains(file), "{variable:?}: {out}{err}");
    }
}

#[test]
fn a_refused_setting_is_named_with_its_source() {
    for (file, variable, exit, says) in [
        ("", ("TERCET_CACHE_SIZE", "1,5G"), 2, "TERCET_CACHE_SIZE (--cache-size)"),
        ("", ("TERCET_CACHE_SIZE", "1k"), 78, "cache-size comes from TERCET_CACHE_SIZE"),
        ("\nadvertise = 'http://a'", ("TERCET_NODE", "1"), 78, "tercet.toml, line 2"),
    ] {
        let (code, _, err) = check(file, variable);
        assert!(code == exit && err.contains(says), "{code}: {err}");
    }
}

#[test]
fn a_node_serves_and_stops_in_order_when_its_log_cannot_be_written() {
    let closed = Stdio::from(std::io::pipe().unwrap().1);
    let full = Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    for stderr in [closed, full] {
        let (place, addresses) = (TestDir::create(), free());
        let mut node = Node::logging_to(stderr, lone_node(&place, addresses), addresses[1]);
        node.wait_for("/readyz");
        wait::until("a dropped line is counted", || {
            !node.wait_for("/metrics").contains("\ntercet_node_log_lines_dropped_total 0")
        });
        assert_eq!(node.stop(), Some(0));
    }
}

#[test]
fn a_node_serves_and_stops_in_order_while_nobody_reads_its_log() {
    let (_reader, mut writer) = std::io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'x'; 4096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    let (place, addresses) = (TestDir::create(), free());
    let mut node = Node::logging_to(writer, lone_node(&place, addresses), addresses[1]);
    node.wait_for("/readyz");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_node_logs_a_misspelt_level_and_outlives_a_hangup() {
    let (place, addresses) = (TestDir::create(), free());
    let mut command = lone_node(&place, addresses);
    command.args(["--log", "inof"]);
    let mut node = Node::logging_to(Stdio::piped(), command, addresses[1]);
    node.wait_for("/readyz");
    signal(&node, Signal::HUP);
    let mut log = BufReader::new(node.child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.next().unwrap().contains("\"inof\" names no level"));
    assert!(log.any(|line| line.contains("SIGHUP is ignored")));
    node.wait_for("/readyz");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_crowd_connects_while_the_node_accepts_nobody() {
    let (place, addresses) = (TestDir::create(), free());
    let mut node = Node::logging_to(Stdio::null(), lone_node(&place, addresses), addresses[1]);
    node.wait_for("/readyz");
    signal(&node, Signal::STOP);
    let allowed = fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    for _ in 0..allowed.trim().parse::<u32>().unwrap().min(400) {
        // Drop each connection at once. It still occupies a slot in the listen backlog, because the
        // stopped node does not accept it.
        TcpStream::connect_timeout(&addresses[0], TIMEOUT).unwrap();
    }
}

#[test]
fn a_port_in_use_leaves_no_data_directory() {
    let place = TestDir::create();
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let (taken, [unused]) = (holder.local_addr().unwrap(), free());
    for addresses in [[taken, unused], [unused, taken]] {
        let ended = lone_node(&place, addresses).output().unwrap();
        let err = String::from_utf8(ended.stderr).unwrap();
        assert!(!ended.status.success() && err.contains(&taken.to_string()), "{err}");
        assert_eq!(fs::read_dir(&*place).unwrap().count(), 0);
    }
}
