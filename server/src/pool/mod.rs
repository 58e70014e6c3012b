//! The node's memory pool, from which all buffers of clients and all scripts reserve.
//!
//! **Size.** The pool has what the node's memory limit leaves beside the stored data and a margin
//! for the process. That is 1/8 of the limit on a node that is full with its default settings. A
//! small node also lends the pool room that its data does not use at present, so that the largest
//! requests fit. The control thread resizes the pool as the limit and the data change.
//!
//! **Slices.** The data threads take no lock for a request, so the wire port has a slice that they
//! enforce themselves. Everything else reserves from the rest, with a [`Share`].
//!
//! **Fairness.** A principal may use three quarters of what the other principals leave, and
//! anonymous callers all of it. Within that, one kind of [`Use`] may take three quarters of what
//! the other kinds leave.
//!
//! # Invariants
//!
//! - Nothing waits for the pool, so its uses cannot deadlock. A buffer that may not grow is
//!   refused, and a large script waits only for other scripts.
//! - Small requests, such as health checks and renewals, are never charged or refused.

use crossbeam::atomic::AtomicCell;
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Mutex, MutexGuard, PoisonError};
use wire::auth::PrincipalId;

/// The size up to which the pool borrows room that the stored data does not use, in bytes.
const BORROWED_BYTES_MAX: usize = 384 << 20;
/// The room for shares that even an overfull node takes from its margin, in bytes. A principal can
/// send the largest HTTP request in it.
const SHARED_BYTES_MIN: usize = 4 << 20;

/// A kind of memory that is reserved with a [`Share`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// The bodies of unanswered HTTP requests.
    HttpRequests,
    /// The HTTP responses that their clients have not read.
    HttpResponses,
    /// The buffers of Redis connections, and the values that their commands have read.
    Redis,
    /// Running Lua scripts, and the cache of their sources.
    Scripts,
    /// The buffers of relayed connections.
    Relays,
    /// A CPU profile that is being recorded.
    Profiles,
    /// The gateways' near caches, each with its full size.
    NearCaches,
}

/// The memory that is in use outside the shares, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Occupied {
    /// The replicated state, message bodies, logs and snapshots.
    pub data: usize,
    /// The kernel's socket buffers, as far as they count against the node's limit.
    pub sockets: usize,
    /// The buffers of the wire port.
    pub wire: usize,
}

/// The division of a node's memory at one time, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    /// The node's memory limit.
    pub memory: usize,
    /// The slice for the wire port.
    pub wire: usize,
    /// The room for all shares.
    pub shared: usize,
    /// The use from which the other fields follow.
    pub occupied: Occupied,
}

/// The node's memory for buffers and scripts.
pub struct Pool {
    size: AtomicCell<Size>,
    charges: Mutex<Charges>,
}

/// The bytes charged to each principal. Principals with no charge have no entry.
type Charges = HashMap<PrincipalId, PerUse>;
/// A number of bytes for each of [`Use::ALL`].
type PerUse = [usize; Use::ALL.len()];

/// A reservation in the pool, for one connection, request or thread.
pub struct Share<P: Deref<Target = Pool>> {
    pool: P,
    kind: Use,
    principal: PrincipalId,
    /// The size beyond [`Use::free_bytes`].
    bytes: usize,
}

impl Use {
    const ALL: [Use; 7] = [
        Use::HttpRequests,
        Use::HttpResponses,
        Use::Redis,
        Use::Scripts,
        Use::Relays,
        Use::Profiles,
        Use::NearCaches,
    ];

    /// The size up to which a share is not charged.
    pub const fn free_bytes(self) -> usize {
        match self {
            Use::HttpRequests | Use::HttpResponses => 2 << 10,
            Use::Redis => 128 << 10,
            Use::Scripts | Use::Relays | Use::Profiles | Use::NearCaches => 0,
        }
    }

