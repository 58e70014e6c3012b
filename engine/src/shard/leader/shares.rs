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
//!
//! Shards lend memory and disk space to each other, so the shares of those span all shards, and are
//! part of [`admission`](super::admission).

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
    /// The reservations of writes that are admitted but not yet applied, in log order.
    reservations: VecDeque<Reservation>,
    tables: [Accounts; SharedTable::COUNT],
}

/// The space that an admitted write has reserved in one table.
#[derive(Clone, Copy)]
struct Reservation {
    /// The log index that the write is expected to get. Applying it ends the reservation.
    index: Index,
    table: SharedTable,
    amount: u64,
}

/// The share accounting for one table.
#[derive(Default)]
struct Accounts {
    /// The sum of this table's amounts in [`Shares::reservations`].
    reserved: u64,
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
    /// counting its rows again. It stays set after that time, until a new count completes.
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
        self.release_applied(replica);

        let earlier_reservations = self.reservations.len();
        let Err(full_table) = self.reserve(now, replica, write, fill_of) else { return Ok(()) };

        // A table has no room. The write is refused unless it adds nothing after all, and in either
        // case it needs none of the space that it reserved in other tables.
        for Reservation { table, amount, .. } in self.reservations.drain(earlier_reservations..) {
            self.tables[table as usize].reserved -= amount;
        }
        if replica.state.machine().adds_nothing(write.command) { Ok(()) } else { Err(full_table) }
    }

    /// Releases the space that applied writes had reserved, because the tables now include it.
    #[inline]
    fn release_applied(&mut self, replica: &Replica) {
        // Once the whole log is applied, release all reservations. That includes those of writes
        // that were admitted but never proposed, whose index lies past the end of the log.
        let is_all_applied = replica.applied == replica.raft.last_index();
        let release_up_to = if is_all_applied { Index(u64::MAX) } else { replica.applied };

        while let Some(&Reservation { index, table, amount }) = self.reservations.front()
            && index <= release_up_to
        {
            self.tables[table as usize].reserved -= amount;
            self.reservations.pop_front();
        }
    }

    /// Reserves space in each table that the write grows. Stops at the first table in which the
    /// tenant has no room, and returns it as the error. The reservations made until then remain.
    #[inline]
    fn reserve(
        &mut self,
        now: Time,
        replica: &Replica,
        write: &Write<'_>,
        fill_of: impl Fn(SharedTable) -> Fill,
    ) -> Result<(), SharedTable> {
        let machine = replica.state.machine();
        let write_index = Index(replica.raft.last_index().0 + 1);

        // `growth` reports every table and cannot be stopped, so skip the tables after an error.
        let mut result = Ok(());
        machine.growth(write.holder.principal, write.command, &mut |table, amount| {
            let is_lent = matches!(table, SharedTable::QueueMemory | SharedTable::QueueDisk);
            if amount > 0 && !is_lent && result.is_ok() {
                let wanted = Reservation { index: write_index, table, amount };
                result = self.reserve_if_within_share(now, machine, write, wanted, fill_of(table));
            }
        });
        result
    }

    /// Makes the `wanted` reservation, or returns its table as the error if the tenant has no room
    /// there. `applied` is that table's usage in the applied state.
    #[inline]
    fn reserve_if_within_share(
        &mut self,
        now: Time,
        machine: &Machine,
        write: &Write<'_>,
        wanted: Reservation,
        applied: Fill,
    ) -> Result<(), SharedTable> {
        let Reservation { table, amount, .. } = wanted;
        let accounts = &mut self.tables[table as usize];
        let demand = Demand { table, amount, applied, reserved: accounts.reserved };

        let is_within_share = accounts.charge_tenant(now, machine, write, demand);
        if !is_within_share {
            return Err(table);
        }

        accounts.reserved += amount;
        self.reservations.push_back(wanted);
        Ok(())
    }
}

/// The space that a write would take in one of the tables that tenants share.
#[derive(Clone, Copy)]
struct Demand {
    table: SharedTable,
    amount: u64,
    /// The table's usage and capacity in the applied state.
    applied: Fill,
    /// The space in the table that unapplied writes have reserved.
    reserved: u64,
}

impl Demand {
    /// The table's usage once all unapplied writes are applied.
    fn total_rows(self) -> u64 {
        self.applied.used + self.reserved
    }

