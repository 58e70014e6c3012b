//! Feature levels: what every node of a cluster can read.
//!
//! While a cluster is upgraded its nodes run different builds. Whatever a build writes into a log, a snapshot or
//! a manifest that the build before can't read comes with a new level, and is written only once the cluster is at
//! it:
//!
//! 1. Nodes tell each other the newest level that they know ([`wire::peer::FeatureLevel`]).
//! 2. Once every node of the cluster knows a higher one, and all are reached, the meta group's leader proposes it
//!    there ([`kind::LEVEL`]). With the nodes it becomes known everywhere.
//! 3. Each group's leader then proposes it in its own log. What comes with the level may follow that entry, and only
//!    that.
//!
//! | level | what came with it |
//! |---|---|
//! | 1 | all that was there before levels |
//! | 2 | levels themselves: their entry, snapshots of version 3, manifests of format 3 |
//! | 3 | entries whose work is bounded, ended sessions remembered by time, a secret seed, more voters for the meta group, what voters agreed about loyalty |
//! | 4 | refusals that are remembered with a detail, mail from one group to another, snapshots of version 5 |
//! | 5 | locks of transactions, snapshots of version 6 |
//! | 6 | circles of transactions over several shards, semaphores, locks with a value, reads of locks, snapshots of version 7 |
//! | 7 | locks that are resumed by another session, or handed over; what happened to locks; holders are told that others wait, and that a lock was taken away |
//! | 8 | agents that keep copies of lines, snapshots of version 8 |
//! | 9 | lines that are touched, counted up, listed and watched |
//! | 10 | leaders choose the lines that are evicted; writes that are done together |
//! | 11 | policies of namespaces, lines that agents own, reads from any replica, the roll of agents, snapshots of version 9 |
//! | 12 | topics, groups, dead letters, schedules; pages of bodies; snapshots of version 10 |
//! | 13 | queues are held to a share of the disk, and deliveries to the memory; snapshots of version 11 |
//! | 14 | outages count for TTLs and delays; servers coordinate topics; only leaders evict, and a namespace may forbid it; minimum holds can be broken; lost pages are given up; snapshots of version 12 |
//! | 15 | calls on behalf of an owner, leases, idempotency records; snapshots of version 13 |
//! | 16 | the access policy; sessions, leases and idempotency records belong to a principal; snapshots of version 14 |
//! | 17 | shard splits, cluster settings, node profiles, state checks; snapshots of version 15 |
//! | 18 | lists of cache operations, reads with TTLs, the permission to run scripts; snapshots of version 16 |
//! | 19 | provisional grants, cancelled acquires, records of a session's keyed acquires, acks only by the consumer's principal; the setters of quotas; several voters in a zone, redirected moves; snapshots of version 17 |
//!
//! There is no way back: a build that does not know the cluster's level is refused. Who wants to keep the way back
//! open holds the level with `--level-max` until the new build has proved itself.
//!
//! Each kind of request and of entry names the level from which it exists ([`Kinds`]), and so does each choice that a
//! field of one offers ([`Request::level`]). A leader proposes it once its own state is at that level, and tells who asks
//! before that how to raise it ([`Code::LevelTooLow`](wire::Code::LevelTooLow)). So a build that does not know a kind
//! never meets it in its log, where it would refuse what the others do.
//!
//! # Invariants
//!
//! - Nothing stands in a log before the entry that raised its group to the level from which it exists.
//! - Nobody appends an entry that raises the level past what it knows ([`Raft`](crate::raft::Raft) vets it).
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
    /// Every build knows it, and whoever says nothing knows no other.
    pub const OLDEST: Level = Level(1);
    /// The newest that this build knows.
    pub const NEWEST: Level = Level(19);
    /// Before it neither snapshots nor manifests say their level.
    pub const SAID: Level = Level(2);
    /// From it on an entry does bounded work (`machine/unfinished.rs`), and ended sessions are remembered by time.
    pub const BOUNDED: Level = Level(3);
    /// Before it the meta group has as many voters as a shard has, whatever the number of nodes: leaders of an older
    /// build would take away what is more.
    pub const META_VOTERS: Level = Level(3);

    /// Before it nothing is agreed about loyalty ([`raft`](crate::raft)), and reads ask a majority.
    pub const LOYALTY: Level = Level(3);
    /// From it on a refusal may be remembered with a detail.
    pub const DETAIL: Level = Level(4);

    /// From it on groups write mail to each other (`machine/outbox/`).
    pub const OUTBOX: Level = Level(4);
    /// From it on transactions own locks.
    pub const TRANSACTIONS: Level = Level(5);
    /// From it on a leader ends waits of circles that go over several shards, and locks have more to say.
    pub const LOCKS: Level = Level(6);
    /// From it on what was found wrong with locks below is right: each place says what.
    pub const MENDED: Level = Level(7);

    /// From it on agents keep copies of lines.
    pub const COPIES: Level = Level(8);
    /// From it on each change of a line has a number, its end too.
    pub const WATCHED: Level = Level(9);
    /// From it on leaders choose the lines that are evicted.
    pub const CHOSEN: Level = Level(10);
    /// From it on namespaces have policies, agents own lines, and the log names who keeps copies.
    pub const OWNED: Level = Level(11);
    /// From it on there are topics, and the bodies of messages lie in pages.
    pub const TOPICS: Level = Level(12);
    /// From it on a backlog is held to the disk and its deliveries to the memory, and snapshots have it in runs.
    pub const BACKLOGS: Level = Level(13);
    /// From this level on, TTLs and delays count the time for which the cluster was down.
    pub const OUTAGES: Level = Level(14);
    /// From this level on, the cache counts an entry's real size, and a namespace can forbid eviction.
    pub const EVICTION: Level = Level(14);
    /// From this level on, a topic has an incarnation, and servers bring its partitions to its policy.
    pub const INCARNATIONS: Level = Level(14);
    /// From this level on, a lock that a minimum hold time keeps closed can be broken.
    pub const MINIMUM_HOLDS: Level = Level(14);
    /// From this level on, a lost page costs only its own messages, page files have a version, and schedules can name their zone.
    pub const SALVAGE: Level = Level(14);
    /// From this level on, the meta shard refuses a new node whose id collides with a member's.
    pub const NODE_IDS: Level = Level(14);

    /// From this level on, a gateway makes calls on behalf of an owner, and shards keep leases and idempotency records.
    pub const GATEWAYS: Level = Level(15);

    /// From this level on, the meta shard keeps an access policy, and sessions belong to a principal.
    pub const PRINCIPALS: Level = Level(16);

    /// From this level on, shards split, settings change live, and nodes differ in their engines and zones.
    pub const GROWTH: Level = Level(17);

    /// From this level on, shards apply lists of cache operations, and a policy can name the permission to run scripts.
    pub const REDIS: Level = Level(18);

    /// From this level on, a grant between two polls is provisional, a keyed acquire is granted once and can be cancelled, and the
    /// state machine refuses an ack or nack of another principal's delivery.
    pub const CLAIMS: Level = Level(19);
    /// From this level on, a namespace's quota or budget records the principal that may raise it.
    pub const QUOTA_OWNERS: Level = Level(19);
    /// From this level on, a zone may hold several voters of a shard, and a move to a node that is down is redirected.
    pub const ZONE_SHARING: Level = Level(19);

    /// The payload of an entry that raises the level.
    pub fn encode(self) -> [u8; 4] {
        u32_bytes(self.0)
    }

    /// Reads that payload.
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

