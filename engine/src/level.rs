//! Feature levels: the formats and requests that every node of a cluster supports.
//!
//! During an upgrade, nodes run different builds. Anything in a log, a snapshot or a manifest that
//! the previous build cannot read gets a new level, and is written only once the cluster has
//! reached that level:
//!
//! 1. Nodes send each other the highest level that they support ([`wire::peer::FeatureLevel`]).
//! 2. Once all nodes are reachable and support a higher level, the meta group's leader proposes it
//!    ([`kind::LEVEL`]). It spreads with the member list.
//! 3. Each shard's leader then proposes the level in its own log. The level's features may be used
//!    only after that entry.
//!
//! | level | introduces |
//! |---|---|
//! | 1 | everything that predates levels |
//! | 2 | levels themselves: their entry, snapshots of version 3, manifests of format 3 |
//! | 3 | bounded work per entry, ended sessions remembered by time, a secret seed, more voters for the meta group, replicated leader stickiness |
//! | 4 | stored refusals with a detail, cross-shard messages, snapshots of version 5 |
//! | 5 | lock transactions, snapshots of version 6 |
//! | 6 | cross-shard deadlock detection, semaphores, locks with a value, reads of locks, snapshots of version 7 |
//! | 7 | resuming or transferring a lock; lock history; holders are notified of waiters and of revocation |
//! | 8 | near caches, snapshots of version 8 |
//! | 9 | touching, incrementing, listing and watching cache entries |
//! | 10 | eviction chosen by the leader; batches of writes |
//! | 11 | namespace policies, entries owned by near caches, reads from any replica, the list of lease holders, snapshots of version 9 |
//! | 12 | topics, message groups, dead letters, schedules; pages of bodies; snapshots of version 10 |
//! | 13 | a disk budget for queues, and a memory budget for deliveries; snapshots of version 11 |
//! | 14 | outages count for TTLs and delays; servers coordinate topics; only leaders evict, and a namespace may forbid it; minimum holds can be broken; lost pages are given up; snapshots of version 12 |
//! | 15 | calls on behalf of an owner, leases, idempotency records; snapshots of version 13 |
//! | 16 | the access policy; sessions, leases and idempotency records belong to a principal; snapshots of version 14 |
//! | 17 | shard splits, cluster settings, node profiles, state checks; snapshots of version 15 |
//! | 18 | lists of cache operations, reads with TTLs, the permission to run scripts; snapshots of version 16 |
//! | 19 | provisional grants, cancelled acquires, records of a session's keyed acquires, acks only by the consumer's principal; the setters of quotas; several voters in a zone, redirected moves; snapshots of version 17 |
//! | 20 | budgets that shards lend, namespaces that never evict without a budget, shortages of memory and disk, paused splits; snapshots of version 18 |
//! | 21 | log entries that hold several calls |
//! | 22 | layouts of the Redis databases, conditions on values, ordered lists, holds; snapshots of version 19 |
//! | 23 | subscriptions of topics; snapshots of version 20 |
//! | 24 | a backfill's copy that expires before it is filtered is discarded; a batch must fit across namespaces; a sole voter skips numbers after a crash |
//!
//! A build that does not support the cluster's level refuses to start. To keep a downgrade
//! possible, an operator holds the level with `--level-max` until the new build has proved itself.
//!
//! Each kind of request and of entry declares the level that introduced it ([`Kinds`]), and so does
//! each option of a request's field ([`Request::level`]). A leader proposes a request only once its
//! group has reached that level. Until then it replies
//! [`Code::LevelTooLow`](wire::Code::LevelTooLow), which explains how to raise the level. So a
//! replica never finds an unknown kind in its log. If it did, it would refuse an entry that
//! replicas with a newer build apply, and their states would diverge.
//!
//! # Invariants
//!
//! - An entry never precedes the entry that raised its group to the level that it needs.
//! - No replica appends an entry that raises the level above what it supports
//!   ([`Raft`](crate::raft::Raft) checks that).
//! - A level never falls.

use crate::entry::kind;
use core::fmt;
use wire::bytes::{Reader, u32_bytes};
use wire::request::Facts;
use wire::{Kind, Request};

/// A feature level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Level(pub u32);

