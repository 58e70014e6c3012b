//! Holds, with which a gateway runs an atomic group that is too large for one log entry.
//!
//! A hold covers the keys of one Redis database that share a hash tag, and only its owner can use
//! them. The owner reads them in any number of requests, stages writes in bounded entries, and
//! commits. Ticks then apply the writes, and end the hold. A [flush] is a hold without writes,
//! and a group with collections is staged as [steps].
//!
//! # Invariants
//!
//! - No reader sees a part of the writes, because the hold lasts until all are applied.
//! - A committed hold is finished without its owner. Any other hold ends without effect once its
//!   owner is silent.
//! - Room is checked when a write is staged, so a commit cannot fail.
//! - No near cache has a staged key. Staging invalidates it like any write, and the hold prevents a
//!   new copy.

mod codec;
mod flush;
mod steps;

use super::Cache;
use super::budget::{Added, Growth};
use super::lists::released::decode_list;
use crate::ids::SessionId;
use crate::limits::{HOLDS_MAX, STAGED_BYTES_PER_ENTRY_MAX, STAGED_LISTS_PER_ENTRY_MAX};
use crate::machine::Outcome;
use crate::machine::context::Verdict;
use crate::machine::sessions::SessionRegistry;
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::cache::ops::{self, Keyed, Op, Ttl, When};
use wire::cache::redis;
use wire::limits::{HOLD_IDLE_MS, HOLD_TOTAL_MS, STAGED_BYTES_MAX};
use wire::message::{CacheHold, HoldStep};
use wire::{Code, name};

/// One shard's holds, oldest first.
#[derive(Default)]
pub(in crate::machine) struct Holds {
    all: Vec<Hold>,
    /// The rows that the running snapshot has yet to write.
    walk: VecDeque<codec::Row>,
    /// The id of a flush, and the last key that it has passed over. This only saves work, and is
    /// not replicated.
    last_spared: Option<(u64, Box<[u8]>)>,
}

struct Hold {
    head: Head,
    /// The staged lists of operations that are not applied yet, and their total size.
    lists: VecDeque<Arc<[u8]>>,
    bytes: usize,
}

#[derive(Clone)]
struct Head {
    id: u64,
    session: SessionId,
    /// One of the covered keys.
    name: Arc<[u8]>,
    /// The time at which the hold ends unless it is renewed or committed, and the latest that it
    /// can be.
    deadline: Elapsed,
    deadline_max: Elapsed,
    is_committed: bool,
    /// True for a flush, which is always committed.
    is_flush: bool,
    content: Content,
    /// The entries and bytes that the staged writes add to the cache.
    growth: Added,
}

/// The meaning of a hold's lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Writes,
    Steps,
    /// The pages of the row of steps that have run. The hold's keys are free again.
    Results,
}

impl Head {
    /// True if the hold keeps other clients away from a key.
    fn blocks(&self, key: &[u8]) -> bool {
        self.content != Content::Results && self.covers(key)
    }

    /// Extends the hold, up to the limit on its total duration.
    fn renew(&mut self, now: Elapsed) {
        self.deadline = self.deadline_max.min(now + millis(HOLD_IDLE_MS));
    }

    fn covers(&self, key: &[u8]) -> bool {
        name::namespace(key) == name::namespace(&self.name)
            && name::tag(key) == name::tag(&self.name)
    }
}

impl Holds {
    #[inline]
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// True if some committed writes are not applied yet. A listing would then miss acknowledged
    /// keys.
    pub(super) fn is_applying(&self) -> bool {
        self.all.iter().any(|it| it.head.is_committed && !it.head.is_flush)
    }

    pub(super) fn cover(&self, key: &[u8]) -> bool {
        self.all.iter().any(|it| it.head.blocks(key))
    }

    pub(super) fn are_flushing(&self, key: &[u8]) -> bool {
        self.all.iter().any(|it| it.head.is_flush && it.head.covers(key))
    }

