//! Clients that inspect a lock, or list a shard's locks or keys page by page.
//!
//! The model records each lock's state after every entry (`model/inspection.rs`). A reply must match that state at some moment
//! during the call: the holders, their fencing tokens, and the waiters in order. A complete listing contains, exactly once, each
//! lock that a single grant held throughout.

use super::driver::Client;
use crate::model::Model;
use crate::model::compare::Answered;
use crate::workload::calls::{Did, Saw};
use engine::time::Time;
use wire::WireError;
use wire::locks::read_rows;
use wire::message::{CacheRows, LockRows};

/// A list that a client reads page by page.
#[derive(Debug)]
pub(crate) struct Reading {
    /// Of lines, and not of locks.
    lines: bool,
    shard: u32,
    begun: Time,
    cursor: u64,
    names: Vec<Vec<u8>>,
}

impl Client {
    /// The next page of a list, or the first one.
    pub(crate) fn read_on(&mut self, begins: bool) -> Option<Did> {
        if self.open.iter().any(|open| matches!(open.did, Did::List { .. })) {
            return None;
        }
        if let Some(Reading { lines, shard, cursor, .. }) = self.reading {
            return Some(Did::List { shard, cursor, lines });
        }
        begins.then(|| {
            let shard = self.chance.u32(..self.core.layout().count());
            Did::List { shard, cursor: 0, lines: self.load.watches && self.chance.bool() }
        })
    }

    /// A page came that explains itself: the list goes on with the next one, or is judged.
    ///
    /// # Errors
    /// What it lacks, or has twice.
    pub(crate) fn on_page(&mut self, call: &Answered<'_>, model: &Model) -> Result<(), String> {
        let (Did::List { shard, cursor, lines }, Saw::Page { .. }) = (call.did, call.saw) else {
            return Ok(());
        };
        let (shard, cursor, lines) = (*shard, *cursor, *lines);
        let is = |of: &Reading| (of.shard, of.cursor, of.lines) == (shard, cursor, lines);
        let mut reading = match self.reading.take() {
            Some(reading) if is(&reading) => reading,
            // An earlier page, answered once more.
            Some(reading) => {
                self.reading = Some(reading);
                return Ok(());
            }
            None if cursor > 0 => return Ok(()),
            None => Reading { lines, shard, begun: call.invoked, cursor: 0, names: Vec::new() },
        };
        let (cursor, anew, names) = names_of(lines, call.body).map_err(|e| e.to_string())?;
        if anew == 1 {
            reading.names.clear();
            reading.begun = call.invoked;
        }
        reading.names.extend(names);
        reading.cursor = cursor;
        if cursor > 0 {
            self.reading = Some(reading);
            return Ok(());
        }
        let span = (reading.begun, call.replied);
        let there: Vec<&[u8]> = match lines {
            true => model.there_throughout(span).collect(),
            false => model.held_throughout(span).collect(),
        };
        for name in there {
            let times = reading.names.iter().filter(|listed| *listed == name).count();
            if times != 1 {
                let name = name.escape_ascii();
                return Err(format!("{name} was there all the while, and is listed {times} times"));
            }
        }
        Ok(())
    }
}

/// What a page of locks or lines says: where the next one begins, whether the list begins anew, and the names.
fn names_of(lines: bool, body: &[u8]) -> Result<(u64, u8, Vec<Vec<u8>>), WireError> {
    if lines {
        let CacheRows { cursor, anew, rows } = CacheRows::decode(body)?;
        let rows = wire::cache::read_rows(rows)?;
        return Ok((cursor, anew, rows.iter().map(|row| row.key.to_vec()).collect()));
    }
    let LockRows { cursor, anew, rows } = LockRows::decode(body)?;
    Ok((cursor, anew, read_rows(rows)?.iter().map(|row| row.name.to_vec()).collect()))
}