impl Level {
    /// The lowest feature level, which every build supports. A node is assumed to be at this level
    /// until it reports its own.
    pub const OLDEST: Level = Level(1);
    /// The highest level that this build supports.
    pub const NEWEST: Level = Level(24);
    /// From this level on, snapshots and manifests record their feature level.
    pub const STORED_LEVEL: Level = Level(2);
    /// From this level on, an entry does bounded work (`machine/apply/deferred.rs`), and ended
    /// sessions are remembered for a fixed time.
    pub const BOUNDED_WORK: Level = Level(3);
    /// From this level on, the meta group has more voters in a large cluster. This needs a feature
    /// level because a leader that runs an older build would remove the additional voters.
    pub const META_VOTERS: Level = Level(3);

    /// From this level on, the log records the stickiness period: how long a replica refuses to
    /// vote after it hears from a leader ([`raft`](crate::raft)). Read leases depend on that
    /// period, so reads use ReadIndex at lower levels.
    pub const LEADER_STICKINESS: Level = Level(3);
    /// From this level on, the stored result of a refused call may include an error detail.
    pub const ERROR_DETAILS: Level = Level(4);

    /// From this level on, groups exchange cross-shard messages (`machine/outbox/`).
    pub const OUTBOX: Level = Level(4);
    /// From this level on, transactions can own locks.
    pub const TRANSACTIONS: Level = Level(5);
    /// From this level on, leaders break cross-shard deadlocks, and there are semaphores, lock
    /// values and reads of locks.
    pub const EXTENDED_LOCKS: Level = Level(6);
    /// From this level on, several bugs in locks are fixed. Each use of this constant describes its
    /// fix.
    pub const LOCK_FIXES: Level = Level(7);

    /// From this level on, near caches can hold cache entries.
    pub const NEAR_CACHES: Level = Level(8);
    /// From this level on, every change of a cache entry has a sequence number, including its
    /// removal.
    pub const CACHE_WATCHES: Level = Level(9);
    /// From this level on, the leader chooses the cache entries to evict.
    pub const LEADER_EVICTION: Level = Level(10);
    /// From this level on, namespaces have policies, near caches can own entries, and the log lists
    /// the lease holders.
    pub const CACHE_OWNERSHIP: Level = Level(11);
    /// From this level on, there are topics, and message bodies are stored in pages.
    pub const TOPICS: Level = Level(12);
    /// From this level on, queued messages are limited by the disk budget, and messages in flight
    /// by the memory budget. Snapshots pack several queued messages into one row.
    pub const BACKLOG_BUDGETS: Level = Level(13);
    /// From this level on, TTLs and delays count the time for which the cluster was down.
    pub const OUTAGES: Level = Level(14);
    /// From this level on, the cache counts an entry's real size, and a namespace can forbid
    /// eviction.
    pub const EVICTION_CONTROL: Level = Level(14);
    /// From this level on, a topic has an incarnation number, which distinguishes it from a deleted
    /// topic of the same name. Also, servers rather than clients propagate a topic's policy to its
    /// partitions.
    pub const TOPIC_INCARNATIONS: Level = Level(14);
    /// From this level on, a lock that is unavailable because of its minimum hold time can be
    /// released by force.
    pub const MINIMUM_HOLDS: Level = Level(14);
    /// From this level on, losing a queue page (a file of message bodies) loses only the messages
    /// stored in it. Also, page files have a format version, and schedules can name a time zone.
    pub const PAGE_SALVAGE: Level = Level(14);
    /// From this level on, the meta shard refuses a new node whose id equals a member's modulo
    /// `NODE_ID_SPAN`.
    pub const NODE_IDS: Level = Level(14);

    /// From this level on, a gateway makes calls on behalf of an owner, and shards keep leases and
    /// idempotency records.
    pub const GATEWAYS: Level = Level(15);

    /// From this level on, the meta shard keeps an access policy, and sessions belong to a
    /// principal.
    pub const PRINCIPALS: Level = Level(16);

    /// From this level on, shards can split, settings can change at run time, and nodes can have
    /// different engine counts and zones.
    pub const SCALING: Level = Level(17);

    /// From this level on, shards apply lists of cache operations, and the access policy can grant
    /// the permission to run scripts.
    pub const REDIS: Level = Level(18);

    /// From this level on:
    ///
    /// - If a caller waits for a lock by polling through a gateway, a grant that is made between
    ///   two polls is provisional: it lapses unless the caller claims it with another poll.
    /// - An acquire with an idempotency key is granted only once, and can be cancelled.
    /// - The state machine refuses an ack or nack of a message that was delivered to another
    ///   principal.
    pub const PROVISIONAL_GRANTS: Level = Level(19);
    /// From this level on, a namespace's quota or budget records the principal that may raise it.
    pub const QUOTA_OWNERS: Level = Level(19);
    /// From this level on, a zone may hold several voters of a shard. Also, a replica move whose
    /// target node is down is redirected to another node.
    pub const ZONE_SHARING: Level = Level(19);

