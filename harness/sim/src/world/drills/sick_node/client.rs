//! A client that writes as fast as it can through the real client core.

use crate::clients::driver::{SESSION, moment};
use crate::clients::encoded::Encoded;
use crate::layout::initial_addresses;
use client::core::{Caller, Core, Finished, Outcome, Settings, Submission};
use engine::time::{Duration, Time};
use wire::Call;
use wire::message::{CachePut, Expect};
use wire::random::Random;

/// The library's default.
const SESSION_TTL: Duration = Duration::from_secs(10);
const CALL_MAX: Duration = Duration::from_secs(30);
/// The size of a value in the steady load, in bytes.
pub const VALUE_BYTES: usize = 2_000;

pub struct Client {
    pub core: Core<Encoded>,
    pub is_ready: bool,
    /// The number of puts that the client keeps open.
    pub open_max: usize,
    /// The number of keys that the puts go round.
    pub keys: u64,
    puts: u64,
    pub succeeded: u64,
    pub failed: u64,
    /// The number of sessions that have ended, each of which would have lost its locks.
    pub sessions_lost: u64,
}

impl Client {
    pub fn new(rng: &mut Random) -> Client {
        let settings = Settings {
            addresses: initial_addresses(),
            map: None,
            session_ttl: SESSION_TTL,
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: rng.id(),
        };
        let mut core = Core::new(moment(Time::ZERO), settings);
        core.use_relays();

        Client {
            core,
            is_ready: false,
            open_max: 2,
            keys: 200,
            puts: rng.u64(..1_000),
            succeeded: 0,
            failed: 0,
            sessions_lost: 0,
        }
    }

    /// Runs the core's timers, and starts the puts that are missing.
    pub fn step(&mut self, now: Time) {
        if self.core.wake_at() <= moment(now) {
            self.core.tick(moment(now));
        }
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(&finished);
        }
        while self.is_ready && self.core.calls() < self.open_max {
            self.put(now, VALUE_BYTES);
        }
    }

    pub fn put(&mut self, now: Time, bytes: usize) {
        self.puts += 1;
        let key = format!("key{}", self.puts % self.keys);
        let ask = Encoded::of(CachePut {
            call: Call::NONE,
            version: 0,
            ttl_ms: 0,
            expect: Expect::Any,
            key: key.as_bytes(),
            value: &vec![self.puts as u8; bytes],
        });

        let caller = Caller::Waits;
        let put =
            Submission { ask, session: SESSION, shard: None, limit: CALL_MAX, bound: None, caller };
        self.core.submit(moment(now), put);
    }

    pub fn on_finished(&mut self, finished: &Finished<'_, Encoded>) {
        match finished.outcome {
            Outcome::Done { .. } => self.succeeded += 1,
            _ => self.failed += 1,
        }
    }
}
