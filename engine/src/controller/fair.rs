//! A rate that is shared among writers with max-min fairness.
//!
//! An admitted write adds its cost to its writer's *debt*. The rate pays off the debts, in equal
//! parts for all writers that have one. A writer is refused while its debt exceeds its part of a
//! short burst. So a writer that stays below an equal share builds up no debt, and the part that it
//! leaves goes to the others.

use crate::ids::ConnId;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::auth::PrincipalId;

/// The time by which all writers together may be ahead of the rate, in microseconds.
const BURST_MICROS: u64 = 100_000;
/// A write that exceeds its writer's part of the burst passes only while all debts together are
/// below this time at the rate, in microseconds. Otherwise each new writer could add a large write.
const DEBTS_MICROS_MAX: u64 = 2_000_000;
/// The interval at which debts are paid, in microseconds. Each payment visits every writer.
const PAY_EVERY_MICROS: u64 = 1_000;
/// The longest retry delay, in microseconds. The rate may rise meanwhile.
const RETRY_MICROS_MAX: u64 = 1_000_000;
/// Debts are counted in millionths of a unit, so that a rate per second is also one per
/// microsecond.
const MILLIONTHS: u64 = 1_000_000;

/// A party that gets a share of a rate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Writer {
    /// All connections of a principal.
    Principal(PrincipalId),
    /// One connection without a credential.
    Anonymous(ConnId),
}

/// A rate, in units per second, and the writers' debts.
pub struct FairRate {
    per_second: u64,
    /// The writers that have a debt, in ascending order of writer.
    accounts: Vec<Account>,
    /// The sum of all debts.
    total_debt: u64,
    /// The time up to which the debts are paid.
    paid_until: Time,
}

struct Account {
    writer: Writer,
    debt: u64,
}

impl FairRate {
    /// Creates a rate at which no writer has a debt.
    pub fn new(now: Time, per_second: u64) -> FairRate {
        assert!(per_second > 0, "every debt is paid eventually");
        FairRate { per_second, accounts: Vec::new(), total_debt: 0, paid_until: now }
    }

    /// Changes the rate from `now` on.
    pub fn set(&mut self, now: Time, per_second: u64) {
        assert!(per_second > 0, "every debt is paid eventually");
        self.advance(now);
        self.per_second = per_second;
    }

    /// Checks that `writer` may use `units` now.
    ///
    /// # Errors
    /// The time after which it may, unless the rate or the number of writers changes.
    pub fn check(&mut self, now: Time, writer: Writer, units: u64) -> Result<(), Duration> {
        self.advance(now);

        let position = self.position_of(writer);
        let debt = position.map_or(0, |at| self.accounts[at].debt);
        let writers = self.accounts.len() as u64 + u64::from(position.is_err());
        let burst = self.units_in(BURST_MICROS) / writers;
        if debt + units * MILLIONTHS <= burst {
            return Ok(());
        }

        // The write leaves a debt above the burst, which lets a write of any size pass in the end.
        let debts_max = self.units_in(DEBTS_MICROS_MAX);
        if debt < burst && self.total_debt < debts_max {
            return Ok(());
        }

        // A writer's own debt is paid at its share of the rate.
        let own_excess = debt.saturating_sub(burst).saturating_mul(writers);
        let total_excess = self.total_debt.saturating_sub(debts_max);
        let micros = own_excess.max(total_excess) / self.per_second + PAY_EVERY_MICROS;
        Err(Duration::from_micros(micros.min(RETRY_MICROS_MAX)))
    }

    /// Adds `units` to a writer's debt. Call it after a successful [`FairRate::check`].
    pub fn charge(&mut self, writer: Writer, units: u64) {
        let debt = units * MILLIONTHS;
        match self.position_of(writer) {
            Ok(at) => self.accounts[at].debt += debt,
            Err(at) => self.accounts.insert(at, Account { writer, debt }),
        }
        self.total_debt += debt;
    }

    fn position_of(&self, writer: Writer) -> Result<usize, usize> {
        self.accounts.binary_search_by_key(&writer, |it| it.writer)
    }

    /// The amount that the rate pays in `micros`, in millionths of a unit.
    fn units_in(&self, micros: u64) -> u64 {
        self.per_second.saturating_mul(micros)
    }

    /// Pays the debts for the time that has passed, unless that is very short.
    fn advance(&mut self, now: Time) {
        let micros = now.since(self.paid_until).as_micros() as u64;
        if micros < PAY_EVERY_MICROS {
            return;
        }
        self.paid_until = self.paid_until + Duration::from_micros(micros);

        // Each round offers all writers equal parts. One whose debt is smaller leaves the rest to
        // the next round.
        let mut left = self.units_in(micros);
        while let Some(part @ 1..) = left.checked_div(self.accounts.len() as u64) {
            for account in &mut self.accounts {
                let paid = account.debt.min(part);
                account.debt -= paid;
                self.total_debt -= paid;
                left -= paid;
            }
            self.accounts.retain(|it| it.debt > 0);
        }
    }
}
