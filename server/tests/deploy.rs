//! What an image, a unit and a package rely on: layers of settings, the health check, `sd_notify`, the manual.

use crate::server::{Node, PATIENCE, Place, free, tercetd};
use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Command, Output};
use std::time::Instant;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SMALL: [&str; 6] = ["--cores", "1", "--pin", "none", "--segment-size", "20MiB"];

/// systemd's end of `NOTIFY_SOCKET`.
struct Manager(UnixDatagram);

impl Manager {
    /// All lines until one that has these words, and that one.
    fn hear_until(&self, words: &str) -> String {
        let (mut heard, until) = (String::new(), Instant::now() + PATIENCE);
        self.0.set_read_timeout(Some(PATIENCE)).unwrap();
        while !heard.contains(words) {
            let mut datagram = [0; 4096];
            let length = self.0.recv(&mut datagram).unwrap_or_else(|e| panic!("{e}: {heard}"));
            heard += str::from_utf8(&datagram[..length]).unwrap();
            assert!(Instant::now() < until, "no {words} in: {heard}");
        }
        heard
    }
}

fn printed(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

#[test]
fn systemd_hears_ready_only_with_a_majority_and_the_watchdog_also_without() {
    let place = Place::new("notify");
    let name = format!("tercet-notify-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).unwrap();
    let manager = Manager(UnixDatagram::bind_addr(&address).unwrap());
    let [first, second, http, other_http] = free();
    let (peers, dir) = (format!("1={first},2={second}"), place.0.join("1"));
    let mut command = tercetd(&["--peers", &peers, "--data-dir", dir.to_str().unwrap()]);
    command.args(["--listen", &first.to_string(), "--http", &http.to_string()]).args(SMALL);
    command.env("NOTIFY_SOCKET", format!("@{name}")).env("WATCHDOG_USEC", "400000");
    let node = Node::spawn(command, &dir, http);

    let alone = manager.hear_until("waiting for node 2");
    assert!(alone.lines().all(|line| line.starts_with("STATUS=")), "{alone}");

    let more = ["--node", "2", "--peers", &peers, "--cores", "1"];
    let other = Node::start(&place.0.join("2"), second, other_http, &more);
    assert!(manager.hear_until("READY=1").ends_with("STATUS=ready\nREADY=1\nWATCHDOG=1\n"));

    drop(other);
    manager.hear_until("is not heard");
    assert!(!manager.hear_until("WATCHDOG=1").contains("READY=1"));

    // The socket holds few datagrams, so it is read meanwhile.
    let stopping = std::thread::spawn(move || node.stop());
    manager.hear_until("STOPPING=1");
    assert_eq!(stopping.join().unwrap(), Some(0));
}

#[test]
fn the_health_check_asks_where_the_configuration_says_and_tells_why_not() {
    let place = Place::new("health");
    let [listen, other, http, other_http] = free();
    let (file, peers) = (place.0.join("tercet.toml"), format!("1={listen},2={other}"));
    fs::write(&file, format!("http = \"{http}\"")).unwrap();
    let check = || {
        let ended = tercetd(&["--check-ready"]).env("TERCET_CONFIG", &file).output().unwrap();
        (ended.status.code(), String::from_utf8(ended.stderr).unwrap())
    };
    let (code, said) = check();
    assert!(code == Some(1) && said.contains(&format!("{http} is not ready")), "{said}");

    let mut node = Node::start(&place.0.join("1"), listen, http, &["--peers", &peers]);
    node.wait_unready("waiting for node 2");
    let (code, said) = check();
    assert!(code == Some(1) && said.contains("waiting for node 2"), "{said}");

    let more = ["--node", "2", "--peers", &peers];
    let _other = Node::start(&place.0.join("2"), other, other_http, &more);
    let until = Instant::now() + PATIENCE;
    while check().0 != Some(0) {
        assert!(Instant::now() < until, "{}", check().1);
        node.wait_for("/readyz");
    }
}

#[test]
fn a_mounted_file_goes_before_the_image_and_leaves_what_it_does_not_name() {
    let place = Place::new("layers");
    let mounted = place.0.join("tercet.toml");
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
fn the_server_takes_the_files_that_come_with_it() {
    for file in ["docker/tercet.toml", "deploy/systemd/tercet.toml"] {
        let file = format!("{ROOT}/{file}");
        printed(&mut tercetd(&["--check-config", "--config", &file, "--advertise", "a:7400"]));
    }
}

#[test]
fn the_manual_and_the_completions_know_the_settings() {
    let place = Place::new("manual");
    printed(tercetd(&["man"]).arg(place.0.join("man1")));
    for page in ["man1/tercetd.1", "man1/tercetd-restore.1"] {
        assert!(fs::read_to_string(place.0.join(page)).unwrap().contains("TERCET_DATA_DIR"));
    }
    let script = printed(&mut tercetd(&["completions", "bash"]));
    let asks =
        "COMP_WORDS=(tercetd --adv) COMP_CWORD=1; _tercetd tercetd --adv tercetd; echo $COMPREPLY";
    let completed = printed(Command::new("bash").arg("-c").arg(script + asks));
    assert_eq!(completed, "--advertise\n");
}
