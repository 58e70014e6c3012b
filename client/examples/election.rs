//! Leader election: run `cargo run -p client --example election -- 10.0.0.1:80` on each host, with
//! a node at 127.0.0.1:7400. Without an address, the program prints the current leader and each
//! later one.

use client::{Client, Error, LockGuard};
use std::time::Duration;
use std::{env, iter, thread};

/// The lock whose holder is the leader.
pub const OFFICE: &str = "leader/{billing}";

/// Waits until this process is the leader. It leads while the guard is valid, and resigns by
/// releasing it.
///
/// `address` is published to observers. It must have at most 50 bytes and no spaces.
pub fn campaign(client: &Client, address: &str) -> Result<LockGuard, Error> {
    loop {
        let office = client.lock(OFFICE).note(address).acquire_within(Duration::MAX).wait()?;
        // Notify the observers, which watch the cache key that has the same name as the lock.
        match client.cache().put(OFFICE, []).under(&office).wait() {
            Err(error) if error.is_transient() => {}
            written => return written.map(|_| office),
        }
    }
}

/// Returns the leader's address, or `None` if there is no leader.
pub fn leader(client: &Client) -> Result<Option<String>, Error> {
    let office = client.locks().show(OFFICE).wait()?;
    let Some(leader) = office.held.first() else { return Ok(None) };
    // Take the last word, because the library prefixes the note with the host name and the process
    // id.
    let note = String::from_utf8_lossy(&leader.note);
    Ok(note.rsplit(' ').next().map(String::from))
}

/// Returns a blocking iterator over the current leader and the winner of each later election.
pub fn observe(
    client: &Client,
) -> Result<impl Iterator<Item = Result<Option<String>, Error>>, Error> {
    let elections = client.cache().watch(OFFICE).wait()?;
    let read = move || loop {
        match leader(client) {
            Err(error) if error.is_transient() => {}
            found => return found,
        }
    };
    Ok(iter::once(read()).chain(elections.map(move |change| change.and_then(|_| read()))))
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    let Some(address) = env::args().nth(1) else {
        for leader in observe(&client)? {
            println!("{}", leader?.as_deref().unwrap_or("nobody leads"));
        }
        return Ok(());
    };
    let office = campaign(&client, &address)?;
    println!("{address} leads under fence {}", office.fence());
    for round in 0..60 {
        // A deposed leader's write is refused, which ends this process.
        client.cache().put("round/{billing}", round.to_string()).under(&office).wait()?;
        thread::sleep(Duration::from_secs(1));
    }
    office.release().wait()
}
