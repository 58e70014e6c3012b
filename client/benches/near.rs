//! Measures near-cache hits, in a few seconds and without a cluster:
//! `cargo bench -p client --no-default-features --features edge --bench near`
//!
//! Each figure is the best of several rounds, since other processes may share the host.

use client::cache::EntryTable;
use client::core::Moment;
use std::hint::black_box;
use std::time::{Duration, Instant};
use wire::message::CacheNews;

/// The number of cached keys, which a thread reads in rotation.
const KEYS: usize = 1024;
const VALUE_BYTES: usize = 100;
const LEASE_MS: u32 = 3_600_000;

const ROUNDS: u32 = 20;
const ROUND: Duration = Duration::from_millis(30);
/// The number of cache hits to run between two readings of the clock.
const BATCH: usize = 4096;
const TIMED: usize = 2_000_000;

fn main() {
    let keys: Vec<Vec<u8>> = (0..KEYS).map(|n| format!("config/{n:04}").into_bytes()).collect();
    let table = filled(&keys);
    println!("hits in a near cache, {KEYS} keys of {VALUE_BYTES} bytes");
    let all = [&keys[..]];
    print("1 thread, one key", rate(&table, &[&keys[..1]]));
    print("1 thread, all keys", rate(&table, &all));
    let (left, right) = keys.split_at(KEYS / 2);
    print("2 threads, each its own keys", rate(&table, &[left, right]));
    print("2 threads, one key", rate(&table, &[&keys[..1], &keys[..1]]));
    let (clock, hit) = (timed(|_| {}), timed(|n| read_cached(&table, &keys[n % KEYS])));
    let [half, most, nearly_all] = hit;
    println!("  a hit takes {half} ns in the median, p99 {most} ns, p99.9 {nearly_all} ns");
    println!("  ({} ns of each are what it takes to time it)", clock[0]);
}

fn print(what: &str, rate: f64) {
    println!("  {what:<30} {:>6.1} million a second", rate / 1e6);
}

/// Returns a table in which all keys are cached.
fn filled(keys: &[Vec<u8>]) -> EntryTable {
    let (table, now) = (EntryTable::new([1; 16], 64 << 20), Moment::now());
    table.with(|entries| {
        let invalidations = CacheNews { tenure: 1, lease_ms: LEASE_MS, last: 0, keys: b"" };
        entries.on_invalidations(now, (0, 1, now), &invalidations).expect("it names no keys");
        for key in keys {
            let (fill, _) = entries.begin_fill(now, 0, key);
            entries.on_filled(fill, 1, u64::MAX, vec![7; VALUE_BYTES].into());
        }
    });
    table
}

#[inline]
fn read_cached(table: &EntryTable, key: &[u8]) {
    let entry = table.get(key);
    assert!(black_box(&entry).is_some(), "every key is cached");
}

/// Returns the total hits per second, with one thread for each list of keys.
fn rate(table: &EntryTable, threads: &[&[Vec<u8>]]) -> f64 {
    let round = || {
        std::thread::scope(|scope| {
            let reads = |keys: &[Vec<u8>]| {
                let (begun, mut hits) = (Instant::now(), 0);
                while begun.elapsed() < ROUND {
                    keys.iter().cycle().take(BATCH).for_each(|key| read_cached(table, key));
                    hits += BATCH;
                }
                hits as f64 / begun.elapsed().as_secs_f64()
            };
            let threads: Vec<_> =
                threads.iter().map(|keys| scope.spawn(move || reads(keys))).collect();
            threads.into_iter().map(|thread| thread.join().expect("it reads")).sum()
        })
    };
    (0..ROUNDS).map(|_| round()).fold(0.0, f64::max)
}

/// Returns the p50, p99 and p99.9 latency of `run`, in nanoseconds.
fn timed(run: impl Fn(usize)) -> [u64; 3] {
    let mut took: Vec<u64> = (0..TIMED)
        .map(|n| {
            let begun = Moment::now();
            run(n);
            Moment::now().0 - begun.0
        })
        .collect();
    took.sort_unstable();
    [500, 990, 999].map(|part| took[TIMED / 1000 * part])
}
