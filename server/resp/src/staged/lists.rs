//! Commits that fit into one list of operations.

use super::{Groups, JobRunner, NOW, Ran, Setback, Staging, write_row};
use crate::plan::decoded;
use crate::shards::outcomes;
use crate::{Fault, Reply, Shards, errors};
use keyspace::MILLISECOND;
use std::collections::BTreeMap;
use wire::Call;
use wire::cache::ops::{self, Keyed, Op, Outcome, Ttl, When};
use wire::cache::steps::results::{Failure, Row, Status, Value};
use wire::cache::steps::{Action, NEVER, Seen, Step};
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX, APPLY_TTL_MS_MAX};
use wire::message::{CacheApply, CacheExecute, CacheRequest};

/// A list of operations that is being built.
#[derive(Default)]
struct List {
    encoded: Vec<u8>,
    count: usize,
}

/// Translates the steps of effects into operations.
pub(super) struct Translator<'a> {
    fetched: &'a BTreeMap<Box<[u8]>, u64>,
    /// The deadlines that keys are known to have at this point of the effects.
    known: BTreeMap<&'a [u8], u64>,
    mark: u64,
    /// The condition of a put that keeps its key's TTL, or `None` if there is no such put.
    when_keeping: Option<When>,
}

impl<S: Shards, R: JobRunner> Staging<'_, S, R> {
    /// Applies the first groups as they are, if they are plain writes. Returns their rows.
    pub(super) async fn apply_plain_writes(
        &self,
        groups: Groups<'_, '_>,
    ) -> Result<Option<Vec<u8>>, Reply> {
        let mut list = List::default();
        let mut count = 0;
        for group in groups {
            let ops: Option<Vec<_>> = group.iter().map(plain_write).collect();
            let is_added = ops.is_some_and(|ops| list.add_if_fits(false, &ops));
            if !is_added {
                break;
            }
            count += 1;
        }
        if count == 0 {
            return Ok(None);
        }

        let all = self.send(groups[0][0].key.name, &list).await?;
        let mut rest = &all[..];
        let mut rows = Vec::new();
        for group in &groups[..count] {
            write_outcomes(rest.split_off(..group.len()).ok_or_else(Fault::unreadable)?, &mut rows);
        }
        Ok(Some(rows))
    }

    /// Runs groups, and commits the effects of as many as fit into one list.
    pub(super) async fn run_with_checks(&self, groups: Groups<'_, '_>) -> Result<Vec<u8>, Setback> {
        let ran = self.evaluate(groups, 0).await?;
        let steps = Vec::from_iter(decoded(&ran.effects));

        // Reads need no commit if the shard did not change between them.
        let is_one_moment = ran.reads.marks.is_none_or(|(lowest, highest)| lowest == highest);
        let needs_commit = !is_one_moment || steps.iter().any(|step| step.action.writes());

        let mut translator = Translator::new(&ran, Some(When::Always));
        let mut list = List::default();
        let mut rows = Vec::new();
        for effects in steps.chunk_by(|_, next| next.joins) {
            if needs_commit {
                let ops = Vec::from_iter(effects.iter().filter_map(|it| translator.operation(it)));
                let is_added = list.add_if_fits(true, &ops);
                if !is_added {
                    break;
                }
            }
            write_row(effects, &mut rows);
        }

        if rows.is_empty() {
            return Err(Setback::TooLarge);
        }
        if list.count == 0 {
            return Ok(rows);
        }
        let results = self.send(groups[0][0].key.name, &list).await;
        match results.map_err(|fault| Setback::Failed(fault.into()))?.first() {
            Some(Err(ops::Failure::Conflict)) => Err(Setback::Conflict),
            Some(Err(_)) => Err(Setback::Refused(errors::OOM)),
            _ => Ok(rows),
        }
    }

    async fn send(&self, name: &[u8], list: &List) -> Result<Vec<Outcome>, Fault> {
        let call = Call::NONE;
        let ops = &list.encoded[..];
        let request = match self.known_epoch() {
            None => CacheRequest::CacheApply(CacheApply { call, name, ops }),
            Some(epoch) => CacheRequest::CacheExecute(CacheExecute {
                call,
                epoch: epoch.0,
                after: 0,
                name,
                ops,
                conditions: &[],
            }),
        };
        let (_, rows) = self.shards.request(None, request).await?;
        outcomes(&rows)
    }
}

