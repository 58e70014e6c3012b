//! A test workload for a [`Cluster`]: writers that run throughout a shard split, and data that is
//! stored before the split and verified afterwards.

use super::*;
use alloc::format;
use alloc::string::String;
use wire::message::{CacheIncrement, ClusterSplit, Delivery, NodeDrain, QueuePop, QueuePush};

/// The time after which a request is sent again.
const TIMEOUT: Duration = Duration::from_millis(100);
/// The number of writers, of locks and of queues. It is large enough that a split of shard 0 leaves
/// some names with the parent and moves others to the child.
const NAMES: u8 = 8;
const MESSAGES: u8 = 6;
const MESSAGE_BYTES: usize = 3_000;

/// A session that increments its own counter, one call at a time, and retries each call until it
/// succeeds.
struct Writer {
    /// The counter's value. It equals the sequence number of the writer's last answered call.
    count: u64,
    open: Option<(u64, Time)>,
    done_at: Time,
    longest_wait: Duration,
}

pub struct Load {
    pub cluster: Cluster,
    writers: Vec<Writer>,
    /// The last sequence number of [`SESSION`].
    sequence: u64,
}

pub fn name(kind: &str, number: impl core::fmt::Display) -> String {
    format!("{kind}/{number}")
}

impl Load {
    /// Opens the sessions, takes the locks, fills the queues, and starts the writers.
    pub fn new(cluster: Cluster) -> Load {
        let mut load = Load { cluster, writers: Vec::new(), sequence: 0 };
        let sessions = (0..NAMES).map(|writer| [100 + writer; 16]).chain([SESSION]);
        for (session, shard) in sessions.flat_map(|it| (0..3).map(move |shard| (it, shard))) {
            if shard < load.cluster.layout().count() {
                let open = SessionOpen { session, ttl_ms: 60_000 };
                load.ask(|_| GroupId::of_shard(shard), SessionOpen::KIND, |b| open.encode(b));
            }
        }
        for number in 0..NAMES {
            assert_eq!(load.acquire(SESSION, number), None);
            for message in 0..MESSAGES {
                let (call, name) = (load.call(SESSION), name("queue", number));
                let payload = &[number * MESSAGES + message; MESSAGE_BYTES];
                let push = QueuePush { call, priority: 0, name: name.as_bytes(), payload };
                assert_eq!(load.ask_for(&name, QueuePush::KIND, |b| push.encode(b)).code, None);
            }
        }
        let (done_at, longest_wait) = (load.cluster.now, Duration::ZERO);
        load.writers =
            (0..NAMES).map(|_| Writer { count: 0, open: None, done_at, longest_wait }).collect();
        load
    }

    pub fn call(&mut self, session: [u8; 16]) -> Call {
        self.sequence += 1;
        Call { session, sequence: self.sequence, answered_below: self.sequence }
    }

    fn acquire(&mut self, session: [u8; 16], number: u8) -> Option<Code> {
        let (call, name, mode) = (self.call(session), name("lock", number), LockMode::Exclusive);
        let acquire = LockAcquire { call, wait_ms: 0, lease_ms: 0, mode, name: name.as_bytes() };
        self.ask_for(&name, LockAcquire::KIND, |b| acquire.encode(b)).code
    }

    pub fn put(&mut self, key: &str, bytes: usize) {
        let (value, sequence) = (vec![7; bytes], self.call(SESSION).sequence);
        let put = put_of(SESSION, sequence, key.as_bytes(), &value);
        assert_eq!(self.ask_for(key, CachePut::KIND, |b| put.encode(b)).code, None);
    }

    pub fn split(&mut self, shards: u32) {
        let answer =
            self.ask(|_| GroupId::META, ClusterSplit::KIND, |b| ClusterSplit { shards }.encode(b));
        assert_eq!(answer.code, None, "{}", String::from_utf8_lossy(&answer.body));
    }

    pub fn drain(&mut self, node: usize) {
        let drain = NodeDrain { node: node as u32 + 1 };
        assert_eq!(self.ask(|_| GroupId::META, NodeDrain::KIND, |b| drain.encode(b)).code, None);
    }

    pub fn ask_for(&mut self, name: &str, kind: Kind, body: impl Fn(&mut Vec<u8>)) -> Answer {
        self.ask(|layout| GroupId::of_shard(layout.shard(name.as_bytes())), kind, body)
    }

