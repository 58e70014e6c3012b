//! Producers and consumers of a topic under faults, through the client library.
//!
//! # How it works
//!
//! 1. Each producer sends to its own message groups. It resends each message, with a deduplication
//!    id, until it is acknowledged.
//! 2. Three subscriptions each get every message, and have their own consumers. Those alternate:
//!    slow until the backlog far exceeds the nodes' memory for bodies, then fast until it is gone.
//!    So bodies move to page files and back, and groups become empty and can change partition.
//! 3. Consumers nack some messages and abandon others. Periodically one dies with unacked messages,
//!    without closing its session.
//! 4. Midway, the topic gets more partitions. At the end, it is drained.
//!
//! Every byte of a payload is compared, and each group of each subscription has its own
//! [`GroupCheck`].
//!
//! # Left out
//!
//! The delivery time of a prefetched message is unknown, so early redelivery is checked only for
//! consumers without prefetch.

use super::ChaosError;
use super::schedule::SESSION_TTL_MS;
use crate::checks::{GroupCheck, Handed, Outcome, Violation, Violations};
use crate::cluster::Servers;
use crate::cluster::usage::disk_bytes;
use crate::load::dataset::{fill_pattern, verify_pattern};
use client::limits::TAKE_TIMEOUT;
use client::topic::{
    AckKind, ConsumerOptions, Outgoing, Policy, Received, SendStatus, SubscriptionOptions, Topic,
};
use client::{Client, Config, Error};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};
use wire::Code;
use wire::random::Random;

/// The nodes' `--queue-memory`. A node uses a quarter of it for message bodies. The other three
/// quarters are enough for all ids in the deduplication window.
pub const QUEUE_MEMORY: &str = "48MiB";
const TOPIC: &str = "chaos/topic";
const SUBSCRIPTIONS: [&str; 3] = ["default", "audit", "billing"];
const PARTITIONS_FIRST: u32 = 3;
const PARTITIONS_LATER: u32 = 8;
const PRODUCERS: usize = 2;
/// The number of message groups per producer.
const GROUPS: usize = 16;
const ALL_GROUPS: usize = PRODUCERS * GROUPS;
/// For each consumer of a subscription, its prefetch count and its visibility timeout in
/// milliseconds. Two timeouts are shorter than the session TTL and one is longer. A dead consumer's
/// messages are thus redelivered sometimes by the timeout, and sometimes by the end of its session.
const CONSUMERS: [(u32, u32); 3] = [(0, 1_500), (0, 6_000), (16, 1_500)];
/// The maximum number of messages that a consumer receives in one batch.
const BATCH_MAX: usize = 4;
const PAYLOAD_BYTES: usize = 16 << 10;
/// The backlog at which consumers speed up. Producers pause at twice this number, because the
/// nodes' disks are small.
const BACKLOG_HIGH: usize = 768;
/// The range of a consumer's random lifetime, in milliseconds.
const LIFETIME_MS: std::ops::Range<u64> = 5_000..25_000;
/// One batch in this many is nacked.
const NACKED_ONE_IN: u64 = 20;
/// One batch in this many is neither acked nor nacked.
const FORGOTTEN_ONE_IN: u64 = 200;
/// The pause between sends, polls, retries, and the batches of a slow consumer.
const PAUSE: Duration = Duration::from_millis(200);
/// The time limit for draining the topic at the end of the run.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// The results of the topic's producers and consumers.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TopicReport {
    /// The number of messages whose send was acknowledged.
    pub sent: u64,
    /// The number of sent messages that an earlier attempt had already queued.
    pub deduplicated: u64,
    /// The number of messages that went to a partition added during the run.
    pub moved: u64,
    /// The number of sent messages that some subscription had not acked when the topic was empty,
    /// once for each.
    pub lost: u64,
    /// The number of deliveries, including redeliveries.
    pub delivered: u64,
    /// The number of redeliveries.
    pub redelivered: u64,
    /// The number of messages that were redelivered before their visibility timeout, because the
    /// previous consumer's session had ended. Such a redelivery is not a violation if that consumer
    /// already knew that its session was lost.
    pub orphaned: u64,
    /// The number of consumers that died with unacked messages.
    pub deaths: u64,
    /// The number of partitions at the end of the run.
    pub partitions: u32,
    /// The peak number of messages that were sent but not yet acked.
    pub backlog_max: usize,
    /// The peak size of all nodes' page files together, in bytes.
    pub page_bytes_max: u64,
    /// The number of violated guarantees.
    pub violations_total: u64,
    /// Descriptions of the first few violations.
    pub violations: Vec<String>,
    /// Other reasons to fail the run, including expected events that never happened.
    pub failures: Vec<String>,
}

