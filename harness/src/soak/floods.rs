//! Loads that each press on one of a node's limits, as fast as they can.

use super::Result;
use super::ports::Ports;
use crate::cluster::resp::Reply;
use crate::crowds::Figure;
use crate::crowds::stock::{self, Stock, pipelined};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant};
use wire::random::Random;

/// The time in which each of the two threads runs every flood once.
pub(super) const CYCLE: Duration = Duration::from_secs(50);
const DEADLINE: Duration = Duration::from_secs(10);
const LARGE_BYTES: usize = 500_000;

type Flood = fn(&Turn<'_>) -> Result<()>;

/// Each flood with its name and its number of connections.
const FLOODS: [(&str, usize, Flood); 6] = [
    ("small puts", 2, small_puts),
    ("large puts and gets", 16, large_values),
    ("a growing queue", 1, backlog),
    ("large HTTP requests", 24, http_values),
    ("held locks", 1, locks),
    ("Redis values and scripts", 12, redis_values),
];

/// The requests of each flood that failed, and those that succeeded.
#[derive(Default)]
pub(super) struct Tally([[AtomicU64; 2]; FLOODS.len()]);

impl Tally {
    pub fn figures(&self) -> impl Iterator<Item = Figure> {
        FLOODS.iter().zip(&self.0).map(|((name, ..), [failed, done])| {
            Figure::at_least(
                &format!("{name}: {} refused, and done", failed.load(Relaxed)),
                done.load(Relaxed) as f64,
                1.0,
            )
        })
    }
}

/// One run of a flood.
struct Turn<'a> {
    ports: &'a Ports,
    stock: Stock,
    end: Instant,
    counts: &'a [AtomicU64; 2],
}

impl Turn<'_> {
    /// Yields random numbers until the turn is over.
    fn numbers(&self) -> impl Iterator<Item = u64> {
        let mut random = Random::new(node::host::environment::random_seed());
        std::iter::from_fn(move || (Instant::now() < self.end).then(|| random.u64(..)))
    }

    fn count(&self, is_done: bool) {
        self.counts[usize::from(is_done)].fetch_add(1, Relaxed);
    }
}

pub(super) fn spawn<'s>(
    scope: &'s Scope<'s, '_>,
    ports: &'s Ports,
    stock: Stock,
    tally: &'s Tally,
    is_over: &'s AtomicBool,
) {
    let began = Instant::now();
    for offset in [0, 2] {
        scope.spawn(move || {
            for number in (1..).take_while(|_| !is_over.load(Relaxed)) {
                let at = (number as usize + offset) % FLOODS.len();
                let ((_, connections, flood), end) =
                    (FLOODS[at], began + CYCLE * number / FLOODS.len() as u32);
                let turn = Turn { ports, stock, end, counts: &tally.0[at] };
                let keep_on = || {
                    while Instant::now() < end && flood(&turn).is_err() {
                        sleep(Duration::from_millis(100));
                    }
                };
                std::thread::scope(|scope| (0..connections).for_each(|_| _ = scope.spawn(keep_on)));
            }
        });
    }
}

fn small_puts(turn: &Turn<'_>) -> Result<()> {
    let client = turn.ports.client(DEADLINE)?;
    // Leave the odd keys alone, because rewriting a key would hide its loss.
    let keys = turn.numbers().map(|it| (it % turn.stock.keys) & !1);
    let puts = keys.map(|it| client.cache().put(stock::name(it), stock::value(it)).send());
    pipelined(puts).for_each(|it| turn.count(it.is_ok()));
    Ok(())
}

fn large_values(turn: &Turn<'_>) -> Result<()> {
    let client = turn.ports.client(DEADLINE)?;
    for key in turn.numbers().map(|it| format!("large/{it}")) {
        turn.count(client.cache().put(&key, vec![7; LARGE_BYTES]).wait().is_ok());
        pipelined((0..4).map(|_| client.cache().get(&key))).for_each(drop);
    }
    Ok(())
}

/// Pushes to one queue throughout the turn, and then deletes the messages.
fn backlog(turn: &Turn<'_>) -> Result<()> {
    let client = turn.ports.client(DEADLINE)?;
    let queue = client.queue("backlog");
    pipelined(turn.numbers().map(|_| queue.push(vec![7; 8_000])))
        .for_each(|it| turn.count(it.is_ok()));
    let pops = std::iter::repeat_with(|| queue.pop(DEADLINE, Duration::ZERO));
    pipelined(pipelined(pops).map_while(|it| Some(it.ok()??.ack()))).for_each(drop);
    Ok(())
}

fn http_values(turn: &Turn<'_>) -> Result<()> {
    let (mut http, value) = (turn.ports.http()?, vec![7; 2 * LARGE_BYTES]);
    for key in turn.numbers() {
        turn.count(http.ask(&format!("PUT /v1/cache/http/{key}"), &value)?.status < 300);
        http.ask(&format!("GET /v1/cache/http/{key}"), &[])?;
    }
    Ok(())
}

/// Takes locks with long names throughout the turn. Closing the session releases them.
fn locks(turn: &Turn<'_>) -> Result<()> {
    let (client, prefix) = (turn.ports.client(DEADLINE)?, "x".repeat(400));
    let acquires = turn.numbers().map(|it| client.lock(format!("{prefix}{it}")).acquire());
    pipelined(acquires).for_each(|it| turn.count(it.map(client::LockGuard::detach).is_ok()));
    client.close();
    Ok(())
}

fn redis_values(turn: &Turn<'_>) -> Result<()> {
    let (mut redis, value) = (turn.ports.redis()?, "x".repeat(LARGE_BYTES / 5));
    redis.call(&["SELECT", "1"])?;
    for key in turn.numbers().map(|it| it.to_string()) {
        let script = ["EVAL", "return #string.rep('x', 5e6)", "0"];
        let replies =
            redis.pipeline(&[&["SET", &key, &value, "EX", "5"], &["GET", &key], &script])?;
        turn.count(!matches!(replies[0], Reply::Error(_)));
    }
    Ok(())
}
