//! The state machine's side of a shard split: the shard's range of names, and the phases that halve
//! it.
//!
//! # How it works
//!
//! The *parent* shard keeps half of its names, and a new *child* shard takes the other half. Both
//! have the same log up to the [`SPLIT`](kind::SPLIT) entry, the *cut*. Each then drops its
//! *foreign* rows: those whose names belong to the other shard.
//!
//! | phase | begins with | the shard |
//! |---|---|---|
//! | frozen | [`SPLIT`](kind::SPLIT) | ignores entries, so its state at any later index can be copied to the child |
//! | clearing | [`SPLIT_TAKE`](kind::SPLIT_TAKE) | has half of the range, and drops foreign waits and near-cache ownerships |
//! | sweeping | [`SPLIT_RESUME`](kind::SPLIT_RESUME) | serves, and drops foreign locks, queues and cache entries |
//! | serving | [`SPLIT_END`](kind::SPLIT_END) | has no foreign row, and its part of the budgets |
//!
//! The shard is *paused* while it is frozen or clearing. That time grows with the number of waits
//! and sessions, but not with the data. `drops.rs` finds and drops foreign rows, and `allotment.rs`
//! divides the budgets.
//!
//! # Invariants
//!
//! - The clock of a paused shard stands still, and no timer fires.
//! - A request for a foreign name, or to a paused shard, is refused before its session's stored
//!   outcomes are consulted, and the refusal is not stored. Both shards inherit the outcomes from
//!   before the cut, so a retried call finds its outcome in the shard that now owns the name.
//! - A foreign row is inert after the pause: nobody waits for it, no read shows it, and it sends no
//!   cross-shard message.

mod allotment;
mod codec;
mod drops;
mod settings;

pub(super) use self::allotment::Allotment;
pub use self::drops::SplitCursor;
pub use self::settings::ShardSettings;

use super::{Applied, Corrupt, Machine, Outcome};
use crate::budget::node::Shortage;
use crate::entry::kind;
use crate::ids::SessionId;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, u32_bytes};
use wire::command::{Command, Read};
use wire::layout::{Layout, Range, SHARDS_MAX};
use wire::{Code, Kind, Request};

/// The point in a shard's log at which it was split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The parent shard's range of names before the split.
    pub range: Range,
    /// The index of the [`SPLIT`](kind::SPLIT) entry.
    pub index: u64,
    /// The Raft term of the leader that proposed the entry. The state machine stores it without
    /// interpreting it.
    pub epoch: u64,
    /// The payload of the child's first [`MEMBERS`](kind::MEMBERS) entry.
    pub members: Box<[u8]>,
}

impl Cut {
    /// Appends the payload of a [`SPLIT`](kind::SPLIT) entry:
    /// `shard u32 | modulus u32 | epoch u64 | members`.
    pub fn encode(range: Range, epoch: u64, members: &[u8], out: &mut Vec<u8>) {
        out.put_u32(range.shard);
        out.put_u32(range.modulus);
        out.put_u64(epoch);
        out.put(members);
    }

    /// Decodes the payload of the `SPLIT` entry at log index `index`. Returns `None` if it is
    /// malformed.
    pub fn decode(index: u64, payload: &[u8]) -> Option<Cut> {
        let mut from = Reader::new(payload);
        let range = read_range(&mut from)?;
        let epoch = from.u64().ok()?;
        Some(Cut { range, index, epoch, members: from.rest().into() })
    }
}

/// Encodes the payload of a [`SHARD_RANGE`](kind::SHARD_RANGE) entry.
pub fn range_payload(shard: u32, bootstrap_shards: u32) -> Vec<u8> {
    [u32_bytes(shard), u32_bytes(bootstrap_shards)].concat()
}

fn read_range(from: &mut Reader<'_>) -> Option<Range> {
    let shard = from.u32().ok()?;
    let modulus = from.u32().ok()?;
    (shard < modulus && modulus <= SHARDS_MAX).then_some(Range { shard, modulus })
}

