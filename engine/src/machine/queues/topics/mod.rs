//! Topics. A queue with a policy is a partition of a topic: it has dead letters and a circuit breaker, and may retain acknowledged
//! messages.
//!
//! From level 14 on, partition 0 coordinates the others (`coordinator.rs`, `participant.rs`) with control messages (`control.rs`).
//! A *stray* is an unmigrated key: one that this partition's policy assigns to a later partition ([`wire::queues::partition`]).

pub(in crate::machine) mod control;
pub(super) mod coordinator;
pub(super) mod dead_letters;
mod participant;

use self::dead_letters::DeadLetters;
use super::{Queue, Queues};
use crate::level::Level;
use crate::limits::{KEPT_ENDED_STEP_MAX, KEPT_LATE_MS_MAX};
use crate::machine::Turn;
use crate::machine::sessions::{Ledger, QueueTimer, Timer};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;
use wire::message::QueueConfigure;
use wire::queues::{Configuring, Event, Halt, Policy, Row, Side, partition};

/// What a queue has that is a partition.
pub(super) struct Partition {
    pub(super) number: u64,
    /// The first version of its topic: a topic that is created again has a higher one. 0 = created below level 14.
    pub(super) incarnation: u64,
    pub(super) version: u64,
    /// Its policy was set at level 14 or later. From then on expired messages do not halt it, and dead letters keep their groups here.
    pub(super) is_managed: bool,
    /// When partition 0 announces its policy, or another partition inquires; [`Elapsed::MAX`] = never.
    pub(super) due: Elapsed,
    /// Which one of its topic's.
    pub(super) place: u32,
    pub(super) policy: Policy,
    pub(super) breaker: Breaker,
    /// No stray has a higher id, and none is remembered after that time.
    pub(super) strays: (u64, Elapsed),
    /// The longest that it ever remembered a deduplication id for, in milliseconds.
    pub(super) dedup_ms_max: u32,
    /// Its timer, and whether it is counted as halted: both follow from the rest.
    pub(super) armed: Elapsed,
    pub(super) is_halted: bool,
    pub(super) dead: DeadLetters,
}

/// Identifies a policy, and the partition that gets it.
#[derive(Clone, Copy)]
pub(super) struct PolicyId {
    pub(super) incarnation: u64,
    pub(super) version: u64,
    pub(super) place: u32,
}

impl Partition {
    /// A partition that is not managed yet. It is due at once, when the shard reaches level 14.
    pub(super) fn new(number: u64, id: PolicyId, policy: Policy) -> Partition {
        Partition {
            number,
            incarnation: id.incarnation,
            version: id.version,
            is_managed: false,
            due: Elapsed::ZERO,
            place: id.place,
            policy,
            breaker: Breaker::SHUT,
            strays: (0, Elapsed::ZERO),
            dedup_ms_max: 0,
            armed: Elapsed::MAX,
            is_halted: false,
            dead: DeadLetters::default(),
        }
    }

    /// Whether a version belongs to an earlier topic of this name.
    pub(super) fn is_newer_than(&self, version: u64) -> bool {
        (1..self.incarnation).contains(&version) && !mutant::on(Mutant::IncarnationIgnored)
    }

    /// Whether a policy belongs to another topic of this name. A partition that a client created knows only its version.
    pub(super) fn is_replaced_by(&self, id: PolicyId) -> bool {
        match self.is_managed {
            true => self.incarnation != id.incarnation,
            false => self.version < id.incarnation,
        }
    }
}

/// What came of deliveries lately.
#[derive(Clone, Copy)]
pub(super) struct Breaker {
    /// The end of the window; of the pause while it is open.
    pub(super) until: Elapsed,
    pub(super) is_open: bool,
    pub(super) ended: u64,
    pub(super) failed: u64,
}

impl Breaker {
    const SHUT: Breaker = Breaker { until: Elapsed::ZERO, is_open: false, ended: 0, failed: 0 };

    /// It opens when too many of enough deliveries failed.
    fn trips(&self, policy: &Policy) -> bool {
        let too_many = self.failed * 100 > self.ended * u64::from(policy.breaker_percent);
        self.ended >= policy.breaker_min.into() && too_many && !mutant::on(Mutant::BreakerStaysShut)
    }
}

