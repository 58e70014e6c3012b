//! Tests damage to page files, to which queues spill their messages. Covers a running cluster and
//! `tercetd recover`. Also checks that pages and backups keep their old formats at an old feature
//! level.

use client::Code;
use fixture::{Nodes, Setup, program};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;
use wait::TIMEOUT;

const MESSAGES: u32 = 120;

fn payload(number: u32) -> Vec<u8> {
    format!("{number:07};").repeat(1_000).into_bytes()
}

fn page_file(cluster: &Nodes) -> PathBuf {
    cluster.nodes()[0].data_dir.join("engine-00/pages/g1-2.page")
}

/// Starts one node, and pushes `MESSAGES` messages to the queue `jobs`, which spills them to page
/// files. On return, the file at `page_file` has the only copy of its messages, because the WAL has
/// dropped them.
fn with_backlog(setup: Setup) -> Nodes {
    let flags = ["--queue-memory", "1MiB", "--segment-size", "17MiB", "--segments-max", "4"];
    let cluster = setup.flags(&flags).start();
    let client = cluster.client();
    for number in 0..MESSAGES {
        client.queue("jobs").push(payload(number)).wait().expect("a push is acknowledged");
    }
    // Write more than the four WAL segments hold, so that the backlog is no longer in the WAL.
    for _ in 0..72 {
        wait::until_ok("the WAL has room", || {
            client.cache().put("filler", vec![0; 1_000_000]).wait()
        });
    }
    cluster
}

/// Flips a bit in the second page's file. Returns the numbers of the messages in that page.
fn damage(cluster: &Nodes) -> BTreeSet<u32> {
    let mut bytes = std::fs::read(page_file(cluster)).expect("the page has a file");
    let has = |number: &u32| bytes.windows(24).any(|it| it == &payload(*number)[..24]);
    let numbers: BTreeSet<u32> = (0..MESSAGES).filter(has).collect();
    bytes[1_000] ^= 1;
    std::fs::write(page_file(cluster), bytes).expect("it is written");
    assert!(!numbers.is_empty());
    numbers
}

fn tool(cluster: &Nodes, args: &[&str]) -> Output {
    cluster.tool().args(args).output().expect("tercet starts")
}

fn daemon(args: &[&str], file: &Path, dir: &Path) -> String {
    let mut command = Command::new(program("tercetd"));
    command.arg(args[0]).arg(file).arg("--data-dir").arg(dir).args(&args[1..]);
    let output = command.output().expect("tercetd starts");
    assert!(output.status.success(), "{output:?}");
    text(&[output.stdout, output.stderr].concat())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Consumes the backlog. Returns the numbers of the messages that were not delivered.
fn undelivered(cluster: &Nodes) -> BTreeSet<u32> {
    let client = cluster.client();
    let mut left: BTreeSet<u32> = (0..MESSAGES).collect();
    loop {
        match client.queue("jobs").pop(TIMEOUT, Duration::ZERO).wait() {
            Ok(Some(message)) => {
                let number = text(&message.payload[..7]).parse().expect("it is a number");
                assert!(message.payload == payload(number) && left.remove(&number));
                message.ack().wait().expect("it is acknowledged");
            }
            Ok(None) => return left,
            Err(error) => assert_eq!(error.code(), Some(Code::MessageUnknown), "{error}"),
        }
    }
}

#[test]
fn a_page_that_no_replica_has_costs_its_own_messages_and_they_are_named() {
    let mut cluster = with_backlog(Setup::failover(1));
    cluster.stop_node(1).expect("it stops");
    let in_page = damage(&cluster);
    cluster.restart(1, &[]).expect("it starts");
    let joiner = cluster.spawn_another().expect("another node starts");
    let address = cluster.nodes()[joiner as usize - 1].address.to_string();
    let add = || tool(&cluster, &["cluster", "add-node", &address]);
    wait::until_seen("the node is added", add, |it| it.status.success());

    let status = text(&tool(&cluster, &["status"]).stdout);
    assert!(status.contains(&format!("shard 0: {} messages were lost", in_page.len())), "{status}");
    let log = cluster.log(1);
    assert!(log.contains(&format!("{} messages of queue \"jobs\"", in_page.len())), "{log}");
    assert!(page_file(&cluster).with_extension("page.damaged").exists());
    let printed = tool(&cluster, &["cluster", "backup", "-"]);
    assert!(printed.status.success(), "{}", text(&printed.stderr));
    let file = cluster.data_dir().join("backup");
    std::fs::write(&file, &printed.stdout).expect("it is written");
    client::backup::verify(&file).expect("the standard output is a backup and nothing else");
    assert_eq!(printed.stdout[12], 2, "the backup's version");
    assert_eq!(undelivered(&cluster), in_page);
}

#[test]
fn below_its_level_a_lost_page_shows_in_the_status_and_pages_and_backups_keep_their_formats() {
    let mut cluster = with_backlog(Setup::one_node().level_max(13));
    let backup = tool(&cluster, &["cluster", "backup", "/dev/stdout"]);
    assert_eq!((&backup.stdout[..8], backup.stdout[12]), (&b"TCTBACK1"[..], 1));
    assert!(std::fs::read(page_file(&cluster)).expect("it is there").starts_with(b"TCPG"));
    cluster.stop_node(1).expect("it stops");
    damage(&cluster);
    cluster.restart(1, &[]).expect("it starts");
    assert!(!tool(&cluster, &["cluster", "backup", "-", "--timeout", "1s"]).status.success());
    let status = tool(&cluster, &["status"]);
    assert_eq!(status.status.code(), Some(8), "{status:?}");
    assert!(text(&status.stdout).contains("can't read a page of messages"), "{status:?}");
}

#[test]
fn recover_names_the_messages_of_a_damaged_page_and_takes_them_from_a_backup() {
    let mut cluster = with_backlog(Setup::one_node());
    let (backup, both) = (cluster.data_dir().join("backup"), cluster.data_dir().join("both"));
    let backup_path = backup.to_str().expect("it is text");
    assert!(tool(&cluster, &["cluster", "backup", backup_path]).status.success());
    cluster.stop_node(1).expect("it stops");
    let (in_page, dir) = (damage(&cluster), cluster.nodes()[0].data_dir.clone());

    let recover = ["recover", "--accept-loss", "--others-are-gone", "--with", backup_path];
    let alone = daemon(&recover[..3], &both, &dir);
    let named = format!("{} messages of queue \"jobs\"", in_page.len());
    assert!(alone.contains("LOST: group 1") && alone.contains(&named), "{alone}");
    let merged = daemon(&recover, &both, &dir);
    assert!(!merged.contains("LOST") && merged.contains("from another survivor"), "{merged}");

    cluster.lose_disk(1).expect("it makes room");
    let address = cluster.nodes()[0].address.to_string();
    let restore = ["restore", "--cores", "1", "--segment-size", "17MiB", "--listen", &address];
    daemon(&restore, &both, &dir);
    cluster.restart(1, &[]).expect("it starts from the file");
    assert_eq!(undelivered(&cluster), BTreeSet::new());
}
