//! A scenario in which a topic is created, grown, paused and deleted. Clients give up at any step,
//! cross-shard messages are delayed, and shards restart.
//!
//! Two events may leave the topic's partitions inconsistent: a shard-by-shard upgrade from feature
//! level 13, and a restore from a backup whose shards were read at different times. After each, the
//! servers must repair the topic without any client request, and without losing a message.
//!
//! In the other phases, the topic must be consistent after every step. It must also never take over
//! a plain queue that is named like one of its partitions.

use super::shards::{COORDINATED, Shards};
use engine::level::Level;
use engine::machine::{Applied, MachineConfig, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use wire::message::{QueueChange, QueueConfigure, QueuePush, QueueSend};
use wire::queues::{
    Action, Draft, MessageState, Policy, PolicyAction, QueueState, Row, SendStatus, SubQueue,
    partition,
};
use wire::random::Random;
use wire::{Call, Code};

const TOPIC: &[u8] = b"orders";
/// The maximum number of partitions of the topic.
const PLACES: u32 = 5;
const CLIENTS: usize = 3;
/// The number of random steps in each phase of the scenario.
const STEPS: usize = 400;
/// The number of attempts within which a request must succeed.
const TRIES_MAX: usize = 50;

/// A policy as a client read it, with the topic's incarnation at that time.
#[derive(Clone, Copy)]
struct Known {
    incarnation: u32,
    version: u64,
    policy: Policy,
}

/// A request to change a topic's policy. Its client retries for as long as the reply is `busy`.
#[derive(Clone, Copy)]
struct Configure {
    how: PolicyAction,
    place: u32,
    known: Known,
}

/// The observed state of a partition or a plain queue.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Seen {
    version: u64,
    policy: Policy,
    messages: u64,
}

struct Run {
    shards: Shards,
    rng: Random,
    clients: [(Option<Known>, Option<Configure>); CLIENTS],
    /// True if the topic must be consistent after every step.
    is_strict: bool,
    /// The topic's incarnation, which increases with each deletion.
    incarnation: u32,
    /// The deduplication ids that were queued, by incarnation and partition.
    queued: BTreeSet<(u32, u32, u8)>,
    /// The first deduplication id in use. Ids from before an upgrade or a restore are not used
    /// again.
    first_id: u8,
    /// The message count of each plain queue that has the name of a partition.
    plain: BTreeMap<u32, u64>,
}

pub(crate) fn run(config: MachineConfig, mut rng: Random) -> Result<(), String> {
    let shards = Shards::new(config, rng.usize(2..4), Level(COORDINATED.0 - 1));
    let (clients, queued, plain) = Default::default();
    let mut run =
        Run { shards, rng, clients, is_strict: false, incarnation: 0, queued, first_id: 0, plain };
    run.upgrade().map_err(|why| format!("after an upgrade: {why}"))?;
    for _ in 0..3 {
        run.work()?;
        run.restore().map_err(|why| format!("after a restore: {why}"))?;
    }
    run.finish()
}

fn name(place: u32) -> Vec<u8> {
    partition::name(TOPIC, place)
}

impl Run {
    fn upgrade(&mut self) -> Result<(), String> {
        let steps = self.rng.usize(..STEPS);
        self.steps(steps)?;
        for shard in 0..self.shards.machines.len() {
            self.shards.raise(shard, COORDINATED);
            self.steps(10)?;
        }
        self.converge()
    }

    fn work(&mut self) -> Result<(), String> {
        self.is_strict = true;
        self.steps(STEPS)?;
        self.converge()?;
        self.is_strict = false;
        std::mem::take(&mut self.plain).into_keys().for_each(|place| self.purge(place));
        Ok(())
    }

    fn restore(&mut self) -> Result<(), String> {
        let mut backup = vec![Vec::new(); self.shards.machines.len()];
        let first = self.rng.usize(..backup.len());
        for shard in (first..backup.len()).chain(0..first) {
            self.steps(STEPS / 3)?;
            backup[shard] = self.shards.snapshot(shard);
        }
        self.shards.restore(&backup)?;
        self.converge()
    }

