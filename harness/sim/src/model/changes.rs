//! The model's log of cache changes, and the checks of which changes a watcher must receive.

use super::compare::{Answered, during};
use super::{Model, Token, number};
use crate::workload::names::is_modelled;
use engine::limits::CACHE_SCANNED_MAX;
use engine::time::Time;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use wire::cache::{Change, ChangeKind, read_rows};
use wire::message::CacheRows;

/// One change of a key.
#[derive(Clone, Debug)]
pub(super) struct Changed {
    at: Time,
    key: Vec<u8>,
    became: ChangeKind,
    /// The change's sequence number. Removals have none at old feature levels.
    number: Option<Token>,
    /// The new value; `None` if the key was removed.
    is: Option<Written>,
}

/// The value and the TTL of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub value: u64,
    pub count: Option<i64>,
    pub lasts_ms: u32,
}

impl Written {
    pub(super) fn is(&self, value: &[u8]) -> bool {
        match self.count {
            Some(count) => String::from_utf8_lossy(value).parse() == Ok(count),
            None => number(value) == self.value,
        }
    }
}

impl Model {
    pub(super) fn note_change(
        &mut self,
        key: &[u8],
        became: ChangeKind,
        number: Option<Token>,
        is: Option<Written>,
    ) {
        let (at, key) = (self.now, key.to_vec());
        self.changes.push(Changed { at, key, became, number, is });
    }

    /// Returns the value and TTL of the write that created `version`.
    pub(super) fn written_as(&self, version: Token) -> Option<Written> {
        self.changes.iter().rfind(|it| it.number == Some(version))?.is
    }

    /// Returns the positions in the change log at which a watch may have started, if it started
    /// between the times `begun` and `over`. These are the lengths that the log had in that period.
    pub fn places_during(&self, (begun, over): (Time, Time)) -> RangeInclusive<usize> {
        let before = |until: Time| self.changes.partition_point(|changed| changed.at < until);
        before(begun)..=before(Time(over.0 + 1))
    }

    /// Checks one change that was reported to a watcher, and returns the watcher's possible
    /// positions in the change log afterwards. `places` has its possible positions beforehand. For
    /// at least one of those, the reported change must be the next change to a watched key.
    ///
    /// # Errors
    /// A description of the change that should have been reported.
    pub fn check_change(
        &mut self,
        reported: &Change<'_>,
        is_watched: &impl Fn(&[u8]) -> bool,
        places: &BTreeSet<usize>,
    ) -> Result<BTreeSet<usize>, String> {
        let next = |place: &usize| {
            let mut rest = self.changes.iter().enumerate().skip(*place);
            rest.find(|(_, changed)| is_watched(&changed.key)).map(|(at, _)| at)
        };
        let next: BTreeSet<usize> = places.iter().filter_map(next).collect();
        let is: Vec<usize> =
            next.iter().copied().filter(|at| self.is_change(*at, reported)).collect();
        // `is` has the positions of the model's changes that match `reported`. The model does not
        // predict the sequence number of a change, so `learn` records it from `reported.number`.
        // Skip that if several changes match, because it is then unknown which of them has this
        // number.
        match (&is[..], next.last()) {
            ([], Some(last)) => {
                Err(format!("{reported:?} was told, and {:?} comes next", self.changes[*last]))
            }
            ([], None) => Err(format!("{reported:?} was told, and never happened")),
            ([at], _) => {
                let made = self.changes[*at].number.expect("it was compared");
                self.learn(made, reported.number)?;
                Ok(BTreeSet::from([at + 1]))
            }
            (several, _) => Ok(several.iter().map(|at| at + 1).collect()),
        }
    }

    /// True if `reported` is consistent with the change at position `at` of the model's change log.
    fn is_change(&self, at: usize, reported: &Change<'_>) -> bool {
        let changed = &self.changes[at];
        let became = if reported.became.exists() { ChangeKind::Written } else { reported.became };
        let passed = || self.changes[at + 1..].iter().any(|later| later.key == reported.key);
        let shows = match reported.became {
            ChangeKind::Passed => passed(),
            _ => changed.is.is_none_or(|is| is.is(reported.value)),
        };
        let number = changed.number.filter(|made| self.conflict(*made, reported.number).is_none());
        (&changed.key[..], changed.became) == (reported.key, became) && shows && number.is_some()
    }

    /// Checks that a watcher has missed no change. A change counts as missed if it is in
    /// `self.changes[from..]`, affects a watched key, and happened before the time `by`.
    ///
    /// # Errors
    /// A description of the missing change.
    pub fn check_all_reported(
        &self,
        from: usize,
        is_watched: &impl Fn(&[u8]) -> bool,
        by: Time,
    ) -> Result<(), String> {
        let happened = self.changes[from..].iter().take_while(|changed| changed.at < by);
        let happened: Vec<&Changed> = happened.collect();
        let untold = happened.iter().find(|changed| is_watched(&changed.key));
        match untold.filter(|_| happened.len() < CACHE_SCANNED_MAX) {
            Some(untold) => Err(format!("{untold:?} was not told")),
            None => Ok(()),
        }
    }

    /// Checks that each key in a page had its listed version at some moment during the call.
    ///
    /// # Errors
    /// A description of the wrong row.
    pub fn check_key_page(&self, call: &Answered<'_>) -> Result<(), String> {
        let page = CacheRows::decode(call.body).map_err(|e| e.to_string())?;
        let rows = read_rows(page.rows).map_err(|e| e.to_string())?;
        for row in rows.iter().filter(|row| is_modelled(row.key)) {
            let history = self.history.get(row.key).map_or(&[][..], |history| history);
            let moments = during(history, None, (call.invoked, call.replied));
            let mut versions = moments.iter().flatten().map(|(version, _)| *version);
            if !versions.any(|version| self.conflict(version, row.version).is_none()) {
                let what = "is in a list, and at no moment was it so";
                return Err(format!("{row:?} {what}: {moments:?}"));
            }
        }
        Ok(())
    }

    /// The keys that existed without a TTL for the whole time from `begun` to `over`.
    pub fn keys_throughout(&self, (begun, over): (Time, Time)) -> impl Iterator<Item = &[u8]> {
        let stays = move |key: &[u8]| {
            let of_key = self.changes.iter().filter(|it| it.key == key && it.at <= over);
            let (before, within): (Vec<_>, Vec<_>) = of_key.partition(|it| it.at < begun);
            let for_good = |it: &&Changed| it.is.is_some_and(|is| is.lasts_ms == 0);
            before.last().is_some_and(for_good) && within.iter().all(for_good)
        };
        self.history
            .keys()
            .map(|key| &key[..])
            .filter(move |key| self.range.contains(key) && stays(key))
    }
}
