//! A process that holds locks. It is a separate process so that SIGSTOP can pause all its threads.
//!
//! It has one client, and one thread for each lock. The thread acquires the lock, asks the parent
//! process a few times to write to a file, and releases the lock. The parent refuses a write with a
//! stale fencing token as *late* (see `fenced.rs`). The thread deliberately does not check its lock
//! guard before a write. Only after a refusal does it report whether the guard knows that the lock
//! is lost.
//!
//! For each row of [`CYCLES`], another thread takes two locks in one transaction. Odd and even
//! holders use opposite orders, so they deadlock.
//!
//! The process sends its parent one line per request, and gets one line in reply:
//!
//! ```text
//! write NAME FENCE GRANT      a write under a grant; the reply is "taken" or "late"
//! lost NAME FENCE             the write was late, and the guard reports the lock as lost
//! held NAME FENCE             the write was late, and the guard reports the lock as held
//! cycle ROW both              a transaction got both locks
//! cycle ROW deadlock          a transaction was refused as a deadlock victim
//! cycle ROW timeout           a transaction's wait timed out
//! ```
//!
//! The reply to all but `write` is "noted".

use super::schedule::SESSION_TTL_MS;
use crate::cluster::Servers;
use crate::cluster::launch::exit_with_parent;
use client::{Client, Code, Config, Error};
use rustix::process::Signal;
use std::io::{self, Write};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::Duration;
use wire::random::Random;

/// The hidden `tercet-bench` subcommand that runs a lock holder process.
pub const HOLD: &str = "__hold";
/// The number of locks that the holders acquire to protect their writes.
pub const NAMES: usize = 4;
/// Pairs of locks that holders take in opposite orders. The first pair is in one shard, and the
/// second spans two.
pub const CYCLES: [[&str; 2]; 2] =
    [["chaos/{circle}/1", "chaos/{circle}/2"], ["chaos/circle/{0}", "chaos/circle/{4}"]];

/// The time for which a holder waits for a lock.
const WAIT: Duration = Duration::from_secs(5);
/// The deadline of calls that do not wait for a lock. `RETRY_EVERY` is the pause after a failed
/// call.
const DEADLINE: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// The maximum number of writes under one grant.
const WRITES_MAX: u64 = 8;
/// The longest pause between two writes, in milliseconds.
const PAUSE_MS_MAX: u64 = 20;

/// Holds locks until the process is killed. The arguments are `PARENT NUMBER`, and
/// [`Servers::VARIABLE`] names the cluster. Returns only if it cannot start.
///
/// # Errors
/// When the parent is gone, or an argument is missing.
pub fn hold(arguments: &[String]) -> io::Result<()> {
    let [parent, number] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too few arguments"));
    };
    exit_with_parent(parent, Signal::KILL)?;
    let number: u64 = number.parse().map_err(io::Error::other)?;
    let client = connect(&Servers::inherited()?);
    let pipe = Pipe::default();
    std::thread::scope(|scope| {
        let (client, pipe) = (&client, &pipe);
        for name in 0..NAMES {
            let random = Random::new(number * NAMES as u64 + name as u64);
            scope.spawn(move || write_under(client, name, pipe, random));
        }
        for row in 0..CYCLES.len() {
            scope.spawn(move || close_cycles(client, row, pipe, number));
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
            // Keep trying, because a fault may have taken all nodes down.
            Err(_) => sleep(RETRY_EVERY),
        }
    }
}

/// The channel to the parent process. Only one thread uses it at a time.
#[derive(Default)]
struct Pipe(Mutex<()>);

impl Pipe {
    fn ask(&self, what: &str) -> String {
        let _turn = self.0.lock().expect("whoever asks does not panic");
        let mut answer = String::new();
        let sent = writeln!(io::stdout(), "{what}").and_then(|()| io::stdout().flush());
        if sent.and_then(|()| io::stdin().read_line(&mut answer)).is_ok_and(|bytes| bytes > 0) {
            return answer.trim().into();
        }
        // The parent has closed the pipe.
        std::process::exit(0);
    }
}

fn write_under(client: &Client, name: usize, pipe: &Pipe, mut random: Random) {
    for grant in 1..u64::MAX {
        let lock = client.lock(format!("chaos/fenced/{name}")).wait(WAIT);
        let Ok(guard) = lock.acquire().wait() else {
            sleep(RETRY_EVERY);
            continue;
        };
        let fence = guard.fence();
        for _ in 0..random.u64(1..=WRITES_MAX) {
            if pipe.ask(&format!("write {name} {fence} {grant}")) == "late" {
                let belief = if guard.lost().is_some() { "lost" } else { "held" };
                pipe.ask(&format!("{belief} {name} {fence}"));
                break;
            }
            sleep(Duration::from_millis(random.u64(0..=PAUSE_MS_MAX)));
        }
        // Ignore the result, because the release fails if the lock was lost.
        let _ = guard.release().wait();
    }
}

fn close_cycles(client: &Client, row: usize, pipe: &Pipe, number: u64) {
    let [one, other] = CYCLES[row];
    let (first, second) = if number.is_multiple_of(2) { (one, other) } else { (other, one) };
    loop {
        let both = client.transaction();
        let Ok(_first) = both.lock(first).wait(WAIT).acquire().wait() else {
            sleep(RETRY_EVERY);
            continue;
        };
        // Give another holder time to take the second lock.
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
        pipe.ask(&format!("cycle {row} {outcome}"));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_cycle_is_within_a_shard_and_one_goes_over_two() {
        let shard = |name: &str| wire::name::shard(name.as_bytes(), crate::chaos::splits::SHARDS);
        assert_eq!(super::CYCLES.map(|[one, other]| shard(one) == shard(other)), [true, false]);
    }
}
