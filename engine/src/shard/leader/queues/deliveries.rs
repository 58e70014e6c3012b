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

/// The result of encoding the messages of a reply.
enum Encoded {
    /// All messages are encoded. `cursor` is where a peek continues, or 0 for any other request.
    All { cursor: u64 },
    /// A message's body is not in memory.
    BodyMissing,
}

/// A reply that waits for the pages with its message bodies to be loaded.
struct ColdAnswer {
    caller: Caller,
    wanted: Wanted,
    pages: Vec<u64>,
    /// The time at which the reply stops waiting for its pages, and the caller is told to retry.
    times_out_at: Time,
}

impl ColdAnswer {
    /// True if the reply has no page left to wait for. A page that is no longer in use will never
    /// be loaded, so it is not waited for.
    fn is_ready(&self, replica: &Replica) -> bool {
        let bodies = replica.state.machine().bodies();
        self.pages.iter().all(|page| replica.pages.get(*page).is_some() || bodies.is_spent(*page))
    }

    /// Adds the reply's pages to the sorted set `pinned`, unless older replies have filled that
    /// set, or this reply needs a page that the replica lacks.
    fn pin_pages(&self, replica: &Replica, pinned: &mut Vec<u64>) {
        let has_room = pinned.len() < ANSWER_PAGES_MAX;
        if has_room && !self.pages.iter().any(|page| replica.pages.lacks(*page)) {
            pinned.extend(&self.pages);
            pinned.sort_unstable();
            pinned.dedup();
        }
    }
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
        self.cold.front().map_or(Time::MAX, |cold| cold.times_out_at)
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
    /// reply is large and cannot be sent yet. Otherwise returns `Handled`: the request has been
    /// answered, or now waits here for its pages.
    pub fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
    ) -> Served {
        // A body may be in a page that was just sealed, so move such pages to the page store first.
        cx.replica.take_page_updates();

        let mut rows = core::mem::take(&mut step.shared.scratch);
        rows.clear();

        // Encode the messages, and collect the sealed pages that contain their bodies, whether or
        // not those pages are in memory.
        let mut pages = Vec::new();
        let encoded = write_messages(cx.replica, step.now, wanted, &mut rows, &mut pages);
        assert!(pages.len() <= ANSWER_PAGES_MAX, "an answer has few pages");

        let served = match encoded {
            Encoded::All { cursor } => {
                let reply = QueueRows { cursor, rows: &rows };
                let served = send_messages(step, caller, wanted, &reply);
                mark_used_and_read_ahead(cx.replica, step, &pages);
                served
            }
            Encoded::BodyMissing => {
                self.await_pages_or_refuse(cx, step, caller, wanted, pages);
                Served::Handled
            }
        };
        step.shared.scratch = rows;
        served
    }

    /// Handles a reply that lacks a message's body. The reply waits if one of its `pages` is not
    /// loaded. Otherwise the client is told to retry.
    fn await_pages_or_refuse(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
        pages: Vec<u64>,
    ) {
        let must_load_page = pages.iter().any(|page| cx.replica.pages.get(*page).is_none());
        if must_load_page {
            self.await_pages(cx, step, caller, wanted, pages);
        } else {
            // A loaded page lacks a body that the state refers to. The body must have been removed
            // by log entries that a newer leader committed, and this replica has not applied.
            step.responder().error(caller, Code::Unavailable, Hint::retry(20));
            mark_used_and_read_ahead(cx.replica, step, &pages);
        }
    }

    /// Delays a reply until `pages` are in memory. `serve_cold` loads them, and sends the reply.
    fn await_pages(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
        pages: Vec<u64>,
    ) {
        assert!(!pages.is_empty(), "a missing body lies in some page");
        self.cold.push_back(ColdAnswer {
            caller: step.shared.conns.timings.on_deferred(step.now, caller),
            wanted: wanted.clone(),
            pages,
            times_out_at: step.now + millis(PAGE_WAIT_MS_MAX),
        });
        cx.replica.pages.wake();
    }

    /// Sends the replies whose message bodies are now in memory, and starts loading the body pages
    /// of the next replies. Returns the pages to keep in memory.
    pub fn serve_cold(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) -> Vec<u64> {
        let mut pinned = Vec::new();

        // The replies before `at` keep waiting. An answered reply is removed, so `at` stays.
        let mut at = 0;
        while at < COLD_CHECKED_MAX
            && let Some(cold) = self.cold.get(at)
        {
            if cold.is_ready(cx.replica) {
                let ready = self.cold.remove(at).expect("it is there");
                self.answer_with(cx, step, ready.caller, ready.wanted);
            } else if cold.times_out_at <= step.now {
                let timed_out = self.cold.remove(at).expect("it is there");
                step.responder().error(timed_out.caller, Code::Unavailable, Hint::retry(20));
            } else {
                cold.pin_pages(cx.replica, &mut pinned);
                at += 1;
            }
        }

        for page in &pinned {
            cx.replica.need_page(step, *page);
        }
        pinned
    }
}