    /// True if the write stays within the share of a tenant that has `tenant_rows` in the table.
    fn fits_with(self, tenant_rows: u64) -> bool {
        let fill = Fill { used: self.total_rows(), ..self.applied };
        self.amount <= fill.room(tenant_rows)
    }
}

impl Accounts {
    /// Returns true if a write stays within its tenant's share of this table. If the decision needs
    /// a count of the tenant's rows, advances that count by one step, and adds an admitted write to
    /// the tenant's account.
    fn charge_tenant(
        &mut self,
        now: Time,
        machine: &Machine,
        write: &Write<'_>,
        demand: Demand,
    ) -> bool {
        if demand.fits_with(demand.total_rows()) {
            // The write would fit even if the tenant had all rows. Such a write is not charged to
            // an account, so drop the accounts before they become outdated.
            self.tenants.clear();
            true
        } else if !demand.fits_with(0) {
            // The write would not fit even if the tenant had no rows.
            false
        } else {
            // The decision depends on how many rows the tenant has.
            let tenant = write.holder.principal;
            let account = self.tenants.entry(tenant).or_insert_with(|| Account::uncounted(demand));
            account.charge(now, machine, write, demand)
        }
    }
}

impl Account {
    /// An account whose count is about to begin.
    fn uncounted(demand: Demand) -> Account {
        Account {
            tally: Tally::default(),
            used_before: demand.applied.used,
            added: demand.reserved,
            refused_until: None,
        }
    }

    /// Adds the write to the account and returns true, if the write is within the tenant's share.
    /// The last count is reused for as long as its estimate leaves room for the write.
    fn charge(&mut self, now: Time, machine: &Machine, write: &Write<'_>, demand: Demand) -> bool {
        let is_admitted = if !self.tally.is_complete {
            self.count_and_decide(now, machine, write, demand)
        } else if self.has_room_for(demand) {
            true
        } else if self.is_too_soon_to_recount(now) {
            false
        } else {
            self.restart_count(demand);
            self.count_and_decide(now, machine, write, demand)
        };

        if is_admitted {
            self.added += demand.amount;
        }
        is_admitted
    }

    /// Advances the count by one step, and returns true if the write is admitted.
    ///
    /// An incomplete count may be too low. So until it completes, a tenant that the last count
    /// refused stays refused, and any other is judged by the rows found so far.
    fn count_and_decide(
        &mut self,
        now: Time,
        machine: &Machine,
        write: &Write<'_>,
        demand: Demand,
    ) -> bool {
        self.advance_count(now, machine, write, demand);
        self.has_room_for(demand) && !self.is_refused_during_count()
    }

    /// True during the pause that follows a count which led to a refusal.
    fn is_too_soon_to_recount(&self, now: Time) -> bool {
        self.refused_until.is_some_and(|until| now < until)
    }

    /// Begins a new count. Keeps `refused_until`, so that a refused tenant stays refused meanwhile.
    fn restart_count(&mut self, demand: Demand) {
        *self = Account { refused_until: self.refused_until, ..Account::uncounted(demand) };
    }

    /// True if the write fits by the estimate of the tenant's rows. The estimate is the count, plus
    /// what the tenant has reserved since or all growth of the table since, whichever is more.
    fn has_room_for(&self, demand: Demand) -> bool {
        let growth = demand.applied.used.saturating_sub(self.used_before);
        demand.fits_with(self.tally.own + self.added.max(growth))
    }

    /// True if the last count led to a refusal, which stays in force until the new count completes.
    fn is_refused_during_count(&self) -> bool {
        !self.tally.is_complete && self.refused_until.is_some()
    }

    /// Takes one step of the count. If that completes the count and the write does not fit, the
    /// tenant is refused for a time that grows with the cost of the count.
    fn advance_count(&mut self, now: Time, machine: &Machine, write: &Write<'_>, demand: Demand) {
        self.tally = machine.count(demand.table, write.holder, self.tally);
        self.used_before = demand.applied.used;

        if self.tally.is_complete {
            let until = now + REFUSAL_PER_STEP * self.tally.full_steps();
            self.refused_until = (!self.has_room_for(demand)).then_some(until);
        }
    }
}
