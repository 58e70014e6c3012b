//! Listing cache entries, page by page.

use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::paging::{self, Cursor, Pages};
use crate::runtime::pending::Pending;
use std::sync::Arc;
use std::time::Duration;
use wire::cache::read_rows;
use wire::limits::CACHE_ROWS_MAX;
use wire::message::CacheList;

/// The `expect` message for decoding a reply's rows, which the core has already validated.
pub(super) const VALIDATED: &str = "the core has validated the reply's rows";

/// A cache entry in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The key.
    pub key: Vec<u8>,
    /// The version.
    pub version: u64,
    /// The remaining TTL, or `None` if the entry has no TTL.
    pub left: Option<Duration>,
    /// The length of the value, in bytes.
    pub value_bytes: u32,
}

/// A listing of cache entries, read shard by shard and page by page. Created by
/// [`Cache::list`](crate::Cache::list).
///
/// It is not a snapshot. A key that exists throughout appears exactly once, even across leader
/// changes. One that is created or removed during the listing may be missing.
#[derive(Clone)]
#[must_use = "it asks nothing before a page is asked for"]
pub struct List {
    pages: Pages,
}

/// One page of a cache listing.
pub struct Page {
    /// The entries, in no particular order. A page can be empty even if more pages follow.
    pub lines: Vec<Listed>,
    /// The remainder of the listing, or `None` after the last page.
    pub rest: Option<List>,
}

impl List {
    pub(super) fn new(handle: Arc<Handle>) -> List {
        List { pages: Pages::new(handle) }
    }

    /// Lists only keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> List {
        self.pages.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Returns the position of the next page.
    pub fn cursor(&self) -> Cursor {
        self.pages.cursor()
    }

    /// Resumes the listing at `cursor`, which must come from an earlier listing of the same kind.
    pub fn from(mut self, cursor: Cursor) -> List {
        self.pages.seek(cursor);
        self
    }

    /// Lists only one shard. Listing shard by shard lets you skip an unavailable one.
    pub fn shard(mut self, shard: u32) -> List {
        self.pages.shard = Some(shard);
        self
    }

    /// Fetches the next page.
    pub fn page(self) -> Pending<Page> {
        let (shard, cursor) = self.pages.next();
        let list = CacheList { cursor, rows_max: CACHE_ROWS_MAX, prefix: &self.pages.prefix };
        let op = Op::new(list);

        // `finish` takes `self`, so first read what is needed to send the request.
        let handle = Arc::clone(&self.pages.handle);
        let needs_layout_check = self.pages.needs_layout_check();

        let finish = move |_, outcome: Outcome| self.into_page(shard, outcome);

        // A listing that was resumed from a saved position must check for splits that this client
        // has missed, or it could end before the last shard.
        match needs_layout_check {
            true => paging::ask_resumed(handle, op, shard, finish),
            false => handle.call_shard(op, shard, Duration::ZERO, finish),
        }
    }

    /// Turns a shard's answer into a page, which contains this listing if more pages follow.
    fn into_page(mut self, shard: u32, outcome: Outcome) -> Result<Page, Error> {
        let OwnedReply::Rows { cursor, rows } = outcome?.reply else {
            unreachable!("a list is answered with rows")
        };

        let mut entries = Vec::new();
        for row in read_rows(&rows).expect(VALIDATED) {
            // After a split, a key can appear in both the parent and the child. `is_new`
            // records the key, so that the listing returns it only once.
            let is_new = self.pages.is_new(row.key);
            if is_new {
                entries.push(Listed {
                    key: row.key.to_vec(),
                    version: row.version,
                    left: (row.left_ms > 0).then(|| Duration::from_millis(row.left_ms)),
                    value_bytes: row.value_bytes,
                });
            }
        }

        let continues = self.pages.advance(shard, cursor);
        Ok(Page { lines: entries, rest: continues.then_some(self) })
    }

    /// Returns an iterator over all entries, which blocks to fetch each page.
    pub fn each(self) -> impl Iterator<Item = Result<Listed, Error>> {
        paging::each(self, |list: List| list.page().wait().map(|page| (page.lines, page.rest)))
    }
}
