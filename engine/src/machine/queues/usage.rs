//! The queues' rows in a shard's report of its usage (`machine/usage.rs`).
//!
//! A page sums the queues that it visits by topic and by namespace. It has every such namespace,
//! but only the largest and the fullest topics of each. They are chosen within each namespace, so
//! that one tenant's topics do not hide another's.

use super::shares::VERBS_THAT_ADD_USAGE;
use super::topics::Unit;
use super::{Queue, Queues};
use crate::budget::scale;
use crate::limits::USAGE_TOPICS_MAX;
use crate::machine::ReadAt;
use crate::machine::pagination::{ListPage, PageLimits, slots_between};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::share::Fill;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use wire::auth::Rights;
use wire::name;
use wire::queues::subscription::Address;
use wire::queues::{Row, SubQueue, UsageRow, partition};
use wire::usage::{Resource, UNLIMITED, scope};

/// `bytes` limits the total length of the visited names. A queue causes at most 6 rows, each with a
/// part of its name, so the reply fits in a frame.
const PAGE_LIMITS: PageLimits = PageLimits { slots: 2048, rows: 2048, bytes: 48 << 10 };

/// The use of some queues, with their dead letters and retained messages.
#[derive(Clone, Copy, Default)]
struct Amounts {
    memory: u64,
    disk: u64,
    messages: u64,
}

impl Amounts {
    fn add(&mut self, other: Amounts) {
        self.memory += other.memory;
        self.disk += other.disk;
        self.messages += other.messages;
    }

    fn rows(self, scope: u8, name: &[u8]) -> [UsageRow<'_>; 3] {
        [
            UsageRow::new(scope, name, Resource::QueueMemory, self.memory),
            UsageRow::new(scope, name, Resource::QueueDisk, self.disk),
            UsageRow::new(scope, name, Resource::Messages, self.messages),
        ]
    }
}

/// A topic's use, and the fill of the partitions that are closest to the limits of their policies.
#[derive(Clone, Copy)]
struct TopicUse {
    amounts: Amounts,
    disk: Fill,
    messages: Fill,
}

impl TopicUse {
    fn add(&mut self, other: TopicUse) {
        self.amounts.add(other.amounts);
        self.disk = core::cmp::max_by_key(self.disk, other.disk, fullness);
        self.messages = core::cmp::max_by_key(self.messages, other.messages, fullness);
    }

    fn write(&self, name: &[u8], out: &mut Vec<u8>) {
        let [memory, disk, messages] = self.amounts.rows(scope::TOPIC, name);
        memory.write(out);
        disk.capped(self.disk.used, self.disk.capacity).write(out);
        messages.capped(self.messages.used, self.messages.capacity).write(out);
    }
}

/// The used part of a capacity, in units of 2^-32. It is `None`, and so lowest, without a limit.
fn fullness(fill: &Fill) -> Option<u64> {
    let used = fill.used.min(fill.capacity);
    (fill.capacity < UNLIMITED).then(|| scale(1 << 32, used, fill.capacity))
}

/// The queues of one namespace that a page has visited.
#[derive(Default)]
struct NamespaceUse<'a> {
    amounts: Amounts,
    topics: BTreeMap<&'a [u8], TopicUse>,
}

impl NamespaceUse<'_> {
    fn write(self, name: &[u8], out: &mut Vec<u8>) {
        for row in self.amounts.rows(scope::NAMESPACE, name) {
            row.write(out);
        }

        // Put the largest topics first, and then the fullest of the others.
        let mut topics = Vec::from_iter(self.topics);
        topics.sort_by_key(|(_, it)| Reverse(it.amounts.memory + it.amounts.disk));
        if let Some(others) = topics.get_mut(USAGE_TOPICS_MAX / 2..) {
            others.sort_by_key(|(_, it)| Reverse(fullness(&it.disk).max(fullness(&it.messages))));
        }

        for (name, topic) in topics.iter().take(USAGE_TOPICS_MAX) {
            topic.write(name, out);
        }
    }
}

/// The queues of one page, indexed by name. A tenant's use then costs two searches for each of its
/// prefixes, so a page can count thousands of tenants.
pub(in crate::machine) struct QueuesByName<'a> {
    /// The names, in ascending order.
    names: Vec<&'a [u8]>,
    /// The use of all queues before each position in `names`, and last that of all.
    sums: Vec<Amounts>,
}

impl QueuesByName<'_> {
    /// The memory and the disk space that count for the tenant with `rights`.
    pub(in crate::machine) fn use_of(&self, rights: &Rights) -> (u64, u64) {
        let mut prefixes = Vec::from_iter(rights.prefixes(VERBS_THAT_ADD_USAGE));
        prefixes.sort_unstable();

        let mut memory = 0;
        let mut disk = 0;
        let mut end = 0;
        for prefix in prefixes {
            // A shorter prefix may have covered these names already.
            let start = self.names.partition_point(|name| *name < prefix).max(end);
            end = start + self.names[start..].partition_point(|name| name.starts_with(prefix));

            memory += self.sums[end].memory - self.sums[start].memory;
            disk += self.sums[end].disk - self.sums[start].disk;
        }
        (memory, disk)
    }
}

