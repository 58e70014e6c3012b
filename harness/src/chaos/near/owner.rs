//! Tests write-back caching in a chaos run. A near cache that *owns* a key writes it in local
//! memory, and sends the value to the cluster later. Each `reader` process has one thread that does
//! this.
//!
//! The thread picks a random key, writes increasing numbers to it for a while, and reads them back.
//! Other processes use the same keys. The checker treats a write as complete even if it is only in
//! the owner's memory. A later read must return at least that number, or find the key missing,
//! because the cluster deletes a key whose owner has failed.
//!
//! Each write is conditional on the key's version, and a missing key is recreated with the
//! number 0. The checker ignores reads of 0, because a 0 can legitimately follow higher numbers:
//!
//! 1. Process A finds the key missing, and its write of 0 is delayed.
//! 2. Process B creates the key, counts up, and fails, so the key is deleted.
//! 3. A's write arrives, finds the key missing again, and succeeds.

use super::reader::{self, Board, Reads, number};
use client::{Error, NearCache};
use std::thread::sleep;
use std::time::Duration;
use wire::random::Random;

/// The write-back namespace.
pub const NAMESPACE: &str = "chaos-owned";
/// The number of write-back keys.
pub const KEYS: usize = 8;
/// The range for the number of consecutive writes to one key. The near cache periodically writes
/// the key back to the cluster. The range is wide enough that some series end before the first
/// write-back, and others after the third.
const WRITES: std::ops::Range<u32> = 2..300;
const WRITE_EVERY: Duration = Duration::from_millis(5);

/// Writes keys until the process is killed.
pub fn write(near: &NearCache, board: &Board) {
    let mut random = Random::new(std::process::id().into());
    loop {
        let index = reader::KEYS + random.usize(..KEYS);
        // Half of the time, only read the key. That leaves a cached copy here, which the next owner
        // must invalidate.
        let writes = if random.bool() { random.u32(WRITES) } else { 0 };
        // Ignore errors, because node faults can interrupt the writes.
        let _failed = write_key(near, board, index, writes);
    }
}

fn write_key(near: &NearCache, board: &Board, index: usize, writes: u32) -> Result<(), Error> {
    let (check, key, mut version) = (board.checker(), format!("{NAMESPACE}/{index}"), None);
    let judge = |floor: u64, value: Option<&[u8]>| {
        board.add(Reads {
            all: 1,
            lost: u64::from(value.is_none() && floor > 0),
            ..Reads::default()
        });
        if let Some(read @ 1..) = value.map(number)
            && let Err(violation) = check.read(index, floor, read)
        {
            board.report(&violation);
        }
    };
    // Start with a read. If another process owns the key, the read forces that process to give up
    // its ownership.
    sleep(WRITE_EVERY);
    let (floor, found) = (check.floor(index), near.get(&key)?);
    judge(floor, found.as_ref().map(|it| &it.value[..]));
    board.add(Reads { taken_over: found.is_some().into(), ..Reads::default() });
    for _ in 0..writes {
        sleep(WRITE_EVERY);
        let floor = check.floor(index);
        let written = near.update(&key, |before| {
            judge(floor, before);
            before.map_or(0, |_| check.begin_write(index)).to_le_bytes().to_vec()
        })?;
        check.confirm(index, number(&written));
        let (floor, found) = (check.floor(index), near.get(&key)?);
        judge(floor, found.as_ref().map(|it| &it.value[..]));
        // `modified` counts reads of a value that exists only in this process's memory. The key's
        // version changes only when a write reaches the cluster. So if the version is the same as
        // in the previous iteration, the value written above has not been written back yet.
        let before = std::mem::replace(&mut version, found.map(|it| it.version));
        board.add(Reads {
            modified: u64::from(before.is_some() && before == version),
            ..Reads::default()
        });
    }
    Ok(())
}
