//! Lock inspection: holders, waiters, listings and revocation. The submodules add the history, the
//! wait-for graph and the explanation of a wait.

mod graph;
mod history;
pub(super) mod nesting;
mod explain;

pub use self::graph::{Graph, PartyId};
pub(crate) use explain::Waits;
pub use explain::{Cycle, Explanation, Finding, Hop, Step};
pub use history::{Activity, Deadlock, History, HistoryRecord, Revocation};

use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::paging::{self, Cursor, Pages};
use crate::runtime::pending::Pending;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LOCK_ROWS_MAX, NOTE_BYTES_MAX};
use wire::locks::{read_parties, read_rows};
use wire::message::{self, LockList, LockMode, LockShow, LockState, LockTake};
use wire::text::Readable;
use wire::{Call, Code};

/// A handle for inspecting and revoking locks. Created by [`Client::locks`](crate::Client::locks).
#[derive(Clone)]
pub struct Locks {
    handle: Arc<Handle>,
}

/// A snapshot of a lock's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockInfo {
    /// The number of holders.
    pub holders: u32,
    /// The number of waiters.
    pub waiters: u32,
    /// The total number of permits of a semaphore, or 0 for a lock.
    pub permits: u32,
    /// The number of permits in use.
    pub taken: u32,
    /// The time until a released lock's minimum hold time ends. The lock cannot be granted before
    /// then.
    pub closed: Duration,
    /// The value stored with the lock.
    pub value: Vec<u8>,
    /// The first 64 holders, oldest grant first.
    pub held: Vec<Party>,
    /// The wait queue: the first 64 waiters, in the order in which they will be served.
    pub line: Vec<Party>,
}

/// A holder or waiter of a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Party {
    /// The number that identifies this party's session; see [`owner`].
    pub owner: u64,
    /// The number of this party's transaction within the session, or 0 for the session itself.
    pub transaction: u64,
    /// A holder's fencing token, or a waiter's number, which increases in arrival order.
    pub number: u64,
    /// The time for which this party has held or waited for the lock, or `None` if the cluster does
    /// not know it.
    pub since: Option<Duration>,
    /// The remaining time of the lease or wait, or `None` for a grant without a lease.
    pub left: Option<Duration>,
    /// The number of reentrant acquires in the grant, or 0 for a waiter.
    pub acquires: u32,
    /// The number of semaphore permits held or requested, or 0 for a lock.
    pub weight: u32,
    /// The mode held or requested.
    pub mode: LockMode,
    /// The client's human-readable note.
    pub note: Vec<u8>,
}

/// A lock in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// The lock's name.
    pub name: Vec<u8>,
    /// The number of holders.
    pub holders: u32,
    /// The number of waiters.
    pub waiters: u32,
    /// The lock's oldest holder or, in a listing of waits, the waiter. If `party.owner` is 0, the
    /// lock has no holder and is listed because its minimum hold time has not ended; see
    /// [`Listed::closed`].
    pub party: Party,
}

impl Listed {
    /// If a minimum hold time keeps this released lock closed, returns the time until the lock can
    /// be granted again. Otherwise returns `None`.
    pub fn closed(&self) -> Option<Duration> {
        self.party.left.filter(|_| self.party.owner == 0)
    }
}

/// One page of a lock listing.
pub struct Page {
    /// The locks, in no particular order. A page can be empty even if more pages follow.
    pub locks: Vec<Listed>,
    /// The remainder of the listing, or `None` after the last page.
    pub rest: Option<List>,
}

/// A listing of locks, read shard by shard and page by page.
///
/// It is not a snapshot. A lock or wait that exists throughout appears exactly once, even across
/// leader changes. One that starts or ends during the listing may be missing.
#[derive(Clone)]
#[must_use = "it asks nothing before a page is asked for"]
pub struct List {
    pages: Pages,
    listed: message::Listed,
    owner: u64,
}

/// Returns the owner number under which `session` appears in lock inspection results.
pub fn owner(session: [u8; 16]) -> u64 {
    wire::detail::owner(session)
}

impl Locks {
    pub(crate) fn new(handle: Arc<Handle>) -> Locks {
        Locks { handle }
    }

