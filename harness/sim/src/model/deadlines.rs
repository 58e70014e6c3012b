//! Checks that no read returns a key after its deadline, even if the log entry that expires the key
//! is not committed yet.
//!
//! The check needs the leader's clock at the time of the read, which the log does not record. But
//! each log entry gives a lower bound, because the leader stamps an entry before it is committed.
//! Suppose that an entry stamped `T` was committed 10 ms before the read, and that a clock may be
//! 5 % slow. Then the leader's clock shows at least `T` plus 9.5 ms at the read. The bound is valid
//! only for reads that began and ended in the entry's term, because another term may have another
//! leader.

use super::compare::Answered;
use super::{Model, Token};
use crate::workload::calls::{Action, Seen};
use engine::entry::Entry;
use engine::time::Time;
use std::collections::BTreeMap;
use wire::cache::{read_rows, read_values};
use wire::message::{CacheLines, CacheRows};

/// The number of recent log entries that `clock_at_least` examines. Each entry gives a lower bound
/// on the leader's clock. Examining several helps because the entry that committed fastest gives
/// the tightest bound.
const ENTRIES_USED: usize = 32;
/// The tolerance for rounding errors of simulated clocks, in nanoseconds.
const ROUNDING_NANOS: u64 = 1_000;

/// The deadlines of keys, and the clock that they are compared with.
#[derive(Clone, Default)]
pub(super) struct Deadlines {
    /// The expiry time of each key version that has a TTL, on the Raft group's clock.
    of_versions: BTreeMap<Token, u64>,
    /// The newest term with a committed entry.
    term: u64,
    /// For each entry of `term`: the true time at which it was seen to be committed, and its
    /// timestamp by the shard's clock.
    entries: Vec<(Time, u64)>,
}

impl Model {
    /// Records the timestamp of a log entry that was just applied, and the expiry deadlines of the
    /// keys that it wrote.
    pub(super) fn note_deadlines(&mut self, entry: &Entry<'_>) {
        let deadlines = &mut self.deadlines;
        if deadlines.term != entry.header.term.0 {
            deadlines.term = entry.header.term.0;
            deadlines.entries.clear();
        }
        deadlines.entries.push((self.now, entry.header.time.0));
        let written = self.entries.iter().filter(|cached| cached.version.index == self.index.0);
        let expiring = written.filter(|cached| cached.span.lasts_ms > 0);
        deadlines.of_versions.extend(expiring.map(|cached| (cached.version, cached.span.deadline)));
    }

    /// Checks that a linearizable read returned no key whose deadline had passed when the read
    /// began.
    ///
    /// # Errors
    /// The version that had expired.
    pub fn check_not_expired(&self, call: &Answered<'_>) -> Result<(), String> {
        let versions = versions_in(call).map_err(|e| e.to_string())?;
        let deadline = |version| self.deadlines.of_versions.get(self.by_number.get(version)?);
        for (version, deadline) in versions.iter().filter_map(|it| Some((it, deadline(it)?))) {
            if let Some(late) = self.clock_at_least(call.invoked).checked_sub(*deadline) {
                return Err(format!("version {version} is read {late} ns after its deadline"));
            }
        }
        Ok(())
    }

    /// A lower bound on the current leader's clock at the true time `at`. Returns 0 if no entry of
    /// its term was committed before `at`.
    fn clock_at_least(&self, at: Time) -> u64 {
        let entries = &self.deadlines.entries;
        let before = &entries[..entries.partition_point(|(committed, _)| *committed < at)];
        let bounds = before.iter().rev().take(ENTRIES_USED).map(|(committed, time)| {
            time + (at.0 - committed.0) * (1_000_000 - self.off_millionths) / 1_000_000
        });
        bounds.max().unwrap_or(0).saturating_sub(ROUNDING_NANOS)
    }
}

/// The versions of keys in the answer to a linearizable read.
fn versions_in(call: &Answered<'_>) -> Result<Vec<u64>, wire::WireError> {
    Ok(match (call.action, call.seen) {
        (_, Seen::Value { version, .. }) => vec![version],
        (Action::Read { at_least: 0, .. } | Action::Fetch { .. }, Seen::Values { .. }) => {
            let rows = read_values(CacheLines::decode(call.body)?.rows)?;
            rows.iter().map(|(version, _)| *version).collect()
        }
        (Action::List { of_keys: true, .. }, Seen::Page { .. }) => {
            read_rows(CacheRows::decode(call.body)?.rows)?.iter().map(|row| row.version).collect()
        }
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::compare::tests::{FIRST_VERSION, Log, SESSION};
    use crate::workload::calls::Expect;

    #[test]
    fn a_key_that_is_read_between_its_deadline_and_its_expiry_entry_is_caught() {
        let mut log = Log::new();
        // This put is committed at 1 ms, so its TTL ends at 101 ms, between the two reads below.
        log.call_of(
            SESSION,
            1,
            &Action::Put { key: 0, value: 7, ttl_ms: 100, expect: Expect::Any },
        );

        let read_at = |millis: u64| {
            log.model.check_not_expired(&Answered {
                action: &Action::Get { key: 0 },
                session: SESSION,
                sequence: 0,
                invoked: Time(millis * 1_000_000),
                replied: Time(200_000_000),
                seen: Seen::Value { version: FIRST_VERSION, value: 7 },
                detail: None,
                body: &[],
            })
        };
        assert_eq!(read_at(100), Ok(()));
        assert!(read_at(102).unwrap_err().contains("after its deadline"));
    }
}
