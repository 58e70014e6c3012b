//! What happened to locks lately.

use super::Locks;
use crate::call::{Given, Op};
use crate::pending::Pending;
use bytes::Bytes;
use std::time::Duration;
use wire::detail::Detail;
use wire::message::{LockJournal, LockMode, Told};
use wire::past::{self, Ended, Rows};

/// What happened to a lock lately. What is still going on stands in [`Seen`](super::Seen).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Journal {
    /// How far back it goes: what was before that may be missing. None: nothing was noted yet.
    pub reaches: Option<Duration>,
    /// The grants and waits that are over, the last one first: at most 32.
    pub stays: Vec<Stay>,
}

impl Journal {
    /// How long who stands at a place in the line may have to wait, if it goes on as it did lately. The next one stands at place 1.
    /// None: no grant is known that is over.
    ///
    /// It is the time in which the last grants were held, by how many they were. So those who share a lock, or a semaphore,
    /// count as they overlapped.
    pub fn expected_wait(&self, place: u32) -> Option<Duration> {
        let grants = self.stays.iter().filter(|stay| !stay.end.is_of_wait());
        let spans = grants.filter_map(|stay| Some((stay.ended, stay.ended + stay.lasted?)));
        // From now on backwards.
        let mut spans: Vec<(Duration, Duration)> = spans.collect();
        spans.sort_unstable();
        let (mut held, mut back_to) = (Duration::ZERO, Duration::ZERO);
        for (ended, began) in &spans {
            held += began.saturating_sub(back_to.max(*ended));
            back_to = back_to.max(*began);
        }
        Some(held.checked_div(u32::try_from(spans.len()).ok()?)?.saturating_mul(place))
    }
}

/// A grant or a wait that is over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stay {
    /// How long ago it ended.
    pub ended: Duration,
    /// How long it lasted; none: the cluster does not know.
    pub lasted: Option<Duration>,
    /// Stands for its session: [`owner`](super::owner).
    pub owner: u64,
    /// Its transaction's number in the session; 0 = the session itself.
    pub transaction: u64,
    /// Of a grant the fence. Of a wait its number.
    pub number: u64,
    /// How many permits of a semaphore it had, or wanted; 0 = it is a lock.
    pub weight: u32,
    /// How the lock was held, or was to be held.
    pub mode: LockMode,
    /// How it ended.
    pub end: Ended,
    /// What its client said of it, for people: the first 47 bytes.
    pub note: Vec<u8>,
}

/// How busy a lock is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Busy {
    /// Its name: the first 39 bytes.
    pub name: Vec<u8>,
    /// Whether its name is longer.
    pub is_cut: bool,
    /// How many grants of it ended within this time up to now.
    pub grants: u32,
    /// How many waits for it ended.
    pub waits: u32,
    /// How long these waits took together.
    pub waited: Duration,
    /// The time within which that was.
    pub within: Duration,
}

/// A deadlock that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadlock {
    /// How long ago that was.
    pub ended: Duration,
    /// Who waited for whom: [`Detail::Circle`]. The first was refused.
    pub circle: Detail<'static>,
}

/// A lock that was taken away by force.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Forced {
    /// How long ago that was.
    pub ended: Duration,
    /// The lock.
    pub name: Vec<u8>,
    /// The fence under which it was held.
    pub fence: u64,
    /// The holder that lost it: [`owner`](super::owner). 0: nobody; the lock was closed, and was reopened.
    pub owner: u64,
    /// Who took it.
    pub by: u64,
    /// Why, as that one said.
    pub reason: Vec<u8>,
}

impl Locks {
    /// What happened to a lock lately, as far as the node that leads its shard remembers.
    pub fn journal(&self, name: impl AsRef<[u8]>) -> Pending<Journal> {
        let lock = name.as_ref();
        let shard = wire::name::shard(lock, self.handle.shards());
        self.look_back((Told::Lock, lock), shard, |reaches_ms, rows| {
            let Rows::Stays(stays) = rows else { unreachable!("{ASKED}") };
            let reaches = (reaches_ms > 0).then(|| Duration::from_millis(reaches_ms));
            Journal { reaches, stays: stays.iter().map(Stay::of).collect() }
        })
    }

