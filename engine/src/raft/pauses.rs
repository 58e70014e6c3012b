//! Measures the time for which the group could not serve, although its clock ran.
//!
//! Clients cannot renew anything during such a *pause*. So the leader's first entry after it is a
//! [`kind::NOOP`] with the pause's length, by which the state machine extends sessions and
//! deliveries before any timer fires.
//!
//! A replica suspects a pause when its process did not run, when it starts, and when it loses its
//! leader or its majority. It drops that suspicion when another leader turns out to work. A pause
//! never reaches back beyond the last log entry.

use super::Raft;
use crate::entry::kind;
use crate::limits::PAUSE_MIN;
use crate::time::{Duration, Time};
use wire::bytes::u64_bytes;

/// A suspected pause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    since: Time,
    /// When the replica last had a reason for its suspicion.
    noticed_at: Time,
}

impl Pause {
    pub(super) fn from_start(now: Time) -> Pause {
        Pause { since: now, noticed_at: now }
    }
}

impl Raft {
    /// Reports that the process did not run from `since` until `now`. A leader records that, if
    /// `has_room` says that the WAL takes another entry.
    pub fn on_resumed(&mut self, now: Time, since: Time, has_room: bool) {
        self.advance(now);
        self.suspect_pause(since);
        if !self.is_leader() {
            return;
        }

        let paused = self.take_pause();
        if !paused.is_zero() && has_room && self.check_internal_room().is_ok() {
            self.append_noop(0, paused);
        }
    }

    pub(super) fn suspect_pause(&mut self, since: Time) {
        let since = self.pause.map_or(since, |earlier| earlier.since.min(since));
        self.pause = Some(Pause { since, noticed_at: self.now });
    }

    /// Drops the suspicion once a leader's message is too late to have waited in a socket during
    /// the pause.
    #[inline]
    pub(super) fn drop_suspected_pause_if_refuted(&mut self) {
        let now = self.now;
        self.pause.take_if(|pause| now > pause.noticed_at + PAUSE_MIN);
    }

    /// Ends the suspicion. Returns the length of the pause, or zero if it is too short to count.
    pub(super) fn take_pause(&mut self) -> Duration {
        let Some(pause) = self.pause.take() else { return Duration::ZERO };
        let since_last_entry = self.clock.read(self.now).since(self.log.last_time());
        let lasted = self.now.since(pause.since).min(since_last_entry);
        if lasted < PAUSE_MIN { Duration::ZERO } else { lasted }
    }

    /// Appends a [`kind::NOOP`], which has a payload only if it has something to record.
    pub(super) fn append_noop(&mut self, lost_terms: u64, paused: Duration) {
        let nanos = u64::try_from(paused.as_nanos()).unwrap_or(u64::MAX);
        let fields = [u64_bytes(lost_terms), u64_bytes(nanos)];

        // Trailing fields that are zero are left out.
        let count = match (lost_terms, nanos) {
            (0, 0) => 0,
            (_, 0) => 1,
            _ => 2,
        };
        self.append_internal(kind::NOOP, fields[..count].as_flattened());
    }
}
