//! A barrier: no party starts a round until all have finished the previous one. Run
//! `cargo run -p client --example barrier -- 0`, and the same with 1 and 2 in other shells, with a
//! node at 127.0.0.1:7400.
//!
//! A lock's value stores each party's last finished round. A party that crashes restarts after that
//! round, and the others wait for it.

use client::{Client, Error};
use std::time::Duration;
use std::{env, thread};

/// The name of the lock whose value stores the barrier, and of the cache key that waiters watch.
/// The `{tag}` in the name limits that watch to one shard.
pub const BARRIER: &str = "simulation/{rounds}";
/// The number of parties. Their round numbers, separated by spaces, must fit in 256 bytes.
pub const PARTIES: usize = 3;
/// The timeout for acquiring the lock. It is longer than a crashed process can hold the lock.
const WAIT: Duration = Duration::from_secs(60);

/// Records that a party has finished a round, and waits until all parties have finished it. After
/// an error, the caller should retry.
pub fn meet(client: &Client, party: usize, round: u32) -> Result<(), Error> {
    let guard = client.lock(BARRIER).wait(WAIT).acquire().wait()?;
    let mut rounds = parse(&guard.value().wait()?);
    rounds[party] = rounds[party].max(round);
    // Write the watched cache key to wake the waiters. They need the lock to read its value, so
    // they see the value that the release below stores.
    client.cache().put(BARRIER, []).ttl(WAIT).under(&guard).wait()?;
    guard.release_with(rounds.map(|round| round.to_string()).join(" ")).wait()?;
    let mut bell = client.cache().watch(BARRIER).wait()?;
    while finished(client)?.iter().any(|finished| *finished < round) {
        bell.next().transpose()?;
    }
    Ok(())
}

/// Returns the number of the last round that each party finished. The first round is 1.
pub fn finished(client: &Client) -> Result<[u32; PARTIES], Error> {
    let guard = client.lock(BARRIER).shared().wait(WAIT).acquire().wait()?;
    Ok(parse(&guard.value().wait()?))
}

/// Parses the lock's value into the number of rounds that each party has finished; 0 for a party
/// that is not listed.
fn parse(value: &[u8]) -> [u32; PARTIES] {
    let mut rounds = [0; PARTIES];
    for (round, text) in rounds.iter_mut().zip(String::from_utf8_lossy(value).split_whitespace()) {
        *round = text.parse().expect("only numbers are left here");
    }
    rounds
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    let party = env::args().nth(1).and_then(|party| party.parse().ok());
    let party = party.filter(|party| *party < PARTIES).expect("name a party: barrier 0");
    let mut round = finished(&client)?[party];
    loop {
        // Call `meet` before working, because a party that restarts after finishing a round must
        // still wait for the others to finish it.
        meet(&client, party, round)?;
        round += 1;
        println!("party {party} works on round {round}");
        thread::sleep(Duration::from_secs(1));
    }
}