impl TopicReport {
    /// The summary for the terminal.
    pub fn lines(&self) -> String {
        let TopicReport { sent, deduplicated, moved, lost, delivered, redelivered, .. } = self;
        let TopicReport { orphaned, deaths, backlog_max, violations_total, .. } = self;
        let text = format!(
            "topic: {sent} messages acknowledged, for 3 subscriptions each, {lost} lost, {deduplicated} deduplicated, {moved} in added partitions; \
             {delivered} deliveries, {redelivered} of them again, {orphaned} for a lost session; {deaths} consumers died; at most {backlog_max} messages \
             waited, with {} MiB of page files; {violations_total} violations",
            self.page_bytes_max >> 20
        );
        self.violations.iter().fold(text, |text, it| text + "\nVIOLATION " + it)
    }
}

/// The running producers and consumers. They stop when this value is dropped.
pub struct Traffic {
    shared: Arc<Shared>,
    topic: Topic,
    producers: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

struct Shared {
    config: Config,
    since: Instant,
    state: Mutex<State>,
}

/// The checkers and counts that all threads share.
#[derive(Default)]
struct State {
    phase: Phase,
    /// The message groups of the first subscription, then those of the second, and so on.
    groups: Vec<GroupCheck>,
    /// For each message group, the last delivery and its consumer, as long as that consumer is
    /// alive.
    held: BTreeMap<usize, (usize, Handed, Received)>,
    violations: Violations,
    report: TopicReport,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Phase {
    #[default]
    Rising,
    Falling,
    Draining,
    Over,
}

impl Traffic {
    /// Starts the producers and consumers for a run that lasts `length`. The nodes' data is in
    /// `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if setting up the topic fails.
    pub fn start(servers: &Servers, dir: &Path, length: Duration) -> Result<Traffic, ChaosError> {
        let failed = |why| ChaosError::Tool {
            what: "making a topic".into(),
            why: std::io::Error::other::<Error>(why),
        };
        let config = servers.config().name("topic");
        let config = config.session_ttl(Duration::from_millis(SESSION_TTL_MS.into()));
        let client = config.clone().connect().map_err(failed)?;
        let policy = Policy { partitions: PARTITIONS_FIRST, deliveries_max: 0, ..Policy::DEFAULT };
        let (topic, dir) = (client.topic(TOPIC), dir.to_owned());
        topic.create(policy).wait().map_err(failed)?;
        for name in &SUBSCRIPTIONS[1..] {
            let options = SubscriptionOptions::new().policy(|it| it.deliveries_max = 0);
            topic.subscribe(name, options).wait().map_err(failed)?;
        }
        let groups = vec![GroupCheck::default(); SUBSCRIPTIONS.len() * ALL_GROUPS];
        let state = State { groups, ..State::default() };
        let shared = Arc::new(Shared { config, since: Instant::now(), state: Mutex::new(state) });
        let producers = (0..PRODUCERS).map(|at| {
            // Give each producer its own `Topic` handle, so that each must discover by itself when
            // the topic gains partitions.
            let topic = client.topic(TOPIC);
            shared.spawn(move |it| it.produce(&topic, at * GROUPS))
        });
        let producers = producers.collect();
        let consumers = (0..SUBSCRIPTIONS.len() * CONSUMERS.len())
            .map(|at| shared.spawn(move |it| it.consume(at)));
        let others = consumers
            .chain([shared.spawn(move |it| it.manage(&topic, &dir, length / 2))])
            .collect();
        Ok(Traffic { shared, topic: client.topic(TOPIC), producers, others })
    }

