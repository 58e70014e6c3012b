//! Tests of the client against a fake cluster that speaks the wire protocol.

mod admin;
mod auth;
mod backup;
mod bulk;
mod calls;
mod connection_string;
mod driver;
mod fake;
mod futures;
mod give_backs;
mod io;
mod leases;
mod locks;
mod notices;
mod routes;
#[cfg(feature = "tls")]
mod secure;
mod sessions;

use crate::{Client, Config};
use fake::Fake;
use std::time::{Duration, Instant};

fn config(fake: &Fake) -> Config {
    Config::new(fake.addresses()).deadline(Duration::from_secs(3))
}

fn connect(fake: &Fake) -> Client {
    config(fake).connect().unwrap()
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Waits up to five seconds for a condition.
fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(5), "never came true: {what}");
        std::thread::sleep(ms(2));
    }
}
