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
//! | 24 | a backfill's copy that expires before it is filtered is discarded; a batch must fit across namespaces; a sole voter skips numbers after a crash; the journal for group commit; cordons and pinned leaders; schedules follow a clock that was set back; totals of namespaces, and an automatic size of the cache; steps, and scripts at the leader; snapshots of version 21 |
//!
//! [`Rules`] names each behaviour that depends on the level.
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

mod rules;

pub use rules::Rules;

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

    /// Returns the newest format version that this level may write. `versions` lists the level that
    /// introduced each, in ascending order from [`Level::OLDEST`].
    pub fn newest_of(self, versions: &[(Level, u32)]) -> u32 {
        let known = versions.iter().take_while(|(since, _)| *since <= self);
        known.last().or(versions.first()).map(|(_, version)| *version).expect("there is a version")
    }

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
        kind::GIVE_WAY => Level::FULL_DROPPING,
        kind::AT_SHARE => Level::TOTALS,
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
