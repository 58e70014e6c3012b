//! Inspection of topics: listings, statistics and message transitions. Also the quotas of
//! namespaces.

use super::{Event, Halt, MessageId, Page, QueueState, Quota, Topic, Transition, all};
use crate::runtime::call::Op;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::paging::{Pages, in_all_shards};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use wire::Call;
use wire::message::{QueueList, QueueQuota};
use wire::queues::{QueueReport, Row, Tally, partition};

/// A handle for listing queues and topics and for managing namespace quotas. Created by
/// [`Client::topics`](crate::Client::topics).
pub struct Topics {
    pub(super) handle: Arc<Handle>,
}

/// The statistics of a topic or plain queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stats {
    /// The name of the topic or queue.
    pub name: Vec<u8>,
    /// The statistics of all partitions combined. Counts are summed, `oldest_ms` is the maximum,
    /// `policy` is the first partition's, and `halt` is that of the first partition whose delivery
    /// is halted.
    pub total: QueueState<'static>,
    /// The statistics of each partition. Their name fields are empty.
    pub partitions: Vec<QueueState<'static>>,
}

/// The statistics of the messages of one priority, consumer or group.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Breakdown {
    /// The number of messages.
    pub messages: u64,
    /// The age of a consumer's oldest message, or of a group's first waiting message.
    pub oldest: Duration,
    /// A group's recent dwell time, from push to delivery.
    pub dwell: Duration,
}

/// A reader of the state transitions of a topic's messages. It sees only the transitions that the
/// leaders still retain. Created by [`Topic::tail`].
pub struct Tail {
    topic: Topic,
    cursors: Arc<Mutex<Vec<u64>>>,
}

impl Topics {
    pub(crate) fn new(handle: Arc<Handle>) -> Topics {
        Topics { handle }
    }

    /// Lists the queues and topics whose names start with `prefix`, sorted by name.
    pub fn list(&self, prefix: impl Into<Vec<u8>>) -> Operation<Vec<Stats>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        Operation::new(list(vec![pages], usize::MAX))
    }

    /// Like `list`, but reads only `shards`, and requests no further page once it has found at
    /// least `partitions_max` partitions. A topic's totals cover only the partitions that were
    /// found.
    pub fn list_some(
        &self,
        prefix: impl Into<Vec<u8>>,
        shards: Vec<u32>,
        partitions_max: usize,
    ) -> Operation<Vec<Stats>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        Operation::new(list(per_shard(pages, shards), partitions_max))
    }

    /// Reads a namespace's per-shard queue quota from one shard.
    pub fn quota(&self, namespace: impl AsRef<[u8]>) -> Operation<Quota> {
        let any = Topic::new(Arc::clone(&self.handle), &[namespace.as_ref(), b"/"].concat());
        Operation::new(async move { any.show(0, QueueReport::Quota, 0).await?.only() })
    }

    /// Sets a namespace's queue quota in all shards. [`Quota::NONE`] removes it. After a failure
    /// only some shards may have it, so repeat the call.
    pub fn set_quota(&self, namespace: impl Into<Vec<u8>>, mut quota: Quota) -> Operation<()> {
        let handle = Arc::clone(&self.handle);
        let namespace = namespace.into();
        quota.policy.settled = quota.policy.partitions;
        let quota = if quota == Quota::NONE { Vec::new() } else { quota.to_bytes() };

        Operation::new(async move {
            let op = Op::new(QueueQuota { call: Call::NONE, namespace: &namespace, quota: &quota });
            if namespace.contains(&b'/') {
                let what =
                    "a namespace cannot contain /. Use only the part of the name before its first /".into();
                return Err(Error::Invalid { subject: op.to_string(), what });
            }
            in_all_shards(&handle, op).await.into_iter().collect()
        })
    }
}

/// Returns a copy of the listing `pages` for each of `shards`, which reads only that shard.
pub(super) fn per_shard(mut pages: Pages, shards: Vec<u32>) -> Vec<Pages> {
    let mut listings = Vec::with_capacity(shards.len());
    for shard in shards {
        pages.shard = Some(shard);
        listings.push(pages.clone());
    }
    listings
}