/// The phase of a shard's split. The variants' numeric values are stored in snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Phase {
    /// No split is in progress.
    #[default]
    Serving = 0,
    /// The shard ignores ordinary entries, so its state stays as it was at the `SPLIT` entry.
    Frozen = 1,
    /// The shard has taken its half of the range, and does not serve requests yet.
    Clearing = 2,
    /// The shard serves requests, while it drops the rows that now belong to the other shard.
    Sweeping = 3,
}

impl Phase {
    /// The phase's name in a status report.
    pub fn name(self) -> &'static str {
        ["serving", "frozen", "clearing", "sweeping"][self as usize]
    }
}

/// A shard's range of names, split progress and settings.
#[derive(Default)]
pub(super) struct SplitState {
    /// The shard's range of names. `None` before the [`SHARD_RANGE`](kind::SHARD_RANGE) entry;
    /// until then the shard accepts every name.
    range: Option<Range>,
    /// The cluster's number of shards at its bootstrap or restore; 0 while the range is unknown.
    bootstrap_shards: u32,
    phase: Phase,
    /// The log position of the latest split. Both the parent and the child store it.
    cut: Option<Cut>,
    /// The last fencing token, version or id that the shard had issued at its latest split; 0 if
    /// there was no split.
    issued_at_cut: u64,
    settings: ShardSettings,
}

impl Machine {
    /// The shard's range of names, or `None` until a `SHARD_RANGE` entry has recorded it. In
    /// `Phase::Frozen`, the first phase of a split, this is still the whole range from before the
    /// split.
    pub fn range(&self) -> Option<Range> {
        self.split.range
    }

    /// The progress of the shard's split.
    #[inline]
    pub fn phase(&self) -> Phase {
        self.split.phase
    }

    /// The latest split in which this shard was the parent or the child.
    pub fn cut(&self) -> Option<&Cut> {
        self.split.cut.as_ref()
    }

    /// The cluster's shard layout just after this shard's latest split, if there was one. Other
    /// shards may have split since.
    pub fn layout(&self) -> Option<Layout> {
        self.cut().map(|cut| cut.range.layout_after_split())
    }

    /// The number of times that splits have halved the shard's range of names since bootstrap.
    pub fn halvings(&self) -> u32 {
        self.range().map_or(0, |range| (range.modulus / self.split.bootstrap_shards).ilog2())
    }

    /// True if a [`SPLIT`](kind::SPLIT) entry would take effect. No cross-shard message may be
    /// waiting in the outbox, because the new shard does not inherit the outbox. No hold may exist,
    /// because a split does not divide holds.
    pub fn may_split(&self) -> bool {
        let can_double = self.range().is_some_and(|range| 2 * range.modulus <= SHARDS_MAX);
        can_double
            && self.phase() == Phase::Serving
            && !self.outbox.is_waiting()
            && self.cache.holds.is_empty()
    }

    /// True while a split makes the shard refuse all requests.
    #[inline]
    pub fn is_paused(&self) -> bool {
        matches!(self.split.phase, Phase::Frozen | Phase::Clearing)
    }

    /// True if a name belongs to this shard. A shard that was never split accepts every name.
    #[inline]
    pub fn owns(&self, name: &[u8]) -> bool {
        self.registry.owns(name)
    }

    /// True if a live session was opened before the shard's latest split. The session may then own
    /// locks or messages in the other shard of that split.
    pub fn has_outlived_split(&self, session: SessionId) -> bool {
        if self.split.cut.is_none() {
            return false;
        }

        let slot = self.registry.find_session(session);
        slot.is_some_and(|slot| self.registry.session_number(slot) <= self.split.issued_at_cut)
    }

    /// True if a read must be refused as `busy`: the shard is paused, or a split has moved the name
    /// to another shard.
    #[inline]
    pub fn refuses(&self, read: &Read<'_>) -> bool {
        self.split.cut.is_some() && self.refuses_after_cut(read)
    }

