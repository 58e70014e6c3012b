//! Backs up a cluster under load and restores it, with real processes.

use crate::nodes::await_voters;
use client::{Client, Code, Error};
use fixture::{Nodes, Setup, program};
use harness::cluster::ask::{Ask, AskError};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use wait::TIMEOUT;
use wire::Call;
use wire::message::{Done, QueuePush, SessionOpen};
use wire::name::shard;

pub const SHARDS: u32 = 4;
/// The number of messages in the queue. One of them is delivered but not acked.
const JOBS: u64 = 50;
const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_cluster_made_of_a_backup_has_what_was_acknowledged_and_gives_no_number_twice() {
    let cluster = Setup::replicated(3).shards(SHARDS).start();
    let client = cluster.client();
    let before = Before::make(&cluster, &client);
    let load = Load::start(&cluster);
    load.wait_for_keys(200);

    let file = cluster.data_dir().join("tercet.backup");
    let acknowledged = load.versions();
    let taken = tercet(&cluster, &["backup", &text(&file), "--json"]);
    assert!(taken.status.success(), "{taken:?}");
    let told: serde_json::Value = serde_json::from_slice(&taken.stdout).expect("JSON");
    assert_eq!((&told["shards"], &told["groups"]), (&4.into(), &5.into()));
    // Keep writing to the old cluster, so that it issues fencing tokens, versions and ids that are
    // not in the backup. The restored cluster must not issue them again.
    load.wait_for_keys(acknowledged.len() + 100);
    let issued = load.end();
    assert!(issued > before.newest(), "fences and versions went on");

    let mut restored = restored(&file);
    let client = restored.client();
    before.check(&restored, &client, issued);
    check_keys(&client, &acknowledged, issued);

    let second = restored.spawn_another().expect("a node starts");
    let address = restored.nodes()[second as usize - 1].address.to_string();
    done(&restored, &["add-node", &address, "--timeout", "2m"]);
    await_voters(&restored, SHARDS, &[1, second]);
    done(&restored, &["remove-node", "1", "--timeout", "2m"]);
    await_voters(&restored, SHARDS, &[second]);
    restored.kill(1).expect("a node dies");
    let client = restored.client();
    check_keys(&client, &acknowledged, issued);
}

/// Stops all nodes, and empties their data directories.
fn lose_everything(cluster: &mut Nodes) {
    cluster.kill_all();
    (1..=cluster.nodes().len() as u32)
        .for_each(|node| cluster.lose_disk(node).expect("it is lost"));
}

#[test]
fn five_nodes_start_from_one_backup_and_each_restores_only_its_shards() {
    let mut cluster = Setup::replicated(5).shards(SHARDS).cores(2).start();
    let before = Before::make(&cluster, &cluster.client());
    let load = Load::start(&cluster);
    load.wait_for_keys(100);
    let (file, acknowledged) = (cluster.data_dir().join("tercet.backup"), load.versions());
    done(&cluster, &["backup", &text(&file)]);
    let issued = load.end();

    lose_everything(&mut cluster);
    let flags = ["--restore-from", &text(&file), "--state-check-ms", "1000"];
    (1..=5).for_each(|node| cluster.spawn(node, &flags).expect("a node starts"));
    (1..=5).for_each(|node| _ = cluster.wait_ready(node).expect("it has restored its shards"));

    let restored_groups = |node| {
        let log = cluster.log(node);
        let (_, rest) = log.rsplit_once(" replicas=").expect("the log reports the restore");
        rest.split(' ').next().and_then(|it| it.parse::<u32>().ok()).expect("it is a number")
    };
    assert_eq!((1..=5).map(restored_groups).sum::<u32>(), 3 * (SHARDS + 1));

    let client = cluster.client();
    before.check(&cluster, &client, issued);
    check_keys(&client, &acknowledged, issued);
    let is_checked = |group: &serde_json::Value| group["checked_index"].as_u64() > Some(0);
    cluster.await_groups("the replicas are compared", SHARDS + 1, is_checked);
    assert_eq!(cluster.diverged(), [].into());

    // The flag may stay, and a restart keeps what was written since.
    let version = client.cache().put("later", "value").wait().expect("a put is acknowledged");
    cluster.kill_all();
    (1..=5).for_each(|node| cluster.spawn(node, &flags).expect("a node starts"));
    let later = client.cache().get("later").wait().expect("a get is answered");
    assert_eq!(later.map(|it| it.version), Some(version));
}

