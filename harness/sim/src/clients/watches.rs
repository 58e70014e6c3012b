//! Clients that watch keys. Each change must be reported once, in order and in time.
//!
//! A watcher polls for changes from its cursor. It may pause, lose its connections and find a new leader. It must receive the
//! model's changes without a gap, or else be told that some were discarded, in which case it starts again.

use super::driver::Client;
use crate::model::Model;
use crate::model::compare::Answered;
use crate::workload::calls::{Did, Saw, WATCHED};
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use wire::Code;
use wire::cache::read_changes;
use wire::message::CacheChanges;

/// One client of so many watches lines, where some do.
const WATCHES_ONE_IN: u32 = 2;
/// How late a change may be told to somebody who waits for it.
const GRACE: Duration = Duration::from_millis(1_000);

/// Where a client is with a shard's changes.
pub(crate) struct Watching {
    shard: u32,
    /// Which lines, of [`WATCHED`].
    watched: usize,
    cursor: u64,
    /// Where it may be among the model's changes: what it is told next is the first one behind that.
    places: BTreeSet<usize>,
    rests_until: Time,
}

impl Watching {
    /// What a client watches, if it does.
    pub fn of(client: u32, some: bool) -> Option<Watching> {
        let watched = client as usize % WATCHED.len();
        let (shard, cursor, places, rests_until) = (client, 0, BTreeSet::new(), Time(0));
        let watching = Watching { shard, watched, cursor, places, rests_until };
        (some && client.is_multiple_of(WATCHES_ONE_IN)).then_some(watching)
    }

    /// Continues in the child of its shard, from the same cursor.
    pub(super) fn move_to(&mut self, child: u32) {
        self.shard = child;
    }

    pub(super) fn is_in(&self, shard: u32) -> bool {
        self.shard == shard && self.cursor > 0
    }
}

impl Client {
    /// Asks what changed of the lines that it watches.
    pub(crate) fn watch_lines(&mut self, now: Time) {
        let Some(watching) = &mut self.watching else { return };
        let asks = self.open.iter().any(|open| matches!(open.did, Did::Changes { .. }));
        if !self.ready || asks || now < watching.rests_until {
            return;
        }
        watching.shard %= self.core.layout().count();
        let Watching { shard, watched, cursor, .. } = *watching;
        let wait_ms = if cursor == 0 { 0 } else { self.chance.u32(..2_000) };
        let want = self.want(Did::Changes { shard, cursor, wait_ms, watched });
        self.submit(now, want);
    }

    /// A client is told what changed.
    ///
    /// # Errors
    /// What is wrong with that.
    pub(crate) fn on_changes(
        &mut self,
        call: &Answered<'_>,
        model: &mut Model,
    ) -> Result<(), String> {
        let Did::Changes { shard, cursor, watched, .. } = *call.did else { return Ok(()) };
        // It may be answered twice. An answer that spans a split may be for either range.
        let is_current =
            |it: &&mut Watching| it.cursor == cursor && call.invoked > self.following.since;
        let Some(watching) = self.watching.as_mut().filter(is_current) else {
            return Ok(());
        };
        if call.saw == Saw::Refused(Code::ChangesForgotten) {
            watching.cursor = 0;
            return Ok(());
        }
        let told = CacheChanges::decode(call.body).map_err(|e| e.to_string())?;
        let changes = read_changes(told.rows).map_err(|e| e.to_string())?;
        let range = self.core.layout().range(shard);
        let is_watched = &|key: &[u8]| key.starts_with(WATCHED[watched]) && range.contains(key);
        if cursor == 0 {
            watching.places = model.places_during((call.invoked, call.replied)).collect();
        }
        for change in &changes {
            watching.places = model.explain_change(change, is_watched, &watching.places)?;
        }
        if cursor > 0 {
            let waited = call.replied.since(call.invoked).saturating_sub(GRACE);
            let last = watching.places.last().expect("it is somewhere");
            model.none_untold(*last, is_watched, call.invoked + waited)?;
        }
        watching.cursor = told.cursor;
        let rests = if self.chance.u32(..4) == 0 { self.chance.u64(..1_500) } else { 0 };
        watching.rests_until = call.replied + Duration::from_millis(rests);
        Ok(())
    }
}
