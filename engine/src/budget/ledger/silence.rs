//! Lets the shards that answer go on lending to each other while some shards are silent.
//!
//! A silent shard gets no grant, and keeps the highest limit that it may have. The ledger knows
//! that limit if the shard has accepted a grant of this term, and has reported with the present
//! range and settings.
//!
//! Otherwise the shard may have any room that looks free, because an earlier leader may have
//! granted it. The other shards of its bounds then divide only their *stakes*: the limits that they
//! had when they accepted this term. No earlier leader can have given that room away, because none
//! raises a limit after it has seen a later term.

use super::{Bound, Ledger, Record, Terms};
use crate::budget::accounts::Limits;
use crate::budget::{PerResource, RESOURCES};
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The time without a current report after which a shard is silent. Shards report every second.
const SILENT_AFTER: Duration = Duration::from_millis(2_500);

/// A shard's limits and allowances before this leader moved room to it or from it.
#[derive(Default)]
pub(super) struct Stake {
    pub limits: PerResource<u64>,
    pub allowances: Limits,
}

/// The state of a shard's reports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// The shard has lately reported with its present range and settings.
    Answering,
    /// Its last report has those, but is old.
    Silent,
    /// It is silent, and no report describes it.
    Unknown,
}

/// The shards of a layout, as one plan sees them.
pub(super) struct Shards<'a> {
    term: u64,
    /// Each shard's presence, and its record unless it is unknown.
    all: Vec<(Presence, Option<&'a Record>)>,
}

/// Some of a layout's shards, which a plan numbers from 0.
pub(super) struct Subset {
    /// The shards, in ascending order.
    pub shards: Vec<u32>,
    /// The position in `shards` of each shard of the layout.
    positions: Vec<Option<usize>>,
}

impl Record {
    /// Makes the highest limits that the shard may have now its stake.
    pub(super) fn renew_stake(&mut self) {
        let mut allowances = self.allowances();
        for (account, allowance) in &mut allowances {
            *allowance = self.allowed(account);
        }
        self.stake = Stake { limits: RESOURCES.map(|it| self.held(it)), allowances };
    }
}

impl Ledger {
    /// Returns the presence of each shard, or `None` while the plan must wait for a report.
    pub(super) fn presences(&mut self, now: Time, terms: &Terms<'_>) -> Option<Vec<Presence>> {
        // The new shard of a split also has time for its first report.
        self.began_at.take_if(|(layout, _)| *layout != terms.layout);
        let (_, began_at) = *self.began_at.get_or_insert((terms.layout, now));

        let mut presences = Vec::new();
        let mut awaits_report = false;

        for shard in 0..terms.layout.count() {
            let is_current = self.is_current(shard, terms.layout, terms.settings);
            let mut current_at = began_at;
            if let Some(record) = self.records.get_mut(&shard) {
                if is_current {
                    record.current_at = Some(record.reported_at);
                }
                current_at = record.current_at.unwrap_or(began_at);
            }

            let is_silent = now >= current_at + SILENT_AFTER;
            awaits_report |= !is_current && !is_silent;
            presences.push(match (is_current, is_silent) {
                (true, false) => Presence::Answering,
                (true, true) => Presence::Silent,
                (false, _) => Presence::Unknown,
            });
        }
        (!awaits_report).then_some(presences)
    }

    /// Renews all stakes if limits or bounds may have changed without a grant. Room that a lender
    /// has given up, and that no borrower has yet, then stays unused while a limit is unknown.
    pub(super) fn review_stakes(&mut self, epoch: u64) {
        if self.stakes_epoch.replace(epoch) != Some(epoch) {
            self.records.values_mut().for_each(Record::renew_stake);
        }
    }

    pub(super) fn shards(&self, presences: &[Presence]) -> Shards<'_> {
        let all = (0..).zip(presences).map(|(shard, &presence)| {
            (presence, self.records.get(&shard).filter(|_| presence != Presence::Unknown))
        });
        Shards { term: self.term, all: all.collect() }
    }
}

impl<'a> Shards<'a> {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The records of the shards with this `presence`, in ascending order of shard.
    pub fn records(&self, presence: Presence) -> impl Iterator<Item = &'a Record> {
        self.all.iter().filter(move |(it, _)| *it == presence).filter_map(|(_, record)| *record)
    }

    /// True unless one of `shards` is silent and may have a higher limit than its record shows.
    pub fn are_known(&self, mut shards: impl Iterator<Item = usize>) -> bool {
        shards.all(|shard| {
            let (presence, record) = self.all[shard];
            presence == Presence::Answering || record.is_some_and(|it| it.report.term == self.term)
        })
    }

    /// The part of a bound that the shards with a record may have together.
    pub fn recorded(&self, bound: &Bound, stake: impl Fn(&Record) -> u64) -> u64 {
        if self.are_known(bound.shards.iter().copied()) {
            return bound.bytes;
        }

        let stakes = bound.sum(|shard| self.all[shard].1.map_or(0, &stake));
        stakes.min(bound.bytes)
    }

    /// The part of a bound that the answering shards may divide. `held` returns the highest limit
    /// that a record shows.
    pub fn lendable(
        &self,
        bound: &Bound,
        stake: impl Fn(&Record) -> u64,
        held: impl Fn(&Record) -> u64,
    ) -> u64 {
        let kept = bound.sum(|shard| match self.all[shard] {
            (Presence::Silent, Some(record)) => held(record),
            _ => 0,
        });
        self.recorded(bound, stake).saturating_sub(kept)
    }
}

impl Subset {
    pub fn new(presences: &[Presence], includes: impl Fn(Presence) -> bool) -> Subset {
        let mut subset = Subset { shards: Vec::new(), positions: Vec::new() };
        for (shard, &presence) in (0..).zip(presences) {
            let position = includes(presence).then_some(subset.shards.len());
            subset.positions.push(position);
            subset.shards.extend(position.map(|_| shard));
        }
        subset
    }

    /// The position of one of the layout's shards, if it is included.
    pub fn position_of(&self, shard: u32) -> Option<usize> {
        *self.positions.get(shard as usize)?
    }

    /// A bound of `bytes` on the positions of those shards of `bound` that are included.
    pub fn narrow(&self, bound: &Bound, bytes: u64) -> Bound {
        Bound { bytes, shards: bound.shards.iter().filter_map(|it| self.positions[*it]).collect() }
    }
}