impl Queue {
    /// The name of a plain queue, or of the topic to which a partition or a subscription belongs.
    fn topic_name(&self) -> &[u8] {
        let Some(partition) = &self.partition else { return &self.name };
        match self.subscription().and_then(|_| Address::parse(&self.name)) {
            Some(address) => address.topic,
            None => partition::topic(&self.name, partition.index),
        }
    }
}

impl Queues {
    /// Encodes the use of the namespaces and topics of one page of queues.
    pub(in crate::machine) fn report_usage(
        &self,
        registry: &SessionRegistry,
        cursor: u64,
        at: ReadAt,
    ) -> ListPage {
        // The live sub-queue represents its partition.
        let is_counted =
            |row: &&Queue| row.side == SubQueue::Live && !registry.is_foreign_row(&row.name);

        let mut namespaces = BTreeMap::<&[u8], NamespaceUse<'_>>::new();
        let slots = self.queues.slots();
        let page = ListPage::read(cursor, at.tenure, slots, &PAGE_LIMITS, |slot, names| {
            let queue = QueueId(slot);
            let Some(row) = self.queues.get(queue).filter(is_counted) else { return };
            let used = self.use_of(queue);
            if used.amounts.memory == 0 {
                return;
            }

            names.extend_from_slice(&row.name);
            let namespace = namespaces.entry(name::namespace(row.topic_name())).or_default();
            namespace.topics.entry(row.topic_name()).and_modify(|it| it.add(used)).or_insert(used);

            // A temporary subscription's messages do not count towards its namespace's quota.
            let in_namespace = match self.is_temporary(queue) {
                true => Amounts { memory: used.amounts.memory, ..Amounts::default() },
                false => used.amounts,
            };
            namespace.amounts.add(in_namespace);
        });

        let mut rows = Vec::new();
        for (name, namespace) in namespaces {
            namespace.write(name, &mut rows);
        }
        ListPage { rows, ..page }
    }

    /// Indexes the queues that the page from `cursor` to `next` has visited.
    pub(in crate::machine) fn index_page(
        &self,
        registry: &SessionRegistry,
        cursor: u64,
        next: u64,
    ) -> QueuesByName<'_> {
        let slots = slots_between(cursor, next, self.queues.slots());
        let rows = slots.filter_map(|slot| self.queues.get(QueueId(slot)));
        let mut rows = Vec::from_iter(rows.filter(|row| !registry.is_foreign_row(&row.name)));
        rows.sort_unstable_by_key(|row| &*row.name);

        let mut sum = Amounts::default();
        let mut sums = alloc::vec![sum];
        for row in &rows {
            sum.add(Amounts { memory: row.memory, disk: row.counts.bytes, messages: 0 });
            sums.push(sum);
        }
        QueuesByName { names: rows.iter().map(|row| &*row.name).collect(), sums }
    }

    /// The use of one plain queue or partition.
    fn use_of(&self, queue: QueueId) -> TopicUse {
        let row = &self.queues[queue];
        let amounts = Amounts {
            memory: self.sum_sub_queues(Some(queue), |it| it.memory),
            disk: self.sum_sub_queues(Some(queue), |it| it.counts.bytes),
            messages: self.sum_sub_queues(Some(queue), |it| it.counts.messages()),
        };

        // A subscription that drops its oldest messages refuses nothing.
        if row.drops_oldest() {
            return TopicUse { amounts, disk: Fill::UNLIMITED, messages: Fill::UNLIMITED };
        }

        let (messages_max, bytes_max) = self.capacity(queue);
        TopicUse {
            amounts,
            disk: Fill { used: amounts.disk, capacity: bytes_max },
            messages: Fill { used: row.counts.messages(), capacity: messages_max },
        }
    }

    /// Appends the rows that need no visit of the queues: the shard's messages, and the quotas. The
    /// row of a quota adds nothing to its namespace's use, which the pages report.
    pub(in crate::machine) fn write_counted_usage(&self, out: &mut Vec<u8>) {
        let messages = self.counts.iter().map(|side| side.messages()).sum();
        UsageRow::new(scope::SHARD, &[], Resource::Messages, messages).write(out);

        for row in &self.quotas {
            let [_, disk, messages] = Amounts::default().rows(scope::NAMESPACE, &row.name);
            let kept = |used: u64, unit| {
                let droppable = self.droppable_in_namespace(&row.name, unit);
                used.saturating_sub(droppable.map_or(0, |it| it.amount))
            };
            disk.capped(kept(row.bytes, Unit::Bodies), row.quota.bytes_max).write(out);
            messages.capped(kept(row.messages, Unit::Messages), row.quota.messages_max).write(out);
        }
    }
}
