//! Looking at locks: who holds one and since when, who waits for it, and which there are.
//!
//! Whoever holds or waits stands here as a number that means its session, and can't be used in its place.
//!
//! ```no_run
//! # fn main() -> Result<(), client::Error> {
//! # let client = client::Client::connect(["127.0.0.1:7400"])?;
//! let nightly = client.locks().show("jobs/nightly").wait()?;
//! if let Some(holder) = nightly.held.first() {
//!     println!("held under fence {}, and {} wait", holder.number, nightly.waiters);
//! }
//! for lock in client.locks().list().prefix("jobs/").each() {
//!     println!("{}", lock?.name.escape_ascii());
//! }
//! # Ok(())
//! # }
//! ```

mod graph;
mod journal;
mod why;

pub use self::graph::{Graph, Who};
pub use self::journal::{Busy, Deadlock, Forced, Journal, Stay};
pub use self::why::{Circle, Found, Hop, Step, Why};
pub use wire::past::Ended;

use crate::call::{Given, Op};
use crate::error::Error;
use crate::handle::Handle;
use crate::paging::{self, Cursor, Pages};
use crate::pending::Pending;
use crate::several::Several;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LOCK_ROWS_MAX, NOTE_BYTES_MAX};
use wire::locks::{read_parties, read_rows};
use wire::message::{self, LockList, LockMode, LockRows, LockShow, LockState, LockTake};
use wire::text::Readable;
use wire::{Call, Code};

/// Looks at locks. Made by [`Client::locks`](crate::Client::locks).
#[derive(Clone)]
pub struct Locks {
    handle: Arc<Handle>,
}

/// A lock as it is at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// How many hold it; 0 = it is free.
    pub holders: u32,
    /// How many wait for it.
    pub waiters: u32,
    /// Of a semaphore: how many permits it has; 0 = it is a lock.
    pub permits: u32,
    /// How many of them are taken.
    pub taken: u32,
    /// For how long nobody is granted it although nobody holds it.
    pub closed: Duration,
    /// The value that it keeps.
    pub value: Vec<u8>,
    /// Who holds it, the oldest grant first: the first 64.
    pub held: Vec<Party>,
    /// Who waits for it, the next one first: the first 64.
    pub line: Vec<Party>,
}

/// Who holds a lock, or waits for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Party {
    /// Stands for its session: [`owner`].
    pub owner: u64,
    /// Its transaction's number in the session; 0 = the session itself.
    pub transaction: u64,
    /// Of a grant the fence. Of a wait its number: who came later has a higher one.
    pub number: u64,
    /// For how long it has held the lock or waited for it; none: the cluster does not know.
    pub since: Option<Duration>,
    /// When the lease or the wait is over, from now on; none: the grant lasts as long as the session.
    pub left: Option<Duration>,
    /// How many acquires the grant stands for; 0 = it waits.
    pub acquires: u32,
    /// How many permits of a semaphore it has, or wants; 0 = it is a lock.
    pub weight: u32,
    /// How the lock is held, or is to be held.
    pub mode: LockMode,
    /// What its client said of it, for people.
    pub note: Vec<u8>,
}

/// A lock in a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// Its name.
    pub name: Vec<u8>,
    /// How many hold it.
    pub holders: u32,
    /// How many wait for it.
    pub waiters: u32,
    /// Its oldest grant; in a list of waits the one who waits. Owner 0 is nobody: [`Listed::closed`].
    pub party: Party,
}

impl Listed {
    /// For how long nobody is granted it although nobody holds it, if that is so.
    pub fn closed(&self) -> Option<Duration> {
        self.party.left.filter(|_| self.party.owner == 0)
    }
}

/// Some of what a list has.
pub struct Page {
    /// The locks, in no order that means something; perhaps none although others follow.
    pub locks: Vec<Listed>,
    /// The list from here on; none: this was all.
    pub rest: Option<List>,
}

