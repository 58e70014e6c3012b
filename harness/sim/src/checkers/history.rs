//! The history that clients record, and the checks that run on it at the end of a run.

use super::specs;
use super::specs::Room;

use crate::model::{Model, OwnedUse, owner};
use crate::workload::calls::{Action, Hold, PERMITS_MAX, Record, Seen};
use crate::workload::coverage::Coverage;
use std::collections::{BTreeMap, BTreeSet};

/// All calls that clients made, with their results.
#[derive(Default)]
pub struct History {
    pub records: Vec<Record>,
    pub holds: Vec<Hold>,
    /// The number of calls that were refused because a node's build or a shard's feature level was
    /// too old.
    pub too_new: u64,

    /// Records which combinations of request and outcome the run has covered.
    pub cells: Coverage,
    /// Near-cache reads that have not been checked against the models yet.
    pub local_reads: Vec<Record>,
    /// Local reads and writes by near caches of keys that they own, not yet checked against the
    /// models.
    pub owned: Vec<OwnedUse>,
}

impl History {
    /// Checks that each local read from a near cache returned a value that was current at that
    /// moment.
    pub fn check_local_reads(&mut self, models: &mut [Model]) -> Result<(), String> {
        self.owned
            .drain(..)
            .try_for_each(|used| models[owner(models, &used.key)].check_owned_use(&used))?;
        models.iter_mut().try_for_each(Model::check_no_lost_write)?;
        for record in self.local_reads.drain(..) {
            let shard = owner(models, &record.action.name());
            let shows = models[shard].check_cached_read(&record);
            shows.map_err(|why| format!("client {}, shard {shard}: {why}", record.client))?;
        }
        Ok(())
    }
}

/// Checks a complete history. `off_millionths` is the maximum clock rate error, and `room` says
/// whether keys can be evicted.
///
/// # Errors
/// A description of the first violation.
pub fn check(history: &History, off_millionths: u32, room: Room<'_>) -> Result<(), String> {
    specs::keys(&history.records, off_millionths, room)?;
    specs::locks(&history.records)?;
    holds(&history.holds)?;
    queues(&history.records)?;
    queue_order(&history.records)
}

/// Checks mutual exclusion: two clients or transactions never believe that they hold the same lock
/// at once. The exceptions are two shared holders, and two holders of a semaphore that has enough
/// permits for both.
pub fn holds(holds: &[Hold]) -> Result<(), String> {
    for (at, a) in holds.iter().enumerate() {
        for b in &holds[at + 1..] {
            let disjoint = a.to <= b.from || b.to <= a.from;
            let others = (a.client, a.by) != (b.client, b.by);
            let counted = a.weight > 0 && b.weight > 0 && a.weight + b.weight <= PERMITS_MAX;
            let compatible = counted || !(a.exclusive || b.exclusive) && a.weight + b.weight == 0;
            if a.lock == b.lock && !compatible && others && !disjoint {
                return Err(format!("lock {}: held twice\n  {a:?}\n  {b:?}", a.lock));
            }
        }
    }
    Ok(())
}

