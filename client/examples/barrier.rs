//! A barrier: nobody begins a round before all have finished the one before. `cargo run -p client --example barrier -- 0`, and
//! the same with 1 and 2 in other shells, with a node at 127.0.0.1:7400.
//!
//! The round that each party finished last stands in the value of a lock. So a party that dies loses nothing: it begins
//! anew behind that round, and the others wait for it.

use client::{Client, Error};
use std::time::Duration;
use std::{env, thread};

/// The lock that keeps the barrier. By its tag one shard is watched, and not all.
pub const BARRIER: &str = "simulation/{rounds}";
/// How many meet. The numbers of their rounds have at most 256 bytes together, with a blank between two.
pub const PARTIES: usize = 3;
/// Longer than a dead process holds the lock.
const WAIT: Duration = Duration::from_secs(60);

/// Says that a party finished a round, and waits until all have. After an error, meet again.
pub fn meet(client: &Client, party: usize, round: u32) -> Result<(), Error> {
    let guard = client.lock(BARRIER).wait(WAIT).acquire().wait()?;
    let mut rounds = parse(&guard.value().wait()?);
    rounds[party] = rounds[party].max(round);
    // Wakes whoever waits. They read under the lock, and so after the release.
    client.cache().put(BARRIER, []).ttl(WAIT).under(&guard).wait()?;
    guard.release_with(rounds.map(|round| round.to_string()).join(" ")).wait()?;
    let mut bell = client.cache().watch(BARRIER).wait()?;
    while finished(client)?.iter().any(|finished| *finished < round) {
        bell.next().transpose()?;
    }
    Ok(())
}

/// The round that each party finished last. Rounds are counted from 1 on.
pub fn finished(client: &Client) -> Result<[u32; PARTIES], Error> {
    let guard = client.lock(BARRIER).shared().wait(WAIT).acquire().wait()?;
    Ok(parse(&guard.value().wait()?))
}

/// Whoever does not stand there finished none.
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
        // A party that died after it finished a round still has to meet the others there.
        meet(&client, party, round)?;
        round += 1;
        println!("party {party} works on round {round}");
        thread::sleep(Duration::from_secs(1));
    }
}
