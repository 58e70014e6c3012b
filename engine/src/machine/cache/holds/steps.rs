//! Runs a group of steps that exceeds one request or one reply, and uses collections. A gateway
//! cannot fetch those, so it uploads the steps to a hold, has the shard run them in one entry, and
//! downloads their row.
//!
//! The hold keeps other clients away until the steps have run, so that no near cache gets a copy of
//! their keys. Afterwards it only keeps the row, until its owner aborts it or is silent.

use super::{Added, Cache, Content, Hold};
use crate::budget::node::Shortage;
use crate::ids::SessionId;
use crate::machine::context::Verdict;
use crate::machine::sessions::SessionRegistry;
use crate::machine::{Outcome, Results, View};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::Code;
use wire::cache::steps::results::{Row, Status, Value};
use wire::cache::steps::{self, Action, Staged, Step};
use wire::layout::Range;
use wire::limits::{
    STAGED_BYTES_MAX, STAGED_RESULTS_BYTES_MAX, STAGED_STEPS_BYTES_MAX, STAGED_STEPS_MAX,
    VALUE_BYTES_MAX,
};

/// The bytes by which the cache is expected to grow for each byte of staged steps.
const GROWTH_PER_BYTE: u64 = 2;

impl Cache {
    /// Applies a request whose first step is [`Action::Staged`].
    #[cold]
    pub(in crate::machine::cache) fn step_staged(
        &mut self,
        registry: &mut SessionRegistry,
        range: Range,
        session: SessionId,
        steps: &[Step<'_>],
    ) -> Verdict {
        let (id, added) = match steps {
            [Step { action: Action::Staged(Staged::Add(id)), .. }, added @ ..] => {
                (*id, Some(added))
            }
            [Step { action: Action::Staged(Staged::Run(id)), .. }] => (*id, None),
            _ => return Verdict::refused(Code::BadMessage),
        };

        let is_requested = |Hold { head, lists, .. }: &Hold| {
            let is_unused = head.content == Content::Writes && lists.is_empty();
            let takes_steps = !head.is_committed && (is_unused || head.content == Content::Steps);
            head.id == id && head.session == session && takes_steps
        };
        let Some(index) = self.holds.all.iter().position(is_requested) else {
            return Verdict::refused(Code::HoldEnded);
        };

        let head = &mut self.holds.all[index].head;
        if !steps.iter().flat_map(Step::names).all(|name| head.covers(name) && range.contains(name))
        {
            return Verdict::refused(Code::BatchApart);
        }
        head.renew(registry.clock());

        match added {
            Some(added) => self.add_steps(registry, index, added),
            None => self.run_staged(registry, index),
        }
    }

    fn add_steps(
        &mut self,
        registry: &SessionRegistry,
        index: usize,
        added: &[Step<'_>],
    ) -> Verdict {
        if added.iter().flat_map(Step::names).any(|name| self.owner_of(name).is_some()) {
            return Verdict::NotYet;
        }

        // The leader checks a tenant's share against the size of a request, so against this one.
        let grows = added.iter().any(|it| it.action.grows());
        let pool = &self.pools[self.pool_of_write(&self.holds.all[index].head.name)];
        let is_at_share = registry.shortage.has(Shortage::SHARE) && !pool.evicts;
        if grows && (is_at_share || registry.shortage.has(Shortage::DATA)) {
            return answer(Status::Full, &[]);
        }

        let mut list = Vec::new();
        added.iter().for_each(|step| step.write(&mut list));
        if self.holds.all[index].bytes + list.len() > STAGED_STEPS_BYTES_MAX {
            return answer(Status::Declined, &[]);
        }
        if self.holds.bytes() + list.len() > STAGED_BYTES_MAX {
            return Verdict::NotYet;
        }

        let Hold { head, lists, bytes } = &mut self.holds.all[index];
        head.content = Content::Steps;
        head.growth.bytes += u64::from(grows) * GROWTH_PER_BYTE * list.len() as u64;
        *bytes += list.len();
        lists.push_back(list.into());
        answer(Status::Done, &[])
    }

    fn run_staged(&mut self, registry: &mut SessionRegistry, index: usize) -> Verdict {
        let hold = &self.holds.all[index];
        let lists = hold.lists.clone();
        let all = lists.iter().flat_map(|list| steps::each(list)).map_while(Result::ok);
        let group = all.take(STAGED_STEPS_MAX + 1).map(|step| Step { joins: true, ..step });
        let group = Vec::from_iter(group);
        if group.is_empty() || group.len() > STAGED_STEPS_MAX {
            return answer(Status::Declined, &[]);
        }

        let room = STAGED_BYTES_MAX.saturating_sub(self.holds.bytes() - hold.bytes);
        let results_bytes = room.min(STAGED_RESULTS_BYTES_MAX);
        let Some(row) = self.run_large_group(registry, &group, results_bytes) else {
            return Verdict::NotYet;
        };

        let Hold { head, lists, bytes } = &mut self.holds.all[index];
        head.content = Content::Results;
        head.growth = Added::default();
        *lists = row.chunks(VALUE_BYTES_MAX).map(Arc::from).collect();
        *bytes = row.len();
        answer(Status::Done, &[Value::Number(lists.len() as i64), Value::Bytes(&head.session.0)])
    }

    /// Returns a page of the row that hold `id` keeps. The token is the id of the hold's session,
    /// which no other principal knows.
    #[cold]
    pub(in crate::machine::cache) fn read_page(
        &self,
        id: u64,
        at: u32,
        token: &[u8],
    ) -> View<'static> {
        let is_requested = |Hold { head, .. }: &&Hold| {
            head.id == id && head.content == Content::Results && head.session.0 == token
        };
        match self.holds.all.iter().find(is_requested).and_then(|it| it.lists.get(at as usize)) {
            Some(page) => View::queue_rows((0, row_of(Status::Done, &[Value::Bytes(page)]))),
            None => View::Refused(Code::HoldEnded),
        }
    }
}

fn row_of(status: Status, values: &[Value<'_>]) -> Vec<u8> {
    let mut row = Vec::new();
    Row { status, results: &[] }.write(&mut row);
    values.iter().for_each(|value| value.write(&mut row));
    Row::complete(&mut row, status);
    row
}

/// The outcome of a request that has one row.
pub(super) fn answer(status: Status, values: &[Value<'_>]) -> Verdict {
    Verdict::Now(Outcome::Results(Results::new(0, None, &row_of(status, values))))
}
