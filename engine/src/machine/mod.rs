//! The replicated state machine of one shard: sessions, locks, queues and the cache.
//!
//! # How it works
//!
//! [`Machine::apply`] applies one committed entry. It advances the clock to the entry's time, fires due timers in the order of
//! (deadline, number), and then executes the entry. An immediate outcome is returned. The outcome of a call that waited is a
//! [`Wake`], produced by whichever entry ends the wait. [`Machine::read`] and [`Machine::delivery`] read in place.
//!
//! A call is applied exactly once, because its session remembers a window of outcomes. All fences, versions and ids come from
//! one counter, which only rises.
//!
//! # Layout
//!
//! | module | job |
//! |---|---|
//! | `apply/` | entry dispatch, and operations that involve more than one service |
//! | `sessions/` | the [`Ledger`], which all services share: clock, counter, timers, sessions and waiters |
//! | `locks/`, `queues/`, `cache/` | the services |
//! | `outbox/` | cross-shard messages, isolated like a service |
//! | `snapshot/` | writing and loading snapshots, and restoring a backup |
//! | `split/` | the shard's range of names, its settings, and the phases of a split |
//! | `collections/`, `codec`, `context`, `pagination` | building blocks that import no service |
//! | `meta` | the meta shard's own state machine |
//!
//! A service owns its rows, and writes, reads, checks and frees them. It takes the ledger as an argument and sees no other
//! service, which `harness/tidy` enforces. A new table is listed in [`snapshot::SECTIONS`] and in `inspect.rs`.
//!
//! Code that runs only below some feature level is in the `compat.rs` of its folder. Old logs replay through it, so its
//! behaviour must not change.
//!
//! # Invariants
//!
//! - The only clock is the time of the entry being applied. It never goes back. TTLs and delays also count the outages that
//!   entries have recorded ([`crate::outage`]).
//! - Equal entries give equal outcomes, equal wakes in equal order, and equal states, regardless of snapshots, restores and
//!   the tables' hash secret.
//! - Nothing here knows of leaders, connections or the network.
//! - From [`Level::BOUNDED`] on, an entry takes a bounded number of steps (`apply/deferred.rs`). Overdue or deferred work is
//!   never observable, because each operation first checks what it touches.
//! - A malformed request is refused in the same way on every replica, and never panics.
//!
//! Full pages of message bodies are stored outside the state machine (`queues/bodies.rs`).
//!
//! # Sources
//!
//! Exactly-once calls: Ongaro, Consensus: Bridging Theory and Practice, section 6.3. Fencing: Kleppmann,
//! How to do distributed locking, 2016.

mod apply;
mod context;
mod collections;
mod sessions;
mod locks;
mod queues;
mod queue_access;
pub mod cache;
mod outbox;
mod ownership;
mod shares;
mod tenancy;
#[cfg(feature = "simulator")]
pub mod measure;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
pub mod meta;
mod snapshot;
mod split;
mod codec;
mod pagination;

#[cfg(test)]
mod tests;

#[cfg(any(test, feature = "simulator"))]
pub use apply::cross_shard::Took;
pub use apply::deadlocks::{Deadlock, GrantsTurn, TransactionId, WaitHere, WaitId};
pub use cache::LINE_OVERHEAD_BYTES;
pub use cache::adoption::Adoption;
pub use cache::entry::cost::new_line_cost;
pub use cache::prefetch::Warm;
pub use cache::replacement::{EvictionRound, read_victims};
pub use codec::Corrupt;
pub use collections::slice::{Slice, SliceProgress};
pub(crate) use collections::table::Probe;
pub use collections::table::WARM_MAX;
pub use queues::bodies::lost::{LossCursor, LostMessages, PageLoss};
pub use queues::bodies::{Bodies, BodyAt, BodyPage, PageNews, PageUse};
pub use queues::capacity::QueueRoom;
pub use queues::delivery::receipts::Receipts;
pub use queues::schedules::Strike;
pub use queues::show::MessageView;
pub use queues::topics::control::is_topic_mail;
pub use sessions::Usage;
pub use snapshot::backup::{TOKENS_SKIPPED, Times};
pub use snapshot::digest::Digest;
pub use snapshot::restore::{Checksum, Restore, Restored};
pub use split::{Cut, Phase, ShardSettings, SplitCursor, range_payload};
pub use tenancy::{Holder, SharedTable, Tally};

use self::cache::Cache;
use self::context::Turn;
use self::locks::Locks;
use self::outbox::Mails;
use self::queues::Queues;
use self::sessions::Ledger;
use self::split::SplitState;
use crate::ids::SessionId;
use crate::level::Level;
use crate::secret::Secret;
use crate::status::MachineStatus;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Reader;
use wire::message::{
    CacheFetch, CacheFill, CacheGet, CacheList, CacheLookup, CacheNamespaces, CacheRead,
    CacheState, CacheWatch, LockJournal, LockList, LockListOwned, LockShow, LockValue, LockWatch,
    QueueList, QueueShow, Sharing,
};
use wire::{Code, Detail, Kind};

