//! Tests of the features that the container image, the systemd unit and the packages rely on:
//! layered settings, the health check, `sd_notify` and man pages. The Kubernetes manifest and its
//! rollout script are tested here too.

use crate::process::{Node, free, tercetd};
use fixture::{Elections, TestDir};
use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Command, Output};
use wait::TIMEOUT;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SMALL: [&str; 6] = ["--cores", "1", "--pin", "none", "--segment-size", "20MiB"];

/// A fake systemd: the socket that receives the notifications sent to `NOTIFY_SOCKET`.
struct Manager(UnixDatagram);

impl Manager {
    /// Receives notifications up to and including the first that contains `words`.
    fn hear_until(&self, words: &str) -> String {
        let mut heard = String::new();
        self.0.set_read_timeout(Some(TIMEOUT)).unwrap();
        let receive = || {
            let mut datagram = [0; 4096];
            let length = self.0.recv(&mut datagram).unwrap_or_else(|e| panic!("{e}: {heard}"));
            heard += str::from_utf8(&datagram[..length]).unwrap();
            heard.clone()
        };
        wait::until_seen(&format!("systemd hears {words}"), receive, |heard| heard.contains(words))
    }
}

fn printed(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

#[test]
fn systemd_hears_ready_only_with_a_majority_and_the_watchdog_also_without() {
    let place = TestDir::create();
    let name = format!("tercet-notify-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).unwrap();
    let manager = Manager(UnixDatagram::bind_addr(&address).unwrap());
    let [first, second, http, other_http] = free();
    let (peers, dir) = (format!("1={first},2={second}"), place.join("1"));
    let mut command = tercetd(&["--peers", &peers, "--data-dir", dir.to_str().unwrap()]);
    command.args(["--listen", &first.to_string(), "--http", &http.to_string()]).args(SMALL);
    command.args(Elections::Failover.flags());
    command.env("NOTIFY_SOCKET", format!("@{name}")).env("WATCHDOG_USEC", "400000");
    let node = Node::spawn(command, &dir, http);

    let alone = manager.hear_until("waiting for node 2");
    assert!(alone.lines().all(|line| line.starts_with("STATUS=")), "{alone}");

    let more = ["--node", "2", "--peers", &peers, "--cores", "1"];
    let other = Node::start(&place.join("2"), second, other_http, &more);
    assert!(manager.hear_until("READY=1").ends_with("STATUS=ready\nREADY=1\nWATCHDOG=1\n"));

    drop(other);
    manager.hear_until("is not heard");
    assert!(!manager.hear_until("WATCHDOG=1").contains("READY=1"));

    // `stop` blocks, so call it on another thread while this one keeps reading notifications. The
    // socket buffers only a few datagrams, so `STOPPING=1` could otherwise be dropped.
    let stopping = std::thread::spawn(move || node.stop());
    manager.hear_until("STOPPING=1");
    assert_eq!(stopping.join().unwrap(), Some(0));
}

#[test]
fn the_health_check_asks_where_the_configuration_says_and_tells_why_not() {
    let place = TestDir::create();
    let [listen, other, http, other_http] = free();
    let (file, peers) = (place.join("tercet.toml"), format!("1={listen},2={other}"));
    fs::write(&file, format!("http = \"{http}\"")).unwrap();
    let check = || {
        let ended = tercetd(&["--check-ready"]).env("TERCET_CONFIG", &file).output().unwrap();
        (ended.status.code(), String::from_utf8(ended.stderr).unwrap())
    };
    let (code, printed) = check();
    assert!(code == Some(1) && printed.contains(&format!("{http} is not ready")), "{printed}");

    let mut node = Node::start(&place.join("1"), listen, http, &["--peers", &peers]);
    node.wait_unready("waiting for node 2");
    let (code, printed) = check();
    assert!(code == Some(1) && printed.contains("waiting for node 2"), "{printed}");

    let more = ["--node", "2", "--peers", &peers];
    let _other = Node::start(&place.join("2"), other, other_http, &more);
    wait::until_seen("the check succeeds", check, |(code, _)| *code == Some(0));
}

#[test]
fn a_mounted_file_goes_before_the_image_and_leaves_what_it_does_not_name() {
    let place = TestDir::create();
    let mounted = place.join("tercet.toml");
    fs::write(&mounted, "http = \"0.0.0.0:9000\"\nadvertise = \"a:7400\"\nlog = \"debug\"")
        .unwrap();
    let mut command = tercetd(&["--check-config"]);
    command.env("TERCET_DEFAULTS", format!("{ROOT}/docker/defaults.toml"));
    let settings = printed(command.env("TERCET_CONFIG", mounted).env("TERCET_LOG", "warn"));
    for line in ["http = \"0.0.0.0:9000\"", "data-dir = \"/var/lib/tercet\"", "log = \"warn\""] {
        assert!(settings.contains(line), "no {line} in: {settings}");
    }
}

#[test]
fn the_image_advertises_the_published_port_only_without_network_settings() {
    let settings = |flags: &[&str]| {
        let mut command = tercetd(&["--check-config"]);
        printed(command.args(flags).env("TERCET_DEFAULTS", format!("{ROOT}/docker/defaults.toml")))
    };
    let plain = settings(&[]);
    assert!(
        plain.contains("listen = \"0.0.0.0:7400\"") && plain.contains("\"127.0.0.1:7400\""),
        "{plain}"
    );
    for flags in
        [["--peers", "1=a:7400,2=b:7400"], ["--listen", "0.0.0.0:7400"], ["--advertise", "a:1"]]
    {
        let settings = settings(&flags);
        assert!(!settings.contains("127.0.0.1:7400"), "{settings}");
    }
}

#[test]
fn the_server_takes_the_files_that_come_with_it() {
    for file in ["docker/tercet.toml", "deploy/systemd/tercet.toml"] {
        let file = format!("{ROOT}/{file}");
        printed(&mut tercetd(&["--check-config", "--config", &file, "--advertise", "a:7400"]));
    }
}

#[test]
fn the_manual_and_the_completions_know_the_settings() {
    let place = TestDir::create();
    printed(tercetd(&["man"]).arg(place.join("man1")));
    for page in ["man1/tercetd.1", "man1/tercetd-restore.1"] {
        assert!(fs::read_to_string(place.join(page)).unwrap().contains("TERCET_DATA_DIR"));
    }
    let script = printed(&mut tercetd(&["completions", "bash"]));
    let asks =
        "COMP_WORDS=(tercetd --adv) COMP_CWORD=1; _tercetd tercetd --adv tercetd; echo $COMPREPLY";
    let completed = printed(Command::new("bash").arg("-c").arg(script + asks));
    assert_eq!(completed, "--advertise\n");
}

/// The lines of the Kubernetes manifest, without indentation.
fn manifest() -> Vec<String> {
    let text = fs::read_to_string(format!("{ROOT}/deploy/kubernetes/tercet.yaml")).unwrap();
    text.lines().map(|line| line.trim().to_owned()).collect()
}

#[test]
fn the_manifest_lets_pods_find_each_other_before_any_is_ready() {
    for line in ["podManagementPolicy: Parallel", "publishNotReadyAddresses: true"] {
        assert!(manifest().iter().any(|it| it == line), "{line}");
    }
}

#[test]
fn the_manifest_leaves_updates_to_evictions_of_one_pod_at_a_time() {
    for line in [
        "updateStrategy: { type: OnDelete, rollingUpdate: null }",
        "maxUnavailable: 1",
        "httpGet: { path: /readyz, port: http }",
    ] {
        assert!(manifest().iter().any(|it| it == line), "{line}");
    }
}

#[test]
fn the_manifest_needs_no_privileges_and_no_prepared_host() {
    for line in [
        "seccompProfile: { type: RuntimeDefault }",
        "capabilities: { drop: [ALL] }",
        "runAsNonRoot: true",
    ] {
        assert!(manifest().iter().any(|it| it == line), "{line}");
    }
}

/// A mock `kubectl` for 3 pods, one per line of the file `pods`. An evicted pod is replaced at once
/// by a ready one.
const KUBECTL: &str = r#"#!/bin/sh
case "$1 $2" in
"get statefulset") echo "default,2,2,new,3,$(grep -c True pods)" ;;
"get pods") cat pods ;;
exec*) exit "$STATUS" ;;
"create --raw") pod=$(basename "${3%/eviction}"); sed -i "s/^$pod,.*/$pod,uid,new,True,/" pods ;;
*) exit 2 ;;
esac
"#;

