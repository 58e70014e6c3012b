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
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::SessionRegistry;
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
        [self.after, self.upto].iter().for_each(|it| it.write(out));
        [self.is_last, self.has_default].iter().for_each(|it| it.write(out));
        [self.positions, self.definitions].iter().for_each(|it| it.write(out));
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
        [self.incarnation, self.version].iter().for_each(|it| it.write(out));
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
    /// Handles the coordinator's announcement that its subscriptions have this version; 0 = it
    /// never had any.
    pub(in crate::machine::queues) fn expect_subscriptions(
        &mut self,
        registry: &mut SessionRegistry,
        topic: u32,
        version: u64,
    ) {
        if version == 0 {
            return self.end_subscribers(registry, topic);
        }
        let it = self.subscribers_mut(topic);
        it.announced = it.announced.max(version);
        if self.queues[topic].changes_missing_after().is_some() {
            self.set_due(topic, registry.clock());
        }
    }

    /// Encodes the coordinator's page of changes after a version. Returns `None` if the topic never
    /// had subscriptions.
    pub(in crate::machine::queues) fn write_changes(
        &self,
        topic: u32,
        after: u64,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let all = self.queues[topic].subscribers.as_ref()?;
        let (mut positions, mut changed) = ([0; SUBSCRIPTIONS_MAX.div_ceil(8)], Vec::new());
        for &queue in &all.queues {
            let (position, version) =
                (self.subscriber(queue).position, self.partition(queue).version);
            positions[position as usize / 8] |= 1 << (position % 8);
            changed.extend((version > after).then_some((version, queue)));
        }
        changed.sort_unstable();
        let (mut definitions, mut upto) = (Vec::new(), all.version);
        for &(version, queue) in &changed {
            if definitions.len() >= DEFINITIONS_BYTES {
                upto = version - 1;
                break;
            }
            self.definition(queue).write(&mut definitions);
        }
        let (is_last, has_default) = (upto == all.version, all.has_default);
        Page {
            after,
            upto,
            is_last,
            has_default,
            positions: &positions,
            definitions: &definitions,
        }
        .write(out);
        Some(())
    }

    /// Applies a page of changes to a topic's partition. Returns the version after which to fetch
    /// the next page, if any.
    pub(in crate::machine::queues) fn apply_changes(
        &mut self,
        registry: &mut SessionRegistry,
        topic: u32,
        page: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> Option<u64> {
        // A repeated fetch gets a second answer, which no longer starts at the cursor.
        let cursor = self.queues[topic].changes_missing_after()?;
        let page = Page::only(page).ok().filter(|it| it.after == cursor)?;
        for queue in self.queues[topic].subscriptions().to_vec() {
            if !page.has(self.subscriber(queue).position) {
                self.end_subscription(registry, queue);
            }
        }
        self.subscribers_mut(topic).has_default = page.has_default;
        for it in Definition::each(page.definitions).flatten() {
            if !self.adopt_definition(registry, topic, &it, context) {
                self.subscribers_mut(topic).cursor = it.version - 1;
                self.set_due(topic, registry.clock() + millis(NAME_TAKEN_RETRY_MS));
                return None;
            }
        }
        let it = self.subscribers_mut(topic);
        it.cursor = page.upto;
        if page.is_last {
            it.version = page.upto;
        }
        let next = self.queues[topic].changes_missing_after();
        self.set_due(
            topic,
            next.map_or(Elapsed::MAX, |_| registry.clock() + millis(TOPIC_INQUIRY_MS)),
        );
        next
    }

    /// Creates or updates a subscription's partition. Returns false if another queue has its name.
    /// That is usually a deleted subscription whose messages are still being removed.
    fn adopt_definition(
        &mut self,
        registry: &mut SessionRegistry,
        topic: u32,
        it: &Definition<'_>,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        if let Ok(at) = self.find_position(topic, it.position) {
            let queue = self.queues[topic].subscriptions()[at];
            if self.partition(queue).incarnation == it.incarnation {
                self.update_subscription(registry, queue, it, context);
                return true;
            }
            self.end_subscription(registry, queue);
        }
        let named = self.queues.find(&self.name_beside(topic, it.name));
        if let Some(queue) = named.filter(|queue| self.topic_of(*queue) == topic) {
            self.end_subscription(registry, queue);
        }
        let is_free = named.is_none_or(|queue| !self.is_taken(queue));
        if is_free {
            self.create_subscription(registry, topic, it, None, context);
        }
        is_free
    }
}
