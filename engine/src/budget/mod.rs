//! The division of memory and disk space, as pure functions.
//!
//! | module | decides |
//! |---|---|
//! | [`node`] | what a node has left, and which kinds of state must stop growing |
//! | `relief` | when a node whose resident memory is critical compacts its cache, and when it shrinks it |
//! | `log` | how many entries are kept for lagging followers and splits, and when writes slow down for them |
//! | `plan` | how much of the cache and queue budgets each shard should have |
//! | [`ledger`] | in which order the shards' limits change, so that no budget is lent twice |
//! | [`accounts`] | the use and limits of namespaces and tenants, as shards and the ledger exchange them |
//!
//! Each limit on state reaches a shard as an entry of its own log, so applying an entry never
//! depends on local resources.

pub mod accounts;
pub mod ledger;
pub(crate) mod log;
pub mod node;
mod plan;
pub(crate) mod relief;

use accounts::{Limits, read_limits, write_limits};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};

/// The index of the cache's memory in a [`PerResource`].
pub const CACHE: usize = 0;
/// The index of the memory for the rows of queues.
pub const QUEUE_MEMORY: usize = 1;
/// The index of the disk space for message bodies.
pub const QUEUE_DISK: usize = 2;
/// Follows the resources in a survey: the shard's share of the cache, which limits the budgets of
/// namespaces.
pub const SHARE_OF_CACHE: usize = 3;
/// The resources that shards lend to each other.
pub const RESOURCES: PerResource<usize> = [CACHE, QUEUE_MEMORY, QUEUE_DISK];

/// One value for each of the [`RESOURCES`].
pub type PerResource<T> = [T; 3];

/// A shard's limit on one resource, and the limits that would suit it, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Demand {
    /// The current limit.
    pub limit: u64,
    /// The limit that covers what the shard cannot evict, and the writes that wait for room.
    pub floor: u64,
    /// The limit that also lets that data grow.
    pub need: u64,
    /// The limit that lets all data grow, including evictable keys.
    pub want: u64,
}

impl Demand {
    /// The demand of `used` bytes that cannot be evicted.
    pub fn of_unevictable(limit: u64, used: u64) -> Demand {
        Demand { limit, floor: used, need: used + used / 2, want: 2 * used }
    }

    /// The lowest limit at which no write is refused. One queue, or one namespace that never
    /// evicts, must leave some of the limit free.
    pub fn edge(&self) -> u64 {
        self.floor + self.need.saturating_sub(self.floor) / 3
    }

    /// The lowest limit at which a shard evicts none of its keys, if that exceeds `need`. A shard
    /// wants twice what it stores.
    pub fn keys(&self) -> u64 {
        keeping_keys(self.want / 2)
    }
}

/// A shard's applied limits and its demand, which its leader sends to the meta shard's leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// The highest [`Grant::term`] that the shard has accepted.
    pub term: u64,
    /// The number of times that a grant, a setting or a split has changed the limits.
    pub version: u64,
    /// The version of the shard's settings.
    pub settings: u64,
    /// The modulus of the shard's range of names.
    pub modulus: u64,
    /// The demand for each resource.
    pub demands: PerResource<Demand>,
}

/// New limits for a shard: the payload of a [`BUDGET`](crate::entry::kind::BUDGET) entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The Raft term of the meta shard's leader that made the grant.
    pub term: u64,
    /// The [`Report::version`] on which the grant is based. At any other version, the shard ignores
    /// it.
    pub after: u64,
    /// The new limits, in bytes.
    pub limits: PerResource<u64>,
    /// The shard's parts of the namespaces' totals. They are encoded only if there are any.
    pub allowances: Limits,
}

impl Report {
    /// The current limits.
    pub fn limits(&self) -> PerResource<u64> {
        self.demands.map(|it| it.limit)
    }

    /// Encodes the fields in order.
    pub fn encode(&self) -> Vec<u8> {
        let demands = self.demands.iter().flat_map(|it| [it.limit, it.floor, it.need, it.want]);
        encode([self.term, self.version, self.settings, self.modulus].into_iter().chain(demands))
    }

    /// Decodes a report from the front of `from`. Returns `None` if the bytes are too short.
    pub fn read(from: &mut Reader<'_>) -> Option<Report> {
        let [term, version, settings, modulus] = take_numbers(from)?;
        let demands = [take_numbers(from)?, take_numbers(from)?, take_numbers(from)?]
            .map(|[limit, floor, need, want]| Demand { limit, floor, need, want });
        Some(Report { term, version, settings, modulus, demands })
    }
}

impl Grant {
    /// Encodes the fields in order.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = encode([self.term, self.after].into_iter().chain(self.limits));
        if !self.allowances.is_empty() {
            write_limits(&self.allowances, &mut out);
        }
        out
    }

    /// Decodes a grant. Returns `None` if the bytes are too short.
    pub fn decode(bytes: &[u8]) -> Option<Grant> {
        let from = &mut Reader::new(bytes);
        let [term, after, limits @ ..] = take_numbers::<5>(from)?;
        let allowances = if from.is_empty() { Limits::new() } else { read_limits(from)? };
        Some(Grant { term, after, limits, allowances })
    }
}

/// The limit on a shard's cache that covers `claimed` bytes of reservations and keys that cannot be
/// evicted, and the eighth that stays with the other keys.
pub(crate) fn cache_covering(claimed: u64) -> u64 {
    claimed.saturating_add(claimed / 7)
}

/// The limit at which `bytes` of keys cause no eviction, which would free 1/16 of the limit.
pub(crate) fn keeping_keys(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 15)
}

/// Returns `value × numerator / denominator`, rounded down, without overflow.
pub(crate) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// Formats a number of bytes with one decimal.
pub(crate) fn size(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((name, unit)) = units.into_iter().find(|(_, unit)| bytes >= *unit) else {
        return format!("{bytes} bytes");
    };
    let tenths = scale(bytes, 10, unit);
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

fn encode(numbers: impl Iterator<Item = u64>) -> Vec<u8> {
    let mut out = Vec::new();
    numbers.for_each(|number| out.put_u64(number));
    out
}

fn take_numbers<const N: usize>(from: &mut Reader<'_>) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = from.u64().ok()?;
    }
    Some(numbers)
}