    /// Repeats a request until it gets a final answer.
    fn ask(
        &mut self,
        group: impl Fn(Layout) -> GroupId,
        kind: Kind,
        body: impl Fn(&mut Vec<u8>),
    ) -> Answer {
        let began = self.cluster.now;
        loop {
            let request = self.cluster.send(group(self.cluster.layout()), kind, &body);
            let until = self.cluster.now + TIMEOUT;
            self.step();
            while request.is_some_and(|it| !self.cluster.answers.contains_key(&it))
                && self.cluster.now < until
            {
                self.step();
            }
            match request.and_then(|it| self.cluster.answers.remove(&it)) {
                Some(answer) if !is_retryable(&answer) => return answer,
                _ => assert!(self.cluster.now.since(began).as_secs() < 10, "{kind:?} is answered"),
            }
        }
    }

    /// Advances time by 1 ms, and checks that each answered increment returns the next number, so
    /// that none is lost or applied twice.
    pub fn step(&mut self) {
        self.cluster.step();
        let (now, cluster) = (self.now(), &mut self.cluster);
        for (number, writer) in (0..).zip(&mut self.writers) {
            if let Some((request, sent_at)) = writer.open {
                match cluster.answers.remove(&request) {
                    Some(answer) if !is_retryable(&answer) => {
                        assert_eq!(answer.code, None);
                        writer.count += 1;
                        assert_eq!(Done::decode(&answer.body).unwrap().token, writer.count);
                        writer.longest_wait = writer.longest_wait.max(now.since(writer.done_at));
                        writer.done_at = now;
                    }
                    None if now < sent_at + TIMEOUT => continue,
                    _ => {}
                }
            }
            let (key, sequence) = (name("counter", number), writer.count + 1);
            let call = Call { session: [100 + number; 16], sequence, answered_below: sequence };
            let increment = CacheIncrement { call, by: 1, ttl_ms: 0, key: key.as_bytes() };
            let group = GroupId::of_shard(cluster.layout().shard(key.as_bytes()));
            writer.open = cluster
                .send(group, CacheIncrement::KIND, |b| increment.encode(b))
                .map(|it| (it, now));
        }
    }

    pub fn now(&self) -> Time {
        self.cluster.now
    }

    pub fn pass(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    pub fn until(&mut self, what: &str, is: impl Fn(&Cluster) -> bool) {
        let began = self.now();
        while !is(&self.cluster) {
            self.step();
            assert!(self.now().since(began).as_secs() < 15, "not within 15 s: {what}");
        }
    }

    /// The longest time that any writer has waited for one increment.
    pub fn longest_wait(&self) -> Duration {
        let waits = self.writers.iter().map(|it| it.longest_wait.max(self.now().since(it.done_at)));
        waits.max().unwrap()
    }

    /// Waits for the end of all splits, and checks that every lock and message has survived, and
    /// that the replicas agree.
    pub fn finish(mut self, shards: u32) {
        self.until("the splits end", |it| {
            it.engines().all(|it| it.nodes().layout().count() == shards)
        });
        let since = self.now();
        while self.writers.iter().any(|it| it.done_at <= since) {
            self.step();
            assert!(self.now().since(since).as_secs() < 5, "every writer makes progress");
        }
        self.writers.clear();
        self.sequence += 100_000;
        for number in 0..NAMES {
            assert_eq!(self.acquire([100; 16], number), Some(Code::LockHeld), "lock {number}");
            for message in 0..MESSAGES {
                let (call, name) = (self.call(SESSION), name("queue", number));
                let pop =
                    QueuePop { call, wait_ms: 0, visibility_ms: 60_000, name: name.as_bytes() };
                let answer = self.ask_for(&name, QueuePop::KIND, |b| pop.encode(b));
                let payload = Delivery::decode(&answer.body).unwrap().payload;
                assert!(payload == [number * MESSAGES + message; MESSAGE_BYTES], "{name}");
            }
        }
        for group in (0..shards).map(GroupId::of_shard) {
            self.until("the replicas agree", |it| agree(it, group));
            self.cluster.replicas(group).for_each(|(_, it)| it.state().verify());
        }
    }
}

fn is_retryable(answer: &Answer) -> bool {
    matches!(answer.code, Some(Code::Busy | Code::Unavailable | Code::NotLeader))
}

/// Returns true if the group's leader is in the `Serving` phase and all voters have applied the
/// same entries. In that case, also asserts that their states are equal.
fn agree(cluster: &Cluster, group: GroupId) -> bool {
    let Some(leader) = cluster.leader(group) else { return false };
    let current = cluster.replicas(group).filter(|(_, it)| it.applied() == leader.applied());
    let bytes = |(_, shard): (usize, &Shard)| {
        let mut bytes = Vec::new();
        shard.state().snapshot(&mut bytes);
        bytes
    };
    let current: Vec<_> = current.collect();
    let is_settled = leader.state().split_stage().1 == Phase::Serving
        && current.len() == leader.raft().configuration().voters().count();
    assert!(!is_settled || current.iter().all(|it| bytes(*it) == bytes(current[0])), "{group}");
    is_settled
}