    /// True if a hold keeps steps away from one of `keys`. A flush does not.
    #[inline]
    pub(super) fn keep_steps_from<'k>(&self, mut keys: impl Iterator<Item = &'k [u8]>) -> bool {
        let is_held = |key| self.all.iter().any(|it| !it.head.is_flush && it.head.blocks(key));
        !self.is_empty() && keys.any(is_held)
    }

    /// True if hold `id` is not committed yet, and covers all of `keys`.
    pub(in crate::machine) fn admit(&self, id: u64, keys: &[&[u8]]) -> bool {
        let head = self.all.iter().map(|it| &it.head).find(|it| it.id == id && !it.is_committed);
        head.is_some_and(|it| keys.iter().all(|key| it.blocks(key)))
    }

    /// The time at which a tick is needed, to end a hold or to apply its writes.
    #[inline]
    pub(in crate::machine) fn next_deadline(&self, now: Elapsed) -> Option<Elapsed> {
        self.all.iter().map(|it| if it.head.is_committed { now } else { it.head.deadline }).min()
    }

    /// The memory of the staged writes, in bytes.
    pub(in crate::machine) fn bytes(&self) -> usize {
        self.all.iter().map(|it| it.bytes).sum()
    }

    /// The entries and bytes that all staged writes add to the cache.
    pub(super) fn growth(&self) -> Added {
        self.all.iter().fold(Added::default(), |sum, hold| sum.plus(hold.head.growth))
    }
}

impl Cache {
    /// Applies a step of a hold. The result of a successful step is the hold's id, except that
    /// staged writes have one result each.
    #[cold]
    pub(in crate::machine) fn step_hold(
        &mut self,
        registry: &mut SessionRegistry,
        request: &CacheHold<'_>,
    ) -> Verdict {
        let &CacheHold { call, epoch, step, name, ops, .. } = request;
        let has_stray_ops = step != HoldStep::Stage && !ops.is_empty();
        if redis::database_of(name).is_none() || has_stray_ops {
            return Verdict::Now(Outcome::refused(Code::BadMessage));
        }
        if let Err(code) = self.check_epoch(redis::Epoch(epoch)) {
            return Verdict::refused(code);
        }

        let session = SessionId(call.session);
        if step == HoldStep::Begin {
            self.begin_hold(registry, session, name)
        } else {
            self.continue_hold(registry, session, request)
        }
    }

    /// Stages writes in a hold (a gateway's reservation of keys), or commits or aborts it. The hold
    /// must belong to `session`, and not be committed yet.
    fn continue_hold(
        &mut self,
        registry: &mut SessionRegistry,
        session: SessionId,
        request: &CacheHold<'_>,
    ) -> Verdict {
        let &CacheHold { hold: id, step, name, ops, .. } = request;
        let is_requested = |Hold { head, .. }: &Hold| {
            head.id == id && head.session == session && head.covers(name) && !head.is_committed
        };
        let Some(index) = self.holds.all.iter().position(is_requested) else {
            return Verdict::refused(Code::HoldEnded);
        };

        let head = &mut self.holds.all[index].head;
        head.renew(registry.clock());

        match step {
            // Staging nothing only renews the hold.
            HoldStep::Stage if ops.is_empty() => reply_with([id]),
            HoldStep::Stage | HoldStep::Commit if head.content != Content::Writes => {
                Verdict::refused(Code::BadMessage)
            }
            HoldStep::Stage => self.stage(registry, index, ops),
            HoldStep::Commit => {
                head.is_committed = true;
                // Start applying the staged writes now. Ticks apply any that remain.
                self.advance_holds(registry);
                reply_with([id])
            }
            HoldStep::Abort => {
                self.holds.all.remove(index);
                reply_with([id])
            }
            HoldStep::Begin => unreachable!("`begin_hold` applies this step"),
        }
    }

    /// Reserves for `session` the keys that share `name`'s database and hash tag, and returns the
    /// new hold's id. The caller must retry if those keys are blocked, or there are too many holds.
    fn begin_hold(
        &mut self,
        registry: &mut SessionRegistry,
        session: SessionId,
        name: &[u8],
    ) -> Verdict {
        if self.is_blocked(name) || self.holds.all.len() == HOLDS_MAX {
            return Verdict::NotYet;
        }

        let id = registry.issue_number();
        let now = registry.clock();
        let head = Head {
            id,
            session,
            name: name.into(),
            deadline: now + millis(HOLD_IDLE_MS),
            deadline_max: now + millis(HOLD_TOTAL_MS),
            is_committed: false,
            is_flush: false,
            content: Content::Writes,
            growth: Added::default(),
        };
        self.holds.all.push(Hold { head, lists: VecDeque::new(), bytes: 0 });
        reply_with([id])
    }