    /// Drains the topic, and returns the results.
    pub fn end(mut self) -> TopicReport {
        self.shared.state().phase = Phase::Draining;
        self.shared.join(&mut self.producers);
        let (since, mut is_empty) = (Instant::now(), false);
        while !is_empty && since.elapsed() < DRAIN_MAX {
            sleep(PAUSE);
            is_empty = SUBSCRIPTIONS.iter().all(|name| {
                let total = self.topic.subscription(name).stats().wait().map(|stats| stats.total);
                total.is_ok_and(|it| it.ready + it.in_flight + it.delayed == 0)
            });
        }
        let shared = Arc::clone(&self.shared);
        drop(self);
        let mut state = shared.state();
        let (left, mut report) = (state.backlogs().sum::<usize>(), state.report.clone());
        if is_empty && left > 0 {
            report.lost = left as u64;
            let what = format!("{left} acknowledged messages are gone, and nobody handled them");
            state.violations.take(Err(Violation { rule: "message-lost", what }));
        }
        let wanted = [
            (is_empty, "it could not be drained"),
            (report.redelivered > 0, "nothing was delivered again"),
            (report.deaths > 0, "no consumer died"),
            (report.page_bytes_max > 0, "no body went to a page file"),
            (report.partitions == PARTITIONS_LATER, "it did not grow"),
        ];
        report.failures.extend(wanted.iter().filter(|it| !it.0).map(|it| it.1.to_string()));
        report.violations_total = state.violations.total;
        report.violations = state.violations.first.iter().map(ToString::to_string).collect();
        report
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.state().phase = Phase::Over;
        self.shared.join(&mut self.producers);
        self.shared.join(&mut self.others);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        self.since.elapsed().as_millis() as u64
    }

    fn spawn(self: &Arc<Self>, work: impl FnOnce(&Shared) + Send + 'static) -> JoinHandle<()> {
        let shared = Arc::clone(self);
        std::thread::spawn(move || work(&shared))
    }

    fn join(&self, threads: &mut Vec<JoinHandle<()>>) {
        for _ in threads.drain(..).filter_map(|thread| thread.join().err()) {
            self.state().report.failures.push("a thread panicked".into());
        }
    }

    /// Switches the consumers between slow and fast, records the peak size of the page files, and
    /// adds partitions to the topic after `grow_after`.
    fn manage(&self, topic: &Topic, dir: &Path, grow_after: Duration) {
        let mut partitions = PARTITIONS_FIRST;
        while self.state().phase < Phase::Over {
            sleep(PAUSE);
            if partitions < PARTITIONS_LATER && self.since.elapsed() > grow_after {
                partitions =
                    topic.grow(PARTITIONS_LATER).wait().map_or(partitions, |it| it.partitions);
            }
            let (page_bytes, mut state) = (disk_bytes(dir, "/pages/"), self.state());
            let backlog = state.backlog();
            state.report.partitions = partitions;
            state.report.page_bytes_max = state.report.page_bytes_max.max(page_bytes);
            state.report.backlog_max = state.report.backlog_max.max(backlog);
            match state.phase {
                Phase::Rising if backlog >= BACKLOG_HIGH => state.phase = Phase::Falling,
                Phase::Falling if backlog <= ALL_GROUPS => state.phase = Phase::Rising,
                _ => {}
            }
        }
    }

