//! Records in which shards each transaction waits for a lock, for cross-shard deadlock detection.
//!
//! A deadlock search must find out where a lock's holder is itself waiting, which could be in any
//! shard. So each transaction has a *home*: a shard that is derived from the transaction's id.
//! Leaders report the transaction's waits to its home, and a search asks only there. A report
//! expires unless it is repeated.

use crate::ids::GroupId;
use crate::limits::CYCLE_WAITS_MAX;
use crate::machine::{TransactionId, WaitId};
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet};
use wire::detail;
use wire::layout::Layout;

/// Returns a transaction's home: the shard that records where the transaction waits.
///
/// The home is chosen by hash, so a split can change it. While leaders disagree about the layout, a
/// deadlock search may ask the wrong shard and fail. That only delays detection, because leaders
/// periodically report their waits and search again.
pub fn home(of: &TransactionId, layout: Layout) -> GroupId {
    GroupId::of_shard(layout.shard_of_hash(detail::owner(of.session.0).wrapping_add(of.number)))
}

/// The reported lock waits of the transactions that the function `home` assigns to this shard. A
/// transaction may wait in several calls and several shards.
#[derive(Default)]
pub struct Homes {
    /// Maps (wait, shard in which it waits) to the time at which the record expires.
    waits: BTreeMap<(WaitId, GroupId), Time>,
    ends: BTreeSet<(Time, WaitId, GroupId)>,
}

impl Homes {
    /// Records that a transaction waits in a shard. If the table is full, the record that expires
    /// first is dropped.
    pub fn remember(&mut self, now: Time, wait: WaitId, group: GroupId, remember_for: Duration) {
        while self.ends.first().is_some_and(|(end, ..)| *end <= now) {
            self.forget_first();
        }

        self.forget(wait, group);
        if self.waits.len() >= CYCLE_WAITS_MAX {
            self.forget_first();
        }
        assert!(self.waits.len() < CYCLE_WAITS_MAX, "there is room for it");

        self.waits.insert((wait, group), now + remember_for);
        self.ends.insert((now + remember_for, wait, group));
        assert!(self.waits.len() == self.ends.len(), "each record has one expiry");
    }

    /// The known waits of a transaction, each with its shard.
    pub fn waits_of(&self, by: TransactionId) -> impl Iterator<Item = (WaitId, GroupId)> {
        let first = (WaitId { by, sequence: 0 }, GroupId(0));
        let last = (WaitId { by, sequence: u64::MAX }, GroupId(u32::MAX));
        self.waits.range(first..=last).map(|(wait, _)| *wait)
    }

    fn forget(&mut self, wait: WaitId, group: GroupId) {
        if let Some(end) = self.waits.remove(&(wait, group)) {
            self.ends.remove(&(end, wait, group));
        }
    }

    fn forget_first(&mut self) {
        if let Some((_, wait, group)) = self.ends.pop_first() {
            self.waits.remove(&(wait, group));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SessionId;
    use alloc::vec::Vec;

    fn wait(number: u64, sequence: u64) -> WaitId {
        let by = TransactionId { begun_ms: 7, session: SessionId([1; 16]), number };
        WaitId { by, sequence }
    }

    #[test]
    fn every_wait_of_a_transaction_is_remembered_and_none_for_ever() {
        let (mut homes, a, b) = (Homes::default(), GroupId(1), GroupId(2));
        let known = |homes: &Homes, number| -> Vec<_> {
            let waits = homes.waits_of(wait(number, 0).by);
            waits.map(|(wait, group)| (wait.sequence, group.0)).collect()
        };
        for (nth, (wait, group)) in
            [(wait(1, 4), a), (wait(1, 4), b), (wait(1, 9), a), (wait(2, 4), a)]
                .into_iter()
                .enumerate()
        {
            homes.remember(Time(nth as u64), wait, group, Duration::from_nanos(100));
        }
        assert_eq!(known(&homes, 1), [(4, 1), (4, 2), (9, 1)]);
        assert_eq!(known(&homes, 2), [(4, 1)]);
        // Reporting the same wait again postpones its expiry.
        homes.remember(Time(90), wait(1, 4), b, Duration::from_nanos(100));
        homes.remember(Time(110), wait(3, 1), b, Duration::from_nanos(100));
        assert_eq!((known(&homes, 1), known(&homes, 2)), (alloc::vec![(4, 2)], Vec::new()));
    }

    #[test]
    fn at_the_limit_the_record_that_expires_first_is_dropped() {
        let mut homes = Homes::default();
        for number in 0..=CYCLE_WAITS_MAX as u64 {
            let remember_for = Duration::from_nanos(if number == 5 { 1 } else { 1_000 });
            homes.remember(Time(0), wait(number, 1), GroupId(1), remember_for);
        }
        assert_eq!(homes.waits.len(), CYCLE_WAITS_MAX);
        assert_eq!(homes.waits_of(wait(5, 1).by).count(), 0);
        assert_eq!(homes.waits_of(wait(6, 1).by).count(), 1);
    }

    #[test]
    fn transactions_have_their_homes_in_all_shards() {
        let homes = (0..400).map(|number| home(&wait(number, 0).by, Layout::even(4)));
        let mut counts = [0; 4];
        homes.for_each(|group| counts[group.0 as usize - 1] += 1);
        assert!(counts.iter().all(|count| (50..150).contains(count)), "{counts:?}");
    }
}
