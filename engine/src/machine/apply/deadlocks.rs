//! This shard's part in cross-shard deadlock detection: reporting which transactions wait for which, and ending a victim's wait.
//!
//! The shard leaders' detector assembles a cycle from these reports. Its verdict is a [`Deadlock`] entry in the shard where the
//! youngest transaction waits. That entry ends only the call that it names, and only if the same transaction still blocks it.

use crate::ids::SessionId;
use crate::machine::Machine;
use crate::machine::context::Turn;
use crate::machine::sessions::{Owner, Transaction};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Detail;
use wire::bytes::{Put, Reader, Short};

/// A transaction, as every shard knows it. The greatest is the youngest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransactionId {
    /// When it began, by its client's clock, in milliseconds.
    pub begun_ms: u64,
    /// Whose it is.
    pub session: SessionId,
    /// Its number in the session.
    pub number: u64,
}

/// A call by which a transaction waits for a lock. No other call of its shard is ever called the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaitId {
    /// Who waits.
    pub by: TransactionId,
    /// The number of the call in its session.
    pub sequence: u64,
}

/// A wait as its own shard finds it again, at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitHere {
    /// Its number: later waits have higher ones.
    pub ticket: u64,
    slot: u32,
    /// When it began; [`Elapsed::ZERO`] if that is not known.
    pub since: Elapsed,
    /// What others call it.
    pub id: WaitId,
}

/// Whose grant comes next of a lock that many hold: how far somebody came with asking for all of them.
pub type GrantsTurn = (u32, u64);

/// What an entry says that breaks a circle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadlock<'a> {
    /// The wait that ends.
    pub wait: WaitId,
    /// Who holds what it is for.
    pub holder: TransactionId,
    /// What the call is told.
    pub circle: Detail<'a>,
}

impl TransactionId {
    /// Its size, in bytes.
    pub const BYTES: usize = 8 + 16 + 8;

    /// Appends its bytes.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.begun_ms);
        out.put(&self.session.0);
        out.put_u64(self.number);
    }

    /// Takes one off the front.
    ///
    /// # Errors
    /// [`Short`].
    pub fn take(from: &mut Reader<'_>) -> Result<TransactionId, Short> {
        let (begun_ms, session) = (from.u64()?, SessionId(from.array()?));
        Ok(TransactionId { begun_ms, session, number: from.u64()? })
    }
}

impl WaitId {
    /// Its size, in bytes.
    pub const BYTES: usize = TransactionId::BYTES + 8;

    /// Appends its bytes.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.by.put(out);
        out.put_u64(self.sequence);
    }

    /// Takes one off the front.
    ///
    /// # Errors
    /// [`Short`].
    pub fn take(from: &mut Reader<'_>) -> Result<WaitId, Short> {
        Ok(WaitId { by: TransactionId::take(from)?, sequence: from.u64()? })
    }
}

impl<'a> Deadlock<'a> {
    /// Appends its bytes, the payload of an entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.wait.put(out);
        self.holder.put(out);
        self.circle.encode(out);
    }

    /// Reads that payload. `None`: it is none.
    pub fn decode(payload: &'a [u8]) -> Option<Deadlock<'a>> {
        let mut from = Reader::new(payload);
        let (wait, holder) = (WaitId::take(&mut from), TransactionId::take(&mut from));
        let circle = Detail::decode(from.rest()).ok()??;
        Some(Deadlock { wait: wait.ok()?, holder: holder.ok()?, circle })
    }
}

impl Machine {
    /// Whether a transaction waits that may hold something elsewhere. This is asked in each turn.
    #[inline]
    pub fn has_waits(&self) -> bool {
        self.ledger.has_tracked_waits()
    }

    /// The waits of transactions that may hold something elsewhere: those that began after the one with this ticket, in
    /// order.
    #[inline]
    pub fn waits_after(&self, ticket: u64) -> impl Iterator<Item = WaitHere> {
        let waits = self.ledger.tracked_waits_after(ticket);
        waits.map(|(ticket, slot)| {
            let since = self.ledger.waiter(slot).wait.since;
            WaitHere { ticket, slot, since, id: self.wait_id(slot) }
        })
    }