    /// Checks that a client that keeps retrying can create and delete the topic, and that nothing
    /// is left.
    fn finish(&mut self) -> Result<(), String> {
        for how in [PolicyAction::Set, PolicyAction::Delete] {
            (0..PLACES).for_each(|place| self.purge(place));
            let known = self.read();
            let known = Known { policy: Policy { partitions: PLACES, ..known.policy }, ..known };
            let mut answers = (0..TRIES_MAX).map(|_| {
                self.shards.round();
                self.configure(Configure { how, place: 0, known })
            });
            let answer = answers.find(|answer| *answer != Ok(Some(Code::Busy)));
            hold!(answer == Some(Ok(None)), "{how:?} ends with {answer:?}");
            self.converge()?;
        }
        hold!(self.shards.listed().is_empty(), "a deleted topic is listed");
        Ok(())
    }

    /// Checks that every partition adopts the topic's policy without further client requests, and
    /// that no message is lost.
    fn converge(&mut self) -> Result<(), String> {
        let counts = |run: &Run| (0..PLACES).map(|it| run.see(it).messages).collect::<Vec<_>>();
        let before = counts(self);
        self.shards.run_until_idle()?;
        hold!(counts(self) == before, "partitions had {before:?} messages, now {:?}", counts(self));
        let first = self.see(0);
        for place in 1..PLACES {
            let (it, name) = (self.see(place), &name(place));
            let is_held = self.shards.machines[self.shards.shard_of(name)].is_queue_held(name);
            hold!(!is_held, "partition {place} stays held");
            let (version, policy) = match place < first.policy.partitions {
                true => (first.version, first.policy),
                false => (0, Policy::PLAIN),
            };
            hold!(
                (it.version, it.policy) == (version, policy),
                "partition {place} has version {}, and its topic wants {version}",
                it.version
            );
        }
        self.check_consistent()?;
        (self.clients, self.first_id) = (Default::default(), self.first_id + 2);
        Ok(())
    }

    /// Checks that every partition with messages belongs to the topic, and that the topic has not
    /// taken over a plain queue.
    fn check_consistent(&self) -> Result<(), String> {
        let partitions = self.see(0).policy.partitions;
        for place in 1..PLACES {
            let it = self.see(place);
            match self.plain.get(&place) {
                Some(&messages) => hold!(
                    (it.version, it.messages) == (0, messages) && place >= partitions,
                    "the topic took over the plain queue at partition {place}"
                ),
                None => hold!(
                    it.messages == 0 || place < partitions,
                    "partition {place} has messages, and no topic has it"
                ),
            }
        }
        Ok(())
    }

