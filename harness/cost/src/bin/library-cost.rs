//! Makes calls, so that `harness/bench/cost` can count their instructions and allocations:
//! `library-cost OPERATION BATCH`. The operation is `get`, `put` or `lock`. Each round makes
//! `BATCH` calls, 1 by default, and then waits for them.
//!
//! The server is the fake node from the client library's tests. It runs in a child process, so its
//! instructions are not counted. It delays each round's replies by 5 ms, so every lone call takes
//! the same path: the calling thread sleeps, wakes up and reads its own reply.

#[path = "../../../../client/src/tests/fake.rs"]
#[allow(dead_code, clippy::unwrap_used)]
mod fake;

use client::Config;
use std::error::Error;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;
use wire::message::{CacheGet, CachePut};

const ROUNDS: usize = 200;
/// The client's deadline and session TTL. CI runs this at the lowest priority, so it can stall for
/// many seconds.
const PATIENCE: Duration = Duration::from_secs(600);

fn main() -> Result<(), Box<dyn Error>> {
    let operation = std::env::args().nth(1).unwrap_or_default();
    let batch: usize = std::env::args().nth(2).map_or(Ok(1), |it| it.parse())?;
    if operation == "node" {
        return serve(batch);
    }
    let mut node = Command::new(std::env::args().next().ok_or("no program name")?);
    let mut node = node
        .args(["node", &batch.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let output = BufReader::new(node.stdout.take().ok_or("no pipe")?);
    let address = output.lines().next().ok_or("the node did not start")??;
    let client = Config::new([address]).deadline(PATIENCE).session_ttl(PATIENCE).connect()?;
    let (cache, key, value) = (client.cache(), "key/00000042", [7; 128]);
    cache.put(key, value).wait()?;
    let (mut gets, mut puts) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        match operation.as_str() {
            "get" if batch > 1 => {
                gets.extend((0..batch).map(|_| cache.get(key)));
                gets.drain(..)
                    .try_for_each(|get| get.wait().map(|entry| assert!(entry.is_some())))?;
            }
            "put" if batch > 1 => {
                puts.extend((0..batch).map(|_| cache.put(key, value).send()));
                puts.drain(..)
                    .try_for_each(|put| put.wait().map(|version| assert!(version > 0)))?;
            }
            "get" => assert!(cache.get(key).wait()?.is_some()),
            "put" => assert!(cache.put(key, value).wait()? > 0),
            "lock" if batch == 1 => client.lock(key).acquire().wait()?.release().wait()?,
            _ => panic!("the operation must be get, put or, with a batch of 1, lock"),
        }
        end_of_round();
    }
    client.close();
    assert!(node.wait()?.success());
    Ok(())
}

/// Marks the end of a round. Callgrind dumps its instruction counts whenever this function is
/// called.
#[inline(never)]
fn end_of_round() {
    std::hint::black_box(ROUNDS);
}

/// Runs a fake node until this process's standard input is closed.
fn serve(batch: usize) -> Result<(), Box<dyn Error>> {
    let fake = fake::Fake::new(1, 1);
    let mut calls = 0;
    fake.rule(move |seen| {
        calls += usize::from(matches!(seen.kind, CacheGet::KIND | CachePut::KIND));
        // The rounds begin with the second call.
        if calls % batch == 2 % batch {
            std::thread::sleep(Duration::from_millis(5));
        }
        fake::Act::Serve
    });
    println!("{}", fake.addresses()[0]);
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}
