//! A background workload that uses locks, a topic and near caches through the client library. The
//! test fails if any call fails or any consistency check is violated.

use super::name_in;
use client::topic::{ConsumerOptions, Outgoing, Policy};
use client::{Client, Code, Error, LockGuard};
use fixture::Nodes;
use harness::checks::RisingCheck;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;
use wait::TIMEOUT;

/// The number of locks, keys and message groups. There is a lock and a key in each shard of the
/// grown cluster.
const NAMES: usize = 12;
const TOPIC: &str = "growth/topic";
/// The pause between the steps of a worker, which leaves most of the CPU time to the nodes.
const PAUSE: Duration = Duration::from_millis(25);

/// The running workers. They stop when this value is dropped.
pub struct Load {
    client: Client,
    history: Arc<History>,
    /// Each worker, and the number of steps that it has finished.
    workers: Vec<(JoinHandle<()>, Arc<AtomicU64>)>,
    /// Locks that stay held for the whole test.
    held: Vec<LockGuard>,
}

#[derive(Default)]
struct History {
    is_over: AtomicBool,
    /// For each lock, a flag that is true while a worker holds it, and its last fencing token.
    locks: [Mutex<(bool, u64)>; NAMES],
    /// For each lock, the number of counter increments made while holding it.
    increments: [AtomicU64; NAMES],
    /// For each message group, the number of acknowledged sends. `consumed` counts the group's
    /// consumed messages.
    sent: [AtomicU64; NAMES],
    consumed: [AtomicU64; NAMES],
    /// The counters with which [`RisingCheck`] detects a stale read of a key.
    keys: [AtomicU64; 2 * NAMES],
    reads_from_memory: AtomicU64,
}

impl Load {
    pub fn begin(cluster: &Nodes) -> Load {
        let client = cluster.client();
        let policy = Policy { partitions: 4, ..Policy::DEFAULT };
        client.topic(TOPIC).create(policy).wait().expect("the topic is created");
        let hold = |at| client.lock(name("held", at)).acquire().wait().expect("the lock is free");
        let held = (0..NAMES).map(hold).collect();
        let mut load = Load { client, history: Arc::default(), workers: Vec::new(), held };
        for _ in 0..2 {
            let client = cluster.client();
            load.spawn("locks", move |history, at| history.increment_under_lock(&client, at));
            let near = cluster.client().near_cache(1 << 20).expect("a near cache starts");
            load.spawn("near cache", move |history, _| history.read_keys(&near));
        }
        let client = load.client.clone();
        load.spawn("writer", move |history, at| history.write_key(&client, at));
        let topic = load.client.topic(TOPIC);
        load.spawn("producer", move |history, group| {
            let number = history.sent[group].load(SeqCst);
            topic.send(Outgoing::new(number.to_string()).group(group.to_string())).wait()?;
            history.sent[group].fetch_add(1, SeqCst);
            Ok(())
        });
        let how = ConsumerOptions { visibility: 5 * TIMEOUT, ..ConsumerOptions::DEFAULT };
        let mut consumer = cluster.client().topic(TOPIC).consumer(how);
        load.spawn("consumer", move |history, _| {
            for message in consumer.next_batch(NAMES, 10 * PAUSE).wait()? {
                history.consume(number(&message.group) as usize, number(&message.payload));
                message.ack().wait()?;
            }
            Ok(())
        });
        load.await_progress();
        load
    }

    /// Adds partitions to the topic, which moves message groups between shards.
    pub fn add_partitions(&self) {
        self.client.topic(TOPIC).grow(NAMES as u32).wait().expect("the topic grows");
    }

    /// Waits until each worker has finished `NAMES` more steps, which is one full cycle over the
    /// locks, keys or message groups.
    pub fn await_progress(&mut self) {
        let before: Vec<u64> = self.workers.iter().map(|(_, steps)| steps.load(SeqCst)).collect();
        for ((thread, steps), before) in self.workers.iter().zip(before) {
            let name = thread.thread().name();
            let count = || {
                assert!(!thread.is_finished(), "worker {name:?} has failed");
                steps.load(SeqCst)
            };
            wait::until_seen(&format!("worker {name:?} makes progress"), count, |&it| {
                it >= before + NAMES as u64
            });
        }
    }