    /// From this level on, shards lend their [budgets](crate::budget) to each other, and stop
    /// growing while one of their nodes is short of memory or disk space.
    pub const LENDING: Level = Level(20);

    /// From this level on, a leader logs calls in [runs](crate::entry::run).
    pub const RUNS: Level = Level(21);

    /// From this level on, the Redis databases can change their layout, and large atomic groups are
    /// staged under holds.
    pub const LAYOUTS: Level = Level(22);

    /// From this level on, topics have subscriptions, which share message bodies.
    pub const SUBSCRIPTIONS: Level = Level(23);

    /// From this level on, a backfill's copy that expires before the filter was applied to it
    /// leaves no dead letter.
    pub const UNFILTERED_EXPIRY: Level = Level(24);
    /// From this level on, the writes of one batch to several namespaces that never evict must fit
    /// together.
    pub const JOINT_GROWTH: Level = Level(24);
    /// From this level on, a sole voter that may have lost the end of its log skips the numbers
    /// that it could have issued.
    pub const SKIPPED_NUMBERS: Level = Level(24);
    /// From this level on, an outage counts towards the minimum hold times of locks.
    pub const HOLDS_COUNT_OUTAGES: Level = Level(24);
    /// From this level on, a write to a cache key ends the grants of the key's fillers.
    pub const CANCELLED_FILLS: Level = Level(24);
    /// From this level on, a pause of the shard extends its sessions and deliveries.
    pub const PAUSES: Level = Level(24);
    /// From this level on, a role may have the permission `queue:subscribe`.
    pub const SUBSCRIBERS: Level = Level(24);

    /// Encodes the payload of the log entry that raises the feature level to `self`.
    pub fn encode(self) -> [u8; 4] {
        u32_bytes(self.0)
    }

    /// Decodes the payload of an entry that raises the level.
    pub fn decode(payload: &[u8]) -> Option<Level> {
        let mut from = Reader::new(payload);
        let level = from.u32().ok()?;
        from.is_empty().then_some(Level(level))
    }
}

