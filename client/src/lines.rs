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

pub use wire::lines::Became;

use crate::call::{Given, Op};
use crate::error::Error;
use crate::handle::Handle;
use crate::paging::{self, Cursor, Pages, shards_of};
use crate::pending::Pending;
use crate::several::{Several, waker_of_this_thread};
use bytes::Bytes;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::Code;
use wire::limits::LINE_ROWS_MAX;
use wire::lines::{read_changes, read_rows};
use wire::message::{CacheList, CacheWatch};

/// How long a question for changes waits at a time. Only its answer says how far a quiet watch has come, and a new leader may have
/// forgotten what is much older.
const WATCH_WAIT: Duration = Duration::from_secs(2);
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

/// A change of a line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The line's key.
    pub key: Vec<u8>,
    /// What became of it.
    pub became: Became,
    /// Of a write it is the line's version. Later changes of a shard have higher numbers.
    pub number: u64,
    /// What was written. Nothing if the line changed again since: that change follows.
    pub value: Bytes,
}

/// Tells what changes of some lines. Made by [`Cache::watch`](crate::Cache::watch).
///
/// - Changes of one line come in their order, and so do those of all lines with one `{tag}`. None is left out, also when leaders
///   change.
/// - It waits for changes as an iterator, or with [`Watch::changed`].
/// - A node remembers the last changes of a shard: of a megabyte of keys at least. Whoever is further behind is refused with the
///   code `ChangesForgotten`. Then read what you need again, and begin another watch: this one has ended.
///
/// Needs feature level 9.
pub struct Watch {
    handle: Arc<Handle>,
    prefix: Vec<u8>,
    shards: Vec<Watched>,
    told: VecDeque<Change>,
    /// Nothing more can be told.
    has_ended: bool,
}

/// Changes that came, and where the next ones begin.
type Changes = (u64, Vec<Change>);

struct Watched {
    shard: u32,
    cursor: u64,
    /// The question that is under way.
    asked: Option<Pending<Changes>>,
}

impl Watch {
    pub(crate) fn begin(handle: &Arc<Handle>, prefix: &[u8]) -> Several<Watch> {
        let (first, last) = shards_of(handle, prefix);
        let (handle, prefix) = (Arc::clone(handle), prefix.to_vec());
        let ask = |shard| (shard, ask(&handle, (shard, 0), &prefix, Duration::ZERO));
        let asked: Vec<_> = (first..=last).map(ask).collect();
        Several::new(async move {
            let mut shards = Vec::new();
            for (shard, asked) in asked {
                let (cursor, _) = asked.await?;
                shards.push(Watched { shard, cursor, asked: None });
            }
            Ok(Watch { handle, prefix, shards, told: VecDeque::new(), has_ended: false })
        })
    }

    /// The next change, to be awaited. What is dropped before it came is told by the next one.
    ///
    /// # Errors
    /// Code `ChangesForgotten`: changes are missing. Else what a shard could not be asked for; then it may be tried again.
    pub fn changed(&mut self) -> impl Future<Output = Result<Change, Error>> {
        poll_fn(|context| self.poll(context))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        let Watch { handle, prefix, shards, told, has_ended } = self;
        for watched in shards {
            while told.is_empty() {
                let at = (watched.shard, watched.cursor);
                let asked =
                    watched.asked.get_or_insert_with(|| ask(handle, at, prefix, WATCH_WAIT));
                let Poll::Ready(changes) = Pin::new(asked).poll(context) else { break };
                watched.asked = None;
                match changes {
                    Ok((cursor, changes)) => {
                        watched.cursor = cursor;
                        told.extend(changes);
                    }
                    Err(error) => {
                        *has_ended |= error.code() == Some(Code::ChangesForgotten)
                            || matches!(error, Error::Closed { .. });
                        return Poll::Ready(Err(error));
                    }
                }
            }
        }
        told.pop_front().map_or(Poll::Pending, |change| Poll::Ready(Ok(change)))
    }
}

impl Iterator for Watch {
    type Item = Result<Change, Error>;

    /// Waits for the next change. None after an error that ended the watch.
    fn next(&mut self) -> Option<Result<Change, Error>> {
        if self.has_ended {
            return None;
        }
        let waker = waker_of_this_thread();
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(change) = self.poll(&mut context) {
                return Some(change);
            }
            std::thread::park();
        }
    }
}

fn ask(
    handle: &Arc<Handle>,
    (shard, cursor): (u32, u64),
    prefix: &[u8],
    wait: Duration,
) -> Pending<Changes> {
    let wait_ms = crate::clock::millis(wait);
    let op = Op::new(CacheWatch { cursor, wait_ms, prefix });
    // It may have to be asked again, and waits as long again then.
    handle.call_shard(op, shard, 2 * wait, |_, outcome| {
        let Given::Rows { cursor, rows } = outcome?.given else {
            unreachable!("who watches lines is answered with rows")
        };
        let changes = read_changes(&rows).expect(LOOKED_AT).into_iter().map(|change| Change {
            key: change.key.to_vec(),
            became: change.became,
            number: change.number,
            value: rows.slice_ref(change.value),
        });
        Ok((cursor, changes.collect()))
    })
}
