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
use wire::auth::PrincipalId;
use wire::command::Command;

/// Limits the CPU time spent on recounting a tenant's rows. Once a count shows that the tenant has
/// used up its share, its writes are refused without a recount for this duration times the number
/// of steps that the count took. So a more expensive count is repeated less often.
const REFUSAL_PER_STEP: Duration = Duration::from_millis(2);

/// A tenant's write.
pub struct Write<'a> {
    pub holder: Holder<'a>,
    pub command: &'a Command<'a>,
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
        let machine = replica.state.machine();
        let last = replica.raft.last_index();

        // Once the whole log is applied, release all of `unapplied`. That includes writes that were
        // admitted but never proposed, whose recorded index lies past the end of the log.
        let applied = if replica.applied == last { Index(u64::MAX) } else { replica.applied };
        while let Some(&(index, table, amount)) = self.unapplied.front()
            && index <= applied
        {
            self.tables[table as usize].unapplied -= amount;
            self.unapplied.pop_front();
        }

        // Reserve space in each table that the write grows, up to the first that has no room.
        let earlier_reservations = self.unapplied.len();
        let mut result = Ok(());
        machine.growth(write.holder.principal, write.command, &mut |table, amount| {
            if amount == 0 || result.is_err() {
                return;
            }
            let accounts = &mut self.tables[table as usize];
            let demand = Demand { table, amount, fill: fill_of(table) };
            let is_admitted = accounts.admits(now, machine, write, demand);
            if is_admitted {
                accounts.unapplied += amount;
                self.unapplied.push_back((Index(last.0 + 1), table, amount));
            } else {
                result = Err(table);
            }
        });
        if result.is_ok() {
            return result;
        }

        // A table has no room. The write is refused unless it adds nothing after all, and in either
        // case it needs none of the reserved space.
        for (_, table, amount) in self.unapplied.drain(earlier_reservations..) {
            self.tables[table as usize].unapplied -= amount;
        }
        if machine.adds_nothing(write.command) { Ok(()) } else { result }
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
    /// True if a write stays within its tenant's share of this table. Advances the count of the
    /// tenant's rows by one step if the decision needs a count.
    fn admits(&mut self, now: Time, machine: &Machine, write: &Write<'_>, demand: Demand) -> bool {
        let Demand { table, amount, fill: applied } = demand;
        let fill = Fill { used: applied.used + self.unapplied, ..applied };

        // No count is needed if the write fits even if all rows are the tenant's, or if it does not
        // fit even if none is.
        if amount <= fill.room(fill.used) {
            self.tenants.clear();
            return true;
        }
        if amount > fill.room(0) {
            return false;
        }

        // Estimate the tenant's rows as its count, plus what it has reserved since or all growth of
        // the table since, whichever is more.
        let fits = |account: &Account| {
            let growth = applied.used.saturating_sub(account.used_before);
            amount <= fill.room(account.tally.own + account.added.max(growth))
        };
        let added = self.unapplied;
        let new_count = |refused_until| Account {
            tally: Tally::default(),
            used_before: applied.used,
            added,
            refused_until,
        };

        // Count again if the estimate from the last count would refuse the write, unless a recent
        // count has already led to a refusal.
        let account = self.tenants.entry(write.holder.principal).or_insert_with(|| new_count(None));
        if account.tally.is_complete && !fits(account) {
            if account.refused_until.is_some_and(|until| now < until) {
                return false;
            }
            *account = new_count(account.refused_until);
        }

        // Take one step of the count. If the completed count leaves no room, refuse for a time that
        // grows with the cost of the count.
        if !account.tally.is_complete {
            account.tally = machine.count(table, write.holder, account.tally);
            account.used_before = applied.used;
            if account.tally.is_complete {
                let until = now + REFUSAL_PER_STEP * account.tally.full_steps();
                account.refused_until = (!fits(account)).then_some(until);
            }
        }

        // While a count is incomplete, an earlier refusal stays in force.
        let is_admitted =
            fits(account) && (account.tally.is_complete || account.refused_until.is_none());
        if is_admitted {
            account.added += amount;
        }
        is_admitted
    }
}
