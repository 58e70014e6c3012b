//! This shard's part in cross-shard deadlock detection: reporting which transactions wait for
//! which, and ending a victim's wait.
//!
//! The shard leaders combine these reports to find a cycle of waits. The victim is the cycle's
//! youngest transaction, and a [`Deadlock`] log entry is proposed in the shard where it waits. The
//! entry names the victim's waiting call and the transaction that blocked the call. It ends the
//! call only if that transaction still blocks it.

use crate::ids::SessionId;
use crate::machine::Machine;
use crate::machine::context::ApplyContext;
use crate::machine::sessions::{Owner, Transaction};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Detail;
use wire::bytes::{Put, Reader, Short};

/// The cluster-wide identity of a transaction. The youngest transaction compares greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransactionId {
    /// The start time by the client's clock, in milliseconds.
    pub begun_ms: u64,
    /// The session that owns the transaction.
    pub session: SessionId,
    /// The transaction's number within its session.
    pub number: u64,
}

/// Identifies a call in which a transaction waits for a lock. A shard never reuses an id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaitId {
    /// The waiting transaction.
    pub by: TransactionId,
    /// The sequence number of the waiting call in its session.
    pub sequence: u64,
}

/// A handle with which this shard finds one of its own waits in constant time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalWait {
    /// The wait's number from the shard's counter. Later waits have higher tickets.
    pub ticket: u64,
    slot: u32,
    /// The time at which the wait began, or [`Elapsed::ZERO`] if unknown.
    pub since: Elapsed,
    /// The id by which other shards refer to the wait.
    pub id: WaitId,
}

/// The position at which a scan over a lock's many holders continues.
pub type HolderCursor = (u32, u64);

/// The payload of an entry that breaks a deadlock cycle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadlock<'a> {
    /// The victim's wait, which the entry ends.
    pub wait: WaitId,
    /// The transaction that holds the lock for which the victim waits.
    pub holder: TransactionId,
    /// The description of the cycle, for the victim's error reply.
    pub cycle: Detail<'a>,
}

impl TransactionId {
    /// The encoded size, in bytes.
    pub const BYTES: usize = 8 + 16 + 8;

    /// Appends the encoded id.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.begun_ms);
        out.put(&self.session.0);
        out.put_u64(self.number);
    }

    /// Decodes an id from the reader.
    ///
    /// # Errors
    /// [`Short`] if the input ends before the id is complete.
    pub fn take(from: &mut Reader<'_>) -> Result<TransactionId, Short> {
        let begun_ms = from.u64()?;
        let session = SessionId(from.array()?);
        Ok(TransactionId { begun_ms, session, number: from.u64()? })
    }
}

impl WaitId {
    /// The encoded size, in bytes.
    pub const BYTES: usize = TransactionId::BYTES + 8;

    /// Appends the encoded id.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.by.put(out);
        out.put_u64(self.sequence);
    }

    /// Decodes an id from the reader.
    ///
    /// # Errors
    /// [`Short`] if the input ends before the id is complete.
    pub fn take(from: &mut Reader<'_>) -> Result<WaitId, Short> {
        Ok(WaitId { by: TransactionId::take(from)?, sequence: from.u64()? })
    }
}

impl<'a> Deadlock<'a> {
    /// Appends the encoded payload.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.wait.put(out);
        self.holder.put(out);
        self.cycle.encode(out);
    }

    /// Decodes a payload. Returns `None` if it is malformed.
    pub fn decode(payload: &'a [u8]) -> Option<Deadlock<'a>> {
        let mut from = Reader::new(payload);
        let wait = WaitId::take(&mut from);
        let holder = TransactionId::take(&mut from);
        let cycle = Detail::decode(from.rest()).ok()??;
        Some(Deadlock { wait: wait.ok()?, holder: holder.ok()?, cycle })
    }
}

impl Machine {
    /// True if a transaction that may hold locks in other shards is waiting here. Called in every
    /// loop iteration.
    #[inline]
    pub fn has_waits(&self) -> bool {
        self.registry.has_tracked_waits()
    }

