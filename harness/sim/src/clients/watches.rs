//! Clients that watch keys. Each change must be reported once, in order and in time.
//!
//! A watcher polls for changes from its cursor. It may pause, lose its connections and find a new
//! leader. It must receive the model's changes without a gap, or else be told that some were
//! discarded, in which case it starts again.

use super::driver::Client;
use crate::model::Model;
use crate::model::compare::Answered;
use crate::workload::calls::{Action, Seen, WATCHED};
use crate::workload::names::is_modelled;
use engine::limits::CACHE_SCANNED_MAX;
use engine::machine::View;
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use wire::Code;
use wire::cache::read_changes;
use wire::message::{CacheChanges, CacheWatch};

/// In runs that test watches, one in this many clients watches keys.
const WATCHES_ONE_IN: u32 = 2;
/// The longest delay in reporting a change to a waiting watcher.
const GRACE: Duration = Duration::from_millis(1_000);

/// A client's position in a shard's stream of changes.
pub(crate) struct Watching {
    shard: u32,
    /// The index of the watched prefix in [`WATCHED`].
    watched: usize,
    cursor: u64,
    /// The watcher's possible positions in the model's log of changes. There may be several,
    /// because the exact moment at which the watch began is unknown. The next reported change must
    /// follow one of them.
    places: BTreeSet<usize>,
    paused_until: Time,
}

impl Watching {
    /// Creates a client's watch. Returns `None` if watches are disabled (`some` is false), or this
    /// client is not a watcher.
    pub fn of(client: u32, some: bool) -> Option<Watching> {
        let watched = client as usize % WATCHED.len();
        let (shard, cursor, places, paused_until) = (client, 0, BTreeSet::new(), Time(0));
        let watching = Watching { shard, watched, cursor, places, paused_until };
        (some && client.is_multiple_of(WATCHES_ONE_IN)).then_some(watching)
    }

    /// Moves the watch to the child shard of a split, keeping its cursor.
    pub(super) fn move_to(&mut self, child: u32) {
        self.shard = child;
    }

    pub(super) fn is_in(&self, shard: u32) -> bool {
        self.shard == shard && self.cursor > 0
    }
}

impl Client {
    /// Polls for changes of the watched keys.
    pub(crate) fn watch_keys(&mut self, now: Time) {
        let Some(watching) = &mut self.watching else { return };
        let asks = self.open.iter().any(|open| matches!(open.action, Action::Changes { .. }));
        if !self.ready || asks || now < watching.paused_until {
            return;
        }
        watching.shard %= self.core.layout().count();
        let Watching { shard, watched, cursor, .. } = *watching;
        let wait_ms = if cursor == 0 { 0 } else { self.rng.u32(..2_000) };
        let want = self.request(Action::Changes { shard, cursor, wait_ms, watched });
        self.submit(now, want);
    }

    /// Checks the reply to a poll for changes, and advances the cursor.
    ///
    /// # Errors
    /// A change is wrong, out of order or missing.
    pub(crate) fn on_changes(
        &mut self,
        call: &Answered<'_>,
        model: &mut Model,
    ) -> Result<(), String> {
        let Action::Changes { shard, cursor, watched, .. } = *call.action else { return Ok(()) };
        // Ignore the reply if the watcher has moved past the poll's cursor, which happens when a
        // poll is answered twice. Also ignore it if the poll began before the client last learned
        // of a split (`following.since`), because it is then unknown whether the reply covers the
        // shard's keys from before or after the split.
        let is_current =
            |it: &&mut Watching| it.cursor == cursor && call.invoked > self.following.since;
        let Some(watching) = self.watching.as_mut().filter(is_current) else {
            return Ok(());
        };
        if call.seen == Seen::Refused(Code::ChangesForgotten) {
            watching.cursor = 0;
            return Ok(());
        }
        let reply = CacheChanges::decode(call.body).map_err(|e| e.to_string())?;
        let changes = read_changes(reply.rows).map_err(|e| e.to_string())?;
        let range = self.core.layout().range(shard);
        let is_watched = &|key: &[u8]| key.starts_with(WATCHED[watched]) && range.contains(key);
        if cursor == 0 {
            watching.places = model.places_during((call.invoked, call.replied)).collect();
        }
        for change in changes.iter().filter(|change| is_modelled(change.key)) {
            watching.places = model.check_change(change, is_watched, &watching.places)?;
        }

        // The changes of other features may have filled the reply, been too large for it, or ended
        // the shard's scan.
        let may_be_cut = changes.iter().any(|change| !is_modelled(change.key))
            || !changes.is_empty() && is_next_change_foreign(model, reply.cursor, WATCHED[watched])
            || model.is_room_shared() && model.shadow().mark() >= cursor + CACHE_SCANNED_MAX as u64;
        if cursor > 0 && !may_be_cut {
            let waited = call.replied.since(call.invoked).saturating_sub(GRACE);
            let last = watching.places.last().expect("it is somewhere");
            model.check_all_reported(*last, is_watched, call.invoked + waited)?;
        }
        watching.cursor = reply.cursor;
        let pause_ms = if self.rng.u32(..4) == 0 { self.rng.u64(..1_500) } else { 0 };
        watching.paused_until = call.replied + Duration::from_millis(pause_ms);
        Ok(())
    }
}

/// True if the first change under `prefix` from `cursor` on belongs to a feature that the model
/// ignores.
fn is_next_change_foreign(model: &Model, cursor: u64, prefix: &[u8]) -> bool {
    let mut watch = Vec::new();
    CacheWatch { cursor, wait_ms: 0, prefix }.encode(&mut watch);
    let View::Answer { body, .. } = model.shadow().ask(CacheWatch::KIND, &watch) else {
        return false;
    };

    let reply = CacheChanges::decode(&body).expect("the shadow wrote it");
    let changes = read_changes(reply.rows).expect("the shadow wrote them");
    changes.first().is_some_and(|change| !is_modelled(change.key))
}
