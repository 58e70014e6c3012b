//! The audit events of an engine, until the end of the loop iteration hands them out.
//!
//! An administrative request is noted when it arrives at the leader, and reported with the outcome of its reply. Denials are
//! sampled, because any client can cause them at will: the events and their `skipped` counts add up to all denials.

use super::caller::{Caller, CallerFlags};
use crate::audit::{Event, Outcome};
use crate::ids::ConnId;
use crate::limits::AUDIT_DENIALS_PER_SECOND_MAX;
use crate::time::{Duration, Time};
use alloc::collections::btree_map::{BTreeMap, Entry};
use alloc::vec::Vec;
use wire::Code;

/// The events that are ready, and the requests that await their outcome.
#[derive(Default)]
pub struct AuditTrail {
    ready: Vec<Event>,
    unanswered: BTreeMap<(ConnId, u64), Event>,
    /// The end of the current second of sampling, and the number of denials reported in it.
    window: Option<(Time, u32)>,
    /// The latest denial that was left out. Its `skipped` counts the earlier ones.
    left_out: Option<Event>,
}

impl AuditTrail {
    /// Notes a request, and returns its caller with the mark for that. If an unanswered request has the same id, their outcomes could
    /// be confused, so this one is reported at once with an unknown outcome.
    pub fn begin(&mut self, caller: Caller, event: Event) -> Caller {
        assert!(event.outcome == Outcome::Unknown, "the request has not been answered");
        let Entry::Vacant(place) = self.unanswered.entry((caller.conn, caller.request)) else {
            self.ready.push(event);
            return caller;
        };
        place.insert(event);
        caller.with(CallerFlags::AUDITED)
    }

    /// Reports a noted request with its reply. One that did nothing and will be sent again is not reported.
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

    /// Reports a denial, unless this second's limit is reached.
    pub fn deny(&mut self, now: Time, event: Event) {
        assert!(matches!(event.outcome, Outcome::Denied(_)), "only denials are sampled");
        let skipped = self.left_out.take().map_or(0, |earlier| earlier.skipped + 1);
        self.left_out = Some(Event { skipped, ..event });
        self.flush(now);
    }

    /// Reports the latest denial that was left out, if the sampling allows it by now.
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
