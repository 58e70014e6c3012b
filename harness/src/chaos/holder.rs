//! A process that holds locks and trusts them. It is a process, so that it can be stopped with all its threads.
//!
//! It has one client. For each name a thread takes the lock, writes a few times to what the lock protects, and releases it.
//! It never looks at its guard before it writes. Only when a write is refused does it say whether the guard knows
//! that the lock is lost.
//!
//! Another thread for each row of [`CIRCLES`] takes two locks by one transaction. Every other holder takes them in the
//! other order, so that they come to wait for each other.
//!
//! It speaks with whoever started it by lines, one answer for each:
//!
//! ```text
//! write NAME FENCE GRANT      a write under a grant: taken, or late
//! lost NAME FENCE             the write was late, and the guard says that the lock is lost: noted
//! held NAME FENCE             the write was late, and the guard says that the lock is held: noted
//! circle ROW both             a transaction got both locks: noted
//! circle ROW deadlock         it was refused as the victim of a circle: noted
//! circle ROW timeout          its wait ran out: noted
//! ```

use super::schedule::SESSION_TTL_MS;
use crate::cluster::Servers;
use crate::cluster::launch::end_with;
use client::{Client, Code, Config, Error};
use rustix::process::Signal;
use std::io::{self, Write};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::Duration;
use wire::random::Random;

/// The hidden command of `tercet-bench` that holds locks.
pub const HOLD: &str = "__hold";
/// Names under which holders write.
pub const NAMES: usize = 4;
/// Names that holders take in opposite order. The first two live in one shard, the others in two.
pub const CIRCLES: [[&str; 2]; 2] =
    [["chaos/{circle}/1", "chaos/{circle}/2"], ["chaos/circle/{0}", "chaos/circle/{4}"]];

/// How long a holder waits for a lock.
const WAIT: Duration = Duration::from_secs(5);
/// How long another call may take, and how long to wait after one that failed.
const DEADLINE: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// Writes under one grant, at most.
const WRITES_MAX: u64 = 8;
/// Between two writes, at most, in milliseconds.
const PAUSE_MS_MAX: u64 = 20;

/// Holds locks until it is ended: `PARENT NUMBER`, with the cluster in [`Servers::VARIABLE`]. Comes back only when it can't begin.
///
/// # Errors
/// When the parent is gone, or an argument is missing.
pub fn hold(arguments: &[String]) -> io::Result<()> {
    let [parent, number] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too few arguments"));
    };
    end_with(parent, Signal::KILL)?;
    let number: u64 = number.parse().map_err(io::Error::other)?;
    let client = connect(&Servers::inherited()?);
    let pipe = Pipe::default();
    std::thread::scope(|scope| {
        let (client, pipe) = (&client, &pipe);
        for name in 0..NAMES {
            let chance = Random::new(number * NAMES as u64 + name as u64);
            scope.spawn(move || write_under(client, name, pipe, chance));
        }
        for row in 0..CIRCLES.len() {
            scope.spawn(move || close_circles(client, row, pipe, number));
        }
    });
    Ok(())
}

fn connect(servers: &str) -> Client {
    let ttl = Duration::from_millis(SESSION_TTL_MS.into());
    let config = Config::new([servers]).session_ttl(ttl).deadline(DEADLINE).name("holder");
    loop {
        match config.clone().connect() {
            Ok(client) => return client,
            // The nodes may all be down right now.
            Err(_) => sleep(RETRY_EVERY),
        }
    }
}

/// What speaks with whoever started this: one thread at a time.
#[derive(Default)]
struct Pipe(Mutex<()>);

impl Pipe {
    fn ask(&self, what: &str) -> String {
        let _turn = self.0.lock().expect("whoever asks does not panic");
        let mut answer = String::new();
        let said = writeln!(io::stdout(), "{what}").and_then(|()| io::stdout().flush());
        if said.and_then(|()| io::stdin().read_line(&mut answer)).is_ok_and(|bytes| bytes > 0) {
            return answer.trim().into();
        }
        // Nobody listens any more.
        std::process::exit(0);
    }
}

fn write_under(client: &Client, name: usize, pipe: &Pipe, mut chance: Random) {
    for grant in 1u64.. {
        let lock = client.lock(format!("chaos/fenced/{name}")).wait(WAIT);
        let Ok(guard) = lock.acquire().wait() else {
            sleep(RETRY_EVERY);
            continue;
        };
        let fence = guard.fence();
        for _ in 0..chance.u64(1..=WRITES_MAX) {
            if pipe.ask(&format!("write {name} {fence} {grant}")) == "late" {
                let stands = if guard.lost().is_some() { "lost" } else { "held" };
                pipe.ask(&format!("{stands} {name} {fence}"));
                break;
            }
            sleep(Duration::from_millis(chance.u64(0..=PAUSE_MS_MAX)));
        }
        // One that was lost has nothing to release.
        let _ = guard.release().wait();
    }
}

fn close_circles(client: &Client, row: usize, pipe: &Pipe, number: u64) {
    let [one, other] = CIRCLES[row];
    let (first, second) = if number.is_multiple_of(2) { (one, other) } else { (other, one) };
    loop {
        let both = client.transaction();
        let Ok(_first) = both.lock(first).wait(WAIT).acquire().wait() else {
            sleep(RETRY_EVERY);
            continue;
        };
        // Time for somebody else to take the other one.
        sleep(Duration::from_millis(PAUSE_MS_MAX));
        let outcome = match both.lock(second).wait(WAIT).acquire().wait() {
            Ok(_) => "both",
            Err(Error::Refused { code: Code::Deadlock, .. }) => "deadlock",
            Err(Error::Refused { code: Code::LockTimeout, .. }) => "timeout",
            Err(_) => {
                sleep(RETRY_EVERY);
                continue;
            }
        };
        pipe.ask(&format!("circle {row} {outcome}"));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_circle_is_within_a_shard_and_one_goes_over_two() {
        let shard = |name: &str| wire::name::shard(name.as_bytes(), crate::chaos::splits::SHARDS);
        assert_eq!(super::CIRCLES.map(|[one, other]| shard(one) == shard(other)), [true, false]);
    }
}
