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
use std::time::Duration;
use wait::TIMEOUT;

/// The deadline in tests where some calls must time out and others must not.
const DEADLINE: Duration = Duration::from_secs(2);

fn config(fake: &Fake) -> Config {
    Config::new(fake.addresses()).deadline(TIMEOUT).session_ttl(TIMEOUT)
}

fn connect(fake: &Fake) -> Client {
    config(fake).connect().unwrap()
}

/// Connects a client whose calls have a short deadline. Connecting has the same deadline, and so
/// may fail.
fn connect_with_deadline(fake: &Fake, deadline: Duration) -> Client {
    wait::until_ok("a client connects", || config(fake).deadline(deadline).connect())
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}
