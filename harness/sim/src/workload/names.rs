//! The namespaces of each feature's clients. No two features share a namespace, so each checker
//! knows which names are its own, while all clients share the shards' sessions, logs and budgets.

use super::auth::{SCRIPTS, TENANTS};
use crate::Feature;

/// The number of the Redis database that the Redis port's callers use.
pub(crate) const REDIS_DATABASE: u8 = 7;
/// The number of the Redis database that is flushed.
pub(crate) const FLUSHED_DATABASE: u8 = 8;
/// The namespace of the gateways' callers.
pub(crate) const GATEWAYS: &str = "http";
/// The namespace in which the workers of a tight run may evict keys.
pub(crate) const TIGHT: &str = "tight";
/// The namespace in which the workers of a tight run forbid eviction.
pub(crate) const TIGHT_PINNED: &str = "tight-pinned";
/// The principal that takes all the room that it can at the end of a tight run, in the two
/// namespaces above.
pub(crate) const HOG: &str = "hog";
/// The principal that must be served beside the hog, and its namespace for messages.
pub(crate) const BYSTANDER: &str = "bystander";
/// The bystander's namespace for keys that never evict.
pub(crate) const BYSTANDER_PINNED: &str = "bystander-pinned";

/// Returns the namespaces of a feature's clients. They are also the rights of those clients when
/// they are a tenant.
pub(crate) fn namespaces(feature: Feature) -> &'static [&'static str] {
    match feature {
        Feature::Clients => &[
            "cache", "count", "fill", "locks", "mark", "pair", "queue", "r", "redis0", "redis1",
            "redis15",
        ],
        Feature::Topics => &["topic"],
        Feature::Gateways => &[GATEWAYS],
        Feature::Auth => &[TENANTS[0], TENANTS[1], TENANTS[2], TENANTS[3], SCRIPTS],
        Feature::Redis => &["redis7", "redis8"],
        Feature::Tight => &[TIGHT, TIGHT_PINNED, BYSTANDER, BYSTANDER_PINNED],
        Feature::NearCaches | Feature::Subscriptions | Feature::Splits | Feature::Upgrades => &[],
    }
}

/// True if the reference model follows the locks, queues and keys of this namespace.
pub(crate) fn is_modelled_namespace(namespace: &[u8]) -> bool {
    let others = Feature::ALL.into_iter().filter(|feature| !feature.is_modelled());
    !others.flat_map(namespaces).any(|other| other.as_bytes() == namespace)
}

/// True if the reference model follows the lock, queue or key with this name.
pub(crate) fn is_modelled(name: &[u8]) -> bool {
    is_modelled_namespace(wire::name::namespace(name))
}