    /// Adds a list of writes to the hold at `index`. Each write's result is 1 if its key exists
    /// now, and otherwise 0.
    fn stage(&mut self, registry: &mut SessionRegistry, index: usize, list: &[u8]) -> Verdict {
        // Only writes whose effect does not depend on the stored value can be staged. One that
        // keeps a TTL has no effect if its key expires first.
        let is_blind = |op: Op<&[u8]>| match op {
            Op::Delete | Op::Put(_, Ttl::None | Ttl::Ms(_), When::Always) => true,
            Op::Put(_, Ttl::Keep, When::Present) => registry.rules().steps,
            _ => false,
        };
        let may_stage =
            |keyed: &Keyed<'_>| is_blind(keyed.op) && self.holds.all[index].head.covers(keyed.key);
        let Some(ops) = decode_list(list).filter(|ops| ops.iter().all(may_stage)) else {
            return Verdict::refused(Code::BadMessage);
        };

        if self.holds.bytes() + list.len() > STAGED_BYTES_MAX {
            return Verdict::refused(Code::TooLarge);
        }

        // A near cache that owns one of the keys must give it up first.
        if ops.iter().any(|it| self.owner_of(it.key).is_some()) {
            return Verdict::NotYet;
        }

        // Check for room now, together with all that is staged already, so that a commit cannot
        // fail. `find_room` also adds the size of these writes to `growth`.
        let drafts = Vec::from_iter(ops.iter().map(|it| self.draft_blind_write(registry, it)));
        let now = registry.expiry_clock();
        let mut growth = Growth::beside_staged(self.holds.growth());
        let room =
            self.find_room(registry, drafts.iter().map(|it| it.pending(now)), Some(&mut growth));
        if room.is_err() {
            return Verdict::refused(Code::StateFull);
        }

        let Hold { head, lists, bytes } = &mut self.holds.all[index];
        head.growth = head.growth.plus(growth.added_by_writes());
        lists.push_back(list.into());
        *bytes += list.len();
        reply_with(drafts.iter().map(|it| it.found.is_some().into()))
    }

    /// Applies the next staged writes of the committed holds, and then removes the holds that are
    /// finished or have timed out.
    #[inline(never)]
    pub(in crate::machine) fn advance_holds(&mut self, registry: &mut SessionRegistry) {
        // A hold stages its writes in lists. Apply a bounded number of lists, oldest hold first.
        // Later ticks apply the rest.
        let mut applied_bytes = 0;
        for _ in 0..STAGED_LISTS_PER_ENTRY_MAX {
            let mut committed = self.holds.all.iter_mut().filter(|it| it.head.is_committed);
            let Some(hold) = committed.find(|it| !it.lists.is_empty()) else { break };
            let list = hold.lists.pop_front().expect("it has a list");
            hold.bytes -= list.len();

            for keyed in Keyed::each(&list).map_while(Result::ok) {
                let draft = self.draft_blind_write(registry, &keyed);
                self.store(registry, draft.pending(registry.expiry_clock()));
            }

            applied_bytes += list.len();
            if applied_bytes >= STAGED_BYTES_PER_ENTRY_MAX {
                break;
            }
        }

        self.advance_flush(registry);

        // A committed hold lasts until its writes are applied, and any other until it times out.
        let now = registry.clock();
        self.holds.all.retain(|hold| {
            let has_work = hold.head.is_flush || !hold.lists.is_empty();
            if hold.head.is_committed { has_work } else { hold.head.deadline > now }
        });
    }

    /// Finishes the committed holds at once, and drops the others.
    pub(in crate::machine) fn finish_or_drop_holds(&mut self, registry: &mut SessionRegistry) {
        self.holds.all.retain(|it| it.head.is_committed);
        while !self.holds.is_empty() {
            self.advance_holds(registry);
        }
    }
}

fn reply_with(numbers: impl IntoIterator<Item = u64>) -> Verdict {
    let receipts = Vec::from_iter(numbers.into_iter().map(|it| ops::to_receipt(Ok(it))));
    Verdict::Now(Outcome::Receipts(receipts[..].into()))
}
