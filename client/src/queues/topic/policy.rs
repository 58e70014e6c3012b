//! Reading, caching and changing a topic's policy, and propagating it to the partitions.
//!
//! The requests are the same at every feature level. Below level 14 they carry the policy to each
//! partition, or delete it there. From level 14 on the servers do that, and the same requests wait
//! until it is done.

use super::{Page, Policy, QueueState, Quota, Selection, SubQueue, Topic, all, partly};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, POLICY_CHANGES_MAX, POLICY_READ_EVERY};
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::joint::Joint;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use wire::message::{QueueConfigure, QueueShow};
use wire::queues::{PolicyAction, QueueReport, Row, partition};
use wire::text::Readable;
use wire::{Call, Code};

/// A policy as it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Known {
    /// 0 = the name is no topic's.
    pub version: u64,
    pub policy: Policy,
}

/// What the clones of a topic share.
pub(super) struct Memory {
    pub known: Option<Known>,
    read_at: Moment,
    /// Nobody waits for it: a partition 0 without a leader holds no other one up.
    reading: Option<Pending<Page>>,
    /// The lookup that calls share while the policy is unknown, by whether it may create the topic.
    lookups: [Weak<Joint<Known>>; 2],
    /// Counts the sends: messages without a key go round.
    pub turn: u64,
    /// Counts the pops, whose partitions take turns. A counter shared with sends would make a
    /// caller that alternates between them skip every other partition.
    pub pops: u64,
}

impl Known {
    pub const PLAIN: Known = Known { version: 0, policy: Policy::PLAIN };

    fn of(page: &Page) -> Result<Known, Error> {
        let QueueState { version, partition, policy, .. } = page.only()?;
        // A later partition that is used by its own name is one queue.
        Ok(if partition == 0 { Known { version, policy } } else { Known::PLAIN })
    }
}

impl Memory {
    pub fn new(turn: u64) -> Memory {
        let lookups = Default::default();
        Memory { known: None, read_at: Moment(0), reading: None, lookups, turn, pops: turn }
    }
}

impl Topic {
    /// Reads the topic's policy. Returns `None` if the name is not a topic, which is always the
    /// case below feature level 12.
    pub fn policy(&self) -> Pending<Option<Policy>> {
        let op = Op::new(QueueShow { cursor: 0, shown: QueueReport::Standing, name: &self.name });
        let topic = self.clone();
        self.handle.call(op.at_present_level(), Duration::ZERO, None, move |_, outcome| {
            if let Err(Error::Refused { code: Code::LevelTooLow | Code::UnknownKind, .. }) = outcome
            {
                return Ok(None);
            }
            let known = topic.remember(&Page::of(outcome?))?;
            Ok((known.version > 0).then_some(known.policy))
        })
    }

    /// Returns whether the name is that of a topic, or of a plain queue with messages, schedules or
    /// waiting consumers.
    pub fn exists(&self) -> Operation<bool> {
        self.steps(|topic| async move {
            Ok(topic.read().await?.version > 0
                || !topic.is_unused().await?
                || !topic.schedules().await?.is_empty())
        })
    }

    /// Creates the topic. A plain queue with the same name becomes its partition 0.
    ///
    /// The code is `TopicChanged` if the topic exists with a different policy, and `PolicyUnfit` if
    /// another queue has the name of a partition, such as `NAME#3`.
    pub fn create(&self, policy: Policy) -> Operation<()> {
        let policy = Policy { settled: policy.partitions, ..policy };
        self.steps(|topic| async move {
            if topic.read().await?.version == 0 {
                topic.vet_names(1..policy.partitions).await?;
            }
            let set = topic.set(Known { version: 0, policy }).await;
            if !is_outdated(&set) {
                set.clone()?;
            }
            let found = topic.publish().await?;
            if policy == (Policy { settled: policy.settled, ..found }) { Ok(()) } else { set }
        })
    }