    /// Reads a lock's holders and waiters. The read is linearizable.
    pub fn show(&self, name: impl AsRef<[u8]>) -> Pending<LockInfo> {
        let op = Op::new(LockShow { name: name.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| Ok(LockInfo::of(outcome?.reply)))
    }

    /// Revokes a grant, which admits the next waiter, and returns the revoked fencing token.
    ///
    /// `fence` selects one of the grants listed by [`Locks::show`], and `None` selects the oldest.
    /// If there is no such grant, the code is `NotHolder`. `reason` must have 1 to 128 bytes.
    ///
    /// Revocation does not stop the holder, so make sure that it is gone or that the protected
    /// resource rejects old fencing tokens. The holder is notified immediately if it
    /// [watches for the loss](crate::LockGuard::until_lost). Otherwise its next release or guarded
    /// write fails with the code `Taken` and the reason.
    ///
    /// From feature level 14 on, this also ends a [minimum hold time](crate::Lock::hold_at_least),
    /// and reopens a lock that is closed by one.
    pub fn revoke(
        &self,
        name: impl AsRef<[u8]>,
        fence: Option<u64>,
        reason: impl AsRef<str>,
    ) -> Pending<u64> {
        let name = name.as_ref();
        let reason = reason.as_ref().as_bytes();
        if reason.is_empty() || reason.len() > NOTE_BYTES_MAX {
            let subject = format!("take away lock \"{}\"", name.readable());
            let what =
                format!("the reason must have 1 to {NOTE_BYTES_MAX} bytes; got {}", reason.len());
            return Pending::failed(Error::Invalid { subject, what });
        }

        let op = Op::new(LockTake { call: Call::NONE, fence: fence.unwrap_or(0), name, reason });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Token(fence) => Ok(fence),
            _ => unreachable!("a revocation is answered with a token"),
        })
    }

    /// Reopens a lock that a [minimum hold time](crate::Lock::hold_at_least) keeps closed, and
    /// returns the fencing token of its last grant. Unlike [`Locks::revoke`], it never revokes a
    /// grant.
    ///
    /// Returns `None` if the lock is not closed or the cluster is below feature level 14.
    pub fn reopen(
        &self,
        name: impl AsRef<[u8]>,
        reason: impl AsRef<str>,
    ) -> Operation<Option<u64>> {
        let name = name.as_ref().to_vec();
        let reason = String::from(reason.as_ref());

        // Use a listing, because `show` does not report the fencing token of a closed lock. The
        // anchor limits it to the lock's shard.
        let mut list = self.list().prefix(&name);
        list.pages.anchor = Some(wire::name::hash(&name));

        let locks = self.clone();
        Operation::new(async move {
            let Some(last_fence) = last_fence_if_closed(list, &name).await? else {
                return Ok(None);
            };

            // Revoking the last grant by its token reopens the lock, and cannot affect a later
            // grant. `NotHolder` means that there is nothing left to reopen.
            match locks.revoke(&name, Some(last_fence), reason).await {
                Err(Error::Refused { code: Code::NotHolder, .. }) => Ok(None),
                revoked => revoked.map(Some),
            }
        })
    }

    /// Begins a listing of the locks that are held, or that cannot be granted until a minimum hold
    /// time ends.
    pub fn list(&self) -> List {
        let pages = Pages::new(Arc::clone(&self.handle));
        List { pages, listed: message::Listed::Held, owner: 0 }
    }
}

impl List {
    /// Lists only locks whose names start with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> List {
        self.pages.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Lists only locks that have waiters.
    pub fn contended(mut self) -> List {
        self.listed = message::Listed::Awaited;
        self
    }

    /// Lists each waiting request instead of each lock.
    pub fn waits(mut self) -> List {
        self.listed = message::Listed::Waits;
        self
    }

    /// Lists only the locks whose oldest holder is this [`owner`]. In a listing of waits, lists
    /// only that owner's waits.
    pub fn owner(mut self, owner: u64) -> List {
        self.owner = owner;
        self
    }

    /// Returns the position of the next page.
    pub fn cursor(&self) -> Cursor {
        self.pages.cursor()
    }