/// Reads listings of queues until they end or `partitions_max` is reached, and sums the partitions
/// of each topic.
async fn list(listings: Vec<Pages>, partitions_max: usize) -> Result<Vec<Stats>, Error> {
    // Maps a topic's name to its partitions by number, so that a repeated row counts once.
    let mut found = BTreeMap::<Vec<u8>, BTreeMap<u32, _>>::new();
    let mut partitions = 0;
    for mut pages in listings {
        let mut has_more_pages = true;
        while has_more_pages && partitions < partitions_max {
            let (shard, cursor) = pages.next();
            let op = Op::new(QueueList { cursor, prefix: &pages.prefix });
            let call = pages.handle.call_shard(op, shard, Duration::ZERO, |_, it| it.map(Page::of));
            let page = call.await?;

            for row in page.rows::<QueueState<'_>>()? {
                let topic = partition::topic(row.name, row.partition).to_vec();
                found.entry(topic).or_default().insert(row.partition, without_name(row));
                partitions += 1;
            }
            has_more_pages = pages.advance(shard, page.cursor);
        }
    }

    let topics = found.into_iter();
    Ok(topics.map(|(name, by_number)| Stats::of(name, by_number.into_values().collect())).collect())
}

impl Stats {
    pub(super) fn of(name: Vec<u8>, partitions: Vec<QueueState<'static>>) -> Stats {
        let mut total = partitions[0];
        for part in &partitions[1..] {
            add(&mut total, part);
        }
        Stats { name, total, partitions }
    }
}

/// Adds the counts of `part` to `total`.
pub(super) fn add(total: &mut QueueState<'static>, part: &QueueState<'static>) {
    total.ready += part.ready;
    total.in_flight += part.in_flight;
    total.delayed += part.delayed;
    total.dead += part.dead;
    total.kept += part.kept;
    total.bytes += part.bytes;
    total.groups += part.groups;
    total.waiters += part.waiters;
    total.has_strays |= part.has_strays;
    total.oldest_ms = total.oldest_ms.max(part.oldest_ms);
    total.halt = if total.halt == Halt::No { part.halt } else { total.halt };
    total.totals.add(&part.totals);
}

impl Topic {
    /// Reads the statistics of the topic's own partitions, or of this handle's subscription. See
    /// also [`Topic::summary`].
    pub fn stats(&self) -> Operation<Stats> {
        self.operation(|topic| async move {
            let count = topic.read_policy().await?.policy.partitions;
            let partitions = topic.partition_states(count).await?;
            Ok(Stats::of(topic.name.to_vec(), partitions))
        })
    }

    /// Counts the ready messages by priority.
    pub fn priorities(&self) -> Operation<BTreeMap<u64, Breakdown>> {
        self.sum_report(QueueReport::Priorities, |tally| tally.number)
    }

    /// Counts the messages in flight for each consumer. The map's key is the owner number of the
    /// consumer's session. Counting many messages takes several reads, so the result is not a
    /// snapshot.
    pub fn consumers(&self) -> Operation<BTreeMap<u64, Breakdown>> {
        self.sum_report(QueueReport::Consumers, |tally| tally.number)
    }

    /// Reads the statistics of every group that has messages.
    pub fn groups(&self) -> Operation<BTreeMap<Vec<u8>, Breakdown>> {
        self.sum_report(QueueReport::Groups, |tally| tally.name.to_vec())
    }

    /// Reads a message's state transitions, as far as its shard's leader retains them. A message
    /// gets a new id when it is dead-lettered, redriven or retained, and the trace follows it under
    /// those ids. The policy's `trace_one_in` determines which messages are traced.
    pub fn trace(&self, message: MessageId) -> Operation<Vec<Transition>> {
        self.operation(|topic| async move {
            let mut all = topic.transitions(message.partition, &mut 0).await?;

            // Collect the message's later ids during the scan, which reaches each one before its
            // use.
            let mut ids = vec![message.id];
            all.retain(|step| {
                let is_its = ids.contains(&step.id);
                if is_its && matches!(step.event, Event::Buried | Event::Redriven | Event::Acked) {
                    ids.push(step.other);
                }
                is_its
            });
            Ok(all)
        })
    }

    /// Creates a reader of the topic's message transitions, starting at the oldest one retained.
    pub fn tail(&self) -> Tail {
        Tail { topic: self.clone(), cursors: Arc::default() }
    }