/// Runs `rollout.sh`, and returns its exit code and the pods that it evicted. Each pod is given as
/// `REVISION,READY,DELETED`, and `status` is the exit code of `tercet cluster status`.
fn rollout(pods: &[&str], status: u8) -> (Option<i32>, String) {
    let place = TestDir::create();
    let line = |(n, pod)| format!("tercet-{n},uid,{pod}\n");
    fs::write(place.join("pods"), (1..).zip(pods).map(line).collect::<String>()).unwrap();
    // Let a shell write the mock `kubectl`. If this process wrote the file, a child forked by a
    // concurrent test could inherit the descriptor. Executing a file that is still open for writing
    // fails with ETXTBSY.
    let write = ["-c", "printf %s \"$0\" >kubectl && chmod +x kubectl", KUBECTL];
    printed(Command::new("sh").args(write).current_dir(&*place));
    let ended = Command::new(format!("{ROOT}/deploy/kubernetes/rollout.sh"))
        .current_dir(&*place)
        .env("PATH", format!("{}:{}", place.display(), std::env::var("PATH").unwrap()))
        .envs([("PATIENCE", "0"), ("STATUS", &status.to_string())])
        .output()
        .unwrap();
    let printed = String::from_utf8(ended.stdout).unwrap();
    let evicted = printed.lines().filter_map(|line| line.strip_prefix("replacing tercet-"));
    (ended.status.code(), evicted.collect())
}

#[test]
fn a_rollout_replaces_every_outdated_pod_of_a_healthy_cluster() {
    assert_eq!(rollout(&["old,True,"; 3], 0), (Some(0), "321".into()));
    assert_eq!(rollout(&["new,True,"; 3], 0), (Some(0), String::new()));
}

#[test]
fn a_rollout_replaces_a_broken_pod_first() {
    let pods = ["old,True,", "old,False,", "old,True,"];
    assert_eq!(rollout(&pods, 0), (Some(0), "231".into()));
}

#[test]
fn a_rollout_evicts_no_pod_while_another_is_down_or_behind() {
    for (pods, status) in [
        (&["new,False,", "old,True,", "old,True,"][..], 0),
        (&["old,True,", "old,True,", "new,,"], 0),
        (&["old,False,", "old,True,", "old,False,"], 0),
        (&["old,True,2030-01-01T00:00:00Z", "old,True,", "old,True,"], 0),
        (&["old,True,", "old,False,"], 0),
        (&["old,True,"; 3], 8),
    ] {
        assert_eq!(rollout(pods, status), (Some(1), String::new()), "{pods:?}");
    }
}
