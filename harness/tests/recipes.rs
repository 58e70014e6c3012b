//! The examples of docs/guide/recipes.md work as that page says, on real nodes, even when a client
//! dies.
#![allow(dead_code)] // A test has no use for an example's `main`.

#[path = "../../client/examples/barrier.rs"]
mod barrier;
#[path = "../../client/examples/election.rs"]
mod election;
#[path = "../../client/examples/files.rs"]
mod files;
#[path = "../../client/examples/latch.rs"]
mod latch;
#[path = "../../client/examples/nightly.rs"]
mod nightly;
#[path = "../../client/examples/threads.rs"]
mod threads;

use client::{Client, Error, LockGuard};
use fixture::{Nodes, Setup};
use std::fs;
use std::io::ErrorKind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};
use wait::{STALL_MAX, TIMEOUT};

/// Returns a client with a short session TTL, so that the cluster notices its death soon.
fn connect_mortal(cluster: &Nodes) -> Client {
    cluster.config().session_ttl(STALL_MAX).connect().expect("the cluster answers")
}

/// Simulates a killed process: the session and its locks remain until the TTL expires.
fn dies(client: &Client) {
    client.clone().detach();
}

#[test]
fn threads_draw_each_number_once() {
    let cluster = Setup::one_node().shards(3).start();
    let (client, mortal) = (cluster.client(), connect_mortal(&cluster));
    let _held = mortal.lock(threads::NUMBERS).acquire().wait().expect("it is free");
    dies(&mortal);
    let drawn = Mutex::new(Vec::new());
    scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..25 {
                    let number = threads::draw(&client).expect("the lock becomes free");
                    drawn.lock().expect("nobody panics").push(number);
                }
            });
        }
    });
    let mut drawn = drawn.into_inner().expect("nobody panics");
    drawn.sort_unstable();
    assert_eq!(drawn, (1..=100).collect::<Vec<_>>());
}

#[test]
fn a_job_begins_once_in_a_time_whoever_dies() {
    let cluster = Setup::one_node().shards(3).start();
    const APART: Duration = STALL_MAX;
    let [one, two, mortal] = [cluster.client(), cluster.client(), connect_mortal(&cluster)];
    let run = |client: &Client| nightly::at_most_once(client, APART, |_| Ok(()));
    let ran = scope(|scope| {
        let runs = [&one, &two].map(|client| scope.spawn(|| run(client)));
        runs.map(|run| run.join().expect("it does not panic"))
    });
    assert!(matches!(ran, [Ok(true), Ok(false)] | [Ok(false), Ok(true)]), "{ran:?}");
    let opens = || one.lock(nightly::CLEANUP).wait(TIMEOUT).acquire().wait().expect("it opens");
    opens().release().wait().expect("it was held");
    let begun = Instant::now();
    let died = nightly::at_most_once(&mortal, APART, |_| {
        dies(&mortal);
        Ok(())
    });
    assert_eq!(died, Ok(true));
    assert_eq!(run(&two), Ok(false));
    drop(opens());
    assert!(begun.elapsed() >= APART * 9 / 10, "after {:?}", begun.elapsed());
}

#[test]
fn a_job_is_finished_once_a_day_whoever_dies() {
    let cluster = Setup::one_node().shards(3).start();
    let [client, mortal] = [cluster.client(), connect_mortal(&cluster)];
    let runs = AtomicU32::new(0);
    let job = |_: &LockGuard| {
        runs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };
    let died = nightly::until_done(&mortal, "2026-12-22", |_| {
        dies(&mortal);
        Ok(())
    });
    assert!(died.is_err(), "nobody heard that it was finished");
    assert_eq!(nightly::until_done(&client, "2026-12-22", job), Ok(true));
    assert_eq!(nightly::until_done(&client, "2026-12-22", job), Ok(false));
    assert_eq!(nightly::until_done(&client, "2026-12-21", job), Ok(false), "it comes too late");
    assert_eq!(nightly::until_done(&client, "2026-12-23", job), Ok(true));
    assert_eq!(runs.into_inner(), 2);
}

