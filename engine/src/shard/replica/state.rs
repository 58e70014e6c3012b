//! The state machine to which a replica applies its log entries. The meta shard and data shards
//! have different kinds.

use crate::ids::{ClusterId, GroupId, Index, SessionId};
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::machine::{
    self, Applied, Bodies, HolderCursor, LocalWait, Machine, Prefetched, Probe, ReadAt, Restore,
    Restored, Slice, SliceProgress, TransactionId, View, WaitId, Wake,
};
use crate::status::MachineStatus;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::command::Read;
use wire::message::AuthPolicy;
use wire::{Code, Kind};

/// The state machine of one Raft group.
pub enum State {
    /// The meta shard's state, which describes the cluster. The second field has the entries that
    /// the leader proposes if the cluster is not bootstrapped yet.
    Meta(Box<Meta>, Vec<(Kind, Vec<u8>)>),
    /// A data shard's sessions, locks, queues and cache.
    Data(Box<Machine>),
}

/// The error for a snapshot that cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the snapshot's bytes are not a state of this version")]
pub struct Unreadable;

/// A state that is being restored from a snapshot whose checksum has been verified.
pub enum Restoring {
    /// The bytes of the meta shard's snapshot received so far, and the shard's bootstrap entries.
    Meta(Vec<u8>, Vec<(Kind, Vec<u8>)>),
    /// A data shard's restore in progress.
    Data(Restore),
}

impl Restoring {
    /// Supplies the next piece of the snapshot.
    pub fn feed(&mut self, piece: &[u8]) {
        match self {
            Restoring::Meta(bytes, _) => bytes.extend_from_slice(piece),
            Restoring::Data(restore) => restore.feed(piece),
        }
    }

    /// Decodes the next part of the snapshot bytes that were passed to `feed`. `slice` limits the
    /// amount of work.
    ///
    /// # Errors
    /// [`Unreadable`] if the snapshot cannot be decoded.
    pub fn slice(&mut self, slice: Slice) -> Result<Restored, Unreadable> {
        match self {
            Restoring::Meta(..) => Ok(Restored::NeedsInput),
            Restoring::Data(restore) => restore.slice(slice).map_err(|_| Unreadable),
        }
    }

    /// Returns the restored state. Call it after passing the whole snapshot to `feed`.
    ///
    /// # Errors
    /// [`Unreadable`] if the snapshot cannot be decoded.
    pub fn finish(self) -> Result<State, Unreadable> {
        Ok(match self {
            Restoring::Meta(bytes, bootstrap_entries) => {
                let meta = Meta::restore(&bytes).map_err(|_| Unreadable)?;
                State::Meta(Box::new(meta), bootstrap_entries)
            }
            Restoring::Data(restore) => {
                State::Data(Box::new(restore.finish().map_err(|_| Unreadable)?))
            }
        })
    }
}

impl State {
    /// Creates an empty state machine for `group`. Only the meta shard uses `bootstrap_entries`.
    pub fn new(
        group: GroupId,
        config: &machine::MachineConfig,
        bootstrap_entries: Vec<(Kind, Vec<u8>)>,
    ) -> State {
        match group {
            GroupId::META => State::Meta(Box::default(), bootstrap_entries),
            _ => State::Data(Box::new(Machine::new(*config))),
        }
    }

    /// Appends a canonical encoding of the state to `out`: equal states produce equal bytes.
    #[cfg(any(test, feature = "simulator"))]
    pub fn snapshot(&self, out: &mut Vec<u8>) {
        match self {
            State::Meta(meta, _) => meta.snapshot(out),
            State::Data(machine) => machine.snapshot(out),
        }
    }

    /// Appends a complete snapshot in one call, in the same format as `snapshot_begin` and
    /// `snapshot_slice`. No other snapshot may be in progress.
    pub fn snapshot_whole(&mut self, out: &mut Vec<u8>) {
        match self {
            State::Meta(meta, _) => meta.snapshot(out),
            State::Data(machine) => machine.snapshot_whole(out),
        }
    }

