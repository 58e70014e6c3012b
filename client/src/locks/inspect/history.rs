//! The recent history of locks: finished grants and waits, activity, deadlocks and revocations.

use super::Locks;
use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::time::Duration;
use wire::detail::Detail;
use wire::locks::history::{self, EndReason, Rows};
use wire::message::{HistoryReport, LockJournal, LockMode};

/// A lock's recent history of finished grants and waits. For current ones, see
/// [`LockInfo`](super::LockInfo).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct History {
    /// The age of the oldest part of the history; earlier events may be missing. `None` if nothing
    /// has been recorded yet.
    pub reaches: Option<Duration>,
    /// Up to 32 finished grants and waits, most recent first.
    pub stays: Vec<HistoryRecord>,
}

impl History {
    /// Estimates the wait at position `place` in the wait queue, where 1 is the next waiter.
    /// Returns `None` if no finished grant is known.
    ///
    /// The estimate per position is the time during which recent grants held the lock, divided by
    /// their number. Overlapping grants of a shared lock or semaphore count their common time once.
    pub fn expected_wait(&self, place: u32) -> Option<Duration> {
        let grants = self.stays.iter().filter(|record| !record.end.is_of_wait());
        let spans = grants.filter_map(|record| Some((record.ended, record.ended + record.lasted?)));

        // Times are measured backwards from now, so ascending order puts the most recent grant
        // first.
        let mut spans: Vec<(Duration, Duration)> = spans.collect();
        spans.sort_unstable();

        let mut held = Duration::ZERO;
        let mut back_to = Duration::ZERO;
        for (ended, began) in &spans {
            held += began.saturating_sub(back_to.max(*ended));
            back_to = back_to.max(*began);
        }

        let grants = u32::try_from(spans.len()).ok()?;
        let held_per_grant = held.checked_div(grants)?;
        Some(held_per_grant.saturating_mul(place))
    }
}

/// A history record: one finished grant or wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRecord {
    /// The time since the grant or wait ended.
    pub ended: Duration,
    /// The duration of the grant or wait, or `None` if the cluster does not know it.
    pub lasted: Option<Duration>,
    /// The number that identifies the holder's or waiter's session; see [`owner`](super::owner).
    pub owner: u64,
    /// The transaction's number within the session, or 0 if the session itself held or waited.
    pub transaction: u64,
    /// A grant's fencing token, or a waiter's ticket, which increases in arrival order.
    pub number: u64,
    /// The number of semaphore permits held or requested, or 0 for a lock.
    pub weight: u32,
    /// The mode held or requested.
    pub mode: LockMode,
    /// The reason why the grant or wait ended.
    pub end: EndReason,
    /// The first 47 bytes of the client's note.
    pub note: Vec<u8>,
}

/// A lock's recent activity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Activity {
    /// The first 39 bytes of the lock's name.
    pub name: Vec<u8>,
    /// True if the name was truncated.
    pub is_cut: bool,
    /// The number of grants that ended during the period.
    pub grants: u32,
    /// The number of waits that ended during the period.
    pub waits: u32,
    /// The total duration of the waits that ended during the period.
    pub waited: Duration,
    /// The length of the period that these statistics cover. The period ends now.
    pub within: Duration,
}

/// A record of a deadlock that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadlock {
    /// The time since the deadlock was broken.
    pub ended: Duration,
    /// The deadlock cycle, as a [`Detail::Circle`]. Its first member is the one that was refused.
    pub circle: Detail<'static>,
}

/// A record of a lock revocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revocation {
    /// The time since the revocation.
    pub ended: Duration,
    /// The lock's name.
    pub name: Vec<u8>,
    /// The fencing token of the revoked grant.
    pub fence: u64,
    /// The [`owner`](super::owner) number of the former holder. It is 0 if the revocation only
    /// ended the minimum hold time of a released lock.
    pub owner: u64,
    /// The owner number of the session that revoked the lock.
    pub by: u64,
    /// The reason given for the revocation.
    pub reason: Vec<u8>,
}

impl Locks {
    /// Reads a lock's recent history, as far as its shard's leader retains it.
    pub fn history(&self, name: impl AsRef<[u8]>) -> Pending<History> {
        let lock = name.as_ref();
        self.read_history(HistoryReport::Lock, lock, None, |reaches_ms, rows| {
            let Rows::Stays(stays) = rows else { unreachable!("{ASKED}") };
            let reaches = (reaches_ms > 0).then(|| Duration::from_millis(reaches_ms));
            History { reaches, stays: stays.iter().map(HistoryRecord::of).collect() }
        })
    }

    /// Reads each shard's busiest locks from the history that its leader retains. Returns one
    /// concurrent call per shard.
    pub fn busiest(&self) -> Vec<Pending<Vec<Activity>>> {
        self.read_all_histories(HistoryReport::Busiest, |rows| {
            let Rows::Busy(rows) = rows else { unreachable!("{ASKED}") };
            rows.iter().map(Activity::of).collect()
        })
    }

