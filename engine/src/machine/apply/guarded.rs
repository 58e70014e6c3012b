//! Guarded writes: writes that are applied only while a lock is held.
//!
//! A lock cannot stop a client that paused past the end of its grant. So the client sends its fence with each write, and the entry
//! that writes also compares the fence with the grant. A replaced holder writes nothing, however late its request arrives.
//!
//! - The lock must be held exclusively, by any session: a holder may delegate its work.
//! - The lock and the written name must be in one shard, which a common `{tag}` ensures.

use crate::level::Level;
use crate::machine::Machine;
use crate::mutant::{self, Mutant};
use wire::message::{CacheRequest, LockGuarded, QueueRequest};
use wire::{Code, Kind, Request, name};

impl Machine {
    /// A write within another request. What came with topics is not known before them, as it is not to an older build.
    pub(in crate::machine) fn read_write<'a>(
        &self,
        kind: Kind,
        body: &'a [u8],
    ) -> Result<Request<'a>, Code> {
        let since = Request::facts_of(kind).map_or(Level::OLDEST, |facts| Level(facts.level));
        match since >= Level::TOPICS && since > self.ledger.level() {
            true => Err(Code::UnknownKind),
            false => Request::read(kind, body),
        }
    }

    /// The write that a lock guards, if it is to be done.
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
        write.vet()?;
        if write.name().map(name::tag) != Some(name::tag(lock)) {
            return Err(Code::GuardApart);
        }
        match self.locks.is_held_under(&self.ledger, lock, fence) || !refuses_stale() {
            true => Ok(write),
            false => Err(Code::GuardStale),
        }
    }
}

/// Nothing is written for a holder that has been replaced.
fn refuses_stale() -> bool {
    !mutant::on(Mutant::StaleGuardWrites)
}