    /// Begins a snapshot of the current state. The meta shard's state is small, so it is written at
    /// once and the result is `Done`. For a data shard, continue with `snapshot_slice`.
    pub fn snapshot_begin(&mut self, out: &mut Vec<u8>) -> SliceProgress {
        match self {
            State::Meta(meta, _) => {
                meta.snapshot(out);
                SliceProgress::Done
            }
            State::Data(machine) => {
                machine.snapshot_begin(out);
                SliceProgress::More
            }
        }
    }

    /// Appends the next part of the snapshot in progress, within the work budget `slice`.
    pub fn snapshot_slice(&mut self, slice: Slice, out: &mut Vec<u8>) -> SliceProgress {
        match self {
            State::Meta(..) => SliceProgress::Done,
            State::Data(machine) => machine.snapshot_slice(slice, out),
        }
    }

    /// Begins an incremental restore from a snapshot. The new state is of the same kind (meta or
    /// data) as this one.
    pub fn restore_begin(&self, config: &machine::MachineConfig) -> Restoring {
        match self {
            State::Meta(_, bootstrap_entries) => {
                Restoring::Meta(Vec::new(), bootstrap_entries.clone())
            }
            State::Data(_) => Restoring::Data(Restore::new(*config)),
        }
    }

    /// Frees part of a state that is no longer needed, within the work budget `slice`.
    pub fn free_slice(&mut self, slice: Slice) -> SliceProgress {
        match self {
            State::Meta(..) => SliceProgress::Done,
            State::Data(machine) => machine.free_slice(slice),
        }
    }

