//! What a hit in a near cache costs, in a few seconds and without a cluster:
//! `cargo bench -p client --no-default-features --features edge --bench near`
//!
//! Each figure is the best of several rounds, since others may run on the machine.

use client::cache::EntryTable;
use client::core::Moment;
use std::hint::black_box;
use std::time::{Duration, Instant};
use wire::message::CacheNews;

/// Lines of which there are copies, each with so many bytes. A thread reads them in turn.
const LINES: usize = 1024;
const VALUE_BYTES: usize = 100;
const LEASE_MS: u32 = 3_600_000;

const ROUNDS: u32 = 20;
const ROUND: Duration = Duration::from_millis(30);
/// Hits between two looks at the clock.
const BATCH: usize = 4096;
const TIMED: usize = 2_000_000;

fn main() {
    let keys: Vec<Vec<u8>> = (0..LINES).map(|n| format!("config/{n:04}").into_bytes()).collect();
    let shelf = filled(&keys);
    println!("hits in a near cache, {LINES} lines of {VALUE_BYTES} bytes");
    let all = [&keys[..]];
    print("1 thread, one line", rate(&shelf, &[&keys[..1]]));
    print("1 thread, all lines", rate(&shelf, &all));
    let (left, right) = keys.split_at(LINES / 2);
    print("2 threads, each its own lines", rate(&shelf, &[left, right]));
    print("2 threads, one line", rate(&shelf, &[&keys[..1], &keys[..1]]));
    let (clock, hit) = (timed(|_| {}), timed(|n| look(&shelf, &keys[n % LINES])));
    let [half, most, nearly_all] = hit;
    println!("  a hit takes {half} ns in the median, p99 {most} ns, p99.9 {nearly_all} ns");
    println!("  ({} ns of each are what it takes to time it)", clock[0]);
}

fn print(what: &str, rate: f64) {
    println!("  {what:<30} {:>6.1} million a second", rate / 1e6);
}

/// Copies of all lines.
fn filled(keys: &[Vec<u8>]) -> EntryTable {
    let (shelf, now) = (EntryTable::new([1; 16], 64 << 20), Moment::now());
    shelf.with(|copies| {
        let news = CacheNews { tenure: 1, lease_ms: LEASE_MS, last: 0, keys: b"" };
        copies.on_invalidations(now, (0, 1, now), &news).expect("it names no keys");
        for key in keys {
            let (fill, _) = copies.begin_fill(now, 0, key);
            copies.on_filled(fill, 1, u64::MAX, vec![7; VALUE_BYTES].into());
        }
    });
    shelf
}

#[inline]
fn look(shelf: &EntryTable, key: &[u8]) {
    let line = shelf.get(key);
    assert!(black_box(&line).is_some(), "there is a copy of each line");
}

/// Hits a second, of threads that read these lines.
fn rate(shelf: &EntryTable, threads: &[&[Vec<u8>]]) -> f64 {
    let round = || {
        std::thread::scope(|scope| {
            let reads = |keys: &[Vec<u8>]| {
                let (begun, mut hits) = (Instant::now(), 0);
                while begun.elapsed() < ROUND {
                    keys.iter().cycle().take(BATCH).for_each(|key| look(shelf, key));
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

/// What something takes, in nanoseconds: the median, and what 99 and 99.9 of a hundred take at most.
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