    pub(super) async fn partition_states(
        &self,
        partitions: u32,
    ) -> Result<Vec<QueueState<'static>>, Error> {
        let pages = all((0..partitions).map(|it| self.show_state(it))).await?;
        pages.iter().map(|page| page.only().map(without_name)).collect()
    }

    /// Reads `report` from all partitions, and sums its rows by `key`.
    fn sum_report<K: Ord + 'static>(
        &self,
        report: QueueReport,
        key: fn(&Tally<'_>) -> K,
    ) -> Operation<BTreeMap<K, Breakdown>> {
        self.operation(|topic| async move {
            let partitions = topic.read_policy().await?.policy.partitions;
            // Request all first pages at once, and then each partition's remaining pages.
            let first_pages = all((0..partitions).map(|it| topic.show(it, report, 0))).await?;
            let mut pages = Vec::new();
            for (partition, first_page) in (0..).zip(first_pages) {
                pages.extend(topic.tallies(partition, report, first_page).await?);
            }

            // Skip `Tally::NONE`, the row with which a new leader starts its report over. `tallies`
            // has already discarded the pages before it.
            let mut breakdowns = BTreeMap::<K, Breakdown>::new();
            for page in &pages {
                for tally in page.rows()?.into_iter().filter(|it| *it != Tally::NONE) {
                    let breakdown = breakdowns.entry(key(&tally)).or_default();
                    // For a message group, replace the count instead of adding to it. A group that
                    // emptied and refilled between two page reads appears on both pages, and adding
                    // would count its old messages too.
                    if report == QueueReport::Groups {
                        breakdown.messages = tally.messages;
                    } else {
                        breakdown.messages += tally.messages;
                    }
                    breakdown.oldest = breakdown.oldest.max(Duration::from_millis(tally.oldest_ms));
                    breakdown.dwell = breakdown.dwell.max(Duration::from_micros(tally.dwell_us));
                }
            }
            Ok(breakdowns)
        })
    }

    /// Returns all pages of a partition's message counts by priority, consumer or group, given the
    /// `first` page. After a leader change, the new leader starts the report over and marks the
    /// restart with a `Tally::NONE` row. The pages read before that row are discarded.
    async fn tallies(
        &self,
        partition: u32,
        shown: QueueReport,
        first: Page,
    ) -> Result<Vec<Page>, Error> {
        let mut pages = vec![first];
        while let Some(cursor @ 1..) = pages.last().map(|it| it.cursor) {
            let page = self.show(partition, shown, cursor).await?;
            if page.rows()?.first() == Some(&Tally::NONE) {
                pages.clear();
            }
            pages.push(page);
        }
        Ok(pages)
    }

    pub(super) async fn transitions(
        &self,
        partition: u32,
        cursor: &mut u64,
    ) -> Result<Vec<Transition>, Error> {
        let mut all = Vec::new();
        for _ in 0..crate::limits::TRANSITION_PAGES_MAX {
            let page = self.show(partition, QueueReport::Transitions, *cursor).await?;
            all.extend(page.rows::<Transition>()?);
            *cursor = page.cursor;
            if page.bytes.is_empty() {
                break;
            }
        }
        Ok(all)
    }
}

impl Tail {
    /// Reads the transitions since the previous call, partition by partition. It does not wait for
    /// new ones.
    pub fn read(&mut self) -> Operation<Vec<(MessageId, Transition)>> {
        let kept = Arc::clone(&self.cursors);
        self.topic.operation(|topic| async move {
            let lock = || kept.lock().unwrap_or_else(PoisonError::into_inner);
            let mut cursors = lock().clone();
            cursors.resize(topic.read_policy().await?.policy.partitions as usize, 0);

            let mut all = Vec::new();
            for (partition, cursor) in (0..).zip(&mut cursors) {
                let steps = topic.transitions(partition, cursor).await?;
                all.extend(steps.into_iter().map(|it| (MessageId { partition, id: it.id }, it)));
            }

            *lock() = cursors;
            Ok(all)
        })
    }
}

/// Returns a copy of `state` without its name, so that it no longer borrows from the reply.
pub(super) fn without_name(state: QueueState<'_>) -> QueueState<'static> {
    let QueueState { version, partition, policy, halt, has_strays, mark, totals, .. } = state;
    let QueueState { ready, in_flight, delayed, dead, kept, bytes, groups, .. } = state;
    let QueueState { waiters, oldest_ms, .. } = state;

    QueueState {
        version,
        partition,
        policy,
        halt,
        has_strays,
        mark,
        ready,
        in_flight,
        delayed,
        dead,
        kept,
        bytes,
        groups,
        waiters,
        oldest_ms,
        totals,
        name: &[],
    }
}
