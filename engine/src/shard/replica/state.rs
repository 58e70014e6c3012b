//! The state machine that a replica applies its entries to: that of the meta shard, or that of a data shard.

use crate::ids::{ClusterId, GroupId, Index, SessionId};
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::machine::{
    self, Applied, Bodies, GrantsTurn, Machine, Probe, ReadAsk, ReadAt, Restore, Restored, Slice,
    SliceProgress, TransactionId, View, WaitHere, WaitId, Wake, Warm,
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
    /// The meta group's: the cluster itself. With what its leader proposes while it is empty.
    Meta(Box<Meta>, Vec<(Kind, Vec<u8>)>),
    /// A shard's: sessions, locks, queues, cache lines.
    Data(Box<Machine>),
}

/// Why a snapshot can't be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the snapshot's bytes are not a state of this version")]
pub struct Unreadable;

/// A state that is being made from a snapshot whose checksum is right.
pub enum Restoring {
    /// The meta group's: its bytes so far, and what its leader proposes while it is empty.
    Meta(Vec<u8>, Vec<(Kind, Vec<u8>)>),
    /// A shard's.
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
            Restoring::Meta(..) => Ok(Restored::Hungry),
            Restoring::Data(restore) => restore.slice(slice).map_err(|_| Unreadable),
        }
    }

    /// The state, once all was fed.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn finish(self) -> Result<State, Unreadable> {
        Ok(match self {
            Restoring::Meta(bytes, founding) => {
                let meta = Meta::restore(&bytes).map_err(|_| Unreadable)?;
                State::Meta(Box::new(meta), founding)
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
        founding: Vec<(Kind, Vec<u8>)>,
    ) -> State {
        match group {
            GroupId::META => State::Meta(Box::default(), founding),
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

    /// Appends the state's bytes as a snapshot in slices gives them: what is to be restored. None is in the making.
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

    /// Begins to make the state that the bytes of a snapshot stand for, in slices.
    pub fn restore_begin(&self, config: &machine::MachineConfig) -> Restoring {
        match self {
            State::Meta(_, founding) => Restoring::Meta(Vec::new(), founding.clone()),
            State::Data(_) => Restoring::Data(Restore::new(*config)),
        }
    }

    /// Frees a slice of a state that is of no use any more.
    pub fn shed(&mut self, slice: Slice) -> SliceProgress {
        match self {
            State::Meta(..) => SliceProgress::Done,
            State::Data(machine) => machine.shed(slice),
        }
    }

    /// Looks ahead at some cache lines; changes nothing.
    pub fn warm<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, warm: &mut Warm) {
        if let State::Data(machine) = self {
            machine.warm(keys, warm);
        }
    }

    /// As [`Machine::warm_deliveries`].
    pub fn warm_deliveries(&self, ids: &[u64]) {
        if let State::Data(machine) = self {
            machine.warm_deliveries(ids);
        }
    }

    /// Applies the entry of this index, time and payload, as one of `kind`.
    #[inline]
    pub fn apply(
        &mut self,
        (index, time): (Index, Elapsed),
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

    /// When something is due.
    pub fn next_deadline(&self) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.next_deadline(),
        }
    }

    /// How many sessions live.
    pub fn sessions(&self) -> usize {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.sessions(),
        }
    }

    /// How many sessions ended without being closed, since this state was made or read.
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

    /// What a read shows. `probe`: where its name was found, if that was looked at.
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

    /// Which bodies of messages are in use, in a shard.
    pub fn bodies(&self) -> Option<&Bodies> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine.bodies()),
        }
    }

    /// Whether some queue has something.
    #[inline]
    pub(in crate::shard) fn has_queues(&self) -> bool {
        matches!(self, State::Data(machine) if machine.queue_room().0 > 0)
    }

    /// What the meta group's leader proposes while the cluster is not in its state yet.
    pub fn founding(&self) -> &[(Kind, Vec<u8>)] {
        match self {
            State::Meta(meta, founding) if meta.cluster() == ClusterId::NONE => founding,
            _ => &[],
        }
    }

    /// The meta group's state, once the cluster is born in it.
    pub fn meta(&self) -> Option<&Meta> {
        match self {
            State::Meta(meta, _) if meta.cluster() != ClusterId::NONE => Some(meta),
            _ => None,
        }
    }

    /// Whether mail for other groups waits.
    pub fn has_mail(&self) -> bool {
        match self {
            State::Meta(..) => false,
            State::Data(machine) => machine.has_mail(),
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

    /// The groups for which mail waits, with the number of the first.
    pub fn mail_waiting(&self) -> impl Iterator<Item = (GroupId, u64)> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(|machine| machine.mail_waiting())
    }

    /// What waits for a group, in order.
    pub fn mail_for(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.mail_for(to))
    }

    /// The last number that was taken of a group's mail.
    pub fn mail_taken(&self, from: GroupId) -> u64 {
        match self {
            State::Meta(..) => 0,
            State::Data(machine) => machine.mail_taken(from),
        }
    }

    // ---- Lines ----

    /// The machine of a shard.
    ///
    /// # Panics
    /// In the meta group: nothing that is asked of lines or queues comes there.
    pub(in crate::shard) fn lines(&self) -> &Machine {
        match self {
            State::Meta(..) => unreachable!("the meta group has no lines"),
            State::Data(machine) => machine,
        }
    }

    /// As [`Machine::is_crowded`].
    #[inline]
    pub(in crate::shard) fn is_crowded(&self) -> bool {
        matches!(self, State::Data(machine) if machine.is_crowded())
    }

    /// As [`Machine::begin_leading`].
    pub(in crate::shard) fn begin_leading(&mut self) {
        if let State::Data(machine) = self {
            machine.begin_leading();
        }
    }

    /// As [`State::lines`], for a leader to choose lines.
    pub(in crate::shard) fn lines_mut(&mut self) -> &mut Machine {
        match self {
            State::Meta(..) => unreachable!("the meta group has no lines"),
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
    pub(in crate::shard) fn waits_after(&self, ticket: u64) -> impl Iterator<Item = WaitHere> {
        let machine = match self {
            State::Meta(..) => None,
            State::Data(machine) => Some(machine),
        };
        machine.into_iter().flat_map(move |machine| machine.waits_after(ticket))
    }

    /// As [`Machine::kept_since`].
    pub(in crate::shard) fn kept_since(&self, wait: &WaitHere) -> Option<Elapsed> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.kept_since(wait),
        }
    }

    /// The lock for which a call waits, and the fence by which a transaction keeps it waiting.
    pub(in crate::shard) fn kept_waiting(
        &self,
        wait: &WaitId,
        by: &TransactionId,
    ) -> Option<(&[u8], u64)> {
        match self {
            State::Meta(..) => None,
            State::Data(machine) => machine.kept_waiting(wait, by),
        }
    }

    /// As [`Machine::holders_against`].
    pub(in crate::shard) fn holders_against(
        &self,
        wait: &WaitId,
        turn: &mut GrantsTurn,
        most: usize,
    ) -> Vec<(TransactionId, u64)> {
        match self {
            State::Meta(..) => Vec::new(),
            State::Data(machine) => machine.holders_against(wait, turn, most),
        }
    }

    /// What it holds, for people.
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

    /// The mail that was taken since this was asked last.
    #[cfg(any(test, feature = "simulator"))]
    pub fn drain_took(&mut self) -> Vec<machine::Took> {
        match self {
            State::Meta(..) => Vec::new(),
            State::Data(machine) => machine.drain_took().collect(),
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
