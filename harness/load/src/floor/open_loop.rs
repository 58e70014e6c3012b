//! The floor of the p99 in an open loop.
//!
//! A closed loop hides a stall in one slow sample. In an open loop the stall delays every request
//! that falls due meanwhile. So here the echo is sent at a fixed rate, and each node's appender
//! runs beside it without a pause. A write that falls due during one append is durable at the end
//! of the next.

use super::echo::{self, EchoConfig, histogram, ring};
use hdrhistogram::Histogram;
use node::bench::streams::{Event, Streams};
use node::io::ring::{CORE_SIZES, Park};
use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// The longest wait for the last replies.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// The timer slack of the client's thread, as in the load generator.
const TIMER_SLACK_NS: u64 = 1_000;

/// Sends an echo every `interval`, and returns the latencies from the times at which they were due,
/// in nanoseconds. It changes the timer slack of the calling thread.
pub(super) fn echoes(config: &EchoConfig, interval: Duration) -> io::Result<Histogram<u64>> {
    // A failure only makes the timing a little less precise.
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(TIMER_SLACK_NS));
    echo::with_server(config, |sockets| ask(config, interval, sockets))
}

/// Returns the lowest possible p99 of requests that fall due every `interval`, in microseconds.
/// `appends` has the consecutive appends of each node, and is empty for reads.
pub(super) fn p99_us(
    echoes: &Histogram<u64>,
    appends: &[Vec<Duration>],
    interval: Duration,
) -> f64 {
    let at =
        |latencies: &Histogram<u64>, quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
    if appends.is_empty() {
        return at(echoes, 0.99);
    }

    // A write needs only a majority, so the slowest of the fastest majority decides.
    let mut nodes: Vec<_> = appends.iter().map(|it| waits_for_sync(it, interval)).collect();
    nodes.sort_by_key(|waits| waits.value_at_quantile(0.99));
    let syncs = &nodes[nodes.len() / 2];

    // A write takes two echoes and a sync. Its tail is at least that of one part.
    let slow_disk = 2.0 * at(echoes, 0.5) + at(syncs, 0.99);
    let slow_network = at(echoes, 0.5) + at(echoes, 0.99) + at(syncs, 0.5);
    slow_disk.max(slow_network)
}

/// Returns the times until writes that fall due every `interval` are durable, in nanoseconds.
fn waits_for_sync(appends: &[Duration], interval: Duration) -> Histogram<u64> {
    let mut waits = histogram();
    let mut due = Duration::ZERO;
    let mut ended = Duration::ZERO;
    for (number, append) in appends.iter().enumerate() {
        ended += *append;
        let next = appends.get(number + 1).copied().unwrap_or_default();
        while due < ended {
            waits.saturating_record((ended + next - due).as_nanos() as u64);
            due += interval;
        }
    }
    waits
}

fn ask(
    config: &EchoConfig,
    interval: Duration,
    sockets: Vec<TcpStream>,
) -> io::Result<Histogram<u64>> {
    let count = sockets.len();
    let mut streams = Streams::new(CORE_SIZES, count).map_err(ring)?;
    for (slot, socket) in sockets.into_iter().enumerate() {
        streams.attach(slot, socket.into())?;
    }

    let mut outs = vec![Vec::new(); count];
    let mut arrived = vec![0; count];
    let mut due_times = vec![VecDeque::new(); count];
    let mut dirty = Vec::new();
    let mut latencies = histogram();

    let begun = Instant::now();
    let total = config.warmup + config.length;
    let mut next_due = Duration::ZERO;
    let mut next_slot = 0;
    while next_due < total || due_times.iter().any(|times| !times.is_empty()) {
        while next_due < total && next_due <= begun.elapsed() {
            let out = &mut outs[next_slot];
            out.resize(out.len() + config.request_bytes, 0);
            due_times[next_slot].push_back(next_due);
            dirty.push(next_slot);
            next_slot = (next_slot + 1) % count;
            next_due += interval;
        }
        for slot in dirty.drain(..) {
            streams.send(slot, &mut outs[slot])?;
        }

        let mut is_broken = false;
        let wait =
            if next_due < total { next_due.saturating_sub(begun.elapsed()) } else { WAIT_MAX };
        streams.poll(Park::Watch, wait, |slot, event| match event {
            Event::Received(bytes) => {
                arrived[slot] += bytes.len();
                while arrived[slot] >= config.reply_bytes {
                    arrived[slot] -= config.reply_bytes;
                    let due = due_times[slot].pop_front().expect("a reply follows its request");
                    if due >= config.warmup {
                        latencies.saturating_record((begun.elapsed() - due).as_nanos() as u64);
                    }
                }
            }
            Event::Sent => dirty.push(slot),
            Event::Closed => is_broken = true,
        })?;
        if is_broken {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
    }
    Ok(latencies)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_micros(100);

    /// Returns a second of appends that take 200 us each, except for one stall.
    fn appends(stall_ms: u64) -> Vec<Duration> {
        let mut appends = vec![Duration::from_micros(200); 5 * (1_000 - stall_ms as usize)];
        appends.insert(100, Duration::from_millis(stall_ms));
        appends
    }

    fn p99_ms(stalls_ms: &[u64]) -> f64 {
        let mut echoes = histogram();
        echoes.record(50_000).unwrap();

        let appends = Vec::from_iter(stalls_ms.iter().copied().map(appends));
        (p99_us(&echoes, &appends, INTERVAL) / 100.0).round() / 10.0
    }

    #[test]
    fn one_stall_delays_every_write_that_falls_due_meanwhile() {
        assert_eq!(p99_ms(&[0]), 0.5);
        // The slowest 1 % fell due in the first 10 ms of the stall.
        assert!((20.0..21.0).contains(&p99_ms(&[30])), "{}", p99_ms(&[30]));
    }

    #[test]
    fn a_stall_counts_only_on_a_majority_of_the_disks() {
        assert_eq!(p99_ms(&[0, 30, 0]), p99_ms(&[0]));
        assert_eq!(p99_ms(&[60, 30, 0]), p99_ms(&[30]));
    }

    #[test]
    fn every_echo_that_falls_due_after_the_warm_up_is_measured() {
        let config = EchoConfig {
            connections: 3,
            depth: 1,
            request_bytes: 100,
            reply_bytes: 70,
            pause: Duration::ZERO,
            warmup: 10 * INTERVAL,
            length: 200 * INTERVAL,
        };
        assert_eq!(echoes(&config, INTERVAL).unwrap().len(), 200);
    }
}
