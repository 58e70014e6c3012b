//! The cache keys that a request writes.

use wire::cache::ops::Keyed;
use wire::limits::APPLY_OPS_MAX;
use wire::message::{CacheRequest, LockRequest};
use wire::{Kind, Request, batch};

/// The keys that a request writes, alone, in a batch or a list of operations, or guarded by a lock.
pub fn keys_written<'a>(request: &Request<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let request = &without_key(request);
    let (writes, ops): (&[u8], &[u8]) = match request {
        Request::Cache(CacheRequest::CacheBatch(it)) => (it.writes, &[]),
        Request::Cache(CacheRequest::CacheApply(it)) => (&[], it.ops),
        _ => (&[], &[]),
    };
    let single = (writes.is_empty() && ops.is_empty()).then_some(*request);
    let batched = batch::read(writes).map_while(Result::ok);
    // A key that is only checked or read counts too: it may be missing here, and still be in a near cache.
    let listed = Keyed::each(ops).take(APPLY_OPS_MAX).map_while(Result::ok).map(|it| it.key);
    single.into_iter().chain(batched).filter_map(key_written).chain(listed)
}

/// The write that a request with an idempotency key encloses, or else the request itself.
fn without_key<'a>(request: &Request<'a>) -> Request<'a> {
    match request {
        Request::Cache(CacheRequest::CacheOnce(it)) => {
            Request::read(Kind(it.kind), it.request).unwrap_or(*request)
        }
        _ => *request,
    }
}

/// The cache key that a single write changes, if any.
fn key_written(write: Request<'_>) -> Option<&[u8]> {
    match write {
        // An owned key is in no other near cache.
        Request::Cache(CacheRequest::CacheWriteBack(_)) => None,
        Request::Cache(_) if write.facts().is_call => write.name(),
        Request::Lock(LockRequest::LockGuarded(it)) => {
            let Request::Cache(inner) = Request::read(Kind(it.kind), it.request).ok()? else {
                return None;
            };
            Request::Cache(inner).name()
        }
        _ => None,
    }
}
