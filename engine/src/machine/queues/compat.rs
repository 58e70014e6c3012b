//! Compatibility of queues with old feature levels.
//!
//! | below | behaviour |
//! |---|---|
//! | `Level::BOUNDED_WORK` | An ack or a nack first ends the consumer's session, if that has expired (`apply/compat.rs`). |
//! | [`Level::TOPICS`](crate::level::Level::TOPICS) | There are no pages: a message's payload is *inline*, in its row. Failures are not recorded. |
//! | [`Level::TOPIC_INCARNATIONS`](crate::level::Level::TOPIC_INCARNATIONS) | A topic has no coordinator. Clients carry its policy to each partition. |

use super::NO_POLICY;
use super::bodies::BodyAt;
use super::capacity::Refusal;
use super::delivery::DeliveryId;
use super::messages::{MessageExtras, MessageHandle, MessageState};
use super::topics::{PolicyId, decode_policy};
use super::{Pushed, Queues};
use crate::limits::INLINE_BYTES_MAX;
use crate::machine::ApplyContext;
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use wire::Code;
use wire::message::{QueueAck, QueueConfigure, QueueNack, QueuePush};
use wire::queues::{Body, Draft, Event, Policy, PolicyAction, SubQueue};

/// The overhead, in bytes, that each inline message counts towards the size limit in addition to
/// its payload.
const INLINE_OVERHEAD_BYTES: u64 = 128;

// ---- Below `BOUNDED_WORK` ----

impl Queues {
    /// Returns the slot of the session that holds in-flight message `id`, if that session has
    /// expired but the visibility timeout has not.
    #[cold]
    pub(in crate::machine) fn overdue_consumer_of(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        id: u64,
    ) -> Option<u32> {
        let message_row = &self.message_rows[self.message_rows.find(&id)?];
        let MessageState::InFlight { session, deadline, .. } = message_row.state else {
            return None;
        };

        let named = *self.queues[message_row.queue].name == *name;
        let now = registry.clock();
        (named && deadline > now && registry.is_session_over(session, now)).then_some(session)
    }
}

// ---- Feature levels below `TOPICS` ----

