//! Guarded writes: writes that are applied only while a lock is held.
//!
//! A lock cannot stop a client that paused past the end of its grant. So the client sends its fence with each write, and the entry
//! that writes also compares the fence with the grant. A replaced holder writes nothing, however late its request arrives.
//!
//! - The lock must be held exclusively, by any session: a holder may delegate its work.
//! - The lock and the written name must be in one shard, which a common `{tag}` ensures.

use crate::level::Level;
use crate::machine::Machine;
use wire::message::{CacheRequest, LockGuarded, QueueRequest};
use wire::{Code, Kind, Request, name};

impl Machine {
    /// Decodes a write that is nested in another request. A request kind introduced at [`Level::TOPICS`] or later is
    /// refused as unknown until the shard reaches that kind's feature level, just as an older build would refuse it.
    pub(in crate::machine) fn read_write<'a>(
        &self,
        kind: Kind,
        body: &'a [u8],
    ) -> Result<Request<'a>, Code> {
        let since = Request::facts_of(kind).map_or(Level::OLDEST, |facts| Level(facts.level));
        match since >= Level::TOPICS && since > self.registry.level() {
            true => Err(Code::UnknownKind),
            false => Request::read(kind, body),
        }
    }

    /// Decodes and validates a guarded write, and returns it if the lock is still held under the given fence.
    pub(in crate::machine) fn guarded<'a>(
        &self,
        guarded: &LockGuarded<'a>,
    ) -> Result<Request<'a>, Code> {
        let &LockGuarded { call, fence, kind, name: lock, request } = guarded;
        let mut write = self.read_write(Kind(kind), request)?;
        let takes = matches!(
            write,
            Request::Cache(CacheRequest::CachePut(_) | CacheRequest::CacheDelete(_))
                | Request::Queue(
                    QueueRequest::QueuePush(_)
                        | QueueRequest::QueueSend(_)
                        | QueueRequest::QueueAck(_)
                        | QueueRequest::QueueNack(_)
                )
        );
        if !takes {
            return Err(Code::BadMessage);
        }
        write.set_call(call);
        write.validate()?;
        if write.name().map(name::tag) != Some(name::tag(lock)) {
            return Err(Code::GuardApart);
        }
        match self.locks.is_held_under(&self.registry, lock, fence) {
            true => Ok(write),
            false => Err(Code::GuardStale),
        }
    }
}
