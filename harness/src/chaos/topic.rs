//! Producers and consumers of a topic under faults, by the client library.
//!
//! # How it works
//!
//! 1. Producers send to groups of their own, each message under a deduplication id, again and again until it is acknowledged.
//! 2. Consumers are slow until the backlog is far beyond the nodes' memory for bodies, then quick until it is gone, and so on.
//!    So bodies go to page files and come back, and groups run empty and can move.
//! 3. Consumers nack some messages and forget some. Now and then one dies with messages in its hands: its client goes without a word.
//! 4. Midway the topic grows. At the end it is drained.
//!
//! Every byte of a payload is compared, and each group has its [`GroupCheck`].
//!
//! # Left out
//!
//! Nobody knows when a prefetched message was delivered. That none comes again too early is judged for the other consumers alone.

use super::ChaosError;
use super::schedule::SESSION_TTL_MS;
use crate::checks::{GroupCheck, Handed, Outcome, Violation, Violations};
use crate::cluster::Servers;
use crate::cluster::weigh::disk_bytes;
use crate::load::lines::{spell, spelled};
use client::topic::{Consume, Fate, Outgoing, Policy, Received, Topic, Verdict};
use client::{Client, Config, Error};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};
use wire::Code;
use wire::random::Random;

/// The nodes' `--queue-memory`. A quarter of it is for bodies. The rest holds a whole window of deduplication ids.
pub const QUEUE_MEMORY: &str = "48MiB";
const TOPIC: &str = "chaos/topic";
const PARTITIONS_FIRST: u32 = 3;
const PARTITIONS_LATER: u32 = 8;
const PRODUCERS: usize = 2;
/// Groups of each producer.
const GROUPS: usize = 16;
/// Each consumer's prefetch, and its visibility in milliseconds: shorter or longer than a session lives.
const CONSUMERS: [(u32, u32); 3] = [(0, 1_500), (0, 6_000), (16, 1_500)];
/// Messages that a consumer takes together, at most.
const BATCH_MAX: usize = 4;
const PAYLOAD_BYTES: usize = 16 << 10;
/// With so many messages outstanding consumers become quick. Producers wait at twice as many: a node's disk is small.
const BACKLOG_HIGH: usize = 768;
/// How long a consumer lives, in milliseconds.
const LIFE_MS: std::ops::Range<u64> = 5_000..25_000;
/// One batch in so many is nacked.
const NACKED_ONE_IN: u64 = 20;
/// One in so many is forgotten.
const FORGOTTEN_ONE_IN: u64 = 200;
/// Between two sends, two looks, two tries, and two batches of a slow consumer.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the drain may take.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// What became of it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TopicReport {
    /// Messages whose send was acknowledged.
    pub sent: u64,
    /// Those that an earlier try had queued.
    pub deduplicated: u64,
    /// Those that went to a partition that was added.
    pub moved: u64,
    /// Those that no consumer had acknowledged when the topic was empty.
    pub lost: u64,
    /// Deliveries.
    pub delivered: u64,
    /// Those that were not the first of their message.
    pub redelivered: u64,
    /// Those that came within the visibility before, whose living consumer knew by then that its session was over.
    pub orphaned: u64,
    /// Consumers that died with messages in their hands.
    pub deaths: u64,
    /// Partitions in the end.
    pub partitions: u32,
    /// The most messages that were outstanding.
    pub backlog_max: usize,
    /// The most that the page files of all nodes took, in bytes.
    pub page_bytes_max: u64,
    /// Broken promises.
    pub violations_total: u64,
    /// The first of them, in words.
    pub violations: Vec<String>,
    /// What else went wrong, or should have happened and did not.
    pub failures: Vec<String>,
}

impl TopicReport {
    /// A few lines for people.
    pub fn lines(&self) -> String {
        let TopicReport { sent, deduplicated, moved, lost, delivered, redelivered, .. } = self;
        let TopicReport { orphaned, deaths, backlog_max, violations_total, .. } = self;
        let text = format!(
            "topic: {sent} messages acknowledged, {lost} lost, {deduplicated} deduplicated, {moved} in added partitions; \
             {delivered} deliveries, {redelivered} of them again, {orphaned} for a lost session; {deaths} consumers died; at most {backlog_max} messages \
             waited, with {} MiB of page files; {violations_total} violations",
            self.page_bytes_max >> 20
        );
        self.violations.iter().fold(text, |text, it| text + "\nVIOLATION " + it)
    }
}

/// The producers and the consumers. Dropping it ends them.
pub struct Traffic {
    shared: Arc<Shared>,
    topic: Topic,
    producers: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

struct Shared {
    config: Config,
    since: Instant,
    book: Mutex<Book>,
}

/// What all threads know.
#[derive(Default)]
struct Book {
    tide: Tide,
    groups: Vec<GroupCheck>,
    /// By group: its last delivery, and the consumer that got it, while that one lives.
    held: BTreeMap<usize, (usize, Handed, Received)>,
    violations: Violations,
    report: TopicReport,
}

#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Tide {
    #[default]
    Rising,
    Falling,
    Draining,
    Over,
}

