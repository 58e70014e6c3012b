//! Pagination of listings, which are read shard by shard and page by page.

use super::error::Error;
use super::handle::Handle;
use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

/// A position from which a listing can be resumed, for callers that cannot keep the list value
/// itself. A resumed listing may repeat items of earlier pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The shard.
    pub shard: u32,
    /// The position within the shard.
    pub place: u64,
}

/// Where a list is. What is there as long as the list takes comes once, also when leaders change meanwhile.
#[derive(Clone)]
pub(crate) struct Pages {
    pub handle: Arc<Handle>,
    /// Only what has a name that begins so.
    pub prefix: Vec<u8>,
    /// Only what lies in this shard.
    pub shard: Option<u32>,
    /// The shard, and the cursor there. None: it did not begin.
    at: Option<(u32, u64)>,
    /// What stood in earlier pages of this shard, each by a hash of its own.
    told: HashSet<u64>,
    hash: RandomState,
}

impl Pages {
    pub fn new(handle: Arc<Handle>) -> Pages {
        let (told, hash) = (HashSet::new(), RandomState::new());
        Pages { handle, prefix: Vec::new(), shard: None, at: None, told, hash }
    }

    /// The shards in which names may begin with the prefix, the first and the last. What stands in braces decides the shard of
    /// all names that begin so.
    pub fn shards(&self) -> (u32, u32) {
        self.shard.map_or_else(|| shards_of(&self.handle, &self.prefix), |shard| (shard, shard))
    }

    /// The next page: its shard, and where it begins there.
    pub fn next(&self) -> (u32, u64) {
        self.at.unwrap_or((self.shards().0, 0))
    }

    pub fn cursor(&self) -> Cursor {
        let (shard, place) = self.next();
        Cursor { shard, place }
    }

    /// Goes on from there. A cursor of another list finds some place in this one.
    pub fn seek(&mut self, Cursor { shard, place }: Cursor) {
        self.at = Some((shard.min(self.handle.shards() - 1), place));
    }

    /// Whether something did not stand in an earlier page.
    pub fn is_new(&mut self, key: impl Hash) -> bool {
        self.told.insert(self.hash.hash_one(key))
    }

    /// A page of a shard came, whose next one begins at `cursor`; 0 = it was the shard's last. Whether others follow.
    pub fn turn(&mut self, shard: u32, cursor: u64) -> bool {
        let goes_on = cursor > 0 || shard < self.shards().1;
        if cursor == 0 {
            self.told.clear();
        }
        self.at = if cursor > 0 { Some((shard, cursor)) } else { Some((shard + 1, 0)) };
        goes_on
    }
}

/// The shards in which names may begin with a prefix, the first and the last.
pub(crate) fn shards_of(handle: &Arc<Handle>, prefix: &[u8]) -> (u32, u32) {
    let shards = handle.shards();
    match wire::name::tag(prefix).len() < prefix.len() {
        true => (wire::name::shard(prefix, shards), wire::name::shard(prefix, shards)),
        false => (0, shards - 1),
    }
}

/// All that a list has, one after the other: `page` waits for a page, and gives the rest.
pub(crate) fn each<L, T>(
    list: L,
    page: impl Fn(L) -> Result<(Vec<T>, Option<L>), Error>,
) -> impl Iterator<Item = Result<T, Error>> {
    let mut rest = Some(list);
    let pages = std::iter::from_fn(move || {
        let page = page(rest.take()?);
        Some(page.map(|(things, more)| {
            rest = more;
            things
        }))
    });
    pages.flat_map(|page| match page {
        Ok(things) => things.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    })
}