/// Locks that are to be listed, shard by shard and page by page.
///
/// What is held or waits as long as the list takes stands in it once, also when leaders change meanwhile. What comes or
/// goes meanwhile may be in it or not.
#[derive(Clone)]
#[must_use = "it asks nothing before a page is asked for"]
pub struct List {
    pages: Pages,
    listed: message::Listed,
    owner: u64,
}

/// The number that stands for a session where locks are shown.
pub fn owner(session: [u8; 16]) -> u64 {
    wire::detail::owner(session)
}

impl Locks {
    pub(crate) fn new(handle: Arc<Handle>) -> Locks {
        Locks { handle }
    }

    /// Who holds a lock and who waits for it: as it is now, or later.
    pub fn show(&self, name: impl AsRef<[u8]>) -> Pending<Seen> {
        let op = Op::new(LockShow { name: name.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Lock(seen) => Ok(*seen),
            _ => unreachable!("a look at a lock is answered with what is seen"),
        })
    }

    /// Takes a lock away from whoever holds it, for when somebody must go on: who is next in line gets it. Gives the fence that
    /// was taken.
    ///
    /// `fence` says whose grant, of those that [`Locks::show`] shows; none: the oldest. If nobody holds the lock so, the code is
    /// `NotHolder`.
    ///
    /// The holder goes on until it notices: at once if it [waits for that](crate::LockGuard::until_lost). Else its next release,
    /// or write under its guard, is refused with the code `Taken` and the reason, which has 1 to 128 bytes. So make sure that the holder is gone, or that what the lock protects refuses
    /// old fences.
    ///
    /// From feature level 14 on, this also ends a [minimum hold time](crate::Lock::hold_at_least), and reopens a lock that one
    /// keeps closed.
    pub fn take(
        &self,
        name: impl AsRef<[u8]>,
        fence: Option<u64>,
        reason: impl AsRef<str>,
    ) -> Pending<u64> {
        let (name, reason) = (name.as_ref(), reason.as_ref().as_bytes());
        if reason.is_empty() || reason.len() > NOTE_BYTES_MAX {
            let subject = format!("take away lock \"{}\"", name.readable());
            let what = format!("a reason has 1 to {NOTE_BYTES_MAX} bytes, not {}", reason.len());
            return Pending::failed(Error::Invalid { subject, what });
        }
        let (call, fence) = (Call::NONE, fence.unwrap_or(0));
        let op = Op::new(LockTake { call, fence, name, reason });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Token(fence) => Ok(fence),
            _ => unreachable!("who takes a lock away is answered with a token"),
        })
    }

    /// Reopens a lock that a [minimum hold time](crate::Lock::hold_at_least) keeps closed, and gives the fence of its last grant.
    /// Unlike [`Locks::take`] it never revokes a grant.
    ///
    /// None: the lock is not closed, or the cluster is below feature level 14.
    pub fn reopen(&self, name: impl AsRef<[u8]>, reason: impl AsRef<str>) -> Several<Option<u64>> {
        let (name, reason) = (name.as_ref().to_vec(), String::from(reason.as_ref()));
        let shard = wire::name::shard(&name, self.handle.shards());
        // Only a list shows the fence of a closed lock.
        let (locks, mut rest) = (self.clone(), Some(self.list().prefix(&name).shard(shard)));
        Several::new(async move {
            while let Some(list) = rest {
                let page = list.page().await?;
                if let Some(lock) =
                    page.locks.iter().find(|it| it.name == name && it.closed().is_some())
                {
                    return match locks.take(&name, Some(lock.party.number), reason).await {
                        Err(Error::Refused { code: Code::NotHolder, .. }) => Ok(None),
                        taken => taken.map(Some),
                    };
                }
                rest = page.rest;
            }
            Ok(None)
        })
    }

    /// The locks that are held, or are kept from others after their grant.
    pub fn list(&self) -> List {
        let pages = Pages::new(Arc::clone(&self.handle));
        List { pages, listed: message::Listed::Held, owner: 0 }
    }
}

