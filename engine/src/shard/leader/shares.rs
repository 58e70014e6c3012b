//! Stops one tenant (an authenticated principal that is not an administrator) from filling the
//! shard's tables of sessions, locks, queues and so on. Its [share](crate::share) of a table is
//! three quarters of the capacity that other principals are not using. Writes are checked before
//! they are proposed.
//!
//! No tenant can exceed its share of a table that is at most three quarters full, so usually no
//! rows are counted. In a fuller table, the leader counts a tenant's rows when that tenant wants to
//! add one. After the count, it assumes that all further growth of the table belongs to that
//! tenant. It counts again only when this estimate would refuse a write.
//!
//! Counting is incremental, so that a large table causes no pause: each of the tenant's writes
//! advances the count by one step. Until the count is complete, the previous decision to admit or
//! refuse stays in force. So if a count takes N steps, the tenant can exceed its share by N writes.
//! It can never use the part of the table that is reserved for administrators.

use crate::ids::Index;
use crate::machine::{Holder, Machine, SharedTable, Tally};
use crate::shard::replica::Replica;
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, VecDeque};
use wire::Request;
use wire::auth::PrincipalId;

/// Limits the CPU time spent on recounting a tenant's rows. Once a count shows that the tenant has
/// used up its share, its writes are refused without a recount for this duration times the number
/// of steps that the count took. So a more expensive count is repeated less often.
const REFUSAL_PER_STEP: Duration = Duration::from_millis(2);

/// A tenant's write.
pub struct Write<'a> {
    pub holder: Holder<'a>,
    pub request: &'a Request<'a>,
}

#[derive(Default)]
pub struct Shares {
    /// The table space reserved by writes that are admitted but not yet applied, as (log index,
    /// table, amount), in log order.
    unapplied: VecDeque<(Index, SharedTable, u64)>,
    tables: [Accounts; SharedTable::COUNT],
}

/// The share accounting for one table.
#[derive(Default)]
struct Accounts {
    /// The sum of this table's amounts in [`Shares::unapplied`].
    unapplied: u64,
    /// The row count of each tenant. Empty while the table has so few rows that no tenant can
    /// exceed its share.
    tenants: BTreeMap<PrincipalId, Account>,
}

/// One tenant's usage of a shared table: the latest count of its rows, and the space reserved since
/// that count.
struct Account {
    tally: Tally,
    /// The table's total usage when `tally` was last advanced.
    used_before: u64,
    /// The space that `tally` may have missed: what unapplied writes had reserved when the count
    /// began, plus what the tenant's writes have reserved since.
    added: u64,
    /// While the tenant is at its share: the time until which its writes are refused without
    /// counting its rows again.
    refused_until: Option<Time>,
}

impl Shares {
    /// Checks a write against its tenant's share of each table before the write is proposed.
    /// `fill_of` returns a table's usage in the applied state.
    ///
    /// # Errors
    /// Returns a table in which the tenant has no room for the write.
    pub fn admit(
        &mut self,
        now: Time,
        replica: &Replica,
        write: &Write<'_>,
        fill_of: impl Fn(SharedTable) -> Fill,
    ) -> Result<(), SharedTable> {
        let (machine, last) = (replica.state.machine(), replica.raft.last_index());
        // Once the whole log is applied, release all of `unapplied`. That includes writes that were
        // admitted but never proposed, whose recorded index lies past the end of the log.
        let applied = if replica.applied == last { Index(u64::MAX) } else { replica.applied };
        while let Some(&(_, table, amount)) = self.unapplied.front().filter(|it| it.0 <= applied) {
            self.tables[table as usize].unapplied -= amount;
            self.unapplied.pop_front();
        }
        let (earlier, mut result) = (self.unapplied.len(), Ok(()));
        machine.growth(write.holder.principal, write.request, &mut |table, amount| {
            if amount == 0 || result.is_err() {
                return;
            }
            let accounts = &mut self.tables[table as usize];
            if accounts.admits(now, machine, write, Demand { table, amount, fill: fill_of(table) })
            {
                accounts.unapplied += amount;
                self.unapplied.push_back((Index(last.0 + 1), table, amount));
            } else {
                result = Err(table);
            }
        });
        if result.is_ok() {
            return result;
        }
        for (_, table, amount) in self.unapplied.drain(earlier..) {
            self.tables[table as usize].unapplied -= amount;
        }
        if machine.adds_nothing(write.request) { Ok(()) } else { result }
    }
}

/// The space that a write would take in one of the tables that tenants share.
#[derive(Clone, Copy)]
struct Demand {
    table: SharedTable,
    amount: u64,
    /// The table's usage and capacity in the applied state.
    fill: Fill,
}

impl Accounts {
    fn admits(&mut self, now: Time, machine: &Machine, write: &Write<'_>, demand: Demand) -> bool {
        let Demand { table, amount, fill: applied } = demand;
        let fill = Fill { used: applied.used + self.unapplied, ..applied };
        if amount <= fill.room(fill.used) {
            self.tenants.clear();
            return true;
        }
        if amount > fill.room(0) {
            return false;
        }
        let fits = |account: &Account| {
            let growth = applied.used.saturating_sub(account.used_before);
            amount <= fill.room(account.tally.own + account.added.max(growth))
        };
        let (tally, used_before, added) = (Tally::default(), applied.used, self.unapplied);
        let begin = |refused_until| Account { tally, used_before, added, refused_until };
        let account = self.tenants.entry(write.holder.principal).or_insert_with(|| begin(None));
        if account.tally.is_complete && !fits(account) {
            if account.refused_until.is_some_and(|until| now < until) {
                return false;
            }
            *account = begin(account.refused_until);
        }
        if !account.tally.is_complete {
            account.tally = machine.count(table, write.holder, account.tally);
            account.used_before = applied.used;
            if account.tally.is_complete {
                let until = now + REFUSAL_PER_STEP * account.tally.full_steps();
                account.refused_until = (!fits(account)).then_some(until);
            }
        }
        let is_admitted =
            fits(account) && (account.tally.is_complete || account.refused_until.is_none());
        account.added += if is_admitted { amount } else { 0 };
        is_admitted
    }
}
