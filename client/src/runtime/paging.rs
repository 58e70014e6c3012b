//! Requests that must reach every shard even if shards split meanwhile: paged listings, and calls
//! that all shards must apply.

use super::call::{Op, Outcome};
use super::error::Error;
use super::handle::Handle;
use super::operation::Operation;
use super::pending::Pending;
use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::Duration;
use wire::layout::{Layout, Range};

/// A position from which a listing can be resumed, for callers that cannot keep the listing object
/// between pages. A resumed listing may repeat items of earlier pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The number of the shard that has the next page.
    pub shard: u32,
    /// The position within the shard.
    pub place: u64,
}

/// The progress of a paged listing across shards. An item that exists throughout the listing
/// appears once, even if leaders change or shards split.
///
/// Shards are read in ascending order, and the shard count is checked again after each one. A split
/// moves names only to a new shard with a higher number, which the listing has yet to read, so no
/// name is missed.
#[derive(Clone)]
pub(crate) struct Pages {
    pub handle: Arc<Handle>,
    /// The prefix of the names to list.
    pub prefix: Vec<u8>,
    /// If set, only this shard is listed.
    pub shard: Option<u32>,
    /// If set, only the shard that contains this name hash is listed.
    pub anchor: Option<u64>,
    /// The position of the next page, or `None` before the first page.
    at: Option<Cursor>,
    /// True if the listing was resumed from a `Cursor`, so another process may have read the
    /// earlier shards.
    is_resumed: bool,
    /// The shard layout at the time when the listing of the current shard began.
    layout_at_shard_start: Layout,
    /// The name ranges that have been listed completely. Shards that later split off from them are
    /// skipped.
    covered: Vec<Range>,
    /// The hashes of the items already returned from the shard that is being listed.
    seen: HashSet<u64>,
    /// The hashes of the items already returned from shards that split while they were being
    /// listed. Some of those items have moved to child shards, and this set keeps them from being
    /// returned twice.
    inherited: HashSet<u64>,
    hash: RandomState,
}

impl Pages {
    pub fn new(handle: Arc<Handle>) -> Pages {
        let layout_at_shard_start = handle.layout();
        Pages {
            handle,
            prefix: Vec::new(),
            shard: None,
            anchor: None,
            at: None,
            is_resumed: false,
            layout_at_shard_start,
            covered: Vec::new(),
            seen: HashSet::new(),
            inherited: HashSet::new(),
            hash: RandomState::new(),
        }
    }

    /// Returns the only shard to list, or `None` if all are listed.
    fn only_shard(&self, layout: Layout) -> Option<u32> {
        let hash = self.anchor.or_else(|| hash_of_prefix(&self.prefix));
        self.shard.or(hash.map(|hash| layout.shard_of_hash(hash)))
    }

    /// Returns the shard and the cursor of the next page.
    pub fn next(&self) -> (u32, u64) {
        let Cursor { shard, place } = self.cursor();
        (shard, place)
    }

    pub fn cursor(&self) -> Cursor {
        let start =
            || Cursor { shard: self.only_shard(self.handle.layout()).unwrap_or(0), place: 0 };
        self.at.unwrap_or_else(start)
    }

    /// Resumes the listing at a cursor. A cursor from another listing gives an arbitrary position.
    /// If the cursor names a shard that this client does not know yet, the listing starts over, so
    /// that no item is missed.
    pub fn seek(&mut self, cursor: Cursor) {
        self.at = (cursor.shard < self.handle.shards()).then_some(cursor);
        self.is_resumed = true;
    }

    /// True if this is a resumed listing of all shards. Its pages must be requested with
    /// [`ask_resumed`], which detects splits that this client has missed.
    pub fn needs_layout_check(&self) -> bool {
        self.is_resumed && self.only_shard(self.handle.layout()).is_none()
    }

    /// Records a listed item. Returns true if this listing has not returned the item before.
    pub fn is_new(&mut self, key: impl Hash) -> bool {
        let hash = self.hash.hash_one(key);
        if self.inherited.contains(&hash) {
            return false;
        }
        self.seen.insert(hash)
    }

    /// Advances past a page of `shard`. `cursor` is the position of the shard's next page, or 0
    /// after its last page. Returns whether more pages follow.
    pub fn advance(&mut self, shard: u32, cursor: u64) -> bool {
        let layout = self.handle.layout();
        let range = layout.range(shard);

        // A listing may be confined to one shard, for example by a name hash. If that is no longer
        // `shard`, a split has moved the wanted names, and the rest of `shard` is of no interest.
        let only_shard = self.only_shard(layout);
        let have_names_moved = only_shard.is_some_and(|it| it != shard);
        let has_more_pages = cursor > 0;
        if has_more_pages && !have_names_moved {
            self.at = Some(Cursor { shard, place: cursor });
            return true;
        }

        // Leave this shard, and start on the next one.
        self.finish_shard(shard, range);
        self.layout_at_shard_start = layout;
        let next_shard = match only_shard {
            Some(moved_to) if have_names_moved => Some(moved_to),
            // The listing was confined to the shard that it has just finished.
            Some(_) => None,
            None => self.first_unlisted_after(shard, layout),
        };

        // If no shard is left, the position is just past the finished one.
        self.at = Some(Cursor { shard: next_shard.unwrap_or(shard + 1), place: 0 });
        next_shard.is_some()
    }

