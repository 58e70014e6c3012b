//! Guarded writes: writes that are applied only while a lock is held.
//!
//! A lock cannot stop a client that paused past the end of its grant. So the client sends its
//! grant's fencing token with each write. One log entry both checks that this grant still holds the
//! lock and applies the write. A client that has lost the lock writes nothing, however late its
//! request arrives.
//!
//! - The lock must be held exclusively, but not necessarily by the writer's session: a holder may
//!   pass its token to another client.
//! - The lock and the written name must be in one shard, which a common `{tag}` ensures.

use crate::level::Level;
use crate::machine::Machine;
use wire::message::{CacheRequest, LockGuarded, QueueRequest};
use wire::{Code, Kind, Request, name};

impl Machine {
    /// Decodes a write that is nested in another request. A request kind introduced at
    /// [`Level::TOPICS`] or later is refused as unknown until the shard reaches that kind's feature
    /// level, just as an older build would refuse it.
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

    /// Decodes and validates a guarded write, and returns it if the lock is still held under the
    /// given fence.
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