    /// Iterates over the lock waits that began after the wait with `ticket`, oldest first. A ticket
    /// is the number that a wait gets when it begins. Only the waits of transactions that may hold
    /// locks in other shards are included.
    #[inline]
    pub fn waits_after(&self, ticket: u64) -> impl Iterator<Item = LocalWait> {
        let waits = self.registry.tracked_waits_after(ticket);
        waits.map(|(ticket, slot)| {
            let since = self.registry.waiter(slot).wait.since;
            LocalWait { ticket, slot, since, id: self.wait_id(slot) }
        })
    }

    /// The time at which the awaited lock was granted to the oldest of its current holders, or
    /// [`Elapsed::MAX`] if the lock has no holder now. Returns `None` if the wait has ended.
    pub fn blocked_since(&self, wait: &LocalWait) -> Option<Elapsed> {
        let waiter = self.registry.waiter_at(wait.slot).filter(|it| it.ticket == wait.ticket);
        waiter.map(|_| self.locks.oldest_grant_time(&self.registry, wait.slot))
    }

    /// Checks that `wait` is still waiting, and that a grant of transaction `by` blocks it. If so,
    /// returns the lock's name and that grant's fencing token.
    pub fn blocked_by(&self, wait: &WaitId, by: &TransactionId) -> Option<(&[u8], u64)> {
        let slot = self.find_wait(wait)?;
        let fence = self.locks.blocking_fence(&self.registry, slot, self.owner(by)?)?;
        Some((&self.registry.waiter(slot).wait.name, fence))
    }

    /// Finds the transactions that block a call, each with its fencing token. Inspects up to `most`
    /// holders starting at `cursor`, so that repeated invocations cover all holders.
    pub fn blocking_holders(
        &self,
        wait: &WaitId,
        cursor: &mut HolderCursor,
        most: usize,
    ) -> Vec<(TransactionId, u64)> {
        let Some(slot) = self.find_wait(wait) else { return Vec::new() };
        let holders = self.locks.blocking_holders(&self.registry, slot, cursor, most).into_iter();
        let tracked = holders.filter(|(owner, _)| owner.transaction.is_tracked());
        tracked.map(|(owner, fence)| (self.transaction_id(owner), fence)).collect()
    }

    /// Applies a [`Deadlock`] entry: refuses the victim's call if the named holder still blocks it.
    pub(in crate::machine) fn end_deadlock(
        &mut self,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(Deadlock { wait, holder, cycle }) = Deadlock::decode(payload) else { return };
        let Some(slot) = self.find_wait(&wait) else { return };
        let Some(holder) = self.owner(&holder) else { return };

        if self.locks.blocking_fence(&self.registry, slot, holder).is_some() {
            self.locks.refuse_deadlocked(&mut self.registry, slot, cycle.into_owned(), context);
        }
    }

    fn wait_id(&self, slot: u32) -> WaitId {
        let wait = &self.registry.waiter(slot).wait;
        let owner = wait.request.owner(wait.session).expect("a transaction waits for locks");
        WaitId { by: self.transaction_id(owner), sequence: wait.sequence }
    }

    fn transaction_id(&self, owner: Owner) -> TransactionId {
        let Owner { session, transaction: Transaction { begun_ms, id } } = owner;
        TransactionId { begun_ms, session: self.registry.session_id(session), number: id }
    }

    /// Converts a cluster-wide transaction id to this shard's `Owner`. Returns `None` if the
    /// transaction's session has ended.
    ///
    /// Also returns `None` while this shard is paused for a split. The waits listed here may be out
    /// of date then: the new shard that took over some of the locks may already have ended them.
    fn owner(&self, id: &TransactionId) -> Option<Owner> {
        let transaction = Transaction { begun_ms: id.begun_ms, id: id.number };
        let session = self.registry.find_session(id.session).filter(|_| !self.is_paused())?;
        Some(Owner { session, transaction })
    }

    /// The waiter slot of the call that `wait` identifies. A later wait of the same transaction
    /// does not match.
    fn find_wait(&self, wait: &WaitId) -> Option<u32> {
        let mut waits = self.registry.tracked_waits_of(self.owner(&wait.by)?).iter().copied();
        waits.find(|slot| self.registry.waiter(*slot).wait.sequence == wait.sequence)
    }
}
