//! Copies the coordinator's subscriptions to the topic's other partitions.
//!
//! The coordinator announces only the version of its last change. A partition that is behind
//! fetches the definitions that have changed since its own version, one page at a time, and repeats
//! a fetch that gets no answer. The same steps serve a single change, a new partition and a
//! restore.
//!
//! ```text
//! page:        after u64 | upto u64 | last u8 | default u8 | positions | definition...
//! positions:   a bit for each position that has a subscription
//! definition:  position u32 | incarnation u64 | version u64 | name | `Subscription`
//! ```
//!
//! A page has the definitions with versions above `after` and up to `upto`, in order. Deletions
//! show in `positions`.

use super::Definition;
use crate::limits::TOPIC_INQUIRY_MS;
use crate::machine::ApplyContext;
use crate::machine::queues::topics::NEVER_SUBSCRIBED;
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::{Elapsed, millis};
use alloc::vec::Vec;
use wire::WireError;
use wire::bytes::Reader;
use wire::limits::SUBSCRIPTIONS_MAX;
use wire::queues::Row;

/// A page ends once its definitions have this size. The outbox then has room for a page to each
/// partition of a topic.
const DEFINITIONS_BYTES: usize = 1 << 10;
/// The delay before a partition tries again to create a subscription whose name was taken, in
/// milliseconds.
const NAME_TAKEN_RETRY_MS: u32 = 50;

struct Page<'a> {
    after: u64,
    upto: u64,
    is_last: bool,
    has_default: bool,
    positions: &'a [u8],
    definitions: &'a [u8],
}

impl<'a> Row<'a> for Page<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        self.after.write(out);
        self.upto.write(out);
        self.is_last.write(out);
        self.has_default.write(out);
        self.positions.write(out);
        self.definitions.write(out);
    }

    fn read(from: &mut Reader<'a>) -> Result<Self, WireError> {
        Ok(Page {
            after: Row::read(from)?,
            upto: Row::read(from)?,
            is_last: Row::read(from)?,
            has_default: Row::read(from)?,
            positions: Row::read(from)?,
            definitions: Row::read(from)?,
        })
    }
}

impl<'a> Row<'a> for Definition<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        self.position.write(out);
        self.incarnation.write(out);
        self.version.write(out);
        self.name.write(out);
        self.settings.write(out);
    }

    fn read(from: &mut Reader<'a>) -> Result<Self, WireError> {
        Ok(Definition {
            position: Row::read(from)?,
            incarnation: Row::read(from)?,
            version: Row::read(from)?,
            name: Row::read(from)?,
            settings: Row::read(from)?,
        })
    }
}

impl Page<'_> {
    fn has(&self, position: u32) -> bool {
        self.positions.get(position as usize / 8).is_some_and(|it| it >> (position % 8) & 1 == 1)
    }
}

impl Queue {
    /// The version after which a topic's partition must fetch changes, if it is behind its
    /// coordinator.
    pub(in crate::machine::queues) fn changes_missing_after(&self) -> Option<u64> {
        self.subscribers.as_ref().filter(|it| it.version < it.announced).map(|it| it.cursor)
    }
}

impl Queues {
    /// Handles the coordinator's announcement that its subscriptions have this version.
    pub(in crate::machine::queues) fn expect_subscriptions(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        version: u64,
    ) {
        if version == NEVER_SUBSCRIBED {
            return self.end_subscribers(registry, topic);
        }

        let subscribers = self.subscribers_mut(topic);
        subscribers.announced = subscribers.announced.max(version);
        if self.queues[topic].changes_missing_after().is_some() {
            self.set_control_due(topic, registry.clock());
        }
    }

    /// Encodes the coordinator's page of changes after a version. Returns `None` if the topic never
    /// had subscriptions.
    pub(in crate::machine::queues) fn write_changes(
        &self,
        topic: QueueId,
        after: u64,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let all = self.queues[topic].subscribers.as_ref()?;

        // Set a bit for every subscription, so that the receiver can detect deletions. Collect
        // those that have changed, in the order of their versions.
        let mut positions = [0; SUBSCRIPTIONS_MAX.div_ceil(8)];
        let mut changed = Vec::new();
        for &queue in &all.queues {
            let position = self.subscriber(queue).position;
            positions[position as usize / 8] |= 1 << (position % 8);

            let version = self.partition(queue).version;
            if version > after {
                changed.push((version, queue));
            }
        }
        changed.sort_unstable();

        // A full page ends just below the version of the first definition that it leaves out.
        let mut definitions = Vec::new();
        let mut upto = all.version;
        for &(version, queue) in &changed {
            if definitions.len() >= DEFINITIONS_BYTES {
                upto = version - 1;
                break;
            }
            self.definition(queue).write(&mut definitions);
        }

        let page = Page {
            after,
            upto,
            is_last: upto == all.version,
            has_default: all.has_default,
            positions: &positions,
            definitions: &definitions,
        };
        page.write(out);
        Some(())
    }

