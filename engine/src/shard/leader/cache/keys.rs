//! The cache keys that a request writes.

use wire::cache::ops::Keyed;
use wire::limits::APPLY_OPS_MAX;
use wire::message::{CacheRequest, LockRequest};
use wire::{Kind, Request, batch};

/// Returns the cache keys that a request writes. This covers single writes, batches, lists of
/// operations, and writes guarded by a lock.
pub fn keys_written<'a>(request: &Request<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let request = &without_key(request);
    let (writes, ops): (&[u8], &[u8]) = match request {
        Request::Cache(CacheRequest::CacheBatch(it)) => (it.writes, &[]),
        Request::Cache(it) => (&[], it.operations().unwrap_or_default()),
        _ => (&[], &[]),
    };

    let single = (writes.is_empty() && ops.is_empty()).then_some(*request);
    let batched = batch::read(writes).map_while(Result::ok);
    // Include the keys that a `CacheApply` only checks or reads. If such a key was evicted, the
    // request sees it as missing, so near caches must first stop serving its old value.
    let listed = Keyed::each(ops).take(APPLY_OPS_MAX).map_while(Result::ok).map(|it| it.key);

    single.into_iter().chain(batched).filter_map(key_written).chain(listed)
}

/// Unwraps a `CacheOnce`, which adds an idempotency key to a write. Any other request is returned
/// unchanged.
fn without_key<'a>(request: &Request<'a>) -> Request<'a> {
    match request {
        Request::Cache(CacheRequest::CacheOnce(it)) => {
            Request::read(Kind(it.kind), it.request).unwrap_or(*request)
        }
        _ => *request,
    }
}

/// Returns the key that a single write must invalidate in near caches, if any.
fn key_written(write: Request<'_>) -> Option<&[u8]> {
    match write {
        // A write-back needs no invalidation, because an owned key is in no other near cache.
        Request::Cache(CacheRequest::CacheWriteBack(_)) => None,
        // A hold writes only the keys that it stages.
        Request::Cache(CacheRequest::CacheHold(_)) => None,
        Request::Cache(_) if write.facts().is_call => write.name(),
        Request::Lock(LockRequest::LockGuarded(guarded)) => {
            let Request::Cache(inner) = Request::read(Kind(guarded.kind), guarded.request).ok()?
            else {
                return None;
            };
            Request::Cache(inner).name()
        }
        _ => None,
    }
}