impl Queues {
    /// Appends an inline message. Returns its id.
    #[cold]
    pub(super) fn push_inline(
        &mut self,
        registry: &mut SessionRegistry,
        push: &QueuePush<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Refusal> {
        assert!(!registry.rules().topics, "newer levels store bodies in pages");

        let found = self.find_cached(push.name, SubQueue::Live);
        self.validate_push(registry, push, found.ok(), &mut Pushed::default())?;

        let queue = found.unwrap_or_else(|probe| self.make_queue(probe, push.name, SubQueue::Live));
        let handle = MessageHandle::inline(registry.issue_number(), push.priority, push.payload);
        let mut message = self.insert(queue, handle);
        self.message_row(&mut message).extras = Some(MessageExtras::of_inline(push.payload.into()));
        assert!(self.state(&message) == MessageState::Ready, "nothing is pushed with a delay");

        self.link(registry, &message);
        self.record_event(registry, &message, Event::Pushed);
        self.serve_and_prune(registry, queue, context);
        Ok(handle.id)
    }

    /// Checks that a queue has room for more inline messages. All queues share one limit.
    #[cold]
    pub(super) fn validate_room_inline(
        &self,
        queue: Option<QueueId>,
        pushed: &Pushed,
    ) -> Result<(), Code> {
        let [all, ..] = &self.counts;
        let count = pushed.count as u64;
        let overhead = (all.messages() + count) * (INLINE_OVERHEAD_BYTES - Body::FIXED as u64);
        let messages = queue.map_or(0, |queue| self.queues[queue].counts.messages()) + count;
        if all.bytes + pushed.bytes + overhead > INLINE_BYTES_MAX
            || messages > Policy::PLAIN.messages_max
        {
            return Err(Code::QueueFull);
        }

        // Each push of a batch may create a different queue, so require room for one new queue per
        // push.
        if queue.is_some() { Ok(()) } else { self.validate_room_for_queues(pushed.count) }
    }

    /// Acknowledges a delivery in a shard whose feature level is below `Level::TOPICS`. Unlike at
    /// later levels, waiting consumers are not served afterwards.
    #[cold]
    pub(super) fn ack_inline(
        &mut self,
        registry: &mut SessionRegistry,
        ack: &QueueAck<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        let delivery = DeliveryId::of_ack(ack);
        let message = self.find_delivery_or_fail_overdue(registry, None, delivery, context)?;
        self.complete_acked(registry, message);
        self.prune_queue(message.queue);
        Ok(())
    }

    /// Returns a message to its queue. Waiting consumers are served only if the message has no
    /// delay.
    #[cold]
    pub(super) fn nack_inline(
        &mut self,
        registry: &mut SessionRegistry,
        nack: &QueueNack<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        let delivery = DeliveryId::of_nack(nack);
        let message = self.find_delivery_or_fail_overdue(registry, None, delivery, context)?;
        self.fail(registry, message, Event::Nacked, nack.delay_ms);
        if nack.delay_ms == 0 {
            self.serve_and_prune(registry, message.queue, context);
        }
        Ok(())
    }
}

impl MessageHandle {
    /// Creates the handle of an inline message.
    pub(super) fn inline(id: u64, priority: u8, payload: &[u8]) -> MessageHandle {
        let packed = MessageHandle::pack(Draft::of(payload).body(id).bytes(), priority);
        MessageHandle { id, body: BodyAt::INLINE, pushed: Elapsed::ZERO, group: NIL, packed }
    }
}

// ---- Feature levels below `TOPIC_INCARNATIONS` ----

impl Queues {
    /// Sets or removes one partition's policy without coordinating with the topic's other
    /// partitions. Returns the policy's version.
    #[cold]
    pub(super) fn configure_uncoordinated(
        &mut self,
        registry: &mut SessionRegistry,
        request: &QueueConfigure<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        assert!(!registry.rules().topic_incarnations, "newer levels have a coordinator");

        let found = self.queues.find(request.name);
        let current_version = self.policy_version(found);
        let is_partition = self.is_partition(found);

        // `Open` and `Set` go to partition 0. A client then copies the resulting policy to each
        // other partition with `Adopt`.
        let policy = match request.how {
            PolicyAction::Delete => {
                let Some(queue) = found else { return Ok(NO_POLICY) };
                return self.delete_partition(registry, queue, context);
            }
            PolicyAction::Open if is_partition => return Ok(current_version),
            PolicyAction::Adopt if request.version <= current_version => {
                return Ok(current_version);
            }
            PolicyAction::Adopt => self.adopted_policy(request, found)?,
            PolicyAction::Open | PolicyAction::Set => self.requested_policy(request, found)?,
        };

        // Each sub-queue of a new partition counts towards the limit on queues.
        if !is_partition {
            self.validate_room_for_queues(SubQueue::ALL.len())?;
        }

        let queue = self.find_or_create_queue(request.name, SubQueue::Live);
        let (version, partition_index) = match request.how {
            // A copied policy keeps the version that partition 0 gave it.
            PolicyAction::Adopt => (request.version, request.partition),
            // `Open` or `Set`: partition 0 takes a new version from the shard's counter.
            _ => (registry.issue_number(), 0),
        };

        // Topics have no incarnations at this feature level.
        let id = PolicyId { incarnation: 0, version, partition_index };
        self.set_policy(registry, queue, id, policy);
        self.serve_and_prune(registry, queue, context);
        Ok(version)
    }

    /// Decodes and validates the policy that a client copies to a partition other than 0. `found`
    /// is that partition's slot, if it exists.
    fn adopted_policy(
        &self,
        request: &QueueConfigure<'_>,
        found: Option<QueueId>,
    ) -> Result<Policy, Code> {
        let policy = decode_policy(request.policy)?;

        // Refuse the policy if the queue is already a partition with a different index, because it
        // then belongs to another topic. Also refuse an index that is out of range.
        let before = found.and_then(|queue| self.queues[queue].partition.as_ref());
        if before.is_some_and(|was| was.index != request.partition)
            || !(1..policy.partitions).contains(&request.partition)
        {
            return Err(Code::PolicyUnfit);
        }

        Ok(Policy { settled: policy.settled.min(policy.partitions), ..policy })
    }
}
