//! The near caches of the gateways, and their reservations in the pool.
//!
//! A near cache keeps its reservation for as long as its gateway lives. So all of them together get
//! only a small part of the memory, which the pool of a full node can spare.

use crate::pool::{Pool, Share, Use};
use client::NearCache;
use std::sync::Arc;
use wire::auth::PrincipalId;

/// The largest size of the node's near cache for anonymous callers, in bytes.
const ANONYMOUS_BYTES_MAX: usize = 16 << 20;
/// The largest size of the near cache in each principal's gateway, in bytes.
const OWN_BYTES_MAX: usize = 1 << 20;
/// All near caches together may take `1 / ALL_PART` of the node's memory.
const ALL_PART: usize = 64;
/// One near cache may take `1 / ONE_PART` of the node's memory.
const ONE_PART: usize = 256;

/// A near cache, and the reservation of its size.
pub(super) struct Near {
    pub cache: NearCache,
    pub _share: Share<Arc<Pool>>,
}

/// Reserves the memory for a near cache of `principal`, and returns its size in bytes. Returns
/// `None` if there is no room.
pub(super) fn reserve(
    pool: &Arc<Pool>,
    principal: PrincipalId,
) -> Option<(Share<Arc<Pool>>, usize)> {
    let memory = pool.size().memory;
    let bytes_max =
        if principal == PrincipalId::ANONYMOUS { ANONYMOUS_BYTES_MAX } else { OWN_BYTES_MAX };
    let bytes = bytes_max.min(memory / ONE_PART);

    let mut share = Share::new(Arc::clone(pool), Use::NearCaches, principal);
    let is_reserved = share.try_reserve(bytes);
    (is_reserved && share.is_within(memory / ALL_PART)).then_some((share, bytes))
}

#[test]
fn the_near_caches_of_many_principals_stay_within_their_part_of_the_memory() {
    let pool = Arc::new(Pool::new(1 << 30));
    let reserved = || pool.uses().into_iter().find(|(name, _)| *name == "near_caches").unwrap().1;

    let shares = Vec::from_iter((0..100).filter_map(|id| reserve(&pool, PrincipalId(id))));
    assert_eq!(shares[0].1, 4 << 20);
    assert_eq!(reserved(), 15 << 20);

    drop(shares);
    assert_eq!(reserved(), 0);
}
