//! Measures the longest time for which a fault keeps a client of the library from writing.

use super::ChaosError;
use crate::cluster::Servers;
use client::Client;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of keys that are written in turn. They fall into all shards.
const KEYS: u32 = 64;
const PAUSE: Duration = Duration::from_millis(5);

/// A client that writes one key after the other, until this is dropped.
pub struct Stalls(Arc<Mutex<Gaps>>);

struct Gaps {
    written_at: Instant,
    longest: Duration,
}

impl Stalls {
    /// Connects the client, and starts its thread.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if it cannot connect.
    pub fn start(servers: &Servers) -> Result<Stalls, ChaosError> {
        let client = servers.config().name("chaos-stalls").connect().map_err(|why| {
            ChaosError::Tool { what: "connecting a client".into(), why: io::Error::other(why) }
        })?;

        let gaps = Gaps { written_at: Instant::now(), longest: Duration::ZERO };
        let gaps = Arc::new(Mutex::new(gaps));
        let shared = Arc::downgrade(&gaps);
        std::thread::spawn(move || write_keys(&client, &shared));
        Ok(Stalls(gaps))
    }

    /// Returns the longest stall since the last call. One that still lasts counts up to now.
    pub fn take_longest(&self) -> Duration {
        let mut gaps = lock(&self.0);
        gaps.end_gap();
        std::mem::take(&mut gaps.longest)
    }
}

impl Gaps {
    fn end_gap(&mut self) {
        self.longest = self.longest.max(self.written_at.elapsed());
        self.written_at = Instant::now();
    }
}

fn lock(gaps: &Mutex<Gaps>) -> MutexGuard<'_, Gaps> {
    gaps.lock().expect("no thread panics with the lock")
}

/// Writes each key until that succeeds, so that one shard's stall is not hidden by the others.
fn write_keys(client: &Client, gaps: &Weak<Mutex<Gaps>>) {
    let mut written = 0;
    while let Some(gaps) = gaps.upgrade() {
        let key = format!("stalls/{}", written % KEYS);
        if client.cache().put(&key, "x").wait().is_ok() {
            lock(&gaps).end_gap();
            written += 1;
        }
        sleep(PAUSE);
    }
}
