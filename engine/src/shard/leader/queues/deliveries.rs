//! Replies that carry queue messages.
//!
//! Message bodies are stored in *pages*, which may be only on disk. A reply waits here until the
//! pages that it needs are loaded, so the engine's thread never waits for the disk. Only the
//! message ids are stored, and they are looked up again when the reply is sent. The pages of the
//! oldest few replies are pinned in memory, so every reply makes progress however small the memory
//! budget is.

use crate::limits::{ANSWER_PAGES_MAX, PAGE_WAIT_MS_MAX};
use crate::machine::MessageView;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::Context;
use crate::shard::leader::base::deferred::{Item, Wanted};
use crate::shard::leader::base::reads::Served;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::{Time, millis};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::Code;
use wire::message::{QueuePeek, QueueRows};
use wire::queues::{Envelope, Row};

/// A loop iteration stops scanning the delayed replies once it has found this many that still wait
/// for their pages.
const COLD_CHECKED_MAX: usize = 64;

/// A reply that waits for the pages with its message bodies to be loaded.
struct ColdAnswer {
    caller: Caller,
    wanted: Wanted,
    pages: Vec<u64>,
    /// The time at which the reply stops waiting for its pages, and the caller is told to retry.
    until: Time,
}

/// Replies that wait for pages of message bodies to be loaded from disk, oldest first.
#[derive(Default)]
pub struct Deliveries {
    cold: VecDeque<ColdAnswer>,
}

impl Deliveries {
    pub fn is_empty(&self) -> bool {
        self.cold.is_empty()
    }

    /// The time at which the oldest reply stops waiting for its pages, and its caller is told to
    /// retry.
    #[inline]
    pub fn wake_at(&self) -> Time {
        self.cold.front().map_or(Time::MAX, |cold| cold.until)
    }

