//! Transactions on accounts whose sum is always zero. Each also increments a counter, as pipelines
//! do.
//!
//! They are staged, as on a gateway thread. A large transaction changes all accounts under a hold.
//! A small one changes two, if neither has changed since it read them. Some small ones come from a
//! gateway of 0.3.0, which knows neither epochs nor holds, and always uses the spread layout.

use super::staging::Gateway;
use super::tasks::Runner;
use super::wires::{CALLER_CONNECTIONS, Network};
use super::{Shared, View};
use crate::workload::names::REDIS_DATABASE;
use engine::time::{Duration, Time};
use resp::Reply;
use resp::staged::Support;
use wire::cache::redis::Epoch;

pub(super) const COUNTER: &str = "{bank}count";

/// The result of a task that has succeeded.
enum Done {
    /// The sum of the accounts.
    Audit(i64),
    /// The sum of the accounts, and the counter.
    Large(i64, i64),
    /// The counter.
    Small(i64),
}

/// A gateway that runs one transaction at a time.
pub(super) struct Teller {
    runner: Runner<Result<Done, Reply>>,
    view: View,
    accounts: usize,
    next_at: Time,
    /// The counter's floor when the task began.
    floor: i64,
    /// The time of the last audit.
    pub audited_at: Time,
}

impl Teller {
    pub fn new(accounts: usize, shared: &mut Shared) -> Teller {
        Teller {
            runner: Runner::new(&mut shared.rng, CALLER_CONNECTIONS),
            view: View::default(),
            accounts,
            next_at: Time::ZERO,
            floor: 0,
            audited_at: Time::ZERO,
        }
    }

    /// True if no transaction is running.
    pub fn is_idle(&self) -> bool {
        self.runner.is_idle()
    }

    pub fn step(&mut self, network: &mut Network, shared: &mut Shared) -> Result<(), String> {
        self.view.follow(network.now, shared);
        if network.is_faulty && shared.rng.u32(..1_000) == 0 && self.runner.kill() {
            shared.cells.add("large transaction", "abandoned");
        }
        if self.runner.is_idle()
            && self.view.epoch.is_serving()
            && self.next_at <= network.now
            && !shared.rests
        {
            self.start(shared);
        }
        let Some(result) = self.runner.step(network) else { return Ok(()) };
        self.next_at = network.now + Duration::from_millis(shared.rng.u64(..300));
        match result {
            Ok(Done::Audit(sum) | Done::Large(sum, _)) if sum != 0 => {
                return Err(format!(
                    "a transaction saw a part of another: the accounts add up to {sum}"
                ));
            }
            Ok(Done::Audit(_)) => {
                shared.cells.add("large transaction", "audited");
                self.audited_at = network.now;
            }
            Ok(Done::Large(_, count)) => {
                shared.cells.add("large transaction", "committed");
                if self.accounts
                    > engine::limits::STAGED_LISTS_PER_ENTRY_MAX * wire::limits::APPLY_OPS_MAX
                {
                    shared.cells.add("large transaction", "applied over several entries");
                }
                shared.counter.on_increment(self.floor, count)?;
            }
            Ok(Done::Small(count)) => {
                shared.cells.add("small transaction", "committed");
                shared.counter.on_increment(self.floor, count)?;
            }
            Err(_) => self.view.refresh(),
        }
        Ok(())
    }

    fn start(&mut self, shared: &mut Shared) {
        self.floor = shared.counter.floor();
        let client = self.runner.client.clone();
        let gateway = Gateway { client, support: shared.support, epoch: self.view.epoch };

        let accounts = self.accounts;
        let rng = &mut shared.rng;
        let pair = [rng.usize(..2), accounts - 1 - rng.usize(..2)];
        match rng.u32(..7) {
            0 => self.runner.start(audit(gateway, accounts)),
            1 => self.runner.start(pay_all(gateway, accounts, rng.usize(..accounts))),
            2 => {
                let old = Gateway { support: Support::Lists, epoch: Epoch::FIRST, ..gateway };
                self.runner.start(pay_one(old, pair));
            }
            _ => self.runner.start(pay_one(gateway, pair)),
        }
    }
}

async fn audit(gateway: Gateway, accounts: usize) -> Result<Done, Reply> {
    let lines = (0..accounts).map(|at| format!("GET {{bank}}{at}"));
    Ok(Done::Audit(gateway.transact(REDIS_DATABASE, lines).await?.iter().sum()))
}

async fn pay_all(gateway: Gateway, accounts: usize, payer: usize) -> Result<Done, Reply> {
    let amounts = (0..accounts).map(|at| (at, if at == payer { 1 - accounts as i64 } else { 1 }));
    let numbers = gateway.transact(REDIS_DATABASE, payments(amounts)).await?;
    Ok(Done::Large(numbers[..accounts].iter().sum(), numbers[accounts]))
}

async fn pay_one(gateway: Gateway, accounts: [usize; 2]) -> Result<Done, Reply> {
    // The read keeps the payments from being sent as plain writes.
    let lines = payments(accounts.into_iter().zip([7, -7])).chain([format!("GET {COUNTER}")]);
    Ok(Done::Small(gateway.transact(REDIS_DATABASE, lines).await?[3]))
}

/// The commands that add amounts to accounts, and then increment the counter.
fn payments(amounts: impl Iterator<Item = (usize, i64)>) -> impl Iterator<Item = String> {
    let lines = amounts.map(|(at, amount)| format!("INCRBY {{bank}}{at} {amount}"));
    lines.chain([format!("INCR {COUNTER}")])
}
