//! Collects an engine's audit events, which are drained at the end of each loop iteration.
//!
//! An administrative request is recorded when it arrives at the leader, and reported once its reply
//! gives the outcome.
//!
//! Any client can cause denials at will, so only a limited number are reported per second. Each
//! reported denial has a `skipped` count of the suppressed ones before it, so the total is still
//! known.

use super::caller::{Caller, CallerFlags};
use crate::audit::{Event, Outcome};
use crate::ids::ConnId;
use crate::limits::AUDIT_DENIALS_PER_SECOND_MAX;
use crate::time::{Duration, Time};
use alloc::collections::btree_map::{BTreeMap, Entry};
use alloc::vec::Vec;
use wire::Code;

/// The audit events that are ready to be logged, and the audited requests whose outcome is not
/// known yet.
#[derive(Default)]
pub struct AuditTrail {
    ready: Vec<Event>,
    unanswered: BTreeMap<(ConnId, u64), Event>,
    /// The end of the current one-second sampling window, and the number of denials reported in
    /// that window.
    window: Option<(Time, u32)>,
    /// The latest denial that sampling has suppressed. Its `skipped` field counts the suppressed
    /// denials before it.
    left_out: Option<Event>,
}

impl AuditTrail {
    /// Starts to audit a request, and returns its caller with the `AUDITED` flag set.
    ///
    /// If the connection already has an unanswered audited request with the same id, the two
    /// replies could not be told apart. The new request is then reported at once with an unknown
    /// outcome, and the flag is not set.
    pub fn begin(&mut self, caller: Caller, event: Event) -> Caller {
        assert!(event.outcome == Outcome::Unknown, "the request has not been answered");
        let Entry::Vacant(place) = self.unanswered.entry((caller.conn, caller.request)) else {
            self.ready.push(event);
            return caller;
        };
        place.insert(event);
        caller.with(CallerFlags::AUDITED)
    }

    /// Completes a request's audit event with the outcome of its reply. A request that had no
    /// effect and will be retried is not reported.
    pub fn end(&mut self, caller: Caller, refusal: Option<Code>) {
        assert!(
            caller.has(CallerFlags::AUDITED),
            "another request with the same id must not end it"
        );
        let Some(event) = self.unanswered.remove(&(caller.conn, caller.request)) else { return };

        let outcome = match refusal {
            None => Outcome::Done,
            Some(Code::Busy | Code::NotLeader) => return,
            Some(Code::Unavailable) => Outcome::Unknown,
            Some(code @ Code::NotAllowed) => Outcome::Denied(code),
            Some(code) => Outcome::Failed(code),
        };
        self.ready.push(Event { outcome, ..event });
    }

    /// Records a denied request, unless the limit on denials per second has been reached.
    pub fn deny(&mut self, now: Time, event: Event) {
        assert!(matches!(event.outcome, Outcome::Denied(_)), "only denials are sampled");
        let skipped = self.left_out.take().map_or(0, |earlier| earlier.skipped + 1);
        self.left_out = Some(Event { skipped, ..event });
        self.flush(now);
    }

    /// Reports the latest suppressed denial, if the limit for the current second allows it.
    pub fn flush(&mut self, now: Time) {
        let current = self.window.filter(|(ends_at, _)| now < *ends_at);
        let (ends_at, reported) = current.unwrap_or((now + Duration::from_secs(1), 0));
        if let Some(event) = self.left_out.take_if(|_| reported < AUDIT_DENIALS_PER_SECOND_MAX) {
            self.window = Some((ends_at, reported + 1));
            self.ready.push(event);
        }
    }

    /// Moves the events that are ready to `out`.
    #[inline]
    pub fn drain_into(&mut self, out: &mut Vec<Event>) {
        if !self.ready.is_empty() {
            out.append(&mut self.ready);
        }
    }
}