impl Traffic {
    /// Starts them for a run of this length. The nodes' data is in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`].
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
        let book =
            Book { groups: vec![GroupCheck::default(); PRODUCERS * GROUPS], ..Book::default() };
        let shared = Arc::new(Shared { config, since: Instant::now(), book: Mutex::new(book) });
        let producers = (0..PRODUCERS).map(|at| {
            // Each learns by itself that the topic has grown.
            let topic = client.topic(TOPIC);
            shared.spawn(move |it| it.produce(&topic, at * GROUPS))
        });
        let producers = producers.collect();
        let consumers = (0..CONSUMERS.len()).map(|at| shared.spawn(move |it| it.consume(at)));
        let others =
            consumers.chain([shared.spawn(move |it| it.steer(&topic, &dir, length / 2))]).collect();
        Ok(Traffic { shared, topic: client.topic(TOPIC), producers, others })
    }

    /// Drains the topic, and says what was seen.
    pub fn end(mut self) -> TopicReport {
        self.shared.book().tide = Tide::Draining;
        self.shared.join(&mut self.producers);
        let (since, mut is_empty) = (Instant::now(), false);
        while !is_empty && since.elapsed() < DRAIN_MAX {
            sleep(PAUSE);
            let total = self.topic.stats().wait().map(|stats| stats.total);
            is_empty = total.is_ok_and(|it| it.ready + it.in_flight + it.delayed == 0);
        }
        let shared = Arc::clone(&self.shared);
        drop(self);
        let mut book = shared.book();
        let (left, mut report) = (book.backlog(), book.report.clone());
        if is_empty && left > 0 {
            report.lost = left as u64;
            let what = format!("{left} acknowledged messages are gone, and nobody handled them");
            book.violations.take(Err(Violation { rule: "message-lost", what }));
        }
        let wanted = [
            (is_empty, "it could not be drained"),
            (report.redelivered > 0, "nothing was delivered again"),
            (report.deaths > 0, "no consumer died"),
            (report.page_bytes_max > 0, "no body went to a page file"),
            (report.partitions == PARTITIONS_LATER, "it did not grow"),
        ];
        report.failures.extend(wanted.iter().filter(|it| !it.0).map(|it| it.1.to_string()));
        report.violations_total = book.violations.total;
        report.violations = book.violations.first.iter().map(ToString::to_string).collect();
        report
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.book().tide = Tide::Over;
        self.shared.join(&mut self.producers);
        self.shared.join(&mut self.others);
    }
}