    /// Applies `change` to the policy in all partitions, and returns the new policy. `change` is
    /// called again after a concurrent update. Changes to the field `settled` are ignored.
    ///
    /// With [`Topic::without_creating`], a plain queue becomes a topic, and a name without messages
    /// or consumers fails with the code `TopicUnknown`.
    pub fn configure(&self, change: impl Fn(&mut Policy) + Send + 'static) -> Operation<Policy> {
        self.steps(|topic| async move {
            for _ in 0..POLICY_CHANGES_MAX {
                let before = topic.open().await?;
                if before.version == 0 && topic.is_unused().await? {
                    return Err(topic.refused("configure topic", 0, Code::TopicUnknown));
                }
                let mut after = before;
                change(&mut after.policy);
                after.policy.settled = before.policy.settled;
                topic.vet_names(before.policy.partitions..after.policy.partitions).await?;
                let set = if after == before { Ok(()) } else { topic.set(after).await };
                if !is_outdated(&set) {
                    set?;
                    return topic.publish().await;
                }
            }
            Err(topic.refused("configure topic", 0, Code::TopicChanged))
        })
    }

    /// Increases the number of partitions to `partitions`. The code is `PolicyUnfit` if that is
    /// fewer than before, or if another queue has the name of a new partition.
    pub fn grow(&self, partitions: u32) -> Operation<Policy> {
        self.configure(move |policy| policy.partitions = partitions)
    }

    /// Pauses delivery. Sends are still accepted.
    pub fn pause(&self) -> Operation<Policy> {
        self.configure(|policy| policy.paused = true)
    }

    /// Resumes delivery after a pause.
    pub fn resume(&self) -> Operation<Policy> {
        self.configure(|policy| policy.paused = false)
    }

    /// Deletes the topic, with its schedules and its live, dead-letter and retained messages. With
    /// an active producer it can fail with the code `TopicInUse`. After any failure, messages and
    /// schedules may already be gone.
    pub fn delete(&self) -> Operation<()> {
        self.steps(|topic| async move {
            topic.vet_no_partition().await?;
            for schedule in topic.schedules().await? {
                topic.unschedule(schedule.label).await?;
            }
            for side in SubQueue::ALL {
                topic.purge(Selection::of(*side)).await?;
            }
            let known = topic.read().await?;
            let delete = |partition| topic.order(partition, PolicyAction::Delete, known);
            let standings = topic.standings(known.policy.partitions).await?;
            // Another topic may have the name of a partition.
            let own =
                (0..).zip(&standings).filter(|(at, it)| it.version == 0 || it.partition == *at);
            let later: Vec<u32> = own.map(|(at, _)| at).filter(|at| *at > 0).collect();
            all(later.iter().copied().map(delete)).await?;
            delete(0).await?;
            topic.memory().known = None;
            // Below level 14 a producer may have made a partition again until now. What it sent there needs its topic.
            let swept = all(later.iter().copied().map(delete)).await;
            if swept.is_err() {
                topic.revive(known.policy).await?;
            }
            swept.map(drop)
        })
    }

    /// Refuses new partitions whose names are too long or belong to other queues. From level 14 on the servers check that too,
    /// atomically, but do not say which name it is.
    async fn vet_names(&self, added: Range<u32>) -> Result<(), Error> {
        if added.is_empty() || added.end > wire::limits::PARTITIONS_MAX {
            return Ok(());
        }
        if !wire::name::is_valid(&self.partition(added.end - 1)) {
            let what = "its name leaves no room for a partition's number. Use a shorter name, or fewer partitions";
            return Err(self.invalid("configure topic", what));
        }
        let pages = all(added.clone().map(|it| self.show(it, QueueReport::Standing, 0))).await?;
        for (at, page) in added.zip(&pages) {
            let QueueState { version, partition, bytes, name, .. } = page.only()?;
            if if version == 0 { bytes > 0 } else { partition != at } {
                let (subject, node) = (self.subject("configure topic"), format!("partition {at}"));
                let text = format!(
                    "the queue \"{}\" has the name of this partition. Empty or delete that queue, or choose another name for the topic",
                    name.readable()
                );
                return Err(Error::Refused {
                    code: Code::PolicyUnfit,
                    subject,
                    node,
                    text,
                    detail: None,
                });
            }
        }
        Ok(())
    }