    /// Prefetches the entries of these keys into the CPU cache. The state does not change.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, prefetched: &mut Prefetched) {
        if let State::Data(machine) = self {
            machine.prefetch(keys, prefetched);
        }
    }

    /// Applies a log entry, interpreting its payload as `kind`.
    #[inline]
    pub fn apply(
        &mut self,
        index: Index,
        time: Elapsed,
        kind: Kind,
        payload: &[u8],
        wakes: &mut Vec<Wake>,
    ) -> Applied {
        match self {
            State::Meta(meta, _) => {
                let outcome = meta.apply(kind, payload);
                outcome.map_or(Applied::Nothing, Applied::Done)
            }
            State::Data(machine) => {
                machine.set_index(index.0);
                machine.apply(time, kind, payload, wakes)
            }
        }
    }

    /// True if a split has paused this data shard.
    #[inline]
    pub fn is_paused(&self) -> bool {
        matches!(self, State::Data(machine) if machine.is_paused())
    }

    /// Returns the shard's range of names and its split phase. Each step of a split changes one of
    /// the two.
    #[inline]
    pub fn split_stage(&self) -> (Option<wire::layout::Range>, machine::Phase) {
        match self {
            State::Meta(..) => (None, machine::Phase::Serving),
            State::Data(machine) => (machine.range(), machine.phase()),
        }
    }

    /// The group's feature level.
    pub fn level(&self) -> Level {
        match self {
            State::Meta(meta, _) => meta.level(),
            State::Data(machine) => machine.level(),
        }
    }

    /// The latest timestamp of any applied entry.
    pub fn clock(&self) -> Elapsed {
        match self {
            State::Meta(..) => Elapsed::ZERO,
            State::Data(machine) => machine.clock(),
        }
    }

    /// The total duration of the outages that the log has recorded.
    pub fn downtime(&self) -> Duration {
        match self {
            State::Meta(..) => Duration::ZERO,
            State::Data(machine) => machine.downtime(),
        }
    }

    /// The deadline of the state's earliest timer.
    pub fn next_deadline(&self) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.next_deadline(),
        }
    }

    /// The number of live sessions.
    pub fn sessions(&self) -> usize {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.sessions(),
        }
    }

    /// The numbers of expired sessions and of broken deadlocks, since this state was created or
    /// restored.
    pub fn event_counts(&self) -> (u64, u64) {
        match self {
            State::Meta(..) => (0, 0),
            State::Data(machine) => (machine.sessions_expired(), machine.deadlocks()),
        }
    }

    /// The time at which a session expires unless it is renewed.
    pub fn session_deadline(&self, session: SessionId) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.session_deadline(session),
        }
    }

    /// A session's time to live, or `None` if the session is not open.
    pub fn session_ttl(&self, session: SessionId) -> Option<Duration> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.session_ttl(session),
        }
    }

    /// Whether a session was opened before the shard's latest split.
    pub fn has_outlived_split(&self, session: SessionId) -> bool {
        matches!(self, State::Data(machine) if machine.has_outlived_split(session))
    }

    /// True if a session or lease is open, and belongs to a principal other than `principal`.
    pub fn is_foreign(&self, session: SessionId, principal: PrincipalId) -> bool {
        let State::Data(machine) = self else { return false };
        let is_other = |owner| owner != principal && owner != PrincipalId::ANONYMOUS;
        machine.principal_of(session).is_some_and(is_other)
    }

    /// Evaluates a read. If the key was prefetched, `probe` is its already computed hash table
    /// position.
    #[inline(always)]
    pub(in crate::shard) fn read(
        &self,
        probe: Option<Probe>,
        read: &Read<'_>,
        at: ReadAt,
    ) -> View<'_> {
        match self {
            State::Meta(meta, _) => read_meta(meta, read),
            State::Data(machine) => machine.read(probe, read, at),
        }
    }

    /// Returns the structure that tracks a data shard's queue message bodies, or `None` for the
    /// meta shard.
    pub fn bodies(&self) -> Option<&Bodies> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine.bodies()),
        }
    }

    /// True if the queues use any memory.
    #[inline]
    pub(in crate::shard) fn has_queues(&self) -> bool {
        let State::Data(machine) = self else { return false };
        let (used, _) = machine.queue_room();
        used > 0
    }

    /// Returns the entries that the meta shard's leader must propose to bootstrap the cluster.
    /// There are none once the cluster is bootstrapped.
    pub fn bootstrap_entries(&self) -> &[(Kind, Vec<u8>)] {
        match self {
            State::Meta(meta, bootstrap_entries) if meta.cluster() == ClusterId::NONE => {
                bootstrap_entries
            }
            _ => &[],
        }
    }

    /// The meta shard's state, once the cluster is bootstrapped.
    pub fn meta(&self) -> Option<&Meta> {
        match self {
            State::Meta(meta, _) if meta.cluster() != ClusterId::NONE => Some(meta),
            _ => None,
        }
    }

    /// True if the outbox has messages for other shards.
    pub fn has_outbox_messages(&self) -> bool {
        match self {
            State::Meta(..) => false,
            State::Data(machine) => machine.has_outbox_messages(),
        }
    }

    /// The time at which topics are next due to write their cross-shard messages to the outbox.
    #[inline]
    pub(in crate::shard) fn topics_due(&self) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.topics_due(),
        }
    }

    /// Returns each destination shard in the outbox, with the sequence number of its first
    /// unacknowledged message.
    pub fn outbox_heads(&self) -> impl Iterator<Item = (GroupId, u64)> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(|machine| machine.outbox_receivers())
    }

    /// Iterates over the outbox messages that are addressed to shard `to`, in order.
    pub fn outbox_for(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.outbox_messages(to))
    }

    /// The sequence number of the last cross-shard message accepted from shard `from`.
    pub fn last_accepted_from(&self, from: GroupId) -> u64 {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.last_accepted(from),
        }
    }

    // ---- Cache ----

    /// A data shard's state machine.
    ///
    /// # Panics
    /// In the meta shard, to which no cache or queue request is routed.
    pub(crate) fn machine(&self) -> &Machine {
        match self {
            State::Meta(..) => unreachable!("the meta shard has no data state machine"),
            State::Data(machine) => machine,
        }
    }

    /// True if the cache needs eviction.
    #[inline]
    pub(in crate::shard) fn is_crowded(&self) -> bool {
        matches!(self, State::Data(machine) if machine.needs_eviction())
    }

    /// Resets the state of the cache's eviction policy, because this replica has become the leader.
    pub(in crate::shard) fn begin_leading(&mut self) {
        if let State::Data(machine) = self {
            machine.begin_leading();
        }
    }

    /// Records whether this replica leads.
    pub(in crate::shard) fn set_leading(&mut self, is_leading: bool) {
        if let State::Data(machine) = self {
            machine.set_leading(is_leading);
        }
    }

    /// As [`State::machine`], but mutable.
    pub(in crate::shard) fn machine_mut(&mut self) -> &mut Machine {
        match self {
            State::Meta(..) => unreachable!("the meta shard has no data state machine"),
            State::Data(machine) => machine,
        }
    }

    /// The sequence number of the latest cache change.
    #[inline]
    pub(in crate::shard) fn last_change(&self) -> u64 {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.last_change(),
        }
    }

    // ---- Transactions that wait ----

    /// True if a transaction that may hold locks in other shards waits for a lock in this one.
    #[inline]
    pub(in crate::shard) fn has_waits(&self) -> bool {
        matches!(self, State::Data(machine) if machine.has_waits())
    }

    /// Returns the waiting lock requests whose ticket (arrival number) is above `ticket`, for
    /// deadlock detection across shards. Only requests of transactions that may hold locks in other
    /// shards are included.
    #[inline]
    pub(in crate::shard) fn waits_after(&self, ticket: u64) -> impl Iterator<Item = LocalWait> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.waits_after(ticket))
    }

    /// The time since which a wait has been blocked by the same holder. See
    /// `Machine::blocked_since`.
    pub(in crate::shard) fn blocked_since(&self, wait: &LocalWait) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.blocked_since(wait),
        }
    }

    /// If transaction `by` blocks `wait`, returns the lock's name and the fencing token of the
    /// blocking grant.
    pub(in crate::shard) fn blocking_grant(
        &self,
        wait: &WaitId,
        by: &TransactionId,
    ) -> Option<(&[u8], u64)> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.blocked_by(wait, by),
        }
    }

    /// Returns up to `most` transactions that hold a lock and thereby block the waiting request
    /// `wait`. Each comes with the fencing token of its grant. The scan of the lock's holders
    /// resumes at `cursor`.
    pub(in crate::shard) fn holders_against(
        &self,
        wait: &WaitId,
        cursor: &mut HolderCursor,
        most: usize,
    ) -> Vec<(TransactionId, u64)> {
        match self {
            State::Meta(..) => Vec::new(),
            State::Data(machine) => machine.blocking_holders(wait, cursor, most),
        }
    }

    /// The state machine's status report.
    pub fn status(&self) -> MachineStatus {
        match self {
            State::Meta(..) => MachineStatus::default(),
            State::Data(machine) => machine.status(),
        }
    }

    /// Checks a data shard's invariants, as [`Machine::verify`] does.
    #[cfg(any(test, feature = "simulator"))]
    pub fn verify(&self) {
        if let State::Data(machine) = self {
            machine.verify();
        }
    }

    /// Takes the cross-shard messages that were accepted since the last call.
    #[cfg(any(test, feature = "simulator"))]
    pub fn drain_accepted(&mut self) -> Vec<machine::AcceptedMessage> {
        match self {
            State::Meta(..) => Vec::new(),
            State::Data(machine) => machine.drain_accepted().collect(),
        }
    }
}

/// Answers a read of the meta shard. Only the policy can be read.
#[cold]
fn read_meta(meta: &Meta, read: &Read<'_>) -> View<'static> {
    if *read != Read::Policy {
        return View::Refused(Code::UnknownKind);
    }
    let mut body = Vec::new();
    AuthPolicy { policy: &meta.policy().to_bytes() }.encode(&mut body);
    View::Answer { kind: AuthPolicy::KIND, body }
}