/// What a machine is made with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MachineConfig {
    /// Stands for the cluster: the same on all replicas. A snapshot of another cluster's is refused.
    pub cluster: u64,
    /// The shard's cache budget at the cluster's birth, in bytes: the same on all replicas.
    pub cache_bytes_max: u64,
    /// The key of the tables' hash: this process's own.
    pub secret: Secret,
}

/// What came of a call. It is remembered as long as its client may ask again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It was done.
    Done {
        /// The fence, the message's id or the line's version that it made; 0 = nothing.
        token: u64,
    },
    /// A message was delivered: [`Machine::delivery`] has its payload.
    Delivered {
        /// The message.
        id: u64,
        /// Which of its deliveries.
        delivery: u32,
    },
    /// Several were, or none: ids and deliveries.
    Deliveries(Receipts),
    /// Something was done for each of several messages.
    Receipts(Receipts),
    /// It was refused, and nothing was done.
    Refused {
        /// Why.
        code: Code,
        /// How things stood that it was refused for; from [`Level::DETAIL`] on, where there is something to say.
        detail: Option<Box<Detail<'static>>>,
    },
}

impl Outcome {
    /// A refusal that says no more than why.
    #[inline]
    pub fn refused(code: Code) -> Outcome {
        Outcome::Refused { code, detail: None }
    }
}

/// What applying an entry gave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The request's outcome.
    Done(Outcome),
    /// The call waits. Its outcome comes as a [`Wake`], with this entry's wakes at the earliest.
    Waiting,
    /// The entry asked for nothing.
    Nothing,
}

/// Somebody who waited is to be told.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wake {
    /// The session of the call.
    pub session: SessionId,
    /// The number of the call.
    pub sequence: u64,
    /// What came of it.
    pub outcome: Outcome,
}

/// What a read asks for: a request that was vetted when it came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadAsk<'a> {
    /// Its kind.
    pub kind: Kind,
    /// The client's bytes.
    pub body: &'a [u8],
}

impl<'a> ReadAsk<'a> {
    /// The line that it reads; nothing of another read.
    pub(crate) fn line(self) -> &'a [u8] {
        match self.kind {
            CacheGet::KIND => CacheGet::decode(self.body).map_or(&[], |get| get.key),
            CacheFill::KIND => CacheFill::decode(self.body).map_or(&[], |fill| fill.key),
            CacheLookup::KIND => CacheLookup::decode(self.body).map_or(&[], |it| it.key),
            _ => &[],
        }
    }

    /// The lines that it reads together; none of another read, or of one that is refused.
    pub(crate) fn lines(self) -> Vec<&'a [u8]> {
        let keys = match self.kind {
            CacheRead::KIND => {
                CacheRead::decode(self.body).ok().and_then(|it| cache::keys_of(&it).ok())
            }
            CacheFetch::KIND => {
                CacheFetch::decode(self.body).ok().and_then(|it| cache::fetched_keys(&it))
            }
            _ => None,
        };
        keys.unwrap_or_default()
    }
}

/// Reads the payload of a [`COPIES`](crate::entry::kind::COPIES) entry: up to when there may be copies, and whose.
pub(crate) fn read_roll(payload: &[u8]) -> Option<(Elapsed, &[[u8; 16]])> {
    let mut from = Reader::new(payload);
    Some((Elapsed(from.u64().ok()?), from.rest().as_chunks().0))
}

/// When a state is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReadAt {
    /// The group's clock.
    pub(crate) clock: Elapsed,
    /// Numbers the time for which this one answers without a break: as long as it lasts each row keeps its place.
    pub(crate) tenure: u64,
}