    /// The name in status reports and metrics.
    fn name(self) -> &'static str {
        match self {
            Use::HttpRequests => "http_requests",
            Use::HttpResponses => "http_responses",
            Use::Redis => "redis",
            Use::Scripts => "scripts",
            Use::Relays => "relays",
            Use::Profiles => "profiles",
            Use::NearCaches => "near_caches",
        }
    }
}

impl Size {
    /// Divides the memory of a node whose limit is `memory` bytes.
    fn of(memory: usize, occupied: Occupied) -> Size {
        let margin = memory / 16;
        let left = memory.saturating_sub(margin + occupied.data + occupied.sockets);

        // The data may grow while buffers drain, so a part of its room is never borrowed.
        let with_loan = three_quarters(left).min(BORROWED_BYTES_MAX);
        let bytes = left.min(with_loan.max(memory / 8));

        // A data thread can pass its limit by a few frames, which the shares then lack.
        let wire = (memory / 16).max(bytes / 6);
        let shared = bytes.saturating_sub(wire.max(occupied.wire)).max(SHARED_BYTES_MIN);
        Size { memory, wire, shared, occupied }
    }

    /// The size of the whole pool.
    pub fn total(self) -> usize {
        self.wire.max(self.occupied.wire) + self.shared
    }
}

impl Pool {
    /// Creates the pool of a node that has `memory` bytes and no data yet.
    pub fn new(memory: u64) -> Pool {
        let size = Size::of(memory as usize, Occupied::default());
        Pool { size: AtomicCell::new(size), charges: Mutex::default() }
    }

    /// Follows a measurement of the node, whose limit is now `memory` bytes.
    pub fn resize(&self, memory: u64, occupied: Occupied) {
        self.size.store(Size::of(memory as usize, occupied));
    }

    /// The size at the last measurement.
    pub fn size(&self) -> Size {
        self.size.load()
    }

    /// Each use of the pool in bytes, with its name in status reports and metrics.
    pub fn uses(&self) -> Vec<(&'static str, u64)> {
        let charges = self.charges();
        let shares = Use::ALL.map(|kind| (kind.name(), total_of(&charges, kind)));
        let all = shares.into_iter().chain([("wire", self.size().occupied.wire)]);
        all.map(|(name, bytes)| (name, bytes as u64)).collect()
    }

    /// True if `principal` has reached its limit for one kind of use.
    pub fn is_spent(&self, kind: Use, principal: PrincipalId) -> bool {
        !self.has_room(&self.charges(), kind, principal)
    }

    fn has_room(&self, charges: &Charges, kind: Use, principal: PrincipalId) -> bool {
        let own = charge_of(charges, kind, principal);
        own == 0 || own < self.limit(charges, kind, principal)
    }

    /// The limit on all of a principal's shares of one kind.
    fn limit(&self, charges: &Charges, kind: Use, principal: PrincipalId) -> usize {
        let others = charges.iter().filter(|(id, _)| **id != principal);
        let taken = others.map(|(_, uses)| uses.iter().sum());
        let allowance = allowance(principal, left_by(taken, self.size().shared));

        let other_kinds = Use::ALL.into_iter().filter(|it| *it != kind);
        let taken = other_kinds.map(|other| charge_of(charges, other, principal));
        three_quarters(left_by(taken, allowance))
    }

    fn charges(&self) -> MutexGuard<'_, Charges> {
        self.charges.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P: Deref<Target = Pool>> Share<P> {
    pub fn new(pool: P, kind: Use, principal: PrincipalId) -> Share<P> {
        Share { pool, kind, principal, bytes: 0 }
    }

    /// Sets the size of a buffer that exists already, even beyond the limit. Returns false if it
    /// grew while its principal was at its limit.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let new = bytes.saturating_sub(self.kind.free_bytes());
        if new == self.bytes {
            return true;
        }

        let mut charges = self.pool.charges();
        let fits = new < self.bytes || self.pool.has_room(&charges, self.kind, self.principal);
        self.recharge(&mut charges, new);
        self.bytes = new;
        fits
    }

    /// Lowers the share's size to `bytes`, unless it is smaller.
    pub fn shrink(&mut self, bytes: usize) {
        self.resize(bytes.min(self.bytes + self.kind.free_bytes()));
    }