/// Sends the encoded messages: a single delivery for a pop, and all rows for any other request.
/// Returns `Deferred`, and sends nothing, if the reply is large and cannot be sent yet.
#[inline]
fn send_messages(
    step: &mut Step<'_>,
    caller: Caller,
    wanted: &Wanted,
    reply: &QueueRows<'_>,
) -> Served {
    let mut responder = step.responder();
    if !responder.admits_reply(caller, reply.rows.len()) {
        return Served::Deferred;
    }

    match wanted {
        Wanted::Popped(_) => match Envelope::only(reply.rows) {
            Ok(Envelope { label, body }) => responder.delivery(caller, &label, body.payload),
            // The request is a retried pop, and its message has been acknowledged since the first
            // attempt.
            Err(_) => responder.error(caller, Code::MessageUnknown, Hint::NONE),
        },
        Wanted::Received(_) | Wanted::Peeked(_) => {
            responder.reply(caller, QueueRows::KIND, |b| reply.encode(b));
        }
    }
    Served::Handled
}

/// Marks the pages of a reply as recently used, and reads ahead of the last one.
#[inline]
fn mark_used_and_read_ahead(replica: &mut Replica, step: &mut Step<'_>, pages: &[u64]) {
    let Some((&last, earlier)) = pages.split_last() else { return };
    for page in earlier {
        replica.need_page(step, *page);
    }
    replica.need_page_and_next(step, last);
}

/// Encodes the wanted messages into `rows`, and adds the sealed pages that contain their bodies to
/// `pages`.
fn write_messages(
    replica: &Replica,
    now: Time,
    wanted: &Wanted,
    rows: &mut Vec<u8>,
    pages: &mut Vec<u64>,
) -> Encoded {
    let machine = replica.state.machine();
    let mut writer = RowWriter { replica, rows, pages, has_all_bodies: true };

    let cursor = match wanted {
        Wanted::Popped(delivery) => {
            if let Some(view) = machine.delivery(*delivery) {
                writer.write(view);
            }
            0
        }
        Wanted::Received(all) => {
            for view in all.iter().filter_map(|it| machine.delivery((it.id, it.number))) {
                writer.write(view);
            }
            0
        }
        Wanted::Peeked(body) => {
            let peek = QueuePeek::decode(body).expect("the request was validated on arrival");
            let (views, next) = machine.peek(&peek, replica.raft.clock(now));
            for view in views {
                writer.write(view);
            }
            next
        }
    };

    if writer.has_all_bodies { Encoded::All { cursor } } else { Encoded::BodyMissing }
}

/// Encodes messages as the rows of a reply, and lists the sealed pages that contain their bodies.
struct RowWriter<'a> {
    replica: &'a Replica,
    rows: &'a mut Vec<u8>,
    pages: &'a mut Vec<u64>,
    /// False once a message's body was not in memory.
    has_all_bodies: bool,
}

impl RowWriter<'_> {
    /// Adds one message. After a missing body, the reply cannot be sent, so the remaining messages
    /// only add their pages.
    fn write(&mut self, MessageView { label, body }: MessageView<'_>) {
        // A view has either the body, or the body's position in a sealed page.
        let body = match body {
            Ok(body) => Some(body),
            Err(at) => {
                if !self.pages.contains(&at.page()) {
                    self.pages.push(at.page());
                }
                self.replica.pages.get(at.page()).and_then(|page| page.body(at.slot()))
            }
        };

        match body {
            Some(body) if self.has_all_bodies => Envelope { label, body }.write(self.rows),
            _ => self.has_all_bodies = false,
        }
    }
}