/// What a read at some moment shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum View<'a> {
    /// A cache line, or the value of a lock.
    Line {
        /// Its version; 0 = there is no value.
        version: u64,
        /// Its value.
        value: &'a [u8],
    },
    /// Several lines at one moment.
    Lines {
        /// The last number that was issued by then.
        mark: u64,
        /// The version and the value of each; 0 = it is not there.
        lines: Box<[(u64, &'a [u8])]>,
    },
    /// Several cache entries at one moment, with their TTLs. The values are borrowed, because the reply may have to wait.
    Fetched {
        /// The last number that was issued by then.
        mark: u64,
        /// The entries.
        entries: Box<[wire::cache::Fetched<'a>]>,
    },
    /// What a message says that was made for it.
    Answer {
        /// The message's kind.
        kind: Kind,
        /// Its body.
        body: Vec<u8>,
    },
    /// There is nothing to show.
    Refused(Code),
    /// The same, for how things stood.
    RefusedFor(Code, Box<Detail<'static>>),
    /// There is nothing to tell yet: who asks may wait for it.
    Quiet,
    /// Its time is over, but no entry has ended it: propose a tick and read again.
    Due,
}

/// What a request shows that is no read.
const NOTHING: View<'static> = View::Refused(Code::UnknownKind);

/// One shard's state.
pub struct Machine {
    config: MachineConfig,
    ledger: Ledger,
    locks: Locks,
    queues: Queues,
    cache: Cache,
    mails: Mails,
    split: SplitState,
    /// The mail that was taken, until somebody looks.
    #[cfg(any(test, feature = "simulator"))]
    took: Vec<Took>,
    /// The most steps that an entry took.
    #[cfg(test)]
    most_steps: u32,
    /// How far the snapshot that is being made has come, if one is.
    making: Option<snapshot::SnapshotCursor>,
}

impl Machine {
    /// An empty machine.
    pub fn new(config: MachineConfig) -> Machine {
        let secret = config.secret;
        Machine {
            config,
            ledger: Ledger::new(secret),
            locks: Locks::new(secret),
            queues: Queues::new(secret),
            cache: Cache::new(secret, config.cache_bytes_max),
            mails: Mails::default(),
            split: SplitState::default(),
            #[cfg(any(test, feature = "simulator"))]
            took: Vec::new(),
            #[cfg(test)]
            most_steps: 0,
            making: None,
        }
    }

    /// The sum of the outages that were counted: the lead of the expiry clock over [`Machine::clock`].
    pub fn downtime(&self) -> Duration {
        self.ledger.downtime()
    }

    /// Whether any cache entry has a TTL.
    pub fn has_expiring_keys(&self) -> bool {
        self.ledger.has_expiring_keys()
    }

    /// When something is due by itself: a tick must be proposed then. It may lie in the past, when
    /// more was due at once than one entry fires, or something is unfinished.
    pub fn next_deadline(&self) -> Option<Elapsed> {
        self.ledger.next_deadline().filter(|_| !self.is_paused())
    }

    /// The group's feature level.
    pub fn level(&self) -> Level {
        self.ledger.level()
    }

    /// The highest time of an entry applied.
    pub fn clock(&self) -> Elapsed {
        self.ledger.clock()
    }

    /// What a read shows of the state as it is at `at`, which is not before [`Machine::clock`]. `probe`: where its name
    /// was found, if that was looked at.
    #[inline]
    pub(crate) fn read(&self, probe: Option<Probe>, ask: ReadAsk<'_>, at: ReadAt) -> View<'_> {
        match ask.kind {
            _ if self.refuses(ask) => View::Refused(Code::Busy),
            CacheGet::KIND | CacheFill::KIND | CacheLookup::KIND => {
                self.line(probe, ask.line(), at.clock)
            }
            _ => self.look(ask, at),
        }
    }

    /// What any other read shows.
    #[inline(never)]
    fn look(&self, ask: ReadAsk<'_>, at: ReadAt) -> View<'_> {
        match ask.kind {
            LockShow::KIND | LockList::KIND | LockListOwned::KIND | LockJournal::KIND => {
                self.locks.look(&self.ledger, ask, at)
            }
            CacheList::KIND | CacheWatch::KIND | CacheRead::KIND | CacheNamespaces::KIND => {
                self.cache.look(&self.ledger, ask, at)
            }
            wire::message::CacheNeverEvicting::KIND => self.cache.look(&self.ledger, ask, at),
            CacheFetch::KIND => match (CacheFetch::decode(ask.body), self.range()) {
                (Ok(it), Some(range)) => self.cache.read_with_ttls(&self.ledger, range, &it, at),
                (Ok(_), None) => View::Refused(Code::Busy),
                (Err(_), _) => NOTHING,
            },
            QueueShow::KIND | QueueList::KIND => self.queues.look(&self.ledger, ask, at),
            LockWatch::KIND => self.locks.watch(&self.ledger, ask, at),
            LockValue::KIND => {
                LockValue::decode(ask.body).map_or(NOTHING, |it| self.locks.value(it.name))
            }
            // What changes something shows nothing.
            _ => NOTHING,
        }
    }

    /// Reads a line.
    pub fn get(&self, key: &[u8], at: Elapsed) -> View<'_> {
        self.line(None, key, at)
    }

    #[inline]
    fn line(&self, probe: Option<Probe>, key: &[u8], at: Elapsed) -> View<'_> {
        let probe = probe.unwrap_or_else(|| self.cache.probe(key));
        self.cache.view(&self.ledger, probe, key, at.max(self.ledger.clock()))
    }

    /// The fence of the shared grant that waits to hold a lock exclusively, if there is one.
    pub fn upgrading_fence(&self, name: &[u8]) -> Option<u64> {
        self.locks.upgrading_fence(&self.ledger, name)
    }

    /// The number of the last change of a line; 0 = none is known.
    pub fn last_change(&self) -> u64 {
        self.cache.last_change()
    }

    /// When a line's time to live is over, if it is there; [`Elapsed::MAX`] = it has none.
    pub fn line_ends(&self, key: &[u8]) -> Option<Elapsed> {
        self.cache.ends(key).map(|deadline| self.ledger.group_time(deadline))
    }

    /// Whether the leader has lines to name: little room is left, or a namespace adopts.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.cache.is_crowded()
    }

    /// Whether writes have outrun eviction, and should wait.
    pub fn is_overfull(&self) -> bool {
        self.cache.is_overfull()
    }

    /// This replica sees who is read from now on. What it noted when it led before says nothing of today.
    pub fn begin_leading(&mut self) {
        self.cache.forget_reads();
    }

    /// Chooses the lines for a [`EVICT`](crate::entry::kind::EVICT) entry: those that nobody reads.
    pub fn choose_lines(&mut self, is_copied: impl Fn(&[u8]) -> bool, choice: &mut EvictionRound) {
        self.cache.choose(is_copied, choice);
    }

    /// Searches on for lines that a namespace adopts. Appends the payload of a [`ADOPT`](crate::entry::kind::ADOPT) entry, but for its first field, if one
    /// is due. False: no namespace adopts.
    pub fn choose_adopted(&mut self, payload: &mut Vec<u8>) -> bool {
        self.cache.choose_adopted(payload)
    }

    /// The owner of a line, if it is to give the line up although nobody else wants it.
    pub fn overstaying_owner(&self, key: &[u8]) -> Option<SessionId> {
        self.cache.overstaying(&self.ledger, key)
    }

    /// Up to when agents may keep copies of lines, by the group's clock.
    pub fn copies_until(&self) -> Elapsed {
        self.ledger.copies_until()
    }

    /// Who they are, in order; none = anybody.
    pub fn agents(&self) -> &[[u8; 16]] {
        self.ledger.agents()
    }

    /// Whether any line is owned.
    pub fn has_owners(&self) -> bool {
        self.cache.owned() > 0
    }

    /// The agent that owns a line, if one does.
    pub fn line_owner(&self, key: &[u8]) -> Option<SessionId> {
        self.cache.owner_of(key)
    }

    /// What agents may do with a line, and since when that is so.
    pub fn sharing(&self, key: &[u8]) -> (Sharing, Elapsed) {
        self.cache.sharing(key)
    }

    /// How things stand with a line, but for its copies.
    pub fn show_line(&self, key: &[u8], at: Elapsed) -> CacheState {
        self.cache.show(&self.ledger, key, at)
    }

    /// The last fence, version or id. Each change of a line has one.
    pub fn mark(&self) -> u64 {
        self.ledger.issued()
    }

    /// Looks ahead at the first [`WARM_MAX`] of some lines. Says in `warm` where their keys are found.
    pub fn warm<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, warm: &mut Warm) {
        self.cache.warm(keys, warm);
    }

    /// The same for up to [`WARM_MAX`] messages in flight that are about to be settled.
    pub fn warm_deliveries(&self, ids: &[u64]) {
        self.queues.warm(ids);
    }

    /// A session's time to live, if there is such a session.
    pub fn session_ttl(&self, id: SessionId) -> Option<Duration> {
        Some(self.ledger.session_ttl(self.ledger.find_session(id)?))
    }

    /// How many sessions live.
    pub fn sessions(&self) -> usize {
        self.ledger.living()
    }

    /// When a session ends if it is not renewed, if there is such a session.
    pub fn session_deadline(&self, id: SessionId) -> Option<Elapsed> {
        Some(self.ledger.session_deadline(self.ledger.find_session(id)?))
    }

    /// How many sessions ended without being closed, since this machine was made or restored.
    pub fn sessions_expired(&self) -> u64 {
        self.ledger.expired()
    }

    /// What the machine holds.
    pub fn status(&self) -> MachineStatus {
        let [lock_holds, lock_waits] = self.ledger.stays();
        MachineStatus {
            sessions: self.ledger.living() as u64,
            lock_waiters: self.ledger.lock_waiters(),
            lock_holds,
            lock_waits,
            lines: self.cache.len() as u64,
            line_bytes: self.cache.bytes(),
            evictions: self.cache.evictions(),
            line_hits: self.cache.reads().0,
            line_misses: self.cache.reads().1,
            lines_owned: self.cache.owned() as u64,
            write_backs: self.cache.write_backs(),
            lines_lost: self.cache.lost(),
            shadow: self.cache.shadows(),
            ..self.queues.status(self.locks.status())
        }
    }
}
