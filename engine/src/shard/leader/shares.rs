//! Holds each tenant to its [share](crate::share) of the shard's tables, before its writes are proposed.
//!
//! Nobody can exceed a share of a table that is at most three quarters full, so usually nothing is counted. In a fuller table, the
//! leader counts the rows of each tenant that wants to add one. It then assumes that all growth is that tenant's, and counts again
//! only when that assumption would refuse a write.
//!
//! Each write pays for one step of a count, so a large table causes no pause. The previous verdict holds until the count is complete.
//! A tenant can therefore pass its share by one write for each step, but never take the reserve.

use crate::ids::Index;
use crate::machine::{Holder, Machine, SharedTable, Tally};
use crate::shard::replica::Replica;
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, VecDeque};
use wire::Request;
use wire::auth::PrincipalId;

/// The time for which a refusal is cached, per step of its count, so that a tenant at its share costs little CPU time.
const REFUSAL_PER_STEP: Duration = Duration::from_millis(2);

/// A tenant's write.
pub struct Write<'a> {
    pub holder: Holder<'a>,
    pub request: &'a Request<'a>,
}

#[derive(Default)]
pub struct Shares {
    /// The amounts that admitted but unapplied writes may add, in the order of the log.
    unapplied: VecDeque<(Index, SharedTable, u64)>,
    tables: [Accounts; SharedTable::COUNT],
}

/// The state of one table.
#[derive(Default)]
struct Accounts {
    /// The sum of this table's amounts in [`Shares::unapplied`].
    unapplied: u64,
    /// Empty while the table has room for anybody.
    tenants: BTreeMap<PrincipalId, Account>,
}

/// The latest count of a tenant's rows.
struct Account {
    tally: Tally,
    /// The use of the whole table at the last step of the count.
    used_before: u64,
    /// The amount that was unapplied when the count began, plus the amount admitted for the tenant since.
    added: u64,
    /// Set while the tenant is at its share: the time from which it is counted again.
    refused_until: Option<Time>,
}

impl Shares {
    /// Admits a write that is about to be proposed. `fill_of` returns the applied use of a table.
    ///
    /// # Errors
    /// A table in which the tenant has no room for it.
    pub fn admit(
        &mut self,
        now: Time,
        replica: &Replica,
        write: &Write<'_>,
        fill_of: impl Fn(SharedTable) -> Fill,
    ) -> Result<(), SharedTable> {
        let (machine, last) = (replica.state.machine(), replica.raft.last_index());
        // A write that was admitted but then not proposed has an index after the last.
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

/// The amount that a write would add to one table.
#[derive(Clone, Copy)]
struct Demand {
    table: SharedTable,
    amount: u64,
    /// The applied use of the table.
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