impl Default for Level {
    fn default() -> Level {
        Level::OLDEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The kinds of requests and entries that a build supports, each with the level that introduced it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kinds {
    /// The newest level that the build knows.
    build: Level,
    /// For tests: a request kind, and the feature level to report as having introduced it instead
    /// of the real level.
    late: Option<(Kind, Level)>,
}

impl Kinds {
    /// The kinds that this build supports.
    pub const REAL: Kinds = Kinds { build: Level::NEWEST, late: None };

    /// Simulates a build that supports feature levels up to `build`, and pretends that level
    /// `since` introduced `kind`. The simulator uses this to model an older build that lacks a
    /// request.
    #[cfg(any(test, feature = "simulator"))]
    pub const fn of_build(build: Level, kind: Kind, since: Level) -> Kinds {
        Kinds { build, late: Some((kind, since)) }
    }

    /// Returns the feature level that introduced `kind`, or `None` if this build does not support
    /// `kind`.
    pub fn since(self, kind: Kind) -> Option<Level> {
        self.unless_late(kind, since(kind)?)
    }

    /// Like [`Kinds::since`], but saves the lookup when the caller already has the request kind's
    /// `Facts`.
    #[inline]
    pub(crate) fn since_of(self, facts: &Facts) -> Option<Level> {
        self.unless_late(facts.kind(), Level(facts.level))
    }

    #[inline]
    fn unless_late(self, kind: Kind, since: Level) -> Option<Level> {
        let since = match self.late {
            Some((late, since)) if late == kind => since,
            _ => since,
        };
        (since <= self.build).then_some(since)
    }

    /// Returns `kind`, or [`UNKNOWN_KIND`] if a test simulates a build that predates `kind`.
    pub(crate) fn read(self, kind: Kind) -> Kind {
        match self.late {
            Some((late, since)) if late == kind && since > self.build => UNKNOWN_KIND,
            _ => kind,
        }
    }
}

/// A kind that no build knows.
const UNKNOWN_KIND: Kind = Kind(0x7fff);

/// The level that introduced a kind, from the request's declaration or from the table of internal
/// entries below. A kind that is in neither is refused as unknown.
fn since(kind: Kind) -> Option<Level> {
    if let Some(facts) = Request::facts_of(kind) {
        return Some(Level(facts.level));
    }
    Some(match kind {
        kind::NOOP | kind::TICK | kind::RENEW | kind::MEMBERS => Level::OLDEST,
        kind::META_NODE | kind::META_BOOTSTRAP => Level::OLDEST,
        kind::OUTBOX_DELIVER | kind::OUTBOX_ACK => Level::OUTBOX,
        kind::DEADLOCK => Level::EXTENDED_LOCKS,
        kind::NEAR_CACHE_LEASE => Level::NEAR_CACHES,
        kind::TOPICS => Level::TOPIC_INCARNATIONS,
        kind::EVICT => Level::LEADER_EVICTION,
        kind::ADOPT => Level::EVICTION_CONTROL,
        kind::QUEUE_ROOM | kind::SCHEDULE_FIRE => Level::TOPICS,
        kind::OUTAGE => Level::OUTAGES,
        kind::PAGE_LOST => Level::PAGE_SALVAGE,
        kind::META_SPLIT | kind::META_PROFILE | kind::META_SETTINGS => Level::SCALING,
        kind::BUDGET | kind::SHORTAGE => Level::LENDING,
        kind::RUN => Level::RUNS,
        kind::BACKFILL => Level::SUBSCRIPTIONS,
        kind::STATE_CHECK => Level::SCALING,
        kind::META_REDIRECT | kind::META_REBALANCE => Level::ZONE_SHARING,
        kind::SHARD_RANGE | kind::SHARD_SETTINGS | kind::SPLIT | kind::SPLIT_TAKE => Level::SCALING,
        kind::SPLIT_DROP | kind::SPLIT_RESUME | kind::SPLIT_END => Level::SCALING,
        #[cfg(any(test, feature = "simulator"))]
        kind::OUTBOX_SEND => Level::OUTBOX,
        // A `LEVEL` entry is allowed at every level. Raft checks it separately: no replica appends
        // one that names a level above what the replica supports.
        kind::LEVEL => Level::OLDEST,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use wire::message::{CacheDelete, CachePut};

    /// Finds the kinds that are declared in the Rust text `source`, each as `marker` followed by a
    /// hexadecimal number.
    fn declared(source: &str, marker: &str) -> Vec<Kind> {
        let numbers = source.lines().filter_map(|line| line.trim().split_once(marker));
        let numbers = numbers.filter(|(before, _)| !before.starts_with("//"));
        let hex = |text: &str| text.chars().take_while(char::is_ascii_hexdigit).collect::<Vec<_>>();
        let number = |text: &str| {
            let digits: alloc::string::String = hex(text).into_iter().collect();
            u16::from_str_radix(&digits, 16).map(Kind)
        };
        numbers.filter_map(|(_, after)| number(after).ok()).collect()
    }

    #[test]
    fn every_entry_names_its_level() {
        let entries = declared(include_str!("entry.rs"), "Kind = Kind(0x");
        assert!(entries.len() >= 7, "{entries:?}");
        for kind in entries {
            assert!(Kinds::REAL.since(kind).is_some(), "{kind:x?} in level.rs");
        }
    }

    #[test]
    fn no_request_exists_from_a_level_that_this_build_does_not_know() {
        for facts in wire::message::FACTS {
            let since = Kinds::REAL.since(facts.kind());
            assert!(since.is_some_and(|since| since <= Level::NEWEST), "{}", facts.message.name);
        }
    }

    #[test]
    fn a_build_does_not_know_what_came_after_it() {
        let older = Kinds::of_build(Level(1), CacheDelete::KIND, Level(3));
        assert_eq!(older.since(CacheDelete::KIND), None);
        assert_eq!(older.read(CacheDelete::KIND), UNKNOWN_KIND);
        assert_eq!(older.since(CachePut::KIND), Some(Level::OLDEST));
        assert_eq!(older.read(CachePut::KIND), CachePut::KIND);
        let newer = Kinds::of_build(Level(3), CacheDelete::KIND, Level(3));
        assert_eq!(newer.since(CacheDelete::KIND), Some(Level(3)));
        assert_eq!(newer.read(CacheDelete::KIND), CacheDelete::KIND);
        assert_eq!(Kinds::REAL.since(UNKNOWN_KIND), None);
    }
}
