//! The shard's parts of the namespaces' totals of messages and bytes.
//!
//! An allowance is kept in the row of its namespace's quota, which counts the namespace's use. A
//! quota that is set for each shard still caps that use.

use super::Queues;
use super::capacity::QuotaRow;
use crate::budget::accounts::{Balance, ceded};
use crate::machine::sessions::QueueId;
use crate::machine::tenancy::Setter;
use wire::cluster::Measure;
use wire::command::QueueOp;
use wire::queues::{Body, Draft, Quota, Row};

impl QuotaRow {
    /// The row of a namespace that has no limit and no messages.
    pub(super) fn new(name: &[u8]) -> QuotaRow {
        QuotaRow {
            name: name.into(),
            quota: Quota::NONE,
            setter: Setter::NOBODY,
            messages: 0,
            bytes: 0,
            messages_allowed: None,
            bytes_allowed: None,
        }
    }

    /// True if these further messages and bytes exceed the quota or an allowance.
    #[inline]
    pub(super) fn lacks_room_for(&self, messages: u64, bytes: u64) -> bool {
        let lower = |cap: u64, allowed: Option<u64>| allowed.map_or(cap, |it| it.min(cap));
        self.messages + messages > lower(self.quota.messages_max, self.messages_allowed)
            || self.bytes + bytes > lower(self.quota.bytes_max, self.bytes_allowed)
    }

    pub(super) fn has_allowance(&self) -> bool {
        self.messages_allowed.is_some() || self.bytes_allowed.is_some()
    }

    fn balance(&self, measure: Measure) -> Balance {
        let (allowance, used, cap) = match measure {
            Measure::QueueMessages => {
                (self.messages_allowed, self.messages, self.quota.messages_max)
            }
            _ => (self.bytes_allowed, self.bytes, self.quota.bytes_max),
        };
        Balance { allowance, used, incoming: Default::default(), droppable: 0, cap, evicts: false }
    }
}

impl Queues {
    /// The balance of each of the namespaces' accounts that has an allowance.
    pub(in crate::machine) fn balances(&self) -> impl Iterator<Item = (&[u8], Measure, Balance)> {
        self.all_balances().filter(|(_, _, balance)| balance.allowance.is_some())
    }

    /// The accounts that have a quota at which a subscription may give way.
    pub(in crate::machine) fn yielding_quotas(&self) -> impl Iterator<Item = (&[u8], Measure)> {
        let capped = self.all_balances().filter(|(_, _, balance)| balance.cap < u64::MAX);
        let accounts = capped.map(|(name, measure, _)| (name, measure));
        accounts.filter(|(name, _)| self.droppers_of(name).next().is_some())
    }

    /// A number that changes whenever [`Queues::yielding_quotas`] may.
    pub(in crate::machine) fn quota_changes(&self) -> u64 {
        self.quota_changes
    }

    fn all_balances(&self) -> impl Iterator<Item = (&[u8], Measure, Balance)> {
        self.quotas.iter().flat_map(|row| {
            [Measure::QueueBytes, Measure::QueueMessages]
                .map(|it| (&*row.name, it, row.balance(it)))
        })
    }

    /// The balance of a namespace's account, if the shard counts it.
    pub(in crate::machine) fn balance(&self, name: &[u8], measure: Measure) -> Option<Balance> {
        Some(self.quotas[self.find_quota(name).ok()?].balance(measure))
    }

    /// Sets or removes one of a namespace's allowances.
    pub(in crate::machine) fn set_allowance(
        &mut self,
        name: &[u8],
        measure: Measure,
        allowance: Option<u64>,
    ) {
        let at = self.find_quota(name).unwrap_or_else(|at| {
            self.quotas.insert(at, QuotaRow::new(name));
            self.recount_quotas();
            at
        });

        let row = &mut self.quotas[at];
        match measure {
            Measure::QueueMessages => row.messages_allowed = allowance,
            _ => row.bytes_allowed = allowance,
        }

        if !row.has_allowance() && row.quota == Quota::NONE {
            self.quotas.remove(at);
            self.recount_quotas();
        }
    }

    /// Lowers the allowances of row `quota` by a removed message of `bytes`, if a split has moved
    /// its queue. The other half of the split has that room.
    #[cold]
    pub(super) fn cede_if_foreign(&mut self, queue: QueueId, quota: usize, bytes: u64) {
        if self.splits_to.is_some_and(|range| !range.contains(&self.queues[queue].name)) {
            let row = &mut self.quotas[quota];
            row.messages_allowed = ceded(row.messages_allowed, 1);
            row.bytes_allowed = ceded(row.bytes_allowed, bytes);
        }
    }

    /// Returns the queue to which an operation pushes, and upper bounds on the messages and bytes
    /// that this adds to its namespace. A new subscription pushes its backfill.
    pub(in crate::machine) fn pushed_by<'a>(
        &self,
        op: &QueueOp<'a>,
    ) -> Option<(&'a [u8], u64, u64)> {
        let (name, count, bytes) = match op {
            QueueOp::Push(push) => (push.name, 1, Body::FIXED + push.payload.len()),
            QueueOp::Send(send, _) => {
                let drafts = Draft::each(send.drafts).map_while(Result::ok);
                let sizes = drafts.map(|draft| draft.body(0).bytes());
                let (count, bytes) = sizes.fold((0, 0), |(count, sum), it| (count + 1, sum + it));
                (send.name, count, bytes)
            }
            QueueOp::Subscribe(request) => {
                // Copies that are made already may need a loan too.
                let copies = self.copies_for(request)?;
                return Some((request.name, copies.count.max(1) as u64, copies.bytes.max(1)));
            }
            _ => return None,
        };

        let copies = self.queues.find(name).map_or(1, |it| self.counted_copies(it));
        Some((name, count * copies, bytes as u64 * copies))
    }
}