#[test]
fn no_cluster_is_founded_until_all_initial_members_have_the_same_backup() {
    let mut cluster = Setup::replicated(3).start();
    let [older, newer] = ["older", "newer"].map(|name| {
        cluster.client().cache().put("key", name).wait().expect("a put is acknowledged");
        let file = text(&cluster.data_dir().join(name));
        done(&cluster, &["backup", &file]);
        file
    });

    lose_everything(&mut cluster);
    (1..=2).for_each(|node| cluster.spawn(node, &["--restore-from", &newer]).expect("it starts"));
    for (flags, says) in [
        (&[][..], "node 3 (this node has --restore-from, and it has not)"),
        (&["--restore-from", &older], "node 3 (it restores another backup"),
    ] {
        cluster.spawn(3, flags).expect("it starts");
        cluster.await_log(1, says);
        cluster.kill(3).expect("it is killed");
    }

    cluster.restart(3, &["--restore-from", &newer]).expect("the cluster is founded");
    let entry = cluster.client().cache().get("key").wait().expect("a get is answered");
    assert_eq!(entry.expect("the key is restored").value, &b"newer"[..]);
}

#[test]
fn a_member_that_is_interrupted_after_the_bootstrap_serves_only_once_it_has_restored() {
    let mut cluster = Setup::replicated(3).start();
    cluster.client().cache().put("key", "value").wait().expect("a put is acknowledged");
    let [file, copy] = ["tercet.backup", "copy"].map(|name| text(&cluster.data_dir().join(name)));
    done(&cluster, &["backup", &file]);
    std::fs::copy(&file, &copy).expect("the backup is copied");
    lose_everything(&mut cluster);

    // Node 3 verifies its copy, which is gone by the time that the cluster is founded.
    // Its log also has the first cluster's start.
    let logged = cluster.log(3).len();
    cluster.spawn(3, &["--restore-from", &copy]).expect("it starts");
    wait::until("node 3 waits", || cluster.log(3)[logged..].contains("waiting for node 1"));
    std::fs::remove_file(&copy).expect("the copy is removed");
    (1..=2).for_each(|node| cluster.spawn(node, &["--restore-from", &file]).expect("it starts"));
    cluster.await_log(3, "E124 ");
    wait::until("node 3 exits", || cluster.check(3).is_err());

    let refused = cluster.restart(3, &[]).expect_err("it must not start empty").to_string();
    assert!(refused.contains("E158 "), "{refused}");

    cluster.restart(3, &["--restore-from", &file]).expect("it finishes its restore");
    cluster.kill(1).expect("a node dies, so that node 3 is needed");
    let entry = cluster.client().cache().get("key").wait().expect("a get is answered");
    assert_eq!(entry.expect("the key is restored").value, &b"value"[..]);
}

/// The state that the test creates in the cluster before it starts the write load.
struct Before {
    /// The fencing token of a lock that is never released.
    held: u64,
    /// The ids of the jobs, by their payload.
    jobs: BTreeMap<Vec<u8>, u64>,
    /// The session that pushed the last job, over a raw connection.
    session: [u8; 16],
}

impl Before {
    fn make(cluster: &Nodes, client: &Client) -> Before {
        let guard = client.lock("held").acquire().wait().expect("the lock is free");
        let held = guard.fence();
        guard.detach();
        let queue = client.queue("jobs");
        let job = |n: u64| {
            let payload = format!("job {n}").into_bytes();
            let id = queue.push(payload.clone()).wait().expect("a push is acknowledged");
            (payload, id)
        };
        let mut jobs: BTreeMap<_, _> = (1..JOBS).map(job).collect();
        let popped = queue.pop(HOUR, TIMEOUT).wait().expect("a pop is answered");
        assert_eq!(popped.expect("there are jobs").delivery, 1);
        let session = [77; 16];
        let id = push(cluster, session, Opens::Session).expect("it is pushed");
        jobs.insert(b"by hand".to_vec(), id);
        Before { held, jobs, session }
    }

    fn newest(&self) -> u64 {
        self.jobs.values().copied().chain([self.held]).max().expect("there are jobs")
    }

    /// Checks that the restored cluster has the queued jobs, but neither the old sessions nor their
    /// lock. Its new fencing tokens and message ids must exceed `issued`, the highest that the old
    /// cluster issued.
    fn check(&self, restored: &Nodes, client: &Client, issued: u64) {
        let guard = client.lock("held").acquire().wait().expect("nobody holds the lock any more");
        assert!(guard.fence() > issued, "{} after {issued}", guard.fence());

        // Resend a push that `self.session` made in the old cluster, as if its reply had been lost.
        // The restore ended that session, so the push must be refused, even if the client first
        // tries to reopen the session.
        let again = push(restored, self.session, Opens::Nothing);
        assert_eq!(again, Err(Some(Code::SessionUnknown)));
        let again = push(restored, self.session, Opens::Session);
        assert_eq!(again, Err(Some(Code::SessionUnknown)), "it is remembered as ended");

        let (queue, mut jobs) = (client.queue("jobs"), BTreeMap::new());
        while let Some(job) = queue.pop(HOUR, Duration::ZERO).wait().expect("a pop is answered") {
            let deliveries = if job.payload == "job 1" { 2 } else { 1 };
            assert_eq!(job.delivery, deliveries, "the count of deliveries stays");
            jobs.insert(job.payload.to_vec(), job.id);
            job.ack().wait().expect("it is acknowledged");
        }
        assert_eq!(jobs, self.jobs, "each job once, under its id");
        let id = queue.push("one more").wait().expect("a push is acknowledged");
        assert!(id > issued, "{id} after {issued}");
    }
}

