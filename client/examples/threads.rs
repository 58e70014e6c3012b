//! A lock also gives mutual exclusion between threads that share one client. Run
//! `cargo run -p client --example threads`, with a node at 127.0.0.1:7400.
//!
//! The threads allocate invoice numbers. No number is issued twice, even after a crash. A number is
//! skipped if its thread fails before it receives the reply.

use client::{Client, Error};
use std::thread;

/// The lock whose value is the last number issued.
pub const NUMBERS: &str = "invoices/number";

/// Increments the counter stored as the lock's value, and returns the new number.
pub fn draw(client: &Client) -> Result<u64, Error> {
    let guard = client.lock(NUMBERS).acquire().wait()?;
    let last = number(&guard.value().wait()?);
    // If the lock was lost meanwhile, this stores nothing and fails.
    guard.release_with((last + 1).to_string()).wait()?;
    Ok(last + 1)
}

fn number(value: &[u8]) -> u64 {
    if value.is_empty() {
        return 0;
    }
    String::from_utf8_lossy(value).parse().expect("only numbers are left here")
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(|| draw(&client)));
        for thread in threads {
            println!("invoice {}", thread.join().expect("it does not panic")?);
        }
        Ok(())
    })
}