    /// Reads recently broken deadlocks. A deadlock is broken by refusing one waiting request, and
    /// is recorded in that request's shard. Returns one concurrent call per shard.
    pub fn deadlocks(&self) -> Vec<Pending<Vec<Deadlock>>> {
        self.read_all_histories(HistoryReport::Deadlocks, |rows| {
            let Rows::Broken(rows) = rows else { unreachable!("{ASKED}") };
            let deadlock = |row: history::Deadlock<'_>| Deadlock {
                ended: Duration::from_millis(row.ended_ms),
                circle: row.circle.into_owned(),
            };
            rows.into_iter().map(deadlock).collect()
        })
    }

    /// Reads recent [revocations](Locks::revoke). Returns one concurrent call per shard.
    pub fn revocations(&self) -> Vec<Pending<Vec<Revocation>>> {
        self.read_all_histories(HistoryReport::Taken, |rows| {
            let Rows::Forced(rows) = rows else { unreachable!("{ASKED}") };
            rows.iter().map(Revocation::of).collect()
        })
    }

    fn read_all_histories<T: 'static>(
        &self,
        report: HistoryReport,
        read: impl Fn(Rows<'_>) -> T + Copy + Send + 'static,
    ) -> Vec<Pending<T>> {
        let shards = 0..self.handle.shards();
        let ask = |shard| self.read_history(report, &[], Some(shard), move |_, rows| read(rows));
        shards.map(ask).collect()
    }

    /// Reads lock history from the given shard, or from the shard of `lock` if none is given.
    fn read_history<T>(
        &self,
        report: HistoryReport,
        lock: &[u8],
        shard: Option<u32>,
        read: impl FnOnce(u64, Rows<'_>) -> T + Send + 'static,
    ) -> Pending<T> {
        let op = Op::new(LockJournal { told: report, lock });
        let finish = |_, outcome: Outcome| {
            let OwnedReply::History { report, reaches_ms, rows } = outcome?.reply else {
                unreachable!("a history request is answered with history")
            };
            Ok(read(reaches_ms, rows_of(report, &rows)))
        };

        match shard {
            Some(shard) => self.handle.call_shard(op, shard, Duration::ZERO, finish),
            None => self.handle.call_for(op, lock, Duration::ZERO, finish),
        }
    }
}

const ASKED: &str = "the reply has the requested kind of rows";

fn rows_of(report: HistoryReport, rows: &Bytes) -> Rows<'_> {
    Rows::read(report, rows).expect(super::VALIDATED)
}

impl HistoryRecord {
    fn of(row: &history::GrantOrWait<'_>) -> HistoryRecord {
        HistoryRecord {
            ended: Duration::from_millis(row.ended_ms),
            lasted: (row.lasted_ms > 0).then(|| Duration::from_millis(row.lasted_ms)),
            owner: row.owner,
            transaction: row.transaction,
            number: row.number,
            weight: row.weight,
            mode: row.mode,
            end: row.end,
            note: row.note.to_vec(),
        }
    }
}

impl Activity {
    fn of(row: &history::Activity<'_>) -> Activity {
        Activity {
            name: row.name.to_vec(),
            is_cut: row.is_cut == 1,
            grants: row.grants,
            waits: row.waits,
            waited: Duration::from_millis(row.waited_ms),
            within: Duration::from_millis(row.within_ms),
        }
    }

    /// Returns the number of grants per second.
    pub fn rate(&self) -> f64 {
        f64::from(self.grants) / self.within.as_secs_f64().max(0.001)
    }

    /// Returns the mean duration of a wait, or `None` if there were no waits.
    pub fn wait(&self) -> Option<Duration> {
        self.waited.checked_div(self.waits)
    }
}

impl Revocation {
    fn of(row: &history::Revocation<'_>) -> Revocation {
        Revocation {
            ended: Duration::from_millis(row.ended_ms),
            name: row.name.to_vec(),
            fence: row.fence,
            owner: row.owner,
            by: row.by,
            reason: row.reason.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the record of a grant that began `began` milliseconds ago and ended `ended`
    /// milliseconds ago.
    fn held(began: u64, ended: u64) -> HistoryRecord {
        let ms = Duration::from_millis;
        let (ended, lasted) = (ms(ended), Some(ms(began - ended)));
        let (mode, end, note) = (LockMode::Shared, EndReason::Released, Vec::new());
        HistoryRecord {
            ended,
            lasted,
            owner: 1,
            transaction: 0,
            number: 1,
            weight: 0,
            mode,
            end,
            note,
        }
    }

    #[test]
    fn the_expected_wait_follows_the_duration_of_recent_grants() {
        let expected = |stays| History { reaches: None, stays }.expected_wait(3);
        assert_eq!(expected(Vec::new()), None);
        let one_by_one = vec![held(40, 10), held(100, 90), held(90, 40)];
        assert_eq!(expected(one_by_one), Some(Duration::from_millis(90)));
        let shared = vec![held(40, 10), held(40, 20), held(20, 10)];
        assert_eq!(expected(shared), Some(Duration::from_millis(30)), "they held it together");
    }
}