    /// Records that the listing leaves `shard`, whose names are now those in `range`.
    fn finish_shard(&mut self, shard: u32, range: Range) {
        // If the shard split while it was listed, some of its items may appear again in a child, so
        // keep their hashes. A shard that is newer than `old_layout` has no earlier range to
        // compare with, and is assumed to have split.
        let old_layout = self.layout_at_shard_start;
        let may_have_split = shard >= old_layout.count() || old_layout.range(shard) != range;
        if may_have_split {
            self.inherited.extend(&self.seen);
        }

        self.seen.clear();
        self.covered.push(range);
    }

    /// Returns the first shard after `shard` that has yet to be listed. It skips the shards that
    /// split off from a range after that range was listed.
    fn first_unlisted_after(&self, shard: u32, layout: Layout) -> Option<u32> {
        let is_listed = |later: u32| self.covered.iter().any(|range| range.leads_to(later));
        (shard + 1..layout.count()).find(|later| !is_listed(*later))
    }
}

/// If `prefix` contains a complete `{tag}`, returns the hash shared by all names that start with
/// `prefix`.
pub(crate) fn hash_of_prefix(prefix: &[u8]) -> Option<u64> {
    (wire::name::tag(prefix).len() < prefix.len()).then(|| wire::name::hash(prefix))
}

/// Requests a page of a listing that was resumed from a `Cursor`.
///
/// A resumed listing could miss names:
/// 1. Shard 0 splits, and some of its names move to the new shard 2.
/// 2. Another client lists shard 0, and hands out a cursor into shard 1.
/// 3. This client knows only shards 0 and 1, so it would end the listing after shard 1.
///
/// Shards split in a fixed order. So before it reads its last known shard, this client queries the
/// shard that is next to split in its own layout, shard 0 in the example. If that shard has already
/// split, its node sends the new layout ahead of the reply, and the listing goes on to the new
/// shard.
pub(crate) fn ask_resumed<T: Send + 'static>(
    handle: Arc<Handle>,
    op: Op,
    shard: u32,
    finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<T, Error> + Send + 'static,
) -> Pending<T> {
    let layout = handle.layout();
    if shard + 1 < layout.count() || shard == layout.split() {
        return handle.call_shard(op, shard, Duration::ZERO, finish);
    }

    let steps = Operation::new(async move {
        handle.call_shard(op.clone(), layout.split(), Duration::ZERO, |_, it| it.map(drop)).await?;
        handle.call_shard(op, shard, Duration::ZERO, finish).await
    });
    Pending::of_steps(steps.start_now())
}

/// Makes a call in all shards at once, and returns the outcomes. The call is also made in every
/// shard that is created meanwhile, because the new shard may have split off before its parent
/// applied the call.
pub(crate) fn in_all_shards(
    handle: &Arc<Handle>,
    op: Op,
) -> impl Future<Output = Vec<Result<(), Error>>> + Send + use<> {
    let handle = Arc::clone(handle);
    let call_shards_from = move |first: usize| -> Vec<_> {
        let call =
            |shard| handle.call_shard(op.clone(), shard, Duration::ZERO, |_, it| it.map(drop));
        (0..handle.shards()).skip(first).map(call).collect()
    };

    let mut calls = call_shards_from(0);
    async move {
        let mut outcomes = Vec::new();
        while !calls.is_empty() {
            for call in calls {
                outcomes.push(call.await);
            }

            // There is one outcome per shard so far, so any further shard is new.
            calls = call_shards_from(outcomes.len());
        }
        outcomes
    }
}

/// Iterates over all items of a listing. `page` blocks for one page, and returns its items and the
/// rest of the listing.
pub(crate) fn each<L, T>(
    list: L,
    page: impl Fn(L) -> Result<(Vec<T>, Option<L>), Error>,
) -> impl Iterator<Item = Result<T, Error>> {
    let mut rest = Some(list);
    let pages = std::iter::from_fn(move || match page(rest.take()?) {
        Ok((items, more)) => {
            rest = more;
            Some(Ok(items))
        }
        Err(error) => Some(Err(error)),
    });

    pages.flat_map(|page| match page {
        Ok(items) => items.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    })
}