    /// Since when somebody holds that for which a call waits, without a break; [`Elapsed::MAX`] = nobody does now. `None`:
    /// the call waits no more.
    pub fn kept_since(&self, wait: &WaitHere) -> Option<Elapsed> {
        let waiter = self.ledger.waiter_at(wait.slot).filter(|it| it.ticket == wait.ticket);
        waiter.map(|_| self.locks.kept_since(&self.ledger, wait.slot))
    }

    /// The name of the lock for which a call waits, and the fence by which a transaction keeps it waiting, if both are so.
    pub fn kept_waiting(&self, wait: &WaitId, by: &TransactionId) -> Option<(&[u8], u64)> {
        let slot = self.find_wait(wait, |sequence| sequence == wait.sequence)?;
        let fence = self.locks.fence_against(&self.ledger, slot, self.owner(by)?)?;
        Some((&self.ledger.waiter(slot).wait.name, fence))
    }

    /// The transactions that keep a call waiting, each with its fence. Of many holders so many are looked at, in turns.
    pub fn holders_against(
        &self,
        wait: &WaitId,
        turn: &mut GrantsTurn,
        most: usize,
    ) -> Vec<(TransactionId, u64)> {
        let slot = self.find_wait(wait, |sequence| sequence == wait.sequence);
        let Some(slot) = slot else { return Vec::new() };
        let holders = self.locks.holders_against(&self.ledger, slot, turn, most).into_iter();
        let tracked = holders.filter(|(owner, _)| owner.transaction.is_tracked());
        tracked.map(|(owner, fence)| (self.transaction_id(owner), fence)).collect()
    }

    /// An entry ends a wait of a circle, if it is still one.
    pub(in crate::machine) fn end_deadlock(&mut self, payload: &[u8], turn: &mut Turn<'_>) {
        let Some(Deadlock { wait, holder, circle }) = Deadlock::decode(payload) else { return };
        let slot = self.find_wait(&wait, |sequence| is_meant(&wait, sequence));
        let (Some(slot), Some(holder)) = (slot, self.owner(&holder)) else { return };
        if self.locks.fence_against(&self.ledger, slot, holder).is_some() {
            self.locks.refuse_for(&mut self.ledger, slot, circle.into_owned(), turn);
        }
    }

    fn wait_id(&self, slot: u32) -> WaitId {
        let wait = &self.ledger.waiter(slot).wait;
        let owner = wait.ask.owner(wait.session).expect("a transaction waits for locks");
        WaitId { by: self.transaction_id(owner), sequence: wait.sequence }
    }

    fn transaction_id(&self, owner: Owner) -> TransactionId {
        let Owner { session, transaction: Transaction { begun_ms, id } } = owner;
        TransactionId { begun_ms, session: self.ledger.session_id(session), number: id }
    }

    /// The same, as this shard knows it: while its session lives. A paused shard knows none, because the other half of its split
    /// may have ended its waits.
    fn owner(&self, id: &TransactionId) -> Option<Owner> {
        let transaction = Transaction { begun_ms: id.begun_ms, id: id.number };
        let session = self.ledger.find_session(id.session).filter(|_| !self.is_paused())?;
        Some(Owner { session, transaction })
    }

    /// A wait of a transaction, by the number of its call: its slot.
    fn find_wait(&self, wait: &WaitId, is: impl Fn(u64) -> bool) -> Option<u32> {
        let mut waits = self.ledger.waits_in(self.owner(&wait.by)?).iter().copied();
        waits.find(|slot| is(self.ledger.waiter(*slot).wait.sequence))
    }
}

/// An entry that ends a wait means this call, and no later one.
fn is_meant(wait: &WaitId, sequence: u64) -> bool {
    sequence == wait.sequence || mutant::on(Mutant::DeadlockOfLaterWait)
}