    /// Stops the workers, and compares the cluster's state with their history.
    pub fn assert_no_failure(mut self) {
        let history = Arc::clone(&self.history);
        let counts = |it: &[AtomicU64; NAMES]| it.each_ref().map(|count| count.load(SeqCst));
        let sent = counts(&history.sent);
        wait::until_seen(
            &format!("{sent:?} are consumed"),
            || counts(&history.consumed),
            |consumed| consumed.iter().zip(&sent).all(|(consumed, sent)| consumed >= sent),
        );
        history.is_over.store(true, SeqCst);
        for (thread, _) in self.workers.drain(..) {
            thread.join().expect("no call failed, and no check");
        }
        assert!(history.reads_from_memory.load(SeqCst) > 0, "the near caches held nothing");
        for (at, guard) in self.held.drain(..).enumerate() {
            let second = self.client.lock(name("held", at)).wait(Duration::ZERO).acquire().wait();
            assert_eq!(second.err().and_then(|it| it.code()), Some(Code::LockHeld), "lock {at}");
            assert!(guard.lost().is_none(), "lock {at}: {:?}", guard.lost());
            guard.release().wait().expect("the lock is still held");
        }
    }

    /// Starts a worker thread called `name`, which calls `step` with each index in `0..NAMES`, over
    /// and over.
    fn spawn(
        &mut self,
        name: &'static str,
        mut step: impl FnMut(&History, usize) -> Result<(), Error> + Send + 'static,
    ) {
        let (history, steps) = (Arc::clone(&self.history), Arc::<AtomicU64>::default());
        let counted = Arc::clone(&steps);
        let work = move || {
            for at in (0..NAMES).cycle().take_while(|_| !history.is_over.load(SeqCst)) {
                step(&history, at).unwrap_or_else(|error| panic!("{name}: {error}"));
                counted.fetch_add(1, SeqCst);
                sleep(PAUSE);
            }
        };
        let thread = std::thread::Builder::new().name(name.into()).spawn(work);
        self.workers.push((thread.expect("a thread starts"), steps));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.history.is_over.store(true, SeqCst);
    }
}

impl History {
    /// Increments a counter under a lock. Checks that the lock is exclusive, that its fencing
    /// tokens increase, and that the increment is applied once.
    fn increment_under_lock(&self, client: &Client, at: usize) -> Result<(), Error> {
        let guard = client.lock(name("lock", at)).wait(TIMEOUT).acquire().wait()?;
        let state = || self.locks[at].lock().expect("no other worker has failed");
        let (was_held, fence) = std::mem::replace(&mut *state(), (true, guard.fence()));
        assert!(!was_held, "lock {at} has two holders");
        assert!(guard.fence() > fence, "lock {at}: token {} after {fence}", guard.fence());
        let counted = client.cache().increment(name("counter", at), 1, None).wait()?;
        assert_eq!(counted as u64, self.increments[at].fetch_add(1, SeqCst) + 1, "counter {at}");
        // Hold the lock long enough for the other worker to catch up and wait for it.
        sleep(PAUSE);
        state().0 = false;
        guard.release().wait()
    }

    fn write_key(&self, client: &Client, at: usize) -> Result<(), Error> {
        let check = RisingCheck::new(&self.keys);
        let number = check.begin_write(at);
        client.cache().put(name("key", at), number.to_string()).wait()?;
        check.confirm(at, number);
        sleep(2 * PAUSE);
        Ok(())
    }

    fn read_keys(&self, near: &client::NearCache) -> Result<(), Error> {
        let check = RisingCheck::new(&self.keys);
        for at in 0..NAMES {
            let (key, floor) = (name("key", at), check.floor(at));
            let cached = near.get_cached(&key);
            self.reads_from_memory.fetch_add(cached.is_some().into(), SeqCst);
            let entry = if cached.is_some() { cached } else { near.get(&key)? };
            assert_eq!(check.read(at, floor, entry.map_or(0, |it| number(&it.value))), Ok(()));
        }
        Ok(())
    }

    /// Counts a consumed message, and asserts that it is the next one of its group. Redeliveries
    /// are not expected, because no consumer dies and no delivery times out.
    fn consume(&self, group: usize, number: u64) {
        assert_eq!(number, self.consumed[group].fetch_add(1, SeqCst), "group {group}");
    }
}

fn name(kind: &str, at: usize) -> String {
    name_in(at as u32, NAMES as u32, kind)
}

fn number(digits: &[u8]) -> u64 {
    String::from_utf8_lossy(digits).parse().expect("only numbers are written")
}
