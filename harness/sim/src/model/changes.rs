//! The model's log of cache changes, and the part of it that a watcher must receive.

use super::compare::{Answered, during};
use super::{Model, Token, number};
use engine::limits::LINES_LOOKED_MAX;
use engine::time::Time;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use wire::cache::{Change, ChangeKind, read_rows};
use wire::message::CacheRows;

/// A line that changed.
#[derive(Clone, Debug)]
pub(super) struct Changed {
    at: Time,
    key: Vec<u8>,
    became: ChangeKind,
    /// What made its number; none: it has none.
    number: Option<Token>,
    /// What it is since; none: it ended.
    is: Option<Is>,
}

/// What was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Is {
    pub value: u64,
    pub count: Option<i64>,
    pub lasts_ms: u32,
}

impl Is {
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
        is: Option<Is>,
    ) {
        let (at, key) = (self.now, key.to_vec());
        self.changes.push(Changed { at, key, became, number, is });
    }

    /// The write that made a version.
    pub(super) fn written_as(&self, version: Token) -> Option<Is> {
        self.changes.iter().rfind(|it| it.number == Some(version))?.is
    }

    /// Where among the changes a moment of a time may be.
    pub fn places_during(&self, (begun, over): (Time, Time)) -> RangeInclusive<usize> {
        let before = |until: Time| self.changes.partition_point(|changed| changed.at < until);
        before(begun)..=before(Time(over.0 + 1))
    }

    /// Whether a change that somebody is told is the next one for whoever is at one of some places. Gives the places behind it.
    ///
    /// # Errors
    /// What should have been told.
    pub fn explain_change(
        &mut self,
        told: &Change<'_>,
        is_watched: &impl Fn(&[u8]) -> bool,
        places: &BTreeSet<usize>,
    ) -> Result<BTreeSet<usize>, String> {
        let next = |place: &usize| {
            let mut rest = self.changes.iter().enumerate().skip(*place);
            rest.find(|(_, changed)| is_watched(&changed.key)).map(|(at, _)| at)
        };
        let next: BTreeSet<usize> = places.iter().filter_map(next).collect();
        let is: Vec<usize> = next.iter().copied().filter(|at| self.is_change(*at, told)).collect();
        // Its number tells it from others, once there is one that it can be.
        match (&is[..], next.last()) {
            ([], Some(last)) => {
                Err(format!("{told:?} was told, and {:?} comes next", self.changes[*last]))
            }
            ([], None) => Err(format!("{told:?} was told, and never happened")),
            ([at], _) => {
                let made = self.changes[*at].number.expect("it was compared");
                self.learn(made, told.number)?;
                Ok(BTreeSet::from([at + 1]))
            }
            (several, _) => Ok(several.iter().map(|at| at + 1).collect()),
        }
    }

    /// Whether a change may be the one that somebody is told.
    fn is_change(&self, at: usize, told: &Change<'_>) -> bool {
        let changed = &self.changes[at];
        let became = if told.became.exists() { ChangeKind::Written } else { told.became };
        let passed = || self.changes[at + 1..].iter().any(|later| later.key == told.key);
        let shows = match told.became {
            ChangeKind::Passed => passed(),
            _ => changed.is.is_none_or(|is| is.is(told.value)),
        };
        let number = changed.number.filter(|made| self.doubt(*made, told.number).is_none());
        (&changed.key[..], changed.became) == (told.key, became) && shows && number.is_some()
    }

    /// Whether all was told that had happened by then, from a place on.
    ///
    /// # Errors
    /// What was not.
    pub fn none_untold(
        &self,
        from: usize,
        is_watched: &impl Fn(&[u8]) -> bool,
        by: Time,
    ) -> Result<(), String> {
        let happened = self.changes[from..].iter().take_while(|changed| changed.at < by);
        let happened: Vec<&Changed> = happened.collect();
        let untold = happened.iter().find(|changed| is_watched(&changed.key));
        match untold.filter(|_| happened.len() < LINES_LOOKED_MAX) {
            Some(untold) => Err(format!("{untold:?} was not told")),
            None => Ok(()),
        }
    }

    /// Whether each line of a page was so at some moment.
    ///
    /// # Errors
    /// Which was not.
    pub fn explain_lines(&self, call: &Answered<'_>) -> Result<(), String> {
        let page = CacheRows::decode(call.body).map_err(|e| e.to_string())?;
        for row in read_rows(page.rows).map_err(|e| e.to_string())? {
            let past = self.past.get(row.key).map_or(&[][..], |past| past);
            let moments = during(past, None, (call.invoked, call.replied));
            let mut versions = moments.iter().flatten().map(|(version, _)| *version);
            if !versions.any(|version| self.doubt(version, row.version).is_none()) {
                let what = "is in a list, and at no moment was it so";
                return Err(format!("{row:?} {what}: {moments:?}"));
            }
        }
        Ok(())
    }

    /// The lines that were there at every moment of a time, and had no time to live.
    pub fn there_throughout(&self, (begun, over): (Time, Time)) -> impl Iterator<Item = &[u8]> {
        let stays = move |key: &[u8]| {
            let of_key = self.changes.iter().filter(|it| it.key == key && it.at <= over);
            let (before, within): (Vec<_>, Vec<_>) = of_key.partition(|it| it.at < begun);
            let for_good = |it: &&Changed| it.is.is_some_and(|is| is.lasts_ms == 0);
            before.last().is_some_and(for_good) && within.iter().all(for_good)
        };
        self.past
            .keys()
            .map(|key| &key[..])
            .filter(move |key| self.range.contains(key) && stays(key))
    }
}