    /// The busiest locks of each shard, as far as the node that leads it remembers what they did. All shards are asked at once.
    pub fn busiest(&self) -> Vec<Pending<Vec<Busy>>> {
        self.look_back_everywhere(Told::Busiest, |rows| {
            let Rows::Busy(rows) = rows else { unreachable!("{ASKED}") };
            rows.iter().map(Busy::of).collect()
        })
    }

    /// The deadlocks that were broken lately, by the shard in which somebody was refused. All shards are asked at once.
    pub fn deadlocks(&self) -> Vec<Pending<Vec<Deadlock>>> {
        self.look_back_everywhere(Told::Deadlocks, |rows| {
            let Rows::Broken(rows) = rows else { unreachable!("{ASKED}") };
            let deadlock = |row: past::Broken<'_>| Deadlock {
                ended: Duration::from_millis(row.ended_ms),
                circle: row.circle.into_owned(),
            };
            rows.into_iter().map(deadlock).collect()
        })
    }

    /// The locks that were [taken away](Locks::take) lately, by shard. All shards are asked at once.
    pub fn taken(&self) -> Vec<Pending<Vec<Forced>>> {
        self.look_back_everywhere(Told::Taken, |rows| {
            let Rows::Forced(rows) = rows else { unreachable!("{ASKED}") };
            rows.iter().map(Forced::of).collect()
        })
    }

    fn look_back_everywhere<T: 'static>(
        &self,
        told: Told,
        read: impl Fn(Rows<'_>) -> T + Copy + Send + 'static,
    ) -> Vec<Pending<T>> {
        let shards = 0..self.handle.shards();
        let ask = |shard| self.look_back((told, &[]), shard, move |_, rows| read(rows));
        shards.map(ask).collect()
    }

    fn look_back<T>(
        &self,
        (told, lock): (Told, &[u8]),
        shard: u32,
        read: impl FnOnce(u64, Rows<'_>) -> T + Send + 'static,
    ) -> Pending<T> {
        let op = Op::new(LockJournal { told, lock });
        self.handle.call_shard(op, shard, Duration::ZERO, |_, outcome| {
            let Given::Past { told, reaches_ms, rows } = outcome?.given else {
                unreachable!("a journal is answered with what happened")
            };
            Ok(read(reaches_ms, rows_of(told, &rows)))
        })
    }
}

const ASKED: &str = "what is told is what was asked for";

fn rows_of(told: Told, rows: &Bytes) -> Rows<'_> {
    Rows::read(told, rows).expect(super::LOOKED_AT)
}

impl Stay {
    fn of(row: &past::Stay<'_>) -> Stay {
        Stay {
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

impl Busy {
    fn of(row: &past::Busy<'_>) -> Busy {
        Busy {
            name: row.name.to_vec(),
            is_cut: row.is_cut == 1,
            grants: row.grants,
            waits: row.waits,
            waited: Duration::from_millis(row.waited_ms),
            within: Duration::from_millis(row.within_ms),
        }
    }

    /// Grants a second.
    pub fn rate(&self) -> f64 {
        f64::from(self.grants) / self.within.as_secs_f64().max(0.001)
    }

    /// How long a wait took on average, if there were any.
    pub fn wait(&self) -> Option<Duration> {
        self.waited.checked_div(self.waits)
    }
}

impl Forced {
    fn of(row: &past::Forced<'_>) -> Forced {
        Forced {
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

    /// A grant that lasted from so many milliseconds ago to so many.
    fn held(began: u64, ended: u64) -> Stay {
        let ms = Duration::from_millis;
        let (ended, lasted) = (ms(ended), Some(ms(began - ended)));
        let (mode, end, note) = (LockMode::Shared, Ended::Released, Vec::new());
        Stay { ended, lasted, owner: 1, transaction: 0, number: 1, weight: 0, mode, end, note }
    }

    #[test]
    fn who_waits_expects_the_pace_of_the_last_grants() {
        let expected = |stays| Journal { reaches: None, stays }.expected_wait(3);
        assert_eq!(expected(Vec::new()), None);
        let one_by_one = vec![held(40, 10), held(100, 90), held(90, 40)];
        assert_eq!(expected(one_by_one), Some(Duration::from_millis(90)));
        let shared = vec![held(40, 10), held(40, 20), held(20, 10)];
        assert_eq!(expected(shared), Some(Duration::from_millis(30)), "they held it together");
    }
}