/// Checks that every confirmed push is delivered under a single id, and that no message is
/// delivered after its ack.
pub fn queues(records: &[Record]) -> Result<(), String> {
    let mut ids: BTreeMap<u64, u64> = BTreeMap::new();
    // The successful acks, by (queue, message id). The id alone is not enough, because it is unique
    // only within a shard.
    let mut acked: BTreeMap<(u8, u64), &Record> = BTreeMap::new();
    for record in records {
        if let (Action::Ack { queue, id, .. }, Seen::Done { .. }) = (&record.action, record.seen) {
            acked.insert((*queue, *id), record);
        }
        if let Seen::Message { id, value, .. } = record.seen
            && *ids.entry(value).or_insert(id) != id
        {
            return Err(format!("message {value}: pushed once, there twice\n  {record:?}"));
        }
    }
    let mut ended: BTreeSet<(u8, u64)> = BTreeSet::new();
    for record in records {
        if let (Action::Ack { queue, id, .. }, Seen::Done { .. } | Seen::Unknown) =
            (&record.action, record.seen)
        {
            ended.insert((*queue, *id));
        }
    }
    for record in records {
        match (&record.action, record.seen) {
            (Action::Push { queue, value, .. }, Seen::Done { token, .. }) => match ids.get(value) {
                None => return Err(format!("message {value}: lost\n  {record:?}")),
                Some(id) if *id != token => {
                    return Err(format!("message {value}: another id than told\n  {record:?}"));
                }
                Some(id) if !ended.contains(&(*queue, *id)) => {
                    return Err(format!(
                        "message {value}: lost before its acknowledgement\n  {record:?}"
                    ));
                }
                Some(_) => {}
            },
            (Action::Pop { queue, .. }, Seen::Message { id, .. }) => {
                if let Some(ack) =
                    acked.get(&(*queue, id)).filter(|ack| ack.replied < record.invoked)
                {
                    let what = "delivered after its acknowledgement";
                    return Err(format!("message {id}: {what}\n  {ack:?}\n  {record:?}"));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks FIFO order within each queue and priority, for first deliveries only. Suppose that
/// message A has a lower id than B, and that A's push was confirmed before the pop of B began. Then
/// A must be delivered first, so it is a violation if the pop of B finishes before the pop of A
/// begins.
pub fn queue_order(records: &[Record]) -> Result<(), String> {
    let pushed: BTreeMap<(u8, u64), &Record> = records
        .iter()
        .filter_map(|r| match (&r.action, r.seen) {
            (Action::Push { queue, .. }, Seen::Done { token, .. }) => Some(((*queue, token), r)),
            _ => None,
        })
        .collect();
    // First deliveries, by queue and priority.
    let mut firsts: BTreeMap<(u8, u8), Vec<(u64, &Record)>> = BTreeMap::new();
    for record in records {
        if let (Action::Pop { queue, .. }, Seen::Message { id, delivery: 1, priority, .. }) =
            (&record.action, record.seen)
        {
            firsts.entry((*queue, priority)).or_default().push((id, record));
        }
    }
    for ((queue, _), firsts) in &firsts {
        for (id, pop) in firsts {
            for (earlier, later_pop) in firsts {
                let waited =
                    || pushed.get(&(*queue, *earlier)).is_some_and(|p| p.replied < pop.invoked);
                if earlier < id && pop.replied < later_pop.invoked && waited() {
                    let what = "delivered before an earlier one";
                    return Err(format!("message {id}: {what}\n  {pop:?}\n  {later_pop:?}"));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::time::Time;

    fn record(action: Action, invoked: u64, replied: u64, seen: Seen) -> Record {
        Record { client: 0, action, invoked: Time(invoked), replied: Time(replied), seen }
    }

    fn pop(at: u64, id: u64, value: u64) -> Record {
        let action = Action::Pop { queue: 0, wait_ms: 0, visibility_ms: 1_000 };
        record(action, at, at + 1, Seen::Message { id, delivery: 1, priority: 0, value })
    }

    #[test]
    fn a_lock_held_twice_is_caught() {
        let hold = |client, from, to| Hold {
            client,
            by: 0,
            lock: 0,
            exclusive: true,
            weight: 0,
            fence: from,
            from: Time(from),
            to: Time(to),
        };
        assert_eq!(holds(&[hold(0, 0, 10), hold(1, 10, 20)]), Ok(()));
        assert!(holds(&[hold(0, 0, 10), hold(1, 9, 20)]).is_err());
    }

    #[test]
    fn a_message_delivered_before_an_earlier_one_is_caught() {
        let done = |id| Seen::Done { token: id, index: id };
        let push =
            |id, value| record(Action::Push { queue: 0, value, priority: 0 }, 0, 1, done(id));
        let pushes = [push(5, 3), push(6, 6)];
        let both = |first: Record, then: Record| [&pushes[..], &[first, then]].concat();
        assert_eq!(queue_order(&both(pop(2, 5, 3), pop(4, 6, 6))), Ok(()));
        assert!(queue_order(&both(pop(2, 6, 6), pop(4, 5, 3))).is_err());
    }

    #[test]
    fn messages_lost_doubled_or_delivered_after_their_ack_are_caught() {
        let push = |value, id| {
            let action = Action::Push { queue: 0, value, priority: 0 };
            record(action, 0, 1, Seen::Done { token: id, index: id })
        };
        let ack = |at, id| {
            let action = Action::Ack { queue: 0, id, delivery: 1 };
            record(action, at, at + 1, Seen::Done { token: 0, index: 9 })
        };
        assert_eq!(queues(&[push(1, 5), pop(2, 5, 1), ack(4, 5)]), Ok(()));
        assert!(queues(&[push(1, 5), pop(2, 5, 1)]).unwrap_err().contains("before its ack"));
        assert!(queues(&[push(1, 5)]).unwrap_err().contains("lost"));
        assert!(queues(&[push(1, 5), pop(2, 5, 1), pop(3, 6, 1)]).unwrap_err().contains("twice"));
        let late = [push(1, 5), pop(2, 5, 1), ack(4, 5), pop(9, 5, 1)];
        assert!(queues(&late).unwrap_err().contains("after its acknowledgement"));
    }
}