    fn produce(&self, topic: &Topic, first: usize) {
        let message = |group: usize| {
            let place = self.state().copies(group).fold(0, |_, it| it.sending()) as u64;
            let mut payload = vec![0; PAYLOAD_BYTES];
            fill_pattern((group as u64) << 32 | place, &mut payload);
            Outgoing::new(payload).group(group.to_string()).sequence(group.to_string(), place)
        };
        while self.state().phase < Phase::Draining {
            sleep(PAUSE);
            if self.state().backlog() >= 2 * BACKLOG_HIGH {
                continue;
            }
            let results = topic.send_all((first..first + GROUPS).map(message)).wait();
            let mut state = self.state();
            for (group, result) in (first..).zip(results.unwrap_or_else(|why| vec![Err(why)])) {
                let Some(sent) = state.tolerate(result) else { continue };
                state.copies(group).for_each(GroupCheck::sent);
                state.report.sent += 1;
                state.report.deduplicated += u64::from(sent.fate == SendStatus::Duplicate);
                state.report.moved += u64::from(sent.id.partition >= PARTITIONS_FIRST);
            }
        }
    }

    /// Runs a consumer, and replaces it whenever it dies.
    fn consume(&self, at: usize) {
        let mut random = Random::new(at as u64);
        while self.state().phase < Phase::Over {
            match self.config.clone().connect() {
                Ok(client) => self.live(client, at, &mut random),
                Err(_) => sleep(PAUSE),
            }
        }
    }

    fn live(&self, client: Client, at: usize, random: &mut Random) {
        let (prefetch, visibility_ms) = CONSUMERS[at % CONSUMERS.len()];
        let visibility = Duration::from_millis(visibility_ms.into());
        let subscription = client.topic(TOPIC).subscription(SUBSCRIPTIONS[at / CONSUMERS.len()]);
        let mut consumer = subscription.consumer(ConsumerOptions {
            prefetch,
            visibility,
            ..ConsumerOptions::DEFAULT
        });
        // A message must not be delivered again until `safe_ms` after this consumer asked for it.
        // `safe_ms` is the visibility timeout, less a tenth for clock drift. A prefetched message
        // may have been delivered long before the consumer asks, so with prefetch, 0 turns the
        // check off.
        let safe_ms = if prefetch > 0 { 0 } else { visibility_ms * 9 / 10 };
        let dies_ms = self.now_ms() + random.u64(LIFETIME_MS);
        // A slow call can return while a partition has yet to answer it. That partition's next
        // batch is then as old as the call.
        let mut slow_call_ms = [None; PARTITIONS_LATER as usize];
        while self.state().phase < Phase::Over {
            let called_ms = self.now_ms();
            let batch = consumer.next_batch(BATCH_MAX, PAUSE).wait();
            let batch = self.state().tolerate(batch).unwrap_or_default();
            if self.now_ms() + 1 - called_ms >= TAKE_TIMEOUT.as_millis() as u64 {
                slow_call_ms = slow_call_ms.map(|it| it.or(Some(called_ms)));
            }
            let asked_ms =
                batch.first().and_then(|it| slow_call_ms[it.id.partition as usize].take());
            let safe_until_ms = asked_ms.unwrap_or(called_ms) + u64::from(safe_ms);
            let judge = |it| self.state().delivered(self.now_ms(), at, it, safe_until_ms);
            let handed: Vec<_> = batch.iter().map(judge).collect();
            let phase = self.state().phase;
            if phase == Phase::Rising {
                sleep(PAUSE);
            }
            let is_rough = phase < Phase::Draining && !batch.is_empty();
            if is_rough && self.now_ms() > dies_ms {
                self.state().dies(self.now_ms(), at);
                return client.detach();
            }
            if is_rough && random.below(NACKED_ONE_IN) == 0 {
                handed
                    .iter()
                    .flatten()
                    .for_each(|(group, it)| self.state().groups[*group].may_end(*it, 0));
                drop(Received::ack_all_with(&batch, AckKind::Nack(PAUSE)));
            } else if !is_rough || random.below(FORGOTTEN_ONE_IN) > 0 {
                self.ack(&batch, &handed);
            }
        }
    }