impl List {
    /// Only locks whose names begin so.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> List {
        self.pages.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Only locks that somebody waits for.
    pub fn awaited(mut self) -> List {
        self.listed = message::Listed::Awaited;
        self
    }

    /// Each call that waits for a lock, in place of the locks.
    pub fn waits(mut self) -> List {
        self.listed = message::Listed::Waits;
        self
    }

    /// Only what this [`owner`] holds as the oldest of its lock, or waits for.
    pub fn owner(mut self, owner: u64) -> List {
        self.owner = owner;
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
        let list = LockList {
            cursor,
            owner: self.owner,
            rows_max: LOCK_ROWS_MAX,
            listed: self.listed,
            prefix: &self.pages.prefix,
        };
        let (op, handle) = (Op::new(list), Arc::clone(&self.pages.handle));
        handle.call_shard(op, shard, Duration::ZERO, move |_, outcome| {
            let Given::Locks { cursor, locks } = outcome?.given else {
                unreachable!("a list is answered with locks")
            };
            let waits = self.listed == message::Listed::Waits;
            let mut is_new = |lock: &Listed| {
                let wait = if waits { lock.party.number } else { 0 };
                self.pages.is_new((&lock.name, wait))
            };
            let locks = locks.into_iter().filter(|lock| is_new(lock)).collect();
            let goes_on = self.pages.turn(shard, cursor);
            Ok(Page { locks, rest: goes_on.then_some(self) })
        })
    }

    /// The first so many of what it has, or all if there are fewer.
    pub fn first(self, count: usize) -> Several<Vec<Listed>> {
        Several::new(async move {
            let (mut locks, mut rest) = (Vec::new(), Some(self));
            while let Some(list) = rest.filter(|_| locks.len() < count) {
                let page = list.page().await?;
                locks.extend(page.locks);
                rest = page.rest;
            }
            locks.truncate(count);
            Ok(locks)
        })
    }

    /// All that it has, one after the other, waiting for each page.
    pub fn each(self) -> impl Iterator<Item = Result<Listed, Error>> {
        paging::each(self, |list: List| list.page().wait().map(|page| (page.locks, page.rest)))
    }
}

/// Its rows are right: whoever took the answer looked at them.
const LOOKED_AT: &str = "the rows of an answer are looked at when it comes";

impl Seen {
    /// Whether whoever asks for it is granted it at once.
    pub fn is_free(&self) -> bool {
        self.holders == 0 && self.closed.is_zero()
    }

    pub(crate) fn of(state: &LockState<'_>) -> Seen {
        let parties = |rows| read_parties(rows).expect(LOOKED_AT).iter().map(Party::of).collect();
        Seen {
            holders: state.holders,
            waiters: state.waiters,
            permits: state.permits,
            taken: state.taken,
            closed: Duration::from_millis(state.closed_ms),
            value: state.value.to_vec(),
            held: parties(state.held),
            line: parties(state.line),
        }
    }
}

impl Party {
    /// Who it is.
    pub fn who(&self) -> Who {
        (self.owner, self.transaction)
    }

    fn of(party: &wire::locks::Party<'_>) -> Party {
        let known = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms));
        Party {
            owner: party.owner,
            transaction: party.transaction,
            number: party.number,
            since: known(party.since_ms),
            left: known(party.left_ms),
            acquires: party.acquires,
            weight: party.weight,
            mode: party.mode,
            note: party.note.to_vec(),
        }
    }
}

impl Listed {
    pub(crate) fn all_of(page: &LockRows<'_>) -> Vec<Listed> {
        let rows = read_rows(page.rows).expect(LOOKED_AT);
        let row = |row: &wire::locks::Row<'_>| Listed {
            name: row.name.to_vec(),
            holders: row.holders,
            waiters: row.waiters,
            party: Party::of(&row.party),
        };
        rows.iter().map(row).collect()
    }
}