    #[inline(never)]
    fn refuses_after_cut(&self, read: &Read<'_>) -> bool {
        self.is_paused() || read.name().is_some_and(|name| !self.owns(name))
    }

    /// True if a write must be refused because a split has moved its name to another shard. Only
    /// the request's own name is checked, because any writes nested in the request have the same
    /// hash tag.
    #[inline]
    pub(super) fn is_for_moved_name(&self, command: &Command<'_>) -> bool {
        self.split.cut.is_some() && command.name.is_some_and(|name| !self.owns(name))
    }

    /// The cluster's number of shards at bootstrap, which is used to address cross-shard messages.
    /// `None` until the shard has applied its `SHARD_RANGE` entry.
    pub(super) fn bootstrap_shards(&self) -> Option<u32> {
        self.range().map(|_| self.split.bootstrap_shards)
    }

    /// The child shard to which a split of this shard moved `name`. A later split of that child may
    /// have moved the name again.
    pub(super) fn child_owning(&self, name: &[u8]) -> Option<u32> {
        let range = self.range()?;
        if self.owns(name) {
            return None;
        }

        // Follow the name through each doubling of the modulus since bootstrap.
        let moduli = core::iter::successors(Some(self.split.bootstrap_shards), |it| Some(2 * it));
        let mut owners =
            moduli.take_while(|it| *it <= range.modulus).map(|it| wire::name::shard(name, it));
        owners.find(|shard| *shard > range.shard)
    }

    /// Applies a [`SHARD_RANGE`](kind::SHARD_RANGE) entry, which records the shard's range of
    /// names. Only the first such entry has an effect.
    pub(super) fn learn_range(&mut self, payload: &[u8]) {
        let Some(range) = read_range(&mut Reader::new(payload)) else { return };
        if self.range().is_some() {
            return;
        }

        assert!(self.cut().is_none(), "a shard learns its range before any split");
        self.split.range = Some(range);
        self.split.bootstrap_shards = range.modulus;
    }

    /// Applies a [`SPLIT`](kind::SPLIT) entry, which freezes the shard. The entry takes effect only
    /// if it names the shard's current range and the shard may split.
    pub(super) fn freeze(&mut self, payload: &[u8]) {
        let cut = Cut::decode(self.queues.index(), payload);
        let names_range = cut.as_ref().is_some_and(|cut| Some(cut.range) == self.range());
        if names_range && self.may_split() {
            self.split.cut = cut;
            self.split.issued_at_cut = self.registry.issued();
            self.enter(Phase::Frozen);
        }
    }

    /// Handles an entry while the shard is paused: applies split steps, refuses client requests
    /// with `Busy`, and ignores all other entries.
    #[cold]
    pub(super) fn apply_paused(&mut self, time: Elapsed, kind: Kind, payload: &[u8]) -> Applied {
        assert!(self.is_paused(), "a serving shard applies its entries in full");

        match (self.phase(), kind) {
            (Phase::Frozen, kind::SPLIT_TAKE) => self.take_half(payload),
            (Phase::Clearing, kind::SPLIT_DROP) => self.drop_named(payload),
            (Phase::Clearing, kind::SPLIT_RESUME) => self.resume(time),
            _ if Request::facts_of(kind).is_some() => {
                return Applied::Done(Outcome::refused(Code::Busy));
            }
            _ => {}
        }
        Applied::Nothing
    }

