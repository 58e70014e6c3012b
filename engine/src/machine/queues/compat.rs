//! Compatibility of queues with old feature levels.
//!
//! | below | behaviour |
//! |---|---|
//! | [`Level::BOUNDED`] | An ack or a nack first ends the consumer's session, if that has expired (`apply/compat.rs`). |
//! | [`Level::TOPICS`] | There are no pages: a message's payload is *inline*, in its row. Failures are not recorded. |
//! | [`Level::INCARNATIONS`] | A topic has no coordinator. Clients carry its policy to each partition. |

use super::bodies::BodyAt;
use super::messages::{MessageHandle, MessageState, Rare};
use super::topics::{PolicyId, decode_policy};
use super::{Pushed, Queues};
use crate::level::Level;
use crate::limits::INLINE_BYTES_MAX;
use crate::machine::Turn;
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::Ledger;
use crate::time::Elapsed;
use wire::Code;
use wire::message::{QueueAck, QueueConfigure, QueueNack, QueuePush};
use wire::queues::{Body, Configuring, Draft, Event, Policy, Side};

/// The bytes that an inline message is charged in addition to its payload.
const INLINE_OVERHEAD_BYTES: u64 = 128;

// ---- Below `BOUNDED` ----

impl Queues {
    /// The session of a delivery in flight, if the session has expired and the delivery has not.
    #[cold]
    pub(in crate::machine) fn outlived(
        &self,
        ledger: &Ledger,
        name: &[u8],
        id: u64,
    ) -> Option<u32> {
        let dossier = &self.dossiers[self.dossiers.find(&id)?];
        let MessageState::InFlight { session, deadline, .. } = dossier.state else { return None };
        let (named, now) = (*self.queues[dossier.queue].name == *name, ledger.clock());
        (named && deadline > now && ledger.is_session_over(session, now)).then_some(session)
    }
}

// ---- Below `TOPICS` ----

impl Queues {
    /// Appends an inline message. Returns its id.
    #[cold]
    pub(super) fn push_inline(
        &mut self,
        ledger: &mut Ledger,
        push: &QueuePush<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, Code> {
        assert!(ledger.level() < Level::TOPICS, "newer levels store bodies in pages");
        let found = self.find_called(push.name, Side::Live);
        self.vet_push(ledger, push, found.ok(), &mut Pushed::default())?;
        let queue = found.unwrap_or_else(|probe| self.make_queue(probe, push.name, Side::Live));
        let handle = MessageHandle::inline(ledger.issue(), push.priority, push.payload);
        let mut message = self.insert(queue, handle);
        self.dossier(&mut message).rare = Some(Rare::of_inline(push.payload.into()));
        assert!(self.state(&message) == MessageState::Ready, "nothing is pushed with a delay");
        self.link(ledger, &message);
        self.note(ledger, &message, Event::Pushed, 0);
        self.advance(ledger, queue, turn);
        Ok(handle.id)
    }

    /// Checks that a queue has room for more inline messages. All queues share one limit.
    #[cold]
    pub(super) fn vet_room_inline(&self, queue: Option<u32>, pushed: &Pushed) -> Result<(), Code> {
        let ([all, ..], count) = (&self.counts, pushed.count as u64);
        let overhead = (all.messages() + count) * (INLINE_OVERHEAD_BYTES - Body::FIXED as u64);
        let messages = queue.map_or(0, |queue| self.queues[queue].counts.messages()) + count;
        if all.bytes + pushed.bytes + overhead > INLINE_BYTES_MAX
            || messages > Policy::PLAIN.messages_max
        {
            return Err(Code::QueueFull);
        }
        // Each may need a queue that is not there yet.
        if queue.is_some() { Ok(()) } else { self.vet_queues(pushed.count) }
    }

    /// Acknowledges a delivery, and serves no waiter.
    #[cold]
    pub(super) fn ack_inline(
        &mut self,
        ledger: &mut Ledger,
        ack: &QueueAck<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        let message = self.delivered(ledger, None, ack.name, ack.id, ack.delivery, turn)?;
        self.finish(ledger, message);
        self.prune_queue(message.queue);
        Ok(())
    }

    /// Returns a message to its queue, and serves waiters only if it has no delay.
    #[cold]
    pub(super) fn nack_inline(
        &mut self,
        ledger: &mut Ledger,
        nack: &QueueNack<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        let message = self.delivered(ledger, None, nack.name, nack.id, nack.delivery, turn)?;
        self.fail(ledger, message, Event::Nacked, nack.delay_ms);
        if nack.delay_ms == 0 {
            self.advance(ledger, message.queue, turn);
        }
        Ok(())
    }
}

impl MessageHandle {
    /// The handle of an inline message.
    pub(super) fn inline(id: u64, priority: u8, payload: &[u8]) -> MessageHandle {
        let packed = MessageHandle::pack(Draft::of(payload).body(id).bytes(), priority);
        MessageHandle { id, body: BodyAt::INLINE, pushed: Elapsed::ZERO, group: NIL, packed }
    }
}

// ---- Below `INCARNATIONS` ----

impl Queues {
    /// Sets or removes the policy of one partition, without involving the others. Returns the policy's version.
    #[cold]
    pub(super) fn configure_uncoordinated(
        &mut self,
        ledger: &mut Ledger,
        it: &QueueConfigure<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, Code> {
        assert!(ledger.level() < Level::INCARNATIONS, "newer levels have a coordinator");
        let found = self.queues.find(it.name);
        let known = self.version(found);
        let policy = match it.how {
            Configuring::Delete => {
                return found.map_or(Ok(0), |queue| self.delete(ledger, queue, turn));
            }
            Configuring::Open if known > 0 => return Ok(known),
            Configuring::Adopt if it.version <= known => return Ok(known),
            Configuring::Adopt => self.adopted_policy(it, found)?,
            Configuring::Open | Configuring::Set => self.requested_policy(it, found)?,
        };
        if known == 0 {
            self.vet_queues(Side::ALL.len())?;
        }
        let queue = self.queue(it.name, Side::Live);
        let (version, place) = match it.how {
            Configuring::Adopt => (it.version, it.partition),
            _ => (ledger.issue(), 0),
        };
        self.set_policy(ledger, queue, PolicyId { incarnation: 0, version, place }, policy);
        self.advance(ledger, queue, turn);
        Ok(version)
    }

    /// The policy that a client carries to a partition other than 0, whose slot is `found`.
    fn adopted_policy(&self, it: &QueueConfigure<'_>, found: Option<u32>) -> Result<Policy, Code> {
        let policy = decode_policy(it.policy)?;
        // The name may belong to a partition of another topic.
        let before = found.and_then(|queue| self.queues[queue].partition.as_ref());
        if before.is_some_and(|was| was.place != it.partition)
            || !(1..policy.partitions).contains(&it.partition)
        {
            return Err(Code::PolicyUnfit);
        }
        Ok(Policy { settled: policy.settled.min(policy.partitions), ..policy })
    }
}