    /// Applies a page of changes to a topic's partition. Returns the version after which the
    /// caller must now fetch the next page. Returns `None` if the page is ignored, if a timer will
    /// repeat the fetch, or if the partition has caught up.
    pub(in crate::machine::queues) fn apply_changes(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        page: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> Option<u64> {
        // Ignore the page unless the partition is behind and the page starts at its cursor. The
        // second answer to a repeated fetch, for example, no longer starts there.
        let cursor = self.queues[topic].changes_missing_after()?;
        let page = Page::only(page).ok().filter(|it| it.after == cursor)?;

        // The coordinator has deleted each subscription whose position the page does not list.
        for queue in self.queues[topic].subscriptions().to_vec() {
            if !page.has(self.subscriber(queue).position) {
                self.end_subscription(registry, queue);
            }
        }
        self.subscribers_mut(topic).has_default = page.has_default;

        for definition in Definition::each(page.definitions).flatten() {
            let is_adopted = self.adopt_definition(registry, topic, &definition, context);
            if !is_adopted {
                // Its name is still taken, so fetch again later. A fetch starts after the cursor,
                // and must include this definition.
                self.subscribers_mut(topic).cursor = definition.version - 1;
                self.set_control_due(topic, registry.clock() + millis(NAME_TAKEN_RETRY_MS));
                return None;
            }
        }

        self.finish_page(registry, topic, &page)
    }

    /// Records that a whole page was applied. If the partition is still behind its coordinator,
    /// returns the version after which to fetch the next page.
    fn finish_page(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        page: &Page<'_>,
    ) -> Option<u64> {
        // Each page advances the cursor, where the next fetch starts. Only the last page advances
        // the version up to which all changes count as applied.
        let subscribers = self.subscribers_mut(topic);
        subscribers.cursor = page.upto;
        if page.is_last {
            subscribers.version = page.upto;
        }

        // The caller sends the next fetch. The due time repeats it if no answer arrives.
        let fetch_after = self.queues[topic].changes_missing_after();
        let due = match fetch_after {
            Some(_) => registry.clock() + millis(TOPIC_INQUIRY_MS),
            None => Elapsed::MAX,
        };
        self.set_control_due(topic, due);
        fetch_after
    }

    /// Creates or updates a subscription's partition. Returns false if another queue has its name.
    /// That is usually a deleted subscription whose messages are still being removed.
    fn adopt_definition(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        definition: &Definition<'_>,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        // The same position and the same incarnation mean that the subscription already exists.
        if let Ok(at) = self.find_position(topic, definition.position) {
            let queue = self.queues[topic].subscriptions()[at];
            if self.partition(queue).incarnation == definition.incarnation {
                self.update_subscription(registry, queue, definition, context);
                return true;
            }

            // The position was reused, so the subscription that had it was deleted.
            self.end_subscription(registry, queue);
        }

        let is_name_free = self.vacate_name(registry, topic, definition.name);
        if !is_name_free {
            return false;
        }

        // Only partition 0 knows the owner of a temporary subscription.
        let owner = None;
        self.create_subscription(registry, topic, definition, owner, context);
        true
    }

    /// Ends any subscription of `topic` that is still listed under `name`. Returns true if a new
    /// subscription can have the name now.
    ///
    /// An ended subscription still takes its name, until a timer removes its partition. A plain
    /// queue with only waiting consumers does not, because it becomes the new partition.
    fn vacate_name(&mut self, registry: &mut SessionRegistry, topic: QueueId, name: &[u8]) -> bool {
        let Some(queue) = self.queues.find(&self.subscription_partition_name(topic, name)) else {
            return true;
        };
        if self.topic_of(queue) == topic {
            self.end_subscription(registry, queue);
        }
        !self.is_taken(queue)
    }
}