    /// Resumes at a cursor from a listing of the same kind.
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
        let list = LockList {
            cursor,
            owner: self.owner,
            rows_max: LOCK_ROWS_MAX,
            listed: self.listed,
            prefix: &self.pages.prefix,
        };
        let op = Op::new(list);
        let handle = Arc::clone(&self.pages.handle);
        let needs_layout_check = self.pages.needs_layout_check();
        let finish = move |_, outcome: Outcome| Ok(self.into_page(shard, outcome?.reply));

        // A listing that was resumed from a cursor must detect the splits that this client has
        // missed.
        match needs_layout_check {
            true => paging::ask_resumed(handle, op, shard, finish),
            false => handle.call_shard(op, shard, Duration::ZERO, finish),
        }
    }

    /// Builds a page from the reply of `shard`, without the rows that this listing has already
    /// returned.
    fn into_page(mut self, shard: u32, reply: OwnedReply) -> Page {
        let OwnedReply::Rows { cursor, rows } = reply else {
            unreachable!("a list is answered with locks")
        };
        let rows = read_rows(&rows).expect(VALIDATED);

        let lists_waits = self.listed == message::Listed::Waits;
        let mut locks = Vec::new();
        for lock in rows.iter().map(Listed::of) {
            // The lock's name identifies a row, except in a listing of waits. That has a row for
            // each waiter, and so also needs the waiter's number.
            let waiter_number = if lists_waits { lock.party.number } else { 0 };
            let is_new = self.pages.is_new((&lock.name, waiter_number));
            if is_new {
                locks.push(lock);
            }
        }

        let has_more_pages = self.pages.advance(shard, cursor);
        Page { locks, rest: has_more_pages.then_some(self) }
    }

    /// Fetches the first `count` items, or all of them if there are fewer.
    pub fn first(self, count: usize) -> Operation<Vec<Listed>> {
        Operation::new(async move {
            let mut locks = Vec::new();
            let mut rest = Some(self);
            while let Some(list) = rest.filter(|_| locks.len() < count) {
                let page = list.page().await?;
                locks.extend(page.locks);
                rest = page.rest;
            }

            locks.truncate(count);
            Ok(locks)
        })
    }

    /// Returns an iterator over all items, which blocks to fetch each page.
    pub fn each(self) -> impl Iterator<Item = Result<Listed, Error>> {
        paging::each(self, |list: List| list.page().wait().map(|page| (page.locks, page.rest)))
    }
}

/// The `expect` message for decoding a reply's rows, which the core has already validated.
const VALIDATED: &str = "the core has validated the reply's rows";

impl LockInfo {
    /// Returns whether the lock has no holder and no minimum hold time in effect, so that any
    /// request is granted immediately.
    pub fn is_free(&self) -> bool {
        self.holders == 0 && self.closed.is_zero()
    }

    /// Decodes the answer to a [`LockShow`].
    pub(super) fn of(given: OwnedReply) -> LockInfo {
        let OwnedReply::Lock(state) = given else {
            unreachable!("LockShow is answered with a LockState")
        };
        let state = LockState::decode(&state).expect("the runtime encoded it");

        let parties = |rows| read_parties(rows).expect(VALIDATED).iter().map(Party::of).collect();
        LockInfo {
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
    /// Returns this party's owner number and transaction number.
    pub fn id(&self) -> PartyId {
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
    pub(crate) fn of(row: &wire::locks::Row<'_>) -> Listed {
        Listed {
            name: row.name.to_vec(),
            holders: row.holders,
            waiters: row.waiters,
            party: Party::of(&row.party),
        }
    }
}

/// Searches the pages of `list` for the lock `name`. If that lock is closed, returns the fencing
/// token of its last grant.
async fn last_fence_if_closed(list: List, name: &[u8]) -> Result<Option<u64>, Error> {
    let mut rest = Some(list);
    while let Some(list) = rest {
        let page = list.page().await?;
        let is_closed = |lock: &&Listed| lock.name == name && lock.closed().is_some();
        if let Some(lock) = page.locks.iter().find(is_closed) {
            return Ok(Some(lock.party.number));
        }
        rest = page.rest;
    }
    Ok(None)
}
