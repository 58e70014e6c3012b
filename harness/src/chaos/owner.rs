//! The thread of an [`agent`] that owns lines of a write-back namespace.
//!
//! It takes a line by chance, and for a while writes ever higher numbers to it and reads them back. Others take the same lines.
//! A number is known as soon as it is written, in whichever memory. So whoever reads next must find it, or find the line gone with its owner.
//!
//! Each write names the version that it replaces. A line that is gone begins anew with 0, which stands for no line: such a write may be
//! late by a whole life of the line.

use super::agent::{self, Board, Reads, number};
use client::{Error, NearCache};
use std::thread::sleep;
use std::time::Duration;
use wire::random::Random;

/// Their namespace.
pub const NAMESPACE: &str = "chaos-owned";
/// Lines that are owned.
pub const LINES: usize = 8;
/// Writes of a line before the next is taken: some end before the first write-back, some after the third.
const WRITES: std::ops::Range<u32> = 2..300;
const WRITE_EVERY: Duration = Duration::from_millis(5);

/// Writes lines until the process is ended.
pub fn write(near: &NearCache, board: &Board) {
    let mut chance = Random::new(std::process::id().into());
    loop {
        let line = agent::LINES + chance.usize(..LINES);
        // Of a line that it only reads it keeps a copy, which the next owner has to end.
        let writes = if chance.bool() { chance.u32(WRITES) } else { 0 };
        // The nodes' faults end a row early.
        let _failed = write_line(near, board, line, writes);
    }
}

fn write_line(near: &NearCache, board: &Board, line: usize, writes: u32) -> Result<(), Error> {
    let (check, key, mut version) = (board.lines(), format!("{NAMESPACE}/{line}"), None);
    let judge = |floor: u64, value: Option<&[u8]>| {
        board.add(Reads {
            all: 1,
            lost: u64::from(value.is_none() && floor > 0),
            ..Reads::default()
        });
        if let Some(read @ 1..) = value.map(number)
            && let Err(violation) = check.read(line, floor, read)
        {
            board.tell(&violation);
        }
    };
    // Whoever owns the line has to give it up for this.
    sleep(WRITE_EVERY);
    let (floor, found) = (check.floor(line), near.get(&key)?);
    judge(floor, found.as_ref().map(|it| &it.value[..]));
    board.add(Reads { taken_over: found.is_some().into(), ..Reads::default() });
    for _ in 0..writes {
        sleep(WRITE_EVERY);
        let floor = check.floor(line);
        let written = near.update(&key, |before| {
            judge(floor, before);
            before.map_or(0, |_| check.ask(line)).to_le_bytes().to_vec()
        })?;
        check.know(line, number(&written));
        let (floor, found) = (check.floor(line), near.get(&key)?);
        judge(floor, found.as_ref().map(|it| &it.value[..]));
        // A write that reaches the cluster gives another version.
        let before = std::mem::replace(&mut version, found.map(|it| it.version));
        board.add(Reads {
            modified: u64::from(before.is_some() && before == version),
            ..Reads::default()
        });
    }
    Ok(())
}
