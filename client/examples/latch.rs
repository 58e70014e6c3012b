//! A count-down latch: who waits goes on once each part of some work is done. `cargo run -p client --example latch` waits, and
//! `cargo run -p client --example latch -- eu` says that a part is done, with a node at 127.0.0.1:7400.
//!
//! The parts that are done stand by their names in the value of a lock. So it does no harm to count one down twice, and
//! what was counted outlives whoever did it.

use client::{Client, Error};
use std::env;
use std::time::Duration;

/// The lock that keeps the latch. A latch opens once: give each run of the work one of its own. By its tag one shard is watched, and not all.
pub const LATCH: &str = "import/{2026-12-22}";
/// The parts. Their names have at most 256 bytes together, with a blank between two.
pub const PARTS: [&str; 3] = ["asia", "eu", "us"];
/// Longer than a dead process holds the lock.
const WAIT: Duration = Duration::from_secs(60);

/// Says that a part is done. After an error, say it again.
pub fn count_down(client: &Client, part: &str) -> Result<(), Error> {
    let guard = client.lock(LATCH).wait(WAIT).acquire().wait()?;
    let value = guard.value().wait()?;
    let value = String::from_utf8_lossy(&value);
    let mut done: Vec<&str> = value.split_whitespace().collect();
    if !done.contains(&part) {
        done.push(part);
    }
    // Wakes whoever waits. They read under the lock, and so after the release.
    client.cache().put(LATCH, []).ttl(WAIT).under(&guard).wait()?;
    guard.release_with(done.join(" ")).wait()
}

/// The parts that are not done yet.
pub fn missing(client: &Client) -> Result<Vec<&'static str>, Error> {
    let guard = client.lock(LATCH).shared().wait(WAIT).acquire().wait()?;
    let value = guard.value().wait()?;
    let value = String::from_utf8_lossy(&value);
    let is_done = |part: &&str| value.split_whitespace().any(|done| done == *part);
    Ok(PARTS.into_iter().filter(|part| !is_done(part)).collect())
}

/// Waits until all parts are done. After an error, wait again.
pub fn wait(client: &Client) -> Result<(), Error> {
    let mut bell = client.cache().watch(LATCH).wait()?;
    while !missing(client)?.is_empty() {
        bell.next().transpose()?;
    }
    Ok(())
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    if let Some(part) = env::args().nth(1) {
        return count_down(&client, &part);
    }
    println!("waiting for {}", missing(&client)?.join(", "));
    wait(&client)?;
    println!("all parts are done");
    Ok(())
}