/// Selects whether a raw connection opens its session before it sends its call.
#[derive(PartialEq, Eq)]
enum Opens {
    Session,
    Nothing,
}

/// Pushes one job as the first call of a session. Returns the message id, or the error code of the
/// refusal.
fn push(cluster: &Nodes, session: [u8; 16], opens: Opens) -> Result<u64, Option<Code>> {
    let refused = |error| match error {
        AskError::Refused { code, .. } => code,
        other => panic!("{other}"),
    };
    let shard = shard(b"jobs", SHARDS);
    let leader = cluster.leader(shard);
    let address = cluster.nodes()[leader as usize - 1].address;
    let (mut ask, _) = Ask::connect(address, 0, session, TIMEOUT).expect("the node answers");
    if opens == Opens::Session {
        let open = SessionOpen { session, ttl_ms: 600_000 };
        ask.call(SessionOpen::KIND, shard, |out| open.encode(out)).map_err(refused)?;
    }
    let (name, payload) = (b"jobs".as_slice(), b"by hand".as_slice());
    let (sequence, answered_below, priority) = (1, 1, client::PRIORITY);
    let push =
        QueuePush { call: Call { session, sequence, answered_below }, priority, name, payload };
    let pushed = ask.call(QueuePush::KIND, shard, |out| push.encode(out)).map_err(refused)?;
    Ok(Done::decode(&pushed.1).expect("a push is done").token)
}

/// Clients that write continuously, and record the acknowledged writes.
struct Load {
    over: Arc<AtomicBool>,
    noted: Arc<Mutex<Noted>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Noted {
    /// The version of each key. Each key is written once.
    versions: BTreeMap<String, u64>,
    /// The highest fencing token, version or message id that the cluster has issued.
    issued: u64,
}

impl Load {
    fn start(cluster: &Nodes) -> Load {
        let (over, noted) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::default()));
        let threads = (0..3).map(|writer| {
            let client = cluster.client();
            let over = Arc::clone(&over);
            let noted = Arc::clone(&noted);
            std::thread::spawn(move || write_on(writer, &client, &over, &noted))
        });
        let threads = threads.collect();
        Load { over, noted, threads }
    }

    fn versions(&self) -> BTreeMap<String, u64> {
        self.noted.lock().expect("nobody panics with it").versions.clone()
    }

    fn wait_for_keys(&self, count: usize) {
        wait::until_seen(
            "the load has written enough keys",
            || self.versions().len(),
            |&it| it >= count,
        );
    }

    /// Ends the load, and returns the highest fencing token, version or message id that the cluster
    /// issued.
    fn end(self) -> u64 {
        self.over.store(true, Ordering::Release);
        self.threads.into_iter().for_each(|thread| thread.join().expect("no writer fails"));
        self.noted.lock().expect("nobody panics with it").issued
    }
}

fn write_on(writer: u32, client: &Client, over: &AtomicBool, noted: &Mutex<Noted>) {
    let (cache, queue) = (client.cache(), client.queue(format!("load/{writer}")));
    for n in 0.. {
        if over.load(Ordering::Acquire) {
            return;
        }
        let key = format!("line/{writer}/{n}");
        let version = cache.put(&key, key.clone()).wait().expect("a put is acknowledged");
        let guard = client.lock("busy").wait(TIMEOUT).acquire().wait().expect("a grant");
        let id = queue.push(key.clone()).wait().expect("a push is acknowledged");
        let highest = version.max(guard.fence()).max(id);
        guard.release().wait().expect("a release is acknowledged");
        if let Some(message) = queue.pop(HOUR, Duration::ZERO).wait().expect("a pop is answered") {
            message.ack().wait().expect("it is acknowledged");
        }
        let mut noted = noted.lock().expect("nobody panics with it");
        noted.versions.insert(key, version);
        noted.issued = noted.issued.max(highest);
    }
}