    /// Grows the share to `bytes` before they are allocated. Returns false, and changes nothing, if
    /// that would exceed its principal's limit.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        let mut charges = self.pool.charges();
        let siblings = charge_of(&charges, self.kind, self.principal) - self.bytes;
        let fits = siblings + bytes <= self.pool.limit(&charges, self.kind, self.principal);
        if fits {
            self.recharge(&mut charges, bytes);
            self.bytes = bytes;
        }
        fits
    }

    /// Grows the share towards `bytes` with all the room that is free, whatever its principal's
    /// limit, and returns its new size. It is for work that runs alone and ends soon.
    pub fn reserve_free(&mut self, bytes: usize) -> usize {
        let mut charges = self.pool.charges();
        let free = self.pool.size().shared.saturating_sub(charges.values().flatten().sum());
        let new = bytes.min(self.bytes + free);
        self.recharge(&mut charges, new);
        self.bytes = new;
        new
    }

    /// Reassigns the share to another principal, which the next `resize` charges.
    pub fn assign(&mut self, principal: PrincipalId) {
        if principal != self.principal {
            self.resize(0);
            self.principal = principal;
        }
    }

    /// True if the share is larger than [`Use::free_bytes`].
    pub fn is_charged(&self) -> bool {
        self.bytes > 0
    }

    /// True if the share's principal has reached its limit.
    pub fn is_spent(&self) -> bool {
        self.pool.is_spent(self.kind, self.principal)
    }

    /// True if the pool has shrunk below the shares of this kind, and this one should be given up.
    pub fn is_recalled(&self) -> bool {
        let charges = self.pool.charges();
        total_of(&charges, self.kind) > self.pool.size().shared
            && !self.pool.has_room(&charges, self.kind, self.principal)
    }

    /// True if the principal's shares of this kind are within its part of `bytes_max`, a further
    /// limit on that kind.
    pub fn is_within(&self, bytes_max: usize) -> bool {
        let charges = self.pool.charges();
        let others = charges.iter().filter(|(id, _)| **id != self.principal);
        let left = left_by(others.map(|(_, uses)| uses[self.kind as usize]), bytes_max);
        charge_of(&charges, self.kind, self.principal) <= allowance(self.principal, left)
    }

    /// Returns the limit that the share would have in an otherwise empty pool, if it exceeds even
    /// that.
    pub fn exceeded_limit_alone(&self) -> Option<usize> {
        let limit = self.pool.limit(&Charges::new(), self.kind, self.principal);
        (self.bytes > limit).then_some(limit)
    }

    /// Replaces this share's charge with one of `bytes`.
    fn recharge(&self, charges: &mut Charges, bytes: usize) {
        let uses = charges.entry(self.principal).or_default();
        uses[self.kind as usize] = uses[self.kind as usize] - self.bytes + bytes;
        if *uses == PerUse::default() {
            charges.remove(&self.principal);
        }
    }
}

impl<P: Deref<Target = Pool>> Drop for Share<P> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

fn charge_of(charges: &Charges, kind: Use, principal: PrincipalId) -> usize {
    charges.get(&principal).map_or(0, |uses| uses[kind as usize])
}

fn total_of(charges: &Charges, kind: Use) -> usize {
    charges.values().map(|uses| uses[kind as usize]).sum()
}

/// The part of `room` that others leave, who have each `taken` some. One large reply can take its
/// owner far past its limit, and that excess does not count against the rest.
fn left_by(taken: impl Iterator<Item = usize>, room: usize) -> usize {
    room.saturating_sub(taken.map(|bytes| bytes.min(three_quarters(room))).sum())
}

/// The part that a principal may use of the room that the others have `left`.
fn allowance(principal: PrincipalId, left: usize) -> usize {
    if principal == PrincipalId::ANONYMOUS { left } else { three_quarters(left) }
}

fn three_quarters(bytes: usize) -> usize {
    bytes / 4 * 3
}

#[cfg(test)]
mod tests;
