//! The state machine that a replica applies its entries to: that of the meta shard, or that of a data shard.

use crate::ids::{ClusterId, GroupId, Index, SessionId};
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::machine::{
    self, Applied, Bodies, HolderCursor, LocalWait, Machine, Prefetched, Probe, ReadAsk, ReadAt,
    Restore, Restored, Slice, SliceProgress, TransactionId, View, WaitId, Wake,
};
use crate::status::MachineStatus;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::message::{AuthPolicy, AuthRead};
use wire::{Code, Kind};

/// A group's state.
pub enum State {
    /// The meta shard's description of the cluster, and the bootstrap entries that its leader proposes while that is
    /// empty.
    Meta(Box<Meta>, Vec<(Kind, Vec<u8>)>),
    /// A data shard's sessions, locks, queues and cache.
    Data(Box<Machine>),
}

/// The error for a snapshot that cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the snapshot's bytes are not a state of this version")]
pub struct Unreadable;

/// A state that is being made from a snapshot whose checksum is right.
pub enum Restoring {
    /// The meta shard's bytes so far, and its bootstrap entries.
    Meta(Vec<u8>, Vec<(Kind, Vec<u8>)>),
    /// A data shard's restore in progress.
    Data(Restore),
}

impl Restoring {
    /// Takes the next piece of the bytes.
    pub fn feed(&mut self, piece: &[u8]) {
        match self {
            Restoring::Meta(bytes, _) => bytes.extend_from_slice(piece),
            Restoring::Data(restore) => restore.feed(piece),
        }
    }