    /// Answers all waiting requests. Called when the replica loses leadership.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) {
        for cold in &self.cold {
            step.responder().error(cold.caller, Code::Unavailable, hint);
        }
    }

    /// Replies with queue messages. The reply is delayed if their bodies must be loaded from disk,
    /// or if the client must first read its pending output.
    #[inline]
    pub fn answer_with(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: Wanted,
    ) {
        // Fast path: the body is usually in the page that is still being filled, which is in
        // memory.
        if let Wanted::Popped(delivery) = wanted
            && let Some(MessageView { label, body: Ok(body) }) =
                cx.replica.state.machine().delivery(delivery)
            && step.responder().admits_reply(caller, body.payload.len())
        {
            return step.responder().delivery(caller, &label, body.payload);
        }

        let served = self.deliver(cx, step, caller, &wanted);
        if served == Served::Deferred {
            let caller = step.shared.conns.timings.on_deferred(step.now, caller);
            cx.base.deferred.put(Item::Messages { caller, wanted }, &mut step.shared.conns);
        }
    }

    /// Replies with messages, or starts loading their bodies from disk. Returns `Deferred` if the
    /// reply is large and cannot be sent yet.
    pub fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
    ) -> Served {
        let mut rows = core::mem::take(&mut step.shared.scratch);
        rows.clear();
        let mut pages = Vec::new();
        cx.replica.take_page_updates();
        let cursor = write_messages(cx.replica, step.now, wanted, &mut rows, &mut pages);
        assert!(pages.len() <= ANSWER_PAGES_MAX, "an answer has few pages");

        let mut responder = step.responder();
        let mut served = Served::Yes;

        // There is no cursor if a body is not in memory.
        match (cursor, wanted) {
            // All pages are loaded, yet one lacks a body that the state refers to. The body must
            // have been removed by log entries that this replica has not applied. A newer leader
            // must have committed those entries. Tell the client to retry.
            (None, _) if pages.iter().all(|page| cx.replica.pages.get(*page).is_some()) => {
                responder.error(caller, Code::Unavailable, Hint::retry(20))
            }
            // The reply waits for its pages. `serve_cold` loads them, so they are taken out of
            // `pages`.
            (None, _) => {
                assert!(!pages.is_empty(), "a missing body lies in some page");
                self.cold.push_back(ColdAnswer {
                    caller: step.shared.conns.timings.on_deferred(step.now, caller),
                    wanted: wanted.clone(),
                    pages: core::mem::take(&mut pages),
                    until: step.now + millis(PAGE_WAIT_MS_MAX),
                });
                cx.replica.pages.wake();
            }
            _ if !responder.admits_reply(caller, rows.len()) => served = Served::Deferred,
            (_, Wanted::Popped(_)) => match Envelope::only(&rows) {
                Ok(Envelope { label, body }) => responder.delivery(caller, &label, body.payload),
                // The request is a retried pop, and its message has been acknowledged since the
                // first attempt.
                Err(_) => responder.error(caller, Code::MessageUnknown, Hint::NONE),
            },
            (Some(cursor), _) => responder
                .reply(caller, QueueRows::KIND, |b| QueueRows { cursor, rows: &rows }.encode(b)),
        }
        step.shared.scratch = rows;

        // Mark the pages of the reply as recently used, and read ahead of the last one.
        if let Some((&last, earlier)) = pages.split_last() {
            for page in earlier {
                cx.replica.need_page(step, *page);
            }
            cx.replica.need_page_and_next(step, last);
        }
        served
    }

    /// Sends the replies whose message bodies are now in memory, and starts loading the body pages
    /// of the next replies. Returns the pages to keep in memory.
    pub fn serve_cold(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) -> Vec<u64> {
        let mut pinned = Vec::new();
        let mut at = 0;
        while at < COLD_CHECKED_MAX
            && let Some(cold) = self.cold.get(at)
        {
            let bodies = cx.replica.state.machine().bodies();
            let pages = &cx.replica.pages;

            // A page that is no longer in use will never be loaded, so it is not waited for.
            let is_ready =
                cold.pages.iter().all(|page| pages.get(*page).is_some() || bodies.is_spent(*page));
            let has_timed_out = cold.until <= step.now;
            if is_ready || has_timed_out {
                let ColdAnswer { caller, wanted, .. } = self.cold.remove(at).expect("it is there");
                if is_ready {
                    self.answer_with(cx, step, caller, wanted);
                } else {
                    step.responder().error(caller, Code::Unavailable, Hint::retry(20));
                }
                continue;
            }

            // Pin the pages of the oldest replies, except those of a reply that needs a page that
            // this replica lacks.
            if pinned.len() < ANSWER_PAGES_MAX && !cold.pages.iter().any(|it| pages.lacks(*it)) {
                pinned.extend(&cold.pages);
                pinned.sort_unstable();
                pinned.dedup();
            }
            at += 1;
        }

        for page in &pinned {
            cx.replica.need_page(step, *page);
        }
        pinned
    }
}

/// Encodes the wanted messages into `rows`, and adds the sealed pages that contain their bodies to
/// `pages`.
///
/// Returns `None` if a body is not in memory. Otherwise returns the cursor at which a peek
/// continues, or 0 for any other request.
fn write_messages(
    replica: &Replica,
    now: Time,
    wanted: &Wanted,
    rows: &mut Vec<u8>,
    pages: &mut Vec<u64>,
) -> Option<u64> {
    let machine = replica.state.machine();
    let mut is_whole = true;
    let mut write = |MessageView { label, body }| {
        // A view has either the body, or the body's position in a sealed page.
        let body = match body {
            Ok(body) => Some(body),
            Err(at) => {
                if !pages.contains(&at.page()) {
                    pages.push(at.page());
                }
                replica.pages.get(at.page()).and_then(|page| page.body(at.place()))
            }
        };

        // After a missing body, the remaining messages only add their pages.
        match body {
            Some(body) if is_whole => Envelope { label, body }.write(rows),
            _ => is_whole = false,
        }
    };

    let mut cursor = 0;
    match wanted {
        Wanted::Popped(delivery) => {
            if let Some(view) = machine.delivery(*delivery) {
                write(view);
            }
        }
        Wanted::Received(all) => {
            for view in all.iter().filter_map(|it| machine.delivery((it.id, it.number))) {
                write(view);
            }
        }
        Wanted::Peeked(body) => {
            let peek = QueuePeek::decode(body).expect("the request was validated on arrival");
            let (views, next) = machine.peek(&peek, replica.raft.clock(now));
            for view in views {
                write(view);
            }
            cursor = next;
        }
    }

    is_whole.then_some(cursor)
}