    fn ack(&self, batch: &[Received], handed: &[Option<(usize, Handed)>]) {
        handed.iter().flatten().for_each(|(group, it)| self.state().groups[*group].acking(*it));
        let results = Received::ack_all_with(batch, AckKind::Ack).wait().unwrap_or_default();
        let state = &mut *self.state();
        for (handed, result) in handed.iter().zip(results) {
            let outcome = match result {
                Err(Error::Refused { code: Code::StaleDelivery | Code::NotConsumer, .. }) => {
                    Some(Outcome::Stale)
                }
                Err(Error::Refused { code: Code::MessageUnknown, .. }) => Some(Outcome::Unknown),
                other => state.tolerate(other).map(|()| Outcome::Done),
            };
            if let Some(((group, it), outcome)) = handed.zip(outcome) {
                state.violations.take(state.groups[group].acked(it, outcome));
            }
        }
    }
}

impl State {
    /// The number of messages that each subscription has yet to ack.
    fn backlogs(&self) -> impl Iterator<Item = usize> {
        self.groups.chunks(ALL_GROUPS).map(|it| it.iter().map(GroupCheck::outstanding).sum())
    }

    fn backlog(&self) -> usize {
        self.backlogs().max().unwrap_or(0)
    }

    /// A message group's checker in each subscription.
    fn copies(&mut self, group: usize) -> impl Iterator<Item = &mut GroupCheck> {
        self.groups.iter_mut().skip(group).step_by(ALL_GROUPS)
    }

    /// Tolerates timeouts, lost sessions and a node's full disk, which faults explain. Any other
    /// error fails the run, including an exhausted queue budget, and the first one is kept.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        match &result {
            Err(
                Error::Deadline { .. } | Error::OutcomeUnknown { .. } | Error::SessionLost { .. },
            ) => {}
            // A refusal for the budget names a subscription. The text does not tell the two apart,
            // because a retry can get its stored refusal after the disk has room again.
            Err(Error::Refused { code: Code::QueueDisk, detail: None, .. }) => {}
            Err(error) if self.report.failures.is_empty() => {
                self.report.failures.push(error.to_string())
            }
            _ => {}
        }
        result.ok()
    }

    /// Records a consumer's death. Its messages must not be redelivered while its session is still
    /// guaranteed to live.
    fn dies(&mut self, now_ms: u64, consumer: usize) {
        self.report.deaths += 1;
        for (group, (_, handed, message)) in self.held.iter().filter(|(_, it)| it.0 == consumer) {
            self.groups[*group]
                .may_end(*handed, now_ms + message.session_remaining().as_millis() as u64);
        }
        self.held.retain(|_, it| it.0 != consumer);
    }

    /// Checks a delivery, and returns it with its group. Returns `None` for a message that was
    /// never sent.
    fn delivered(
        &mut self,
        now_ms: u64,
        consumer: usize,
        message: &Received,
        safe_until_ms: u64,
    ) -> Option<(usize, Handed)> {
        self.report.delivered += 1;
        self.report.redelivered += u64::from(message.delivery > 1);
        let number = verify_pattern::<PAYLOAD_BYTES>(&message.payload).unwrap_or(u64::MAX);
        let (group, place) = ((number >> 32) as usize, number as u32 as usize);
        let is_named = group < ALL_GROUPS && message.group == group.to_string();
        let group = consumer / CONSUMERS.len() * ALL_GROUPS + group;
        let Some(check) = self.groups.get_mut(group).filter(|it| is_named && it.knows(place))
        else {
            let what = format!("message {} of the group {:?}", message.id, message.group);
            self.violations.take(Err(Violation { rule: "message-wrong-bytes", what }));
            return None;
        };
        let (id, delivery) = ((message.id.partition, message.id.id), message.delivery);
        let handed = Handed { place, id, delivery, safe_until_ms };
        let is_last = self
            .held
            .get(&group)
            .is_none_or(|(_, it, _)| (it.place, it.delivery) < (place, delivery));
        if is_last
            && let Some((_, before, theirs)) =
                self.held.insert(group, (consumer, handed, message.clone()))
            && before.place == place
            && theirs.session_remaining().is_zero()
        {
            self.report.orphaned += u64::from(now_ms < before.safe_until_ms);
            check.may_end(before, 0);
        }
        self.violations.take(check.delivered(now_ms, handed));
        Some((group, handed))
    }
}