impl Shared {
    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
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
            self.book().report.failures.push("a thread panicked".into());
        }
    }

    /// Turns the tide, weighs the page files, and has the topic grow.
    fn steer(&self, topic: &Topic, dir: &Path, grow_after: Duration) {
        let mut partitions = PARTITIONS_FIRST;
        while self.book().tide < Tide::Over {
            sleep(PAUSE);
            if partitions < PARTITIONS_LATER && self.since.elapsed() > grow_after {
                partitions =
                    topic.grow(PARTITIONS_LATER).wait().map_or(partitions, |it| it.partitions);
            }
            let (page_bytes, mut book) = (disk_bytes(dir, "/pages/"), self.book());
            let backlog = book.backlog();
            book.report.partitions = partitions;
            book.report.page_bytes_max = book.report.page_bytes_max.max(page_bytes);
            book.report.backlog_max = book.report.backlog_max.max(backlog);
            match book.tide {
                Tide::Rising if backlog >= BACKLOG_HIGH => book.tide = Tide::Falling,
                Tide::Falling if backlog <= PRODUCERS * GROUPS => book.tide = Tide::Rising,
                _ => {}
            }
        }
    }

    fn produce(&self, topic: &Topic, first: usize) {
        let message = |group: usize| {
            let (place, mut payload) =
                (self.book().groups[group].sending() as u64, vec![0; PAYLOAD_BYTES]);
            spell((group as u64) << 32 | place, &mut payload);
            Outgoing::new(payload).group(group.to_string()).sequence(group.to_string(), place)
        };
        while self.book().tide < Tide::Draining {
            sleep(PAUSE);
            if self.book().backlog() >= 2 * BACKLOG_HIGH {
                continue;
            }
            let results = topic.send_all((first..first + GROUPS).map(message)).wait();
            let mut book = self.book();
            for (group, result) in (first..).zip(results.unwrap_or_else(|why| vec![Err(why)])) {
                let Some(sent) = book.bear(result) else { continue };
                book.groups[group].sent();
                book.report.sent += 1;
                book.report.deduplicated += u64::from(sent.fate == Fate::Duplicate);
                book.report.moved += u64::from(sent.id.partition >= PARTITIONS_FIRST);
            }
        }
    }

    /// One consumer after the other.
    fn consume(&self, at: usize) {
        let mut chance = Random::new(at as u64);
        while self.book().tide < Tide::Over {
            match self.config.clone().connect() {
                Ok(client) => self.live(client, at, &mut chance),
                Err(_) => sleep(PAUSE),
            }
        }
    }

    fn live(&self, client: Client, at: usize, chance: &mut Random) {
        let (prefetch, visibility_ms) = CONSUMERS[at];
        let visibility = Duration::from_millis(visibility_ms.into());
        let mut consumer =
            client.topic(TOPIC).consumer(Consume { prefetch, visibility, ..Consume::DEFAULT });
        // A tenth less, for the clocks.
        let safe_ms = if prefetch > 0 { 0 } else { visibility_ms * 9 / 10 };
        let dies_ms = self.now_ms() + chance.u64(LIFE_MS);
        while self.book().tide < Tide::Over {
            let safe_until_ms = self.now_ms() + u64::from(safe_ms);
            let batch = consumer.next_batch(BATCH_MAX, PAUSE).wait();
            let batch = self.book().bear(batch).unwrap_or_default();
            let judge = |it| self.book().delivered(self.now_ms(), at, it, safe_until_ms);
            let handed: Vec<_> = batch.iter().map(judge).collect();
            let tide = self.book().tide;
            if tide == Tide::Rising {
                sleep(PAUSE);
            }
            let is_rough = tide < Tide::Draining && !batch.is_empty();
            if is_rough && self.now_ms() > dies_ms {
                self.book().dies(self.now_ms(), at);
                return client.detach();
            }
            if is_rough && chance.below(NACKED_ONE_IN) == 0 {
                handed
                    .iter()
                    .flatten()
                    .for_each(|(group, it)| self.book().groups[*group].may_end(*it, 0));
                drop(Received::settle_all(&batch, Verdict::Nack(PAUSE)));
            } else if !is_rough || chance.below(FORGOTTEN_ONE_IN) > 0 {
                self.ack(&batch, &handed);
            }
        }
    }

    fn ack(&self, batch: &[Received], handed: &[Option<(usize, Handed)>]) {
        handed.iter().flatten().for_each(|(group, it)| self.book().groups[*group].acking(*it));
        let results = Received::settle_all(batch, Verdict::Ack).wait().unwrap_or_default();
        let book = &mut *self.book();
        for (handed, result) in handed.iter().zip(results) {
            let outcome = match result {
                Err(Error::Refused { code: Code::StaleDelivery | Code::NotConsumer, .. }) => {
                    Some(Outcome::Stale)
                }
                Err(Error::Refused { code: Code::MessageUnknown, .. }) => Some(Outcome::Unknown),
                other => book.bear(other).map(|()| Outcome::Done),
            };
            if let Some(((group, it), outcome)) = handed.zip(outcome) {
                book.violations.take(book.groups[group].acked(it, outcome));
            }
        }
    }
}

impl Book {
    fn backlog(&self) -> usize {
        self.groups.iter().map(GroupCheck::outstanding).sum()
    }

    /// Faults explain silence and a session's end. Any other error fails the run, and the first one is kept.
    fn bear<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        match &result {
            Err(
                Error::Deadline { .. } | Error::OutcomeUnknown { .. } | Error::SessionLost { .. },
            ) => {}
            Err(error) if self.report.failures.is_empty() => {
                self.report.failures.push(error.to_string())
            }
            _ => {}
        }
        result.ok()
    }

    /// A consumer dies. What it has stays its own for as long as its session was confirmed.
    fn dies(&mut self, now_ms: u64, consumer: usize) {
        self.report.deaths += 1;
        for (group, (_, handed, message)) in self.held.iter().filter(|(_, it)| it.0 == consumer) {
            self.groups[*group]
                .may_end(*handed, now_ms + message.session_remaining().as_millis() as u64);
        }
        self.held.retain(|_, it| it.0 != consumer);
    }

    /// Judges a delivery. Gives its group with it, unless nobody sent such a message.
    fn delivered(
        &mut self,
        now_ms: u64,
        consumer: usize,
        message: &Received,
        safe_until_ms: u64,
    ) -> Option<(usize, Handed)> {
        self.report.delivered += 1;
        self.report.redelivered += u64::from(message.delivery > 1);
        let number = spelled::<PAYLOAD_BYTES>(&message.payload).unwrap_or(u64::MAX);
        let (group, place) = ((number >> 32) as usize, number as u32 as usize);
        let check = self
            .groups
            .get_mut(group)
            .filter(|it| it.knows(place) && message.group == group.to_string());
        let Some(check) = check else {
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