#[test]
fn one_leads_and_all_know_which() {
    let cluster = Setup::one_node().shards(3).start();
    let [one, mortal] = [cluster.client(), connect_mortal(&cluster)];
    let leader = || election::leader(&one).expect("the cluster answers");
    let mut observed = election::observe(&one).expect("the cluster answers");
    let mut told = || observed.next().expect("it goes on").expect("the cluster answers");
    assert_eq!(told(), None);
    let first = election::campaign(&mortal, "10.0.0.1:80").expect("nobody leads");
    assert_eq!(told().as_deref(), Some("10.0.0.1:80"));
    dies(&mortal);
    let second = election::campaign(&one, "10.0.0.2:80").expect("the first one died");
    assert!(!first.is_valid(), "the first one knew it before");
    assert!(second.fence() > first.fence());
    assert_eq!(told().as_deref(), Some("10.0.0.2:80"));
    second.release().wait().expect("it led to the end");
    assert_eq!(leader(), None);
}

#[test]
fn a_latch_opens_once_all_parts_are_done() {
    let cluster = Setup::one_node().shards(3).start();
    let [client, mortal] = [cluster.client(), connect_mortal(&cluster)];
    scope(|scope| {
        let waits = [(); 2].map(|()| scope.spawn(|| latch::wait(&client)));
        latch::count_down(&mortal, "eu").expect("it is counted");
        let _held = mortal.lock(latch::LATCH).acquire().wait().expect("it is free");
        dies(&mortal);
        for part in ["eu", "asia"] {
            latch::count_down(&client, part).expect("it is counted");
        }
        assert_eq!(latch::missing(&client), Ok(vec!["us"]));
        assert!(waits.iter().all(|wait| !wait.is_finished()), "it is closed");
        latch::count_down(&client, "us").expect("it is counted");
        for wait in waits {
            assert_eq!(wait.join().expect("it does not panic"), Ok(()));
        }
    });
}

#[test]
fn nobody_begins_a_round_before_all_have_finished_the_one_before() {
    let cluster = Setup::one_node().shards(3).start();
    const ROUNDS: u32 = 4;
    let finished = [(); barrier::PARTIES].map(|()| AtomicU32::new(0));
    let play = |client: &Client, party: usize, rounds: std::ops::RangeInclusive<u32>| {
        for round in rounds {
            finished[party].store(round, Ordering::SeqCst);
            barrier::meet(client, party, round)?;
            let others = finished.iter().map(|it| it.load(Ordering::SeqCst));
            assert!(others.min() >= Some(round), "party {party} passed round {round} too early");
        }
        Ok::<(), Error>(())
    };
    scope(|scope| {
        let play = &play;
        for party in 1..barrier::PARTIES {
            let client = cluster.client();
            scope.spawn(move || play(&client, party, 1..=ROUNDS).expect("all come"));
        }
        let mortal = connect_mortal(&cluster);
        play(&mortal, 0, 1..=2).expect("all come");
        let _held = mortal.lock(barrier::BARRIER).acquire().wait().expect("it becomes free");
        dies(&mortal);
        let client = cluster.client();
        let last = barrier::finished(&client).expect("the cluster answers")[0];
        assert_eq!(last, 2);
        play(&client, 0, last..=ROUNDS).expect("all come");
    });
}

#[test]
fn a_file_refuses_whoever_lost_its_lock() {
    let cluster = Setup::one_node().shards(3).start();
    let path = cluster.data_dir().join("rates.txt");
    fs::write(&path, "").expect("a file is written");
    let [one, two, mortal] = [cluster.client(), cluster.client(), connect_mortal(&cluster)];
    let held = mortal.lock(path.as_os_str().as_encoded_bytes()).acquire().wait().expect("free");
    files::write(&path, held.fence(), "first\n").expect("it is held");
    dies(&mortal);
    scope(|scope| {
        for client in [&one, &two] {
            scope.spawn(|| {
                for _ in 0..10 {
                    let change = |text| text + "a line\n";
                    files::change(client, &path, change).expect("the lock becomes free");
                    let text = files::read(client, &path).expect("the lock becomes free");
                    assert!(text.ends_with('\n'), "{text:?}");
                }
            });
        }
    });
    let late = files::write(&path, held.fence(), "late").expect_err("others were here since");
    assert_eq!(late.kind(), ErrorKind::PermissionDenied);
    let text = files::read(&one, &path).expect("the lock is free");
    assert_eq!(text, format!("first\n{}", "a line\n".repeat(20)));
}