    /// Applies a [`SPLIT_TAKE`](kind::SPLIT_TAKE) entry, whose payload is the number of the shard
    /// that this replica continues as: the parent or the child. Any other number has no effect.
    fn take_half(&mut self, payload: &[u8]) {
        assert_eq!(self.phase(), Phase::Frozen, "a range is halved once per cut");

        let whole = self.range().expect("a frozen shard has a range");
        let Ok(shard) = Reader::new(payload).u32() else { return };
        let Some(half) = whole.halves().into_iter().find(|half| half.shard == shard) else {
            return;
        };

        // In the child shard, discard the outbox's sequence numbers, which are the parent's. Other
        // shards expect a new sender to number its cross-shard messages from 1.
        if half.shard != whole.shard {
            self.outbox.clear();
        }

        // Take half of the names, and with them half of each cache namespace's budget.
        self.split.range = Some(half);
        let halves = 2;
        self.cache.divide_namespace_budgets(halves, self.registry.level());

        // Entering the phase also passes the new range to the registry.
        self.enter(Phase::Clearing);
        self.divide_allowances();

        // Drop the pending changes of topics in the other half, because the other shard continues
        // them. The queues recognize those topics by the registry's range.
        assert_eq!(self.registry.range(), Some(half), "the services see only the new half");
        self.queues.drop_foreign_changes(&self.registry);
    }

    fn resume(&mut self, time: Elapsed) {
        assert_eq!(self.phase(), Phase::Clearing, "a pause ends only after the range is halved");
        self.registry.resume_at(time);
        self.enter(Phase::Sweeping);
    }

    /// Applies a [`SPLIT_DROP`](kind::SPLIT_DROP) or [`SPLIT_END`](kind::SPLIT_END) entry while the
    /// shard serves.
    pub(super) fn apply_sweeping(&mut self, kind: Kind, payload: &[u8]) {
        assert!(!self.is_paused(), "the entries of a paused shard go to `apply_paused`");
        match (self.phase(), kind) {
            (Phase::Sweeping, kind::SPLIT_DROP) => self.drop_named(payload),
            (Phase::Sweeping, kind::SPLIT_END) => self.end_split(),
            _ => {}
        }
    }

    /// Sets the phase, and updates everything that is derived from the phase, the range and the
    /// settings.
    fn enter(&mut self, phase: Phase) {
        assert!(phase == Phase::Serving || self.cut().is_some(), "a split begins with a cut");
        assert!(
            self.range().is_none_or(|it| it.modulus.is_multiple_of(self.split.bootstrap_shards)),
            "a range is a part of the range at bootstrap"
        );

        self.split.phase = phase;
        let narrowed = self.range().filter(|range| range.modulus > self.split.bootstrap_shards);
        self.registry.set_range(narrowed, self.has_foreign_rows());
        self.queues.splits_to = narrowed.filter(|_| self.has_foreign_rows());
        self.enforce_settings();
    }

    fn has_foreign_rows(&self) -> bool {
        matches!(self.phase(), Phase::Clearing | Phase::Sweeping)
    }

    /// Turns a [restored](Machine::from_backup) state into that of the new cluster's shard with
    /// this `range`, and drops the rows outside `range`. If the backed-up shard never recorded its
    /// own range, `initial_range` is assumed.
    ///
    /// Like a shard that was just bootstrapped, the new shard has no recorded range and no
    /// settings.
    ///
    /// # Errors
    /// [`Corrupt::Split`] if the state lacks some names of the range.
    pub fn become_shard(&mut self, initial_range: Range, range: Range) -> Result<(), Corrupt> {
        let had = self.range().unwrap_or(initial_range);
        if !had.leads_to(range.shard) || !range.modulus.is_multiple_of(had.modulus) {
            return Err(Corrupt::Split);
        }

        self.cache.divide_namespace_budgets(range.modulus / had.modulus, self.registry.level());
        if had != range || self.has_foreign_rows() {
            self.registry.set_range(Some(range), true);
            self.drop_all_foreign();
        }

        self.split = SplitState::default();
        self.allotment.on_restored();
        self.lift_allowances();
        self.set_shortage(Shortage::NONE);
        self.enter(Phase::Serving);
        self.cover_restored_keys();
        assert!(self.registry.range().is_none(), "a restored shard owns all that it has");
        Ok(())
    }
}
