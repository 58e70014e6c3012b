//! Two transfers that lock the same accounts in opposite order:
//! `cargo run -p client --example deadlock`, with a node at 127.0.0.1:7400 or at `TERCET_SERVERS`.
//!
//! They deadlock. The cluster refuses the younger transaction, which releases its lock and retries.

use client::{Client, Code, Error};
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Locks both accounts, and calls `between` while only the first is locked.
fn transfer(client: &Client, [from, to]: [&str; 2], between: impl FnOnce()) -> Result<(), Error> {
    let transaction = client.transaction();
    let _from = transaction.lock(from).wait(WAIT).acquire().wait()?;
    between();
    let _to = transaction.lock(to).wait(WAIT).acquire().wait()?;
    println!("{from} -> {to}: done");
    Ok(())
}

fn main() -> Result<(), Error> {
    let servers = std::env::var("TERCET_SERVERS").unwrap_or_else(|_| "127.0.0.1:7400".into());
    let client = Client::connect(servers.split(','))?;
    let both_have_one = Barrier::new(2);
    let insist = |accounts @ [from, to]: [&str; 2]| {
        let tried = transfer(&client, accounts, || {
            println!("{from} -> {to}: has {from}, wants {to}");
            both_have_one.wait();
        });
        match tried {
            Err(error) if error.code() == Some(Code::Deadlock) => {
                println!("{from} -> {to}: refused as a deadlock, begins anew");
                transfer(&client, accounts, || ())
            }
            other => other,
        }
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| insist(["bob", "ada"]));
        insist(["ada", "bob"]).and(other.join().expect("a transfer does not panic"))
    })?;
    client.close();
    Ok(())
}