impl List {
    /// Appends an atomic group, unless the list would exceed a request. With `joins`, it continues
    /// the previous group.
    fn add_if_fits(&mut self, joins: bool, group: &[(&[u8], Op<&[u8]>)]) -> bool {
        let size = |(key, op): &(&[u8], Op<&[u8]>)| ops::OP_BYTES + key.len() + op.value().len();
        let bytes = self.encoded.len() + group.iter().map(size).sum::<usize>();
        if self.count + group.len() > APPLY_OPS_MAX || bytes > APPLY_BYTES_MAX {
            return false;
        }

        for (at, &(key, op)) in group.iter().enumerate() {
            Keyed { joins: at > 0 || (joins && self.count > 0), key, op }.write(&mut self.encoded);
        }
        self.count += group.len();
        true
    }
}

impl<'a> Translator<'a> {
    pub fn new(ran: &'a Ran, when_keeping: Option<When>) -> Translator<'a> {
        let mark = ran.reads.marks.map_or(0, |(lowest, _)| lowest);
        Translator { fetched: &ran.deadlines, known: BTreeMap::new(), mark, when_keeping }
    }

    /// Returns the key and the operation of the next step, unless it is an answer.
    pub fn operation(&mut self, step: &Step<'a>) -> Option<(&'a [u8], Op<&'a [u8]>)> {
        let name = step.key.name;
        let op = match step.action {
            Action::Expect(Seen::Version(version)) => {
                self.known.insert(name, self.fetched[name]);
                Op::Check(version)
            }
            Action::Expect(_) => Op::Check(0),
            Action::Watch { .. } => Op::AbsentSince(self.mark),
            Action::Store(value, deadline) => {
                self.put(name, value.expect("staged effects have all values"), deadline)
            }
            Action::Remove => {
                self.known.remove(name);
                Op::Delete
            }
            _ => return None,
        };
        Some((name, op))
    }

    fn put(&mut self, name: &'a [u8], value: &'a [u8], deadline: u64) -> Op<&'a [u8]> {
        let is_kept = self.known.insert(name, deadline) == Some(deadline);
        match self.when_keeping {
            _ if deadline == NEVER => Op::Put(value, Ttl::None, When::Always),
            Some(when) if is_kept => Op::Put(value, Ttl::Keep, when),
            _ => {
                let ttl_ms = ((deadline - NOW) / MILLISECOND).min(APPLY_TTL_MS_MAX);
                Op::Put(value, Ttl::Ms(ttl_ms), When::Always)
            }
        }
    }
}

/// Returns a step as an operation, if it is a write that has one.
fn plain_write<'a>(step: &Step<'a>) -> Option<(&'a [u8], Op<&'a [u8]>)> {
    let op = match step.action {
        _ if step.is_conditional || !step.key.header.is_empty() => return None,
        Action::Put(value, ttl, when) => Op::Put(value, ttl, when),
        Action::Delete => Op::Delete,
        Action::Add(by) => Op::Add(by),
        Action::Append(more) => Op::Append(more),
        Action::Expire(ttl_ms, when) => Op::Expire(ttl_ms, when),
        Action::Persist => Op::Persist,
        _ => return None,
    };
    Some((step.key.name, op))
}

/// Appends the row of a group of plain writes.
fn write_outcomes(outcomes: &[Outcome], rows: &mut Vec<u8>) {
    let mut results = Vec::new();
    for outcome in outcomes {
        let value = match outcome {
            Ok(number) => Value::Number(number.cast_signed()),
            Err(ops::Failure::NotInteger) => Value::Failed(Failure::NotInteger),
            Err(ops::Failure::Overflow) => Value::Failed(Failure::Overflow),
            Err(ops::Failure::TooLarge) => Value::Failed(Failure::TooLarge),
            Err(ops::Failure::Full | ops::Failure::Conflict) => {
                return Row { status: Status::Full, results: &[] }.write(rows);
            }
        };
        value.write(&mut results);
    }
    Row { status: Status::Done, results: &results }.write(rows);
}