impl Queues {
    /// The version of a queue's policy; 0 = it has none.
    pub(super) fn version(&self, queue: Option<u32>) -> u64 {
        queue.and_then(|queue| self.queues[queue].partition.as_ref()).map_or(0, |it| it.version)
    }

    /// Sets or removes a queue's policy. Returns the policy's version.
    pub(super) fn configure(
        &mut self,
        ledger: &mut Ledger,
        it: &QueueConfigure<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, Code> {
        if ledger.level() < Level::INCARNATIONS {
            return self.configure_uncoordinated(ledger, it, turn);
        }
        let found = self.queues.find(it.name);
        let known = self.version(found);
        match it.how {
            Configuring::Adopt => self.await_policy(it),
            Configuring::Delete if it.partition > 0 => self.await_deletion(it),
            Configuring::Delete => self.delete_topic(ledger, it, turn),
            Configuring::Open if known > 0 => Ok(known),
            Configuring::Open | Configuring::Set => {
                let policy = self.requested_policy(it, found)?;
                self.decide(ledger, (it.name, policy), None, turn)
            }
        }
    }

    /// The policy that an `Open` or a `Set` gives to partition 0, whose slot is `found`.
    pub(super) fn requested_policy(
        &self,
        it: &QueueConfigure<'_>,
        found: Option<u32>,
    ) -> Result<Policy, Code> {
        let known = self.version(found);
        let mut policy = match it.how {
            Configuring::Open => {
                Some(self.quota(it.name)).filter(|it| it.creates).ok_or(Code::TopicUnknown)?.policy
            }
            _ if it.version != known => return Err(Code::TopicChanged),
            _ => decode_policy(it.policy)?,
        };
        // The name may belong to a partition of another topic, and a topic never shrinks.
        let before = found.and_then(|queue| self.queues[queue].partition.as_ref());
        if before.is_some_and(|was| was.place != 0 || was.policy.partitions > policy.partitions) {
            return Err(Code::PolicyUnfit);
        }
        // Keys have not moved before there were partitions to move to.
        if let Some(queue) = found.filter(|queue| known > 0 || self.has_rows(*queue)) {
            policy.settled = policy.settled.min(self.queues[queue].policy().partitions);
        }
        policy.settled = policy.settled.min(policy.partitions);
        Ok(policy)
    }

    /// Whether a queue has messages, groups, schedules, or memos that are not void.
    pub(super) fn has_rows(&self, queue: u32) -> bool {
        let row = &self.queues[queue];
        !row.backlog.is_empty() || row.groups > 0 || row.memos > 0 || self.has_schedules(queue)
    }

    fn has_schedules(&self, queue: u32) -> bool {
        self.schedules.of(queue, 0).next().is_some()
    }

    /// Whether a queue has a schedule, or a message on any side.
    pub(super) fn is_in_use(&self, queue: u32) -> bool {
        self.of_sides(Some(queue), |side| keeps_topic(side).into()) > 0 || self.has_schedules(queue)
    }

    pub(super) fn set_policy(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        id: PolicyId,
        policy: Policy,
    ) {
        let (before, has_rows) = (*self.queues[queue].policy(), self.has_rows(queue));
        if self.queues[queue].partition.is_none() {
            let dedup_ms_max = if has_rows { before.dedup_ms } else { 0 };
            let new = Partition::new(ledger.issue(), id, policy);
            self.make_partition(queue, Partition { dedup_ms_max, ..new });
        }
        let is_managed = ledger.level() >= Level::INCARNATIONS;
        self.managed += usize::from(is_managed && !self.partition(queue).is_managed);
        let it = self.partition_mut(queue);
        assert!(it.version <= id.version, "versions rise");
        assert!(it.place == id.place, "a partition keeps its place");
        (it.incarnation, it.version) = (id.incarnation, id.version);
        (it.is_managed, it.policy) = (is_managed, policy);
        it.dedup_ms_max = it.dedup_ms_max.max(policy.dedup_ms);
        if policy.breaker_percent == 0 {
            it.breaker = Breaker::SHUT;
        }
        if has_rows && policy.partitions != before.partitions {
            self.note_stray(ledger, queue);
        }
    }

    pub(super) fn make_partition(&mut self, queue: u32, partition: Partition) {
        let name = self.queues[queue].name.clone();
        let sides = [queue, self.queue(&name, Side::Dead), self.queue(&name, Side::Kept)];
        sides.into_iter().for_each(|side| self.queues.rows_mut()[side].sides = Some(sides));
        self.managed += usize::from(partition.is_managed);
        if partition.due != Elapsed::MAX {
            self.agenda.insert((partition.due, partition.number), queue);
        }
        self.keep_queue(queue);
        let before = self.queues.row_mut(queue).partition.replace(Box::new(partition));
        assert!(before.is_none(), "it was a plain queue");
        self.partitions += 1;
    }

    /// Sets when a partition next sends mail.
    pub(super) fn set_due(&mut self, queue: u32, due: Elapsed) {
        let it = self.partition_mut(queue);
        let (before, number) = (core::mem::replace(&mut it.due, due), it.number);
        let listed = self.agenda.remove(&(before, number));
        assert!(listed == (before != Elapsed::MAX).then_some(queue), "what is due is listed");
        if due != Elapsed::MAX {
            self.agenda.insert((due, number), queue);
        }
    }

    /// An empty partition is a plain queue again.
    pub(super) fn delete(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        turn: &mut Turn<'_>,
    ) -> Result<u64, Code> {
        let Some(sides) = self.queues[queue].sides else { return Ok(0) };
        if self.is_in_use(queue) {
            return Err(Code::TopicInUse);
        }
        if ledger.level() >= Level::INCARNATIONS {
            self.void_memos(ledger, queue);
        }
        self.set_due(queue, Elapsed::MAX);
        let was = self.queues.row_mut(queue).partition.take().expect("it has sides");
        ledger.disarm(was.armed, was.number);
        self.halted -= u64::from(was.is_halted);
        self.managed -= usize::from(was.is_managed);
        self.partitions -= 1;
        for side in sides {
            self.queues.rows_mut()[side].sides = None;
            self.advance(ledger, side, turn);
        }
        Ok(0)
    }

    pub(super) fn partition(&self, queue: u32) -> &Partition {
        self.queues[queue].partition.as_ref().expect("it is a partition")
    }

    pub(super) fn partition_mut(&mut self, queue: u32) -> &mut Partition {
        self.keep_queue(queue);
        self.queues.row_mut(queue).partition.as_mut().expect("it is a partition")
    }

    /// Why a queue delivers nothing.
    #[inline]
    pub(super) fn halt(&self, row: &Queue) -> Halt {
        match (&row.partition, row.side(Side::Dead)) {
            (Some(it), _) if it.policy.paused => Halt::Paused,
            (Some(it), _) if it.breaker.is_open => Halt::Breaker,
            (Some(it), Some(dead)) if is_full(&self.queues[dead], it) => Halt::DeadFull,
            _ => Halt::No,
        }
    }

    /// A delivery has ended; `failed` is 1 if it failed. Says whether the breaker is open.
    pub(super) fn count_for_breaker(&mut self, ledger: &Ledger, queue: u32, failed: u64) -> bool {
        if self.queues[queue].policy().breaker_percent == 0 {
            return false;
        }
        let (now, Partition { breaker, policy, .. }) = (ledger.clock(), self.partition_mut(queue));
        if breaker.is_open {
            return true;
        }
        if breaker.until <= now {
            *breaker = Breaker { until: now + millis(policy.breaker_window_ms), ..Breaker::SHUT };
        }
        breaker.ended += 1;
        breaker.failed += failed;
        assert!(breaker.failed <= breaker.ended, "a delivery fails once");
        if failed > 0 && breaker.trips(policy) {
            (breaker.is_open, breaker.until) = (true, now + millis(policy.breaker_pause_ms));
        }
        breaker.is_open
    }

    /// The oldest message that a partition keeps, and until when.
    fn oldest_kept(&self, row: &Queue) -> Option<(u32, u64, Elapsed)> {
        let kept = row.side(Side::Kept)?;
        let first = self.queues[kept].backlog.first()?;
        let shortened = if mutant::on(Mutant::KeptBriefly) { 2 } else { 1 };
        Some((kept, first.id, first.pushed + millis(row.policy().retain_ms / shortened)))
    }

    /// When something is due for a partition. What it keeps ends at round times, so that few ticks are needed.
    pub(super) fn partition_deadline(&self, row: &Queue) -> Elapsed {
        let round = |at: Elapsed| Elapsed(at.0.next_multiple_of(KEPT_LATE_MS_MAX * 1_000_000));
        let kept = self.oldest_kept(row).map_or(Elapsed::MAX, |(.., until)| round(until));
        let open = row.partition.as_ref().filter(|it| it.breaker.is_open);
        open.map_or(kept, |it| kept.min(it.breaker.until))
    }

    /// Something happened to a partition: its timer follows.
    pub(super) fn review_partition(&mut self, ledger: &mut Ledger, queue: u32) {
        let row = &self.queues[queue];
        let (due, is_halted) = (
            self.partition_deadline(row),
            matches!(self.halt(row), Halt::Breaker | Halt::DeadFull),
        );
        let it = self.queues.rows_mut()[queue].partition.as_mut().expect("it is a partition");
        self.halted = self.halted + u64::from(is_halted) - u64::from(it.is_halted);
        it.is_halted = is_halted;
        if it.armed != due {
            ledger.disarm(core::mem::replace(&mut it.armed, due), it.number);
            ledger.arm(due, it.number, Timer::Queue(QueueTimer::Partition, queue));
        }
    }

    /// A partition's timer fired: its breaker shuts, or some of what it keeps ends.
    pub(super) fn partition_due(&mut self, ledger: &mut Ledger, queue: u32) -> u32 {
        let (now, it) = (ledger.clock(), self.partition_mut(queue));
        assert!(core::mem::replace(&mut it.armed, Elapsed::MAX) <= now, "it is due");
        if it.breaker.is_open && it.breaker.until <= now {
            it.breaker = Breaker::SHUT;
        }
        for _ in 0..KEPT_ENDED_STEP_MAX {
            let over = self.oldest_kept(&self.queues[queue]).filter(|(.., until)| *until <= now);
            let Some((kept, id, _)) = over else { break };
            let message = self.message(kept, id);
            self.unlink(ledger, &message);
            self.discard(&message);
            self.note(ledger, &message, Event::Expired, 0);
        }
        queue
    }

    /// Whether a key belongs to another partition.
    pub(super) fn is_stray(&self, queue: u32, key: &[u8]) -> bool {
        let it = self.queues[queue].partition.as_ref();
        it.is_some_and(|it| partition::of(key, it.policy.partitions) != it.place)
    }

    /// A message of this key came.
    pub(super) fn note_key(&mut self, ledger: &Ledger, queue: u32, key: &[u8]) {
        if self.is_stray(queue, key) {
            self.note_stray(ledger, queue);
        }
    }

    /// Whatever a partition has now may be a stray.
    fn note_stray(&mut self, ledger: &Ledger, queue: u32) {
        let it = self.partition_mut(queue);
        it.strays = (ledger.issued(), ledger.clock() + millis(it.dedup_ms_max));
    }
}

/// Decodes and validates the policy in a request.
pub(super) fn decode_policy(bytes: &[u8]) -> Result<Policy, Code> {
    Policy::only(bytes).ok().filter(Policy::is_fit).ok_or(Code::PolicyUnfit)
}

impl Queue {
    /// Whether it may have a stray.
    pub(super) fn has_strays(&self, now: Elapsed) -> bool {
        let Some(it) = &self.partition else { return false };
        let ((upto, until), Policy { partitions, settled, .. }) = (it.strays, it.policy);
        let has = (now < until && self.memory > 0)
            || self.backlog.first().is_some_and(|first| first.id <= upto)
            || (settled < partitions && it.dead.has_strays(it.place, partitions));
        has && !mutant::on(Mutant::StraysUntold)
    }
}

/// Dead letters that are at their limit stop delivery. Expired messages do not count: they are no sign of failing consumers.
fn is_full(dead: &Queue, it: &Partition) -> bool {
    let spares_expired = it.is_managed && !mutant::on(Mutant::ExpiredHaltTopic);
    let failed = dead.counts.messages() - if spares_expired { it.dead.expired } else { 0 };
    failed >= it.policy.dead_max && !mutant::on(Mutant::DeadOverflow)
}

/// A topic is not deleted while any of its sides has a message.
fn keeps_topic(side: &Queue) -> bool {
    !side.backlog.is_empty() && (side.side == Side::Live || !mutant::on(Mutant::DeleteForgetsDead))
}