    /// Reads a slice of what was fed.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn slice(&mut self, slice: Slice) -> Result<Restored, Unreadable> {
        match self {
            Restoring::Meta(..) => Ok(Restored::NeedsInput),
            Restoring::Data(restore) => restore.slice(slice).map_err(|_| Unreadable),
        }
    }

    /// The state, once all was fed.
    ///
    /// # Errors
    /// [`Unreadable`].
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
    /// An empty state of `group`.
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

    /// Appends the state's bytes: equal states give equal bytes.
    #[cfg(any(test, feature = "simulator"))]
    pub fn snapshot(&self, out: &mut Vec<u8>) {
        match self {
            State::Meta(meta, _) => meta.snapshot(out),
            State::Data(machine) => machine.snapshot(out),
        }
    }

    /// Appends a whole snapshot, in the restorable form that slices would produce. No other snapshot may be in
    /// progress.
    pub fn snapshot_whole(&mut self, out: &mut Vec<u8>) {
        match self {
            State::Meta(meta, _) => meta.snapshot(out),
            State::Data(machine) => machine.snapshot_whole(out),
        }
    }

    /// Begins a snapshot of the state as it is now, to be made in slices; a small one is made at once.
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

    /// Appends the next slice of the snapshot that was begun.
    pub fn snapshot_slice(&mut self, slice: Slice, out: &mut Vec<u8>) -> SliceProgress {
        match self {
            State::Meta(..) => SliceProgress::Done,
            State::Data(machine) => machine.snapshot_slice(slice, out),
        }
    }

    /// Begins to restore a state of the same kind from a snapshot, in slices.
    pub fn restore_begin(&self, config: &machine::MachineConfig) -> Restoring {
        match self {
            State::Meta(_, bootstrap_entries) => {
                Restoring::Meta(Vec::new(), bootstrap_entries.clone())
            }
            State::Data(_) => Restoring::Data(Restore::new(*config)),
        }
    }

    /// Frees one slice of a state that is no longer needed.
    pub fn free_slice(&mut self, slice: Slice) -> SliceProgress {
        match self {
            State::Meta(..) => SliceProgress::Done,
            State::Data(machine) => machine.free_slice(slice),
        }
    }

    /// Prefetches the cache entries of these keys. The state does not change.
    pub fn warm<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, warm: &mut Prefetched) {
        if let State::Data(machine) = self {
            machine.prefetch(keys, warm);
        }
    }

    /// As [`Machine::warm_deliveries`].
    pub fn warm_deliveries(&self, ids: &[u64]) {
        if let State::Data(machine) = self {
            machine.prefetch_deliveries(ids);
        }
    }

    /// Applies the entry of this index, time and payload, as one of `kind`.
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

    /// As [`Machine::is_paused`].
    #[inline]
    pub fn is_paused(&self) -> bool {
        matches!(self, State::Data(machine) if machine.is_paused())
    }

    /// The shard's range and phase. Each step of a split changes one of them.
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

    /// The highest time applied.
    pub fn clock(&self) -> Elapsed {
        match self {
            State::Meta(..) => Elapsed::ZERO,
            State::Data(machine) => machine.clock(),
        }
    }

    /// The sum of the outages that were counted.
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

    /// The number of sessions that have expired since this state was created or restored.
    pub fn sessions_expired(&self) -> u64 {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.sessions_expired(),
        }
    }

    /// When a session ends if it is not renewed.
    pub fn session_deadline(&self, session: SessionId) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.session_deadline(session),
        }
    }

    /// A session's time to live, while it lives.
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

    /// Whether a session or lease lives, and belongs to another principal.
    pub fn is_foreign(&self, session: SessionId, principal: PrincipalId) -> bool {
        let State::Data(machine) = self else { return false };
        let is_other = |owner| owner != principal && owner != PrincipalId::ANONYMOUS;
        machine.principal_of(session).is_some_and(is_other)
    }

    /// Evaluates a read. `probe` is the position of its key, if that was prefetched.
    #[inline]
    pub(in crate::shard) fn read(
        &self,
        probe: Option<Probe>,
        ask: ReadAsk<'_>,
        at: ReadAt,
    ) -> View<'_> {
        match self {
            State::Meta(meta, _) => read_meta(meta, ask),
            State::Data(machine) => machine.read(probe, ask, at),
        }
    }

    /// A data shard's record of the message bodies in use.
    pub fn bodies(&self) -> Option<&Bodies> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine.bodies()),
        }
    }

    /// True if the queues use any memory.
    #[inline]
    pub(in crate::shard) fn has_queues(&self) -> bool {
        matches!(self, State::Data(machine) if machine.queue_room().0 > 0)
    }

    /// The entries that the meta shard's leader must propose to bootstrap the cluster. Empty afterwards.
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

    /// As [`Machine::topics_due`].
    #[inline]
    pub(in crate::shard) fn topics_due(&self) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.topics_due(),
        }
    }

    /// The shards for which the outbox has messages, each with the number of its first message.
    pub fn outbox_heads(&self) -> impl Iterator<Item = (GroupId, u64)> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(|machine| machine.outbox_receivers())
    }

    /// The outbox's messages for a shard, in order.
    pub fn outbox_for(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.outbox_messages(to))
    }

    /// The number of the last message accepted from a shard.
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
    pub(in crate::shard) fn machine(&self) -> &Machine {
        match self {
            State::Meta(..) => unreachable!("the meta shard has no data state machine"),
            State::Data(machine) => machine,
        }
    }

    /// As [`Machine::is_crowded`].
    #[inline]
    pub(in crate::shard) fn is_crowded(&self) -> bool {
        matches!(self, State::Data(machine) if machine.needs_eviction())
    }

    /// As [`Machine::begin_leading`].
    pub(in crate::shard) fn begin_leading(&mut self) {
        if let State::Data(machine) = self {
            machine.begin_leading();
        }
    }

    /// As [`State::machine`], but mutable.
    pub(in crate::shard) fn machine_mut(&mut self) -> &mut Machine {
        match self {
            State::Meta(..) => unreachable!("the meta shard has no data state machine"),
            State::Data(machine) => machine,
        }
    }

    /// As [`Machine::last_change`].
    #[inline]
    pub(in crate::shard) fn last_change(&self) -> u64 {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.last_change(),
        }
    }

    // ---- Transactions that wait ----

    /// As [`Machine::has_waits`].
    #[inline]
    pub(in crate::shard) fn has_waits(&self) -> bool {
        matches!(self, State::Data(machine) if machine.has_waits())
    }

    /// As [`Machine::waits_after`].
    #[inline]
    pub(in crate::shard) fn waits_after(&self, ticket: u64) -> impl Iterator<Item = LocalWait> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.waits_after(ticket))
    }

    /// As [`Machine::kept_since`].
    pub(in crate::shard) fn kept_since(&self, wait: &LocalWait) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.blocked_since(wait),
        }
    }

    /// The lock for which a call waits, and the fence of the grant with which the transaction `by` blocks it.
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

    /// As [`Machine::holders_against`].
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

/// The meta shard answers one read: that of the policy.
#[cold]
fn read_meta(meta: &Meta, ask: ReadAsk<'_>) -> View<'static> {
    if ask.kind != AuthRead::KIND {
        return View::Refused(Code::UnknownKind);
    }
    let mut body = Vec::new();
    AuthPolicy { policy: &meta.policy().to_bytes() }.encode(&mut body);
    View::Answer { kind: AuthPolicy::KIND, body }
}
