//! Clients that inspect a lock, or list a shard's locks or keys page by page.
//!
//! The model records each lock's holders, fencing tokens and ordered waiters after every entry
//! (`model/inspection.rs`). A reply must match the state that was recorded at some moment during
//! the call. If one grant held a lock from a listing's first page to its last, the listing must
//! contain that lock exactly once.

use super::driver::Client;
use crate::model::Model;
use crate::model::compare::Answered;
use crate::workload::calls::{Action, Seen, is_fuzzed};
use engine::time::Time;
use wire::WireError;
use wire::locks::read_rows;
use wire::message::{CacheRows, LockRows};

/// A list that a client reads page by page.
#[derive(Debug)]
pub(crate) struct Listing {
    /// True for a listing of keys, false for one of locks.
    of_keys: bool,
    shard: u32,
    begun: Time,
    cursor: u64,
    names: Vec<Vec<u8>>,
}

impl Client {
    /// Requests the next page of the current listing. If no listing is in progress and `begins` is
    /// true, starts one.
    pub(crate) fn next_page(&mut self, begins: bool) -> Option<Action> {
        if self.open.iter().any(|open| matches!(open.action, Action::List { .. })) {
            return None;
        }
        if let Some(Listing { of_keys, shard, cursor, .. }) = self.reading {
            return Some(Action::List { shard, cursor, of_keys });
        }
        begins.then(|| {
            let shard = self.rng.u32(..self.core.layout().count());
            Action::List { shard, cursor: 0, of_keys: self.load.watches && self.rng.bool() }
        })
    }

    /// Adds a page that the model has already checked. After the last page, checks the whole
    /// listing.
    ///
    /// # Errors
    /// A name is missing or listed twice.
    pub(crate) fn on_page(&mut self, call: &Answered<'_>, model: &Model) -> Result<(), String> {
        let (Action::List { shard, cursor, of_keys }, Seen::Page { .. }) = (call.action, call.seen)
        else {
            return Ok(());
        };
        let (shard, cursor, of_keys) = (*shard, *cursor, *of_keys);
        let is = |of: &Listing| (of.shard, of.cursor, of.of_keys) == (shard, cursor, of_keys);
        let mut reading = match self.reading.take() {
            Some(reading) if is(&reading) => reading,
            // Ignore a duplicate reply for an earlier page, and keep the current listing.
            Some(reading) => {
                self.reading = Some(reading);
                return Ok(());
            }
            None if cursor > 0 => return Ok(()),
            None => Listing { of_keys, shard, begun: call.invoked, cursor: 0, names: Vec::new() },
        };
        let (cursor, restarted, names) = names_of(of_keys, call.body).map_err(|e| e.to_string())?;
        if restarted == 1 {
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
        let there: Vec<&[u8]> = match of_keys {
            true => model.keys_throughout(span).collect(),
            false => model.held_throughout(span).collect(),
        };

        // A client that connects as a tenant may not see the fuzzer's names.
        for name in there.into_iter().filter(|name| !is_fuzzed(name)) {
            let times = reading.names.iter().filter(|listed| *listed == name).count();
            if times != 1 {
                let name = name.escape_ascii();
                return Err(format!("{name} was there all the while, and is listed {times} times"));
            }
        }
        Ok(())
    }
}

/// Decodes a page of locks or keys. Returns the next cursor, a flag that is set if the listing has
/// restarted, and the names.
fn names_of(of_keys: bool, body: &[u8]) -> Result<(u64, u8, Vec<Vec<u8>>), WireError> {
    if of_keys {
        let CacheRows { cursor, anew: restarted, rows } = CacheRows::decode(body)?;
        let rows = wire::cache::read_rows(rows)?;
        return Ok((cursor, restarted, rows.iter().map(|row| row.key.to_vec()).collect()));
    }
    let LockRows { cursor, anew: restarted, rows } = LockRows::decode(body)?;
    Ok((cursor, restarted, read_rows(rows)?.iter().map(|row| row.name.to_vec()).collect()))
}