    /// Refuses to delete a partition of another topic by its own name.
    async fn vet_no_partition(&self) -> Result<(), Error> {
        let at = self.show(0, QueueReport::Standing, 0).await?.only::<QueueState<'_>>()?.partition;
        let owner = Topic::new(self.handle.clone(), partition::topic(&self.name, at));
        if at > 0 && at < owner.read().await?.policy.partitions {
            let owner = owner.name.readable();
            let what = format!(
                "it is partition {at} of the topic \"{owner}\". Delete that topic, or purge this partition"
            );
            return Err(self.invalid("delete topic", what));
        }
        Ok(())
    }

    /// Whether a plain queue has neither messages nor consumers that wait.
    async fn is_unused(&self) -> Result<bool, Error> {
        let page = self.show(0, QueueReport::Standing, 0).await?;
        let QueueState { bytes, waiters, .. } = page.only()?;
        Ok(bytes == 0 && waiters == 0)
    }

    /// Makes a topic again that was just deleted, unless somebody else has.
    async fn revive(&self, policy: Policy) -> Result<(), Error> {
        let set = self.set(Known { version: 0, policy }).await;
        if !is_outdated(&set) {
            set?;
        }
        self.spread().await.map(drop)
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The policy to send by. An old one does no harm: the partitions correct it.
    pub(super) async fn known(&self) -> Result<Known, Error> {
        match self.recall().filter(|known| known.version > 0 || !self.creates) {
            Some(known) => Ok(known),
            None => {
                let lookup = self.lookup();
                poll_fn(|context| lookup.poll(context)).await
            }
        }
    }

    /// Joins the lookup that is in progress, or begins one.
    fn lookup(&self) -> Arc<Joint<Known>> {
        let mut memory = self.memory();
        let current = &mut memory.lookups[usize::from(self.creates)];
        current.upgrade().filter(|it| !it.is_done()).unwrap_or_else(|| {
            let new = Arc::new(Joint::new(self.steps(|topic| async move { topic.open().await })));
            *current = Arc::downgrade(&new);
            new
        })
    }

    fn recall(&self) -> Option<Known> {
        let (now, mut memory) = (Moment::now(), self.memory());
        let known = memory.known?;
        if let Some(reading) = &mut memory.reading {
            if let Poll::Ready(page) =
                Pin::new(reading).poll(&mut Context::from_waker(Waker::noop()))
            {
                let read = page.and_then(|page| Known::of(&page)).ok();
                memory.known = match read {
                    Some(read) if read.version > known.version => Some(read),
                    // It was deleted, or the answer is old.
                    Some(read) if read.version == 0 && known.version > 0 => None,
                    _ => Some(known),
                };
                memory.reading = None;
            }
        } else if now.since(memory.read_at) >= POLICY_READ_EVERY {
            (memory.read_at, memory.reading) = (now, Some(self.show(0, QueueReport::Standing, 0)));
        }
        memory.known
    }

    fn remember(&self, page: &Page) -> Result<Known, Error> {
        let (known, mut memory) = (Known::of(page)?, self.memory());
        (memory.known, memory.read_at) = (Some(known), Moment::now());
        Ok(known)
    }

    /// The policy as partition 0 has it now.
    pub(super) async fn read(&self) -> Result<Known, Error> {
        self.remember(&self.show(0, QueueReport::Standing, 0).await?)
    }

    /// The same, after the topic was made if it is to be.
    pub(super) async fn open(&self) -> Result<Known, Error> {
        let known = self.read().await?;
        if known.version > 0 || !self.creates {
            return Ok(known);
        }
        let quota: Quota = self.show(0, QueueReport::Quota, 0).await?.only()?;
        if quota.creates {
            self.vet_names(1..quota.policy.partitions).await?;
        }
        self.order(0, PolicyAction::Open, known).await?;
        self.spread().await
    }

    /// Some partitions lack the policy, or know a newer one than this client.
    pub(super) async fn repair(&self, partitions: &[u32]) -> Result<Known, Error> {
        let known = self.open().await?;
        let later = partitions.iter().filter(|it| (1..known.policy.partitions).contains(it));
        all(later.map(|partition| self.adopt(*partition, known))).await?;
        // If it was deleted before they adopted it, nobody would read them.
        self.open().await
    }

    /// Spreads a policy that was just set.
    async fn publish(&self) -> Result<Policy, Error> {
        let half = |error: Error| {
            partly(self.subject("configure topic"), "partition 0 has its policy", &error)
        };
        Ok(self.spread().await.map_err(half)?.policy)
    }

    async fn spread(&self) -> Result<Known, Error> {
        let known = self.read().await?;
        let adopt = |partition| self.adopt(partition, known);
        all((1..known.policy.partitions).map(adopt)).await?;
        Ok(known)
    }

    /// Spreads a policy that is half spread, and settles a topic that grew. `done` and the result: a version that needs neither.
    pub(super) async fn tend(&self, done: u64) -> Result<u64, Error> {
        let Known { version, policy } = self.read().await?;
        if version == done || version == 0 {
            return Ok(version);
        }
        let standings = self.standings(policy.partitions).await?;
        if standings.iter().any(|it| it.version != version) {
            self.spread().await?;
        } else if policy.settled == policy.partitions {
            return Ok(version);
        } else if standings.iter().all(|it| !it.has_strays) {
            let policy = Policy { settled: policy.partitions, ..policy };
            let set = self.set(Known { version, policy }).await;
            // An unsettled topic works correctly, so this can wait for a consumer that may manage it.
            if is_denied(&set) {
                return Ok(version);
            }
            if !is_outdated(&set) {
                set?;
                self.spread().await?;
            }
        }
        Ok(done)
    }

    /// Has a partition adopt a policy. A principal that may only send or receive waits briefly for
    /// the servers to do that. Its callers retry if the partition is still behind.
    fn adopt(&self, partition: u32, known: Known) -> Operation<()> {
        let adopted = self.order(partition, PolicyAction::Adopt, known);
        self.steps(move |topic| async move {
            let adopted = adopted.await;
            if !is_denied(&adopted) {
                return adopted;
            }
            let mut pause = BACKOFF_MIN;
            while pause < BACKOFF_MAX {
                topic.handle.sleep(Moment::now() + pause).await?;
                let page = topic.show(partition, QueueReport::Standing, 0).await?;
                if page.only::<QueueState<'_>>()?.version >= known.version {
                    break;
                }
                pause *= 2;
            }
            Ok(())
        })
    }

    async fn set(&self, known: Known) -> Result<(), Error> {
        self.order(0, PolicyAction::Set, known).await
    }

    fn order(&self, partition: u32, how: PolicyAction, known: Known) -> Pending<()> {
        let (name, policy) = (&self.partition(partition), &known.policy.to_bytes());
        self.tell(QueueConfigure {
            call: Call::NONE,
            version: known.version,
            partition,
            how,
            name,
            policy,
        })
    }
}

/// Whether somebody else changed the policy first.
fn is_outdated(set: &Result<(), Error>) -> bool {
    matches!(set, Err(Error::Refused { code: Code::TopicChanged, .. }))
}

fn is_denied(outcome: &Result<(), Error>) -> bool {
    matches!(outcome, Err(Error::Refused { code: Code::NotAllowed, .. }))
}
