//! A countdown latch: waiters continue once every part of a job is done.
//! `cargo run -p client --example latch` waits, and `cargo run -p client --example latch -- eu`
//! marks a part as done, with a node at 127.0.0.1:7400.
//!
//! A lock's value stores the names of the finished parts. Counting a part down twice is therefore
//! harmless, and progress survives crashes.

use client::{Client, Error};
use std::env;
use std::time::Duration;

/// The name of the lock whose value stores the latch, and of the cache key that waiters watch. The
/// `{tag}` in the name limits that watch to one shard. A latch opens only once, so use a new name
/// for each run.
pub const LATCH: &str = "import/{2026-12-22}";
/// The parts of the job. Their names, separated by spaces, must fit in 256 bytes.
pub const PARTS: [&str; 3] = ["asia", "eu", "us"];
/// The timeout for acquiring the lock. It is longer than a crashed process can hold the lock.
const WAIT: Duration = Duration::from_secs(60);

/// Marks a part of the job as done. After an error, the caller should retry.
pub fn count_down(client: &Client, part: &str) -> Result<(), Error> {
    let guard = client.lock(LATCH).wait(WAIT).acquire().wait()?;
    let value = guard.value().wait()?;
    let value = String::from_utf8_lossy(&value);
    let mut done: Vec<&str> = value.split_whitespace().collect();
    if !done.contains(&part) {
        done.push(part);
    }
    // Write the watched cache key to wake the waiters. They need the lock to read its value, so
    // they see the value that the release below stores.
    client.cache().put(LATCH, []).ttl(WAIT).under(&guard).wait()?;
    guard.release_with(done.join(" ")).wait()
}

/// Returns the parts of the job that are not done yet.
pub fn missing(client: &Client) -> Result<Vec<&'static str>, Error> {
    let guard = client.lock(LATCH).shared().wait(WAIT).acquire().wait()?;
    let value = guard.value().wait()?;
    let value = String::from_utf8_lossy(&value);
    let is_done = |part: &&str| value.split_whitespace().any(|done| done == *part);
    Ok(PARTS.into_iter().filter(|part| !is_done(part)).collect())
}

/// Waits until all parts of the job are done. If it returns an error, the caller can call it again.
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
