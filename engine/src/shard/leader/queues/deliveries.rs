//! Answers that carry messages. One whose bodies are not in memory waits here until they are read: nothing on the core waits for it.
//!
//! What waits is ids, and is looked up again when its turn comes. The first few have their pages kept in memory; so each is answered,
//! however small the budget is.

use crate::limits::{ANSWER_PAGES_MAX, PAGE_WAIT_MS_MAX};
use crate::machine::{MessageView, Receipts};
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::calls::Caller;
use crate::shard::leader::base::deferred::Item;
use crate::shard::leader::base::reads::Served;
use crate::shard::{Shard, Step};
use crate::time::{Time, millis};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::Code;
use wire::message::{QueuePeek, QueueRows};
use wire::queues::{Envelope, Row};

/// Answers that wait for pages and are looked at in one turn, but for those that are given.
const COLD_LOOKED_MAX: usize = 64;

/// Which messages an answer is to have.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// That of a pop: its id and its delivery.
    Popped((u64, u32)),
    /// Those of a receive.
    Received(Receipts),
    /// Those that a peek shows: the client's bytes.
    Peeked(Arc<[u8]>),
}

/// An answer that waits for pages.
pub(in crate::shard) struct ColdAnswer {
    pub(in crate::shard) caller: Caller,
    wanted: Wanted,
    pages: Vec<u64>,
    /// When its caller is told to come again.
    pub(in crate::shard) until: Time,
}

impl Shard {
    /// Answers with messages: now, when their pages are read, or when the client has read.
    #[inline]
    pub(in crate::shard) fn answer_with(
        &mut self,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: Wanted,
    ) {
        // Mostly the body lies in the open page.
        if let Wanted::Popped(delivery) = wanted
            && let Some(MessageView { label, body: Ok(body) }) =
                self.state.lines().delivery(delivery)
            && step.desk().takes(caller, body.payload.len())
        {
            return step.desk().delivery(caller, &label, body.payload);
        }
        if self.deliver(step, caller, &wanted) == Served::Later {
            let caller = step.shared.conns.timings.on_deferred(step.now, caller);
            self.aside.put(Item::Messages { caller, wanted }, &mut step.shared.conns);
        }
    }

    /// Answers with messages, or has their pages read for that. Later: they are large, and enough is on its way.
    pub(in crate::shard) fn deliver(
        &mut self,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
    ) -> Served {
        let (mut rows, mut pages) = (core::mem::take(&mut step.shared.scratch), Vec::new());
        rows.clear();
        self.hear_of_pages();
        let cursor = self.write_messages(step.now, wanted, &mut rows, &mut pages);
        assert!(pages.len() <= ANSWER_PAGES_MAX, "an answer has few pages");
        let (mut desk, mut served) = (step.desk(), Served::Yes);
        match (cursor, wanted) {
            // Entries have ended a body that this replica has not applied: it leads no more.
            (None, _) if pages.iter().all(|page| self.pages.get(*page).is_some()) => {
                desk.error(caller, Code::Unavailable, Hint::retry(20))
            }
            (None, _) => {
                let (wanted, until) = (wanted.clone(), step.now + millis(PAGE_WAIT_MS_MAX));
                self.cold.push_back(ColdAnswer {
                    caller: step.shared.conns.timings.on_deferred(step.now, caller),
                    wanted,
                    pages: core::mem::take(&mut pages),
                    until,
                });
                self.pages.wake();
            }
            _ if !desk.takes(caller, rows.len()) => served = Served::Later,
            (_, Wanted::Popped(_)) => match Envelope::only(&rows) {
                Ok(Envelope { label, body }) => desk.delivery(caller, &label, body.payload),
                // Remembered, but the message is gone since: it was acknowledged.
                Err(_) => desk.error(caller, Code::MessageUnknown, Hint::NONE),
            },
            (Some(cursor), _) => {
                desk.reply(caller, QueueRows::KIND, |b| QueueRows { cursor, rows: &rows }.encode(b))
            }
        }
        step.shared.scratch = rows;
        pages.into_iter().for_each(|page| self.need_page(step, page));
        served
    }

    /// Appends the rows of messages, and notes the sealed pages that they lie in. Gives the cursor; none: a body is not in memory.
    fn write_messages(
        &self,
        now: Time,
        wanted: &Wanted,
        rows: &mut Vec<u8>,
        pages: &mut Vec<u64>,
    ) -> Option<u64> {
        let (machine, mut is_whole, mut cursor) = (self.state.lines(), true, 0);
        let write = |MessageView { label, body }| {
            if let Err(at) = body
                && !pages.contains(&at.page())
            {
                pages.push(at.page());
            }
            match body.map_or_else(|at| self.pages.get(at.page())?.body(at.place()), Some) {
                Some(body) if is_whole => Envelope { label, body }.write(rows),
                _ => is_whole = false,
            }
        };
        match wanted {
            Wanted::Popped(delivery) => machine.delivery(*delivery).into_iter().for_each(write),
            Wanted::Received(all) => {
                all.iter().filter_map(|it| machine.delivery((it.id, it.number))).for_each(write)
            }
            Wanted::Peeked(body) => {
                let peek = QueuePeek::decode(body).expect("it was vetted when it came");
                let (views, next) = machine.peek(&peek, self.raft.clock(now));
                views.into_iter().for_each(write);
                cursor = next;
            }
        }
        is_whole.then_some(cursor)
    }

    /// Gives the answers whose pages are there, and has those of the next ones read. Names the pages that are to stay for them.
    pub(in crate::shard) fn serve_cold(&mut self, step: &mut Step<'_>) -> Vec<u64> {
        let (mut pinned, mut at) = (Vec::new(), 0);
        while at < COLD_LOOKED_MAX
            && let Some(cold) = self.cold.get(at)
        {
            let bodies = self.state.lines().bodies();
            let is_ready = cold
                .pages
                .iter()
                .all(|page| self.pages.get(*page).is_some() || bodies.is_spent(*page));
            if is_ready || cold.until <= step.now {
                let ColdAnswer { caller, wanted, .. } = self.cold.remove(at).expect("it is there");
                match is_ready {
                    true => self.answer_with(step, caller, wanted),
                    false => step.desk().error(caller, Code::Unavailable, Hint::retry(20)),
                }
                continue;
            }
            if pinned.len() < ANSWER_PAGES_MAX
                && !cold.pages.iter().any(|page| self.pages.lacks(*page))
            {
                pinned.extend(&cold.pages);
                pinned.sort_unstable();
                pinned.dedup();
            }
            at += 1;
        }
        pinned.iter().for_each(|page| self.need_page(step, *page));
        pinned
    }
}