    fn steps(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let (shards, client) = (self.shards.machines.len(), self.rng.usize(..CLIENTS));
            let (shard, other) = (self.rng.usize(..shards), self.rng.usize(..shards));
            self.shards.pass(self.rng.u64(..20));
            match self.rng.u32(..100) {
                0 => self.shards.restart(shard)?,
                1..15 => self.shards.send_control(shard),
                15..40 => {
                    self.shards.deliver(shard, other, self.rng.usize(1..9), self.rng.u32(..4) > 0)
                }
                40..48 => self.shards.round(),
                48..50 if self.is_strict => self.use_plain_queue(),
                _ => self.act(client)?,
            }
            if self.is_strict {
                self.check_consistent()?;
            }
        }
        Ok(())
    }

    /// Runs one step of a client: it repeats its open request, abandons it, or makes a new one
    /// based on a possibly stale policy.
    fn act(&mut self, client: usize) -> Result<(), String> {
        let (known, open) = self.clients[client];
        let next = match (known, open) {
            (_, Some(open)) if self.rng.u32(..16) > 0 => Some(open),
            (Some(known), _) if self.rng.u32(..5) > 0 => self.choose(known)?,
            _ => {
                self.clients[client].0 = Some(self.read());
                None
            }
        };
        let answer = next.map(|it| self.configure(it)).transpose()?.flatten();
        self.clients[client].1 = next.filter(|_| answer == Some(Code::Busy));
        Ok(())
    }

    fn choose(&mut self, mut known: Known) -> Result<Option<Configure>, String> {
        let Policy { partitions, paused, .. } = known.policy;
        let any = self.rng.u32(..partitions);
        let (how, place) = match self.rng.u32(..20) {
            _ if known.version == 0 => {
                let partitions = self.rng.u32(1..PLACES);
                known.policy = Policy { partitions, settled: partitions, ..Policy::DEFAULT };
                (PolicyAction::Set, 0)
            }
            0..2 => {
                known.policy.partitions = PLACES.min(partitions + 1);
                (PolicyAction::Set, 0)
            }
            2 => {
                known.policy.paused = !paused;
                (PolicyAction::Set, 0)
            }
            3..6 if any > 0 => (PolicyAction::Adopt, any),
            6..9 => {
                // Empty the partitions that the client knows of before deleting the topic. Skip
                // plain queues that merely have a partition's name.
                let own = (0..partitions).filter(|place| !self.plain.contains_key(place));
                own.collect::<Vec<_>>().into_iter().for_each(|place| self.purge(place));
                (PolicyAction::Delete, if self.rng.u32(..4) == 0 { any } else { 0 })
            }
            _ => return self.send(known).map(|()| None),
        };
        Ok(Some(Configure { how, place, known }))
    }

    /// Sends a policy request. Returns the error code if it is refused.
    fn configure(
        &mut self,
        Configure { how, place, known }: Configure,
    ) -> Result<Option<Code>, String> {
        let (name, policy, before) = (&name(place), &known.policy.to_bytes(), self.see(0));
        let (call, version) = (Call::NONE, known.version);
        let applied =
            self.shards.call(QueueConfigure { call, version, partition: place, how, name, policy });
        let after = self.see(0);
        if before.version > 0 && after.version == 0 {
            hold!(
                !self.is_strict || known.incarnation == self.incarnation,
                "a late deletion hits a new topic"
            );
            self.incarnation += 1;
        }
        let Applied::Done(Outcome::Refused { code, .. }) = applied else { return Ok(None) };
        hold!(before == after, "{how:?} is refused as {}, and changes the topic", code.slug());
        Ok(Some(code))
    }

    fn send(&mut self, known: Known) -> Result<(), String> {
        let id = self.first_id + self.rng.u8(..2);
        let dedup = &[id][..self.rng.usize(..2)];
        let place = match dedup {
            [] => self.rng.u32(..known.policy.partitions),
            key => partition::of(key, known.policy.partitions),
        };
        let (name, drafts) = (&name(place), &Draft { dedup, ..Draft::of(b"m") }.to_bytes());
        let applied =
            self.shards.call(QueueSend { call: Call::NONE, version: known.version, name, drafts });
        let Applied::Done(Outcome::Receipts(receipts)) = applied else { return Ok(()) };
        let key = (known.incarnation, place, id);
        match receipts.iter().next().and_then(|it| it.send_status()).filter(|_| self.is_strict) {
            Some(SendStatus::Queued) => {
                hold!(
                    known.incarnation == self.incarnation,
                    "a message is routed by a deleted topic's policy"
                );
                hold!(dedup.is_empty() || self.queued.insert(key), "a duplicate is queued");
            }
            Some(SendStatus::Duplicate) => {
                hold!(
                    self.queued.contains(&key),
                    "a message is dropped for an id of a deleted topic"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Picks a plain queue that has a partition's name, and either pushes to that queue or empties
    /// it.
    fn use_plain_queue(&mut self) {
        let place = self.rng.u32(1..PLACES);
        if self.plain.remove(&place).is_some() {
            return self.purge(place);
        }
        let push = QueuePush { call: Call::NONE, priority: 0, name: &name(place), payload: b"m" };
        if self.see(place).version == 0
            && let Applied::Done(Outcome::Done { .. }) = self.shards.call(push)
        {
            self.plain.insert(place, 1);
        }
    }

    fn purge(&mut self, place: u32) {
        self.shards.call(QueueChange {
            call: Call::NONE,
            from: 0,
            to: u64::MAX,
            most: 256,
            amount: 0,
            action: Action::Remove,
            side: SubQueue::Live,
            states: MessageState::ANY,
            group: b"",
            tag: b"",
            name: &name(place),
        });
    }

    fn read(&self) -> Known {
        let Seen { version, policy, .. } = self.see(0);
        Known { incarnation: self.incarnation, version, policy }
    }

    fn see(&self, place: u32) -> Seen {
        let bytes = self.shards.standing(&name(place));
        let it = QueueState::only(&bytes).expect("a machine wrote it");
        Seen { version: it.version, policy: it.policy, messages: it.ready }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::secret::Secret;

    #[test]
    fn a_topic_stays_whole_through_upgrades_and_restores() {
        let config =
            MachineConfig { cluster: 1, cache_bytes_max: 1 << 20, secret: Secret::new([1; 16]) };
        for seed in 0..40 {
            assert_eq!(run(config, Random::new(seed)), Ok(()), "seed {seed}");
        }
    }
}
