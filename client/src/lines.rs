//! Many lines of the cache at a time: which there are, and what changes.
//!
//! ```no_run
//! # fn main() -> Result<(), client::Error> {
//! # let client = client::Client::connect(["127.0.0.1:7400"])?;
//! let changes = client.cache().watch("config/").wait()?;
//! // What is there now was there before, or is told as a change.
//! for line in client.cache().list().prefix("config/").each() {
//!     println!("{}", line?.key.escape_ascii());
//! }
//! for change in changes {
//!     let change = change?;
//!     println!("{} became {:?}", change.key.escape_ascii(), change.became);
//! }
//! # Ok(())
//! # }
//! ```

mod position;
mod watch;

pub use self::position::Position;
pub use self::watch::{Change, Watch};
pub use wire::lines::Became;

use crate::call::{Given, Op};
use crate::error::Error;
use crate::handle::Handle;
use crate::paging::{self, Cursor, Pages};
use crate::pending::Pending;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::LINE_ROWS_MAX;
use wire::lines::read_rows;
use wire::message::CacheList;

/// Its rows are right: whoever took the answer looked at them.
const LOOKED_AT: &str = "the rows of an answer are looked at when it comes";

/// A line in a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// Its key.
    pub key: Vec<u8>,
    /// Its version.
    pub version: u64,
    /// When its time to live is over, from now on; none: it has none.
    pub left: Option<Duration>,
    /// How long its value is, in bytes.
    pub value_bytes: u32,
}

/// Lines that are to be listed, shard by shard and page by page. Made by [`Cache::list`](crate::Cache::list).
///
/// What is there as long as the list takes stands in it once, also when leaders change meanwhile. What comes or goes meanwhile
/// may be in it or not.
#[derive(Clone)]
#[must_use = "it asks nothing before a page is asked for"]
pub struct List {
    pages: Pages,
}

/// Some of what a list has.
pub struct Page {
    /// The lines, in no order that means something; perhaps none although others follow.
    pub lines: Vec<Listed>,
    /// The list from here on; none: this was all.
    pub rest: Option<List>,
}

impl List {
    pub(crate) fn new(handle: Arc<Handle>) -> List {
        List { pages: Pages::new(handle) }
    }

    /// Only lines whose keys begin so.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> List {
        self.pages.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Where it goes on.
    pub fn cursor(&self) -> Cursor {
        self.pages.cursor()
    }

    /// From where a list of the same kind was.
    pub fn from(mut self, cursor: Cursor) -> List {
        self.pages.seek(cursor);
        self
    }

    /// Only what lies in one of the cluster's shards. So one that does not answer can be left out.
    pub fn shard(mut self, shard: u32) -> List {
        self.pages.shard = Some(shard);
        self
    }

    /// Asks for the next page.
    pub fn page(mut self) -> Pending<Page> {
        let (shard, cursor) = self.pages.next();
        let list = CacheList { cursor, rows_max: LINE_ROWS_MAX, prefix: &self.pages.prefix };
        let (op, handle) = (Op::new(list), Arc::clone(&self.pages.handle));
        handle.call_shard(op, shard, Duration::ZERO, move |_, outcome| {
            let Given::Rows { cursor, rows } = outcome?.given else {
                unreachable!("a list is answered with rows")
            };
            let rows = read_rows(&rows).expect(LOOKED_AT).into_iter();
            let new = rows.filter(|row| self.pages.is_new(row.key));
            let lines = new.map(|row| Listed {
                key: row.key.to_vec(),
                version: row.version,
                left: (row.left_ms > 0).then(|| Duration::from_millis(row.left_ms)),
                value_bytes: row.value_bytes,
            });
            let lines = lines.collect();
            let goes_on = self.pages.turn(shard, cursor);
            Ok(Page { lines, rest: goes_on.then_some(self) })
        })
    }

    /// All that it has, one after the other, waiting for each page.
    pub fn each(self) -> impl Iterator<Item = Result<Listed, Error>> {
        paging::each(self, |list: List| list.page().wait().map(|page| (page.lines, page.rest)))
    }
}
