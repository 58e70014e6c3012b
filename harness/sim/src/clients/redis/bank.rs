//! Transactions on accounts whose sum is always zero. Each also increments a counter, as pipelines
//! do.
//!
//! A large transaction changes all accounts under a hold. A small one changes two, if neither has
//! changed since it read them. Some small ones come from a gateway of 0.3.0, which knows neither
//! epochs nor holds, and always uses the spread layout.

use super::tasks::{Client, Runner};
use super::wires::{CALLER_CONNECTIONS, Network};
use super::{Shared, View};
use crate::workload::names::REDIS_DATABASE;
use bytes::Bytes;
use engine::time::{Duration, Time};
use resp::held::Group;
use resp::{Command, Context, Overlay, Part, Reply, Shards, Spec, Stored};
use wire::Call;
use wire::bytes::Reader;
use wire::cache::ops::{Keyed, from_receipt, parse_integer};
use wire::cache::redis::Epoch;
use wire::cache::{Fetched, put_key};
use wire::message::{CacheApply, CacheExecute, CacheFetch, CacheFetchIn, CacheRequest};
use wire::queues::{Receipt, Row};

pub(super) const COUNTER: &str = "{bank}count";

/// The result of a task that has succeeded.
enum Done {
    /// The sum of the accounts.
    Audit(i64),
    /// The sum of the accounts, and the counter.
    Large(i64, i64),
    /// The counter.
    Small(i64),
    Conflict,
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
            Ok(Done::Conflict) => shared.cells.add("small transaction", "in conflict"),
            Err(_) => self.view.refresh(),
        }
        Ok(())
    }

    fn start(&mut self, shared: &mut Shared) {
        let (client, epoch, accounts, rng) =
            (self.runner.client.clone(), self.view.epoch, self.accounts, &mut shared.rng);
        self.floor = shared.counter.floor();
        let pair = [rng.usize(..2), accounts - 1 - rng.usize(..2)];
        match rng.u32(..7) {
            0 => self.runner.start(audit(client, epoch, accounts)),
            1 => self.runner.start(pay_all(client, epoch, accounts, rng.usize(..accounts))),
            2 => self.runner.start(pay_one(client, None, pair)),
            _ => self.runner.start(pay_one(client, Some(epoch), pair)),
        }
    }
}

fn part(epoch: Epoch, line: &str) -> Part {
    let (words, context) = (
        Vec::from_iter(line.split(' ').map(|it| Bytes::copy_from_slice(it.as_bytes()))),
        Context { database: REDIS_DATABASE, layout: epoch.layout(), now_us: 0 },
    );
    match Spec::of(&words).and_then(|it| it.parse(&words, context)) {
        Ok(Command::Data(mut data)) => data.parts.remove(0),
        other => panic!("{line} is {other:?}"),
    }
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Integer(it) => *it,
        Reply::Bulk(it) => parse_integer(it).expect("an account has a number"),
        other => panic!("{other:?} is not a number"),
    }
}

fn name(part: &Part) -> &Bytes {
    part.keys()[0].name()
}

/// The parts that add amounts to accounts, and then increment the counter.
fn payments(epoch: Epoch, amounts: impl Iterator<Item = (usize, i64)>) -> Vec<Part> {
    let lines = amounts.map(|(at, amount)| format!("INCRBY {{bank}}{at} {amount}"));
    lines.chain([format!("INCR {COUNTER}")]).map(|it| part(epoch, &it)).collect()
}

async fn audit(client: Client, epoch: Epoch, accounts: usize) -> Result<Done, Reply> {
    let parts = Vec::from_iter((0..accounts).map(|at| part(epoch, &format!("GET {{bank}}{at}"))));
    let group = Group { shards: &client, epoch, name: name(&parts[0]), reserve: &|_| Ok(()) };
    Ok(Done::Audit(group.read(&Vec::from_iter(&parts)).await?.iter().map(number).sum()))
}

async fn pay_all(
    client: Client,
    epoch: Epoch,
    accounts: usize,
    payer: usize,
) -> Result<Done, Reply> {
    let parts = payments(
        epoch,
        (0..accounts).map(|at| (at, if at == payer { 1 - accounts as i64 } else { 1 })),
    );
    let group = Group { shards: &client, epoch, name: name(&parts[0]), reserve: &|_| Ok(()) };
    let run = async |mut overlay: Overlay, _| {
        let numbers = Vec::from_iter(parts.iter().map(|it| number(&it.run(&mut overlay))));
        Ok((overlay, Done::Large(numbers[..accounts].iter().sum(), numbers[accounts])))
    };
    group.transact(parts.iter().map(name), run).await
}

/// `epoch` is `None` for a gateway of 0.3.0.
async fn pay_one(
    client: Client,
    epoch: Option<Epoch>,
    accounts: [usize; 2],
) -> Result<Done, Reply> {
    let parts = payments(epoch.unwrap_or(Epoch::FIRST), accounts.into_iter().zip([7, -7]));
    let key = &name(&parts[0])[..];
    let mut more = Vec::new();
    parts[1..].iter().for_each(|it| put_key(&mut more, name(it)));
    let fetch = match epoch {
        Some(Epoch(epoch)) => {
            CacheRequest::CacheFetchIn(CacheFetchIn { epoch, hold: 0, key, more: &more })
        }
        None => CacheRequest::CacheFetch(CacheFetch { key, more: &more }),
    };
    let (mark, rows) = client.request(None, fetch).await?;

    let mut from = Reader::new(&rows);
    let mut overlay = Overlay::from_iter(parts.iter().map(|part| {
        let Fetched { version, left_ms, value } =
            Fetched::read(&mut from).expect("each key has a row");
        (name(part).clone(), Stored { version, left_ms, value: rows.slice_ref(value) })
    }));
    let numbers = Vec::from_iter(parts.iter().map(|it| number(&it.run(&mut overlay))));

    let mut ops = Vec::new();
    overlay
        .commit(mark)
        .into_iter()
        .enumerate()
        .for_each(|(at, (key, op))| Keyed { joins: at > 0, key, op }.write(&mut ops));

    let call = Call::NONE;
    let ops = &ops[..];
    let commit = match epoch {
        Some(Epoch(epoch)) => CacheRequest::CacheExecute(CacheExecute {
            call,
            epoch,
            after: 0,
            name: key,
            ops,
            conditions: &[],
        }),
        None => CacheRequest::CacheApply(CacheApply { call, name: key, ops }),
    };
    let (_, rows) = client.request(None, commit).await?;

    let is_applied = Receipt::each(&rows).flatten().filter_map(from_receipt).all(|it| it.is_ok());
    Ok(if is_applied { Done::Small(numbers[2]) } else { Done::Conflict })
}
