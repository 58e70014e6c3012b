//! Makes blocking calls one at a time, so that `harness/bench/cost` can count their instructions and allocations:
//! `library-cost get`, `put` or `lock`.
//!
//! The server is the fake node from the client library's tests. It runs in a child process, so its instructions are not
//! counted. It delays each reply by 5 ms, so every call takes the same path: the calling thread sleeps, wakes up and
//! reads its own reply.

#[path = "../../../../client/src/tests/fake.rs"]
#[allow(dead_code, clippy::unwrap_used)]
mod fake;

use client::Client;
use std::error::Error;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

const ROUNDS: usize = 200;

fn main() -> Result<(), Box<dyn Error>> {
    let operation = std::env::args().nth(1).unwrap_or_default();
    if operation == "node" {
        return serve();
    }
    let mut node = Command::new(std::env::args().next().ok_or("no program name")?);
    let mut node = node.arg("node").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let output = BufReader::new(node.stdout.take().ok_or("no pipe")?);
    let address = output.lines().next().ok_or("the node did not start")??;
    let client = Client::connect([address])?;
    let (cache, key, value) = (client.cache(), "key/00000042", [7; 128]);
    cache.put(key, value).wait()?;
    for _ in 0..ROUNDS {
        match operation.as_str() {
            "get" => assert!(cache.get(key).wait()?.is_some()),
            "put" => assert!(cache.put(key, value).wait()? > 0),
            "lock" => client.lock(key).acquire().wait()?.release().wait()?,
            _ => panic!("the operation must be get, put or lock"),
        }
        end_of_round();
    }
    client.close();
    assert!(node.wait()?.success());
    Ok(())
}

/// Marks the end of a round. Callgrind dumps its instruction counts whenever this function is called.
#[inline(never)]
fn end_of_round() {
    std::hint::black_box(ROUNDS);
}

/// Runs a fake node until this process's standard input is closed.
fn serve() -> Result<(), Box<dyn Error>> {
    let fake = fake::Fake::new(1, 1);
    fake.rule(|_| {
        std::thread::sleep(Duration::from_millis(5));
        fake::Act::Serve
    });
    println!("{}", fake.addresses()[0]);
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}
