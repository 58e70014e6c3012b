//! Outages in the reference model. The state machine measures TTLs and message delays on an *expiry
//! clock*, which an `OUTAGE` entry advances. The model has only one clock, so it moves those
//! deadlines earlier by the length of the outage instead.

use super::{Model, NEVER, Place};
use engine::entry::{Entry, kind};
use engine::level::Level;
use wire::bytes::Reader;

/// The length of the pause that an entry records, in nanoseconds, or 0.
pub(super) fn pause_in(entry: &Entry<'_>, level: u32) -> u64 {
    if entry.header.kind != kind::NOOP || level < Level::PAUSES.0 {
        return 0;
    }
    Reader::new(entry.payload.get(8..).unwrap_or_default()).u64().unwrap_or(0)
}

impl Model {
    /// Extends the sessions and the deliveries by a pause of `nanos`.
    pub(super) fn count_pause(&mut self, nanos: u64) {
        self.paused += nanos;
        let deliveries = self.messages.iter_mut().filter_map(|message| match &mut message.place {
            Place::InFlight { span, .. } => Some(span),
            Place::Ready | Place::Delayed(_) => None,
        });
        for span in self.sessions.iter_mut().map(|it| &mut it.span).chain(deliveries) {
            span.deadline += nanos;
        }
    }

    /// Advances the expiry clock to at least `time`, and expires everything that is then due.
    pub(super) fn count_outage(&mut self, time: u64) -> Result<(), String> {
        let outage = time.saturating_sub(self.clock + self.downtime);
        self.downtime += outage;
        let delays = self.messages.iter_mut().filter_map(|message| match &mut message.place {
            Place::Delayed(span) => Some(span),
            Place::Ready | Place::InFlight { .. } => None,
        });
        let kept = self.leases.iter_mut().filter_map(|lease| lease.kept.as_mut());
        let spans = self.entries.iter_mut().map(|entry| &mut entry.span).chain(delays).chain(kept);
        let mut spans: Vec<_> = spans.filter(|span| span.deadline != NEVER).collect();
        spans.sort_by_key(|span| (span.deadline, span.number));
        for (span, place) in spans.into_iter().zip(0..) {
            // Move the deadline earlier by the outage, but not below `place` nanoseconds, the
            // span's position in deadline order. Otherwise a long outage would saturate several
            // deadlines to 0, and they could expire in the wrong order.
            span.deadline = span.deadline.saturating_sub(outage).max(place);
        }
        if self.level >= Level::HOLDS_COUNT_OUTAGES.0 {
            let held = self.grants.iter_mut().map(|grant| &mut grant.hold);
            let holds = held.chain(self.closed.iter_mut().map(|closed| &mut closed.span));
            for hold in holds.filter(|hold| hold.lasts_ms > 0 && hold.deadline > self.clock) {
                hold.deadline = hold.deadline.saturating_sub(outage).max(self.clock);
            }
        }
        while let Some(due) = self.first_due() {
            self.end_due(due)?;
        }
        Ok(())
    }
}