/// From which level on each kind of request and of entry exists: what a build knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kinds {
    /// The newest level that the build knows.
    build: Level,
    /// A kind that came with a later level than it really did.
    late: Option<(Kind, Level)>,
}

impl Kinds {
    /// Those of this build.
    pub const REAL: Kinds = Kinds { build: Level::NEWEST, late: None };

    /// Those of a build that knows no level past `build`, as if `kind` had come with `since`: so the simulator has an
    /// older build which really does not know something that a newer one does.
    #[cfg(any(test, feature = "simulator"))]
    pub const fn of_build(build: Level, kind: Kind, since: Level) -> Kinds {
        Kinds { build, late: Some((kind, since)) }
    }

    /// From which level on a kind exists. `None`: this build does not know it.
    pub fn since(self, kind: Kind) -> Option<Level> {
        self.unless_late(kind, since(kind)?)
    }

    /// The same, of a request of which more is known.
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

    /// The kind as this build reads it: one that it does not know is as good as any other that nobody knows.
    pub(crate) fn read(self, kind: Kind) -> Kind {
        match self.late {
            Some((late, since)) if late == kind && since > self.build => NOBODYS,
            _ => kind,
        }
    }
}

/// A kind that no build knows.
const NOBODYS: Kind = Kind(0x7fff);

/// What a kind's declaration says, and the table of the entries that leaders propose. A kind that does not stand in
/// either is refused like one that does not exist.
fn since(kind: Kind) -> Option<Level> {
    if let Some(facts) = Request::facts_of(kind) {
        return Some(Level(facts.level));
    }
    Some(match kind {
        kind::NOOP | kind::TICK | kind::RENEW | kind::MEMBERS => Level::OLDEST,
        kind::META_NODE | kind::META_BIRTH => Level::OLDEST,
        kind::MAIL | kind::MAIL_TAKEN => Level::OUTBOX,
        kind::DEADLOCK => Level::LOCKS,
        kind::COPIES => Level::COPIES,
        kind::TOPICS => Level::INCARNATIONS,
        kind::EVICT => Level::CHOSEN,
        kind::ADOPT => Level::EVICTION,
        kind::QUEUE_ROOM | kind::STRIKE => Level::TOPICS,
        kind::OUTAGE => Level::OUTAGES,
        kind::PAGE_LOST => Level::SALVAGE,
        kind::META_SPLIT | kind::META_PROFILE | kind::META_SETTINGS => Level::GROWTH,
        kind::STATE_CHECK => Level::GROWTH,
        kind::META_REDIRECT | kind::META_REBALANCE => Level::ZONE_SHARING,
        kind::SHARD_RANGE | kind::SHARD_SETTINGS | kind::SPLIT | kind::SPLIT_TAKE => Level::GROWTH,
        kind::SPLIT_DROP | kind::SPLIT_RESUME | kind::SPLIT_END => Level::GROWTH,
        #[cfg(any(test, feature = "simulator"))]
        kind::MAIL_WRITE => Level::OUTBOX,
        // It has a rule of its own: nobody appends one that raises the level past what it knows.
        kind::LEVEL => Level::OLDEST,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use wire::message::{CacheDelete, CachePut};

    /// The kinds that a source declares: `marker`, then the number in hex.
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
        assert_eq!(older.read(CacheDelete::KIND), NOBODYS);
        assert_eq!(older.since(CachePut::KIND), Some(Level::OLDEST));
        assert_eq!(older.read(CachePut::KIND), CachePut::KIND);
        let newer = Kinds::of_build(Level(3), CacheDelete::KIND, Level(3));
        assert_eq!(newer.since(CacheDelete::KIND), Some(Level(3)));
        assert_eq!(newer.read(CacheDelete::KIND), CacheDelete::KIND);
        assert_eq!(Kinds::REAL.since(NOBODYS), None);
    }
}