#[test]
fn a_restore_caps_the_engines_at_the_shards_unless_engines_is_set() {
    let cluster = Setup::one_node().start();
    let (file, dir) = (cluster.data_dir().join("backup"), cluster.data_dir().join("restored"));
    done(&cluster, &["backup", &text(&file)]);
    let refused = restore(&file, &dir, &["--engines", "2"]);
    assert!(printed(&refused).contains("E142 --engines is 2"), "{refused:?}");
    for flags in [&[][..], &["--cores", "2"]] {
        let restored = restore(&file, &dir, flags);
        assert!(restored.status.success(), "{restored:?}");
        assert!(dir.join("engine-00").exists() && !dir.join("engine-01").exists());
        std::fs::remove_dir_all(&dir).expect("the directory is removed");
    }
}

/// Checks that every key has its recorded version, and that a new write gets a version above
/// `issued`.
fn check_keys(client: &Client, versions: &BTreeMap<String, u64>, issued: u64) {
    for (key, version) in versions {
        let entry = client.cache().get(key).wait().expect("a get is answered");
        let entry = entry.unwrap_or_else(|| panic!("{key} was acknowledged and is gone"));
        assert_eq!((entry.version, &entry.value[..]), (*version, key.as_bytes()));
    }
    let key = versions.keys().next().expect("there are lines");
    let stale = client.cache().put(key, "stale").if_version(issued).wait();
    assert!(matches!(stale, Err(Error::Refused { code: Code::VersionMismatch, .. })), "{stale:?}");
    let version = client.cache().put("another", "line").wait().expect("a put is acknowledged");
    assert!(version > issued, "{version} after {issued}");
}

#[test]
fn a_damaged_backup_and_the_directory_of_a_running_node_are_refused() {
    let cluster = &Setup::one_node().shards(SHARDS).start();
    Before::make(cluster, &cluster.client());
    let file = &cluster.data_dir().join("tercet.backup");
    done(cluster, &["backup", &text(file)]);

    let whole = std::fs::read(file).expect("the backup is there");
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 4;
    let copy = file.with_extension("damaged");
    let dir = cluster.data_dir().join("refused");
    for bytes in [&whole[..whole.len() - 1], &whole[..whole.len() / 2], &flipped] {
        std::fs::write(&copy, bytes).expect("a copy is written");
        let verified = tercet(cluster, &["backup", "--verify", &text(&copy)]);
        assert_eq!(verified.status.code(), Some(1), "{verified:?}");
        let refused = restore(&copy, &dir, &[]);
        assert_eq!(refused.status.code(), Some(65), "{refused:?}");
        assert!(printed(&refused).contains("E125 "), "{refused:?}");
        assert!(!dir.exists(), "nothing is written before the file is read");
    }
    let verified = tercet(cluster, &["backup", "--verify", &text(file)]);
    assert!(verified.status.success(), "{verified:?}");
    let taken = &cluster.nodes()[0].data_dir;
    let refused = restore(file, taken, &[]);
    assert_eq!(refused.status.code(), Some(73), "a node runs there: {refused:?}");
    assert!(printed(&refused).contains("E112 "), "{refused:?}");
}

/// Restores a backup into a cluster of one node.
pub fn restored(file: &Path) -> Nodes {
    // Start a node only to find its ports.
    let mut cluster = Setup::failover(1).shards(SHARDS).start();
    cluster.stop_node(1).expect("it stops");
    let (dir, address) = (cluster.nodes()[0].data_dir.clone(), cluster.nodes()[0].address);
    let refused = restore(file, &dir, &[]);
    assert!(printed(&refused).contains("E122 "), "there is a node in it: {refused:?}");
    cluster.lose_disk(1).expect("its disk is lost");
    let restored = restore(file, &dir, &["--cores", "1", "--listen", &address.to_string()]);
    assert!(restored.status.success(), "{restored:?}");
    cluster.restart(1, &[]).expect("it starts from the backup");
    cluster.wait_leaders().expect("it leads");
    cluster
}

fn restore(file: &Path, dir: &Path, flags: &[&str]) -> Output {
    let mut command = Command::new(program("tercetd"));
    command.arg("restore").arg(file).arg("--data-dir").arg(dir).args(flags);
    command.output().expect("tercetd starts")
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs `tercet cluster`.
fn tercet(cluster: &Nodes, arguments: &[&str]) -> Output {
    let mut command = cluster.tool();
    command.args(["cluster"]).args(arguments);
    command.output().expect("the tool starts")
}

pub fn done(cluster: &Nodes, arguments: &[&str]) {
    let done = tercet(cluster, arguments);
    assert!(done.status.success(), "tercet cluster {arguments:?}: {done:?}");
}

fn text(path: &Path) -> String {
    PathBuf::from(path).into_os_string().into_string().expect("a path of this test is text")
}
