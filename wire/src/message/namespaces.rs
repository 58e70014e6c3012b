//! Conversions between a cache namespace's policy and the requests that set it.

use super::{CacheConfigure, CacheSetAutoEviction, CacheSetPolicy, Eviction, OnFull};
use crate::cache::namespaces::Policy;
use crate::request::Call;

impl Policy {
    /// Returns the policy that a [`CacheConfigure`] request sets.
    pub fn of(request: &CacheConfigure<'_>) -> Policy {
        let &CacheConfigure { bytes_max, ttl_ms, jitter_ms, sharing, eviction, .. } = request;
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// Builds the request that sets this policy.
    pub fn request(self, call: Call, namespace: &[u8]) -> CacheConfigure<'_> {
        let Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction } = self;
        CacheConfigure { call, bytes_max, ttl_ms, jitter_ms, sharing, eviction, namespace }
    }

    /// Returns the policy that a [`CacheSetPolicy`] request sets.
    pub fn set_by(request: &CacheSetPolicy<'_>) -> Policy {
        let &CacheSetPolicy { bytes_max, ttl_ms, jitter_ms, sharing, eviction, .. } = request;
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// Builds the request that sets this policy and the behaviour when the namespace is full.
    pub fn request_with(self, on_full: OnFull, call: Call, namespace: &[u8]) -> CacheSetPolicy<'_> {
        let Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction } = self;
        CacheSetPolicy { call, bytes_max, ttl_ms, jitter_ms, sharing, eviction, on_full, namespace }
    }

    /// Returns the policy that a [`CacheSetAutoEviction`] request sets.
    pub fn set_by_auto(request: &CacheSetAutoEviction<'_>) -> Policy {
        let &CacheSetAutoEviction { bytes_max, ttl_ms, jitter_ms, sharing, .. } = request;
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction: Eviction::S3Fifo }
    }

    /// Builds the request that sets this policy, but lets the shard choose the eviction algorithm.
    pub fn request_auto(self, call: Call, namespace: &[u8]) -> CacheSetAutoEviction<'_> {
        let Policy { bytes_max, ttl_ms, jitter_ms, sharing, .. } = self;
        CacheSetAutoEviction { call, bytes_max, ttl_ms, jitter_ms, sharing, namespace }
    }
}
