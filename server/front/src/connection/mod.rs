//! One connection: its buffers, its settings, and its commands that await a reply.
//!
//! | module | job |
//! |---|---|
//! | `commands` | parses the next command, and starts it |
//! | `multi` | `MULTI`, `EXEC` and `WATCH` |
//! | `blocking` | the commands that wait for an element |
//! | `subscriptions` | `SUBSCRIBE`, and the messages that follow |
//! | `routing` | divides a command into parts |
//! | `parts` | sends the parts in order, and takes their results |
//! | `answers` | turns the results into replies |
//! | `table` | the connections of a front |

mod answers;
mod blocking;
mod commands;
mod multi;
mod parts;
mod routing;
mod subscriptions;
mod table;

pub use answers::SLOW;
pub(crate) use table::Connections;

use crate::driver::{Errand, Finished, Guest, Id, Login, View};
use crate::tenant::Tenants;
use answers::{Muting, Pending, Tail};
use blocking::Blocked;
use client_core::core::Moment;
use commands::Running;
use multi::{Multi, Watches};
use parts::Parts;
use resp::{Parser, Plan, Protocol, Reply};
use std::collections::VecDeque;
use subscriptions::Subscriber;

/// The size of the output at which a connection starts nothing more, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 128 << 10;
/// The maximum number of commands that await their replies, and the memory of their parts at which
/// no further one starts, in bytes.
const PENDING_MAX: usize = 1024;
const PENDING_BYTES_MAX: usize = 2 << 20;
/// The size of the unparsed input at which no more is wanted, in bytes.
const INPUT_BYTES_MAX: usize = 256 << 10;
/// The same while the output is full. Some clients write a whole pipeline before they read any
/// reply, so both sides would otherwise block. It also applies while a command is blocked, so that
/// the end of the input is noticed.
const READ_AHEAD_BYTES_MAX: usize = 64 << 20;
/// The capacity that an emptied buffer keeps, in bytes.
const KEPT_BYTES: usize = 16 << 10;

/// A client's connection.
pub struct Connection<G> {
    /// The driver's data.
    pub guest: G,
    input: Buffer,
    output: Buffer,
    parser: Parser,
    /// True if the last attempt to parse a command needed more input.
    is_starved: bool,
    ending: Ending,
    /// The error with which the connection ends, until all earlier replies are in the output.
    refusal: Option<Reply>,

    database: u8,
    protocol: Protocol,
    muting: Muting,
    /// The caller, or `None` if it must be checked before the next command.
    login: Option<Login>,
    multi: Option<Multi>,
    watches: Watches,
    blocked: Option<Box<Blocked>>,
    subscriber: Option<Box<Subscriber>>,

    pending: VecDeque<Pending>,
    parts: Parts,
    /// True if no further command may start until all pending ones are answered.
    is_draining: bool,
    /// The errand for which the connection waits.
    errand: Option<Running>,
    /// The result of the errand that the next command has needed.
    prepared: Option<Result<(), Reply>>,
    tail: Tail,
    /// The time until which the rest of a pipeline fails at once, after a timeout. Otherwise each
    /// of its commands would wait as long again.
    skips_until: Option<Moment>,
}

/// The progress towards closing a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    Open,
    /// No more input will arrive, but that which has is still served.
    InputEnded,
    /// No further command starts.
    Closing,
}

/// Bytes that are consumed from the front.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    start: usize,
}

/// The parts of a front that a connection uses while it advances.
pub(crate) struct Surroundings<'a, L> {
    pub now: Moment,
    pub unix_us: i64,
    pub id: Id,
    pub view: &'a View,
    pub tenants: &'a mut Tenants<L>,
    pub errands: &'a mut VecDeque<(Id, Errand)>,
    /// The number of commands and parts that may still start.
    pub budget: usize,
}

impl<G: Guest> Connection<G> {
    /// Creates a connection. `is_restricted` is true if its client has to authenticate.
    pub fn new(guest: G, is_restricted: bool) -> Connection<G> {
        let mut parser = Parser::default();
        parser.is_restricted = is_restricted;
        Connection {
            guest,
            input: Buffer::default(),
            output: Buffer::default(),
            parser,
            is_starved: true,
            ending: Ending::Open,
            refusal: None,
            database: 0,
            protocol: Protocol::Resp2,
            muting: Muting::None,
            login: None,
            multi: None,
            watches: Watches::default(),
            blocked: None,
            subscriber: None,
            pending: VecDeque::new(),
            parts: Parts::default(),
            is_draining: false,
            errand: None,
            prepared: None,
            tail: Tail::default(),
            skips_until: None,
        }
    }

    /// Adds bytes that the client has sent.
    #[inline]
    pub fn on_input(&mut self, bytes: &[u8]) {
        if self.ending == Ending::Open {
            self.input.append(bytes);
            self.is_starved = false;
        }
    }

    /// Notes that the client sends nothing more. It still gets its replies.
    pub fn on_input_ended(&mut self) {
        self.ending = self.ending.max(Ending::InputEnded);
    }

    /// Ends the connection once its pending commands are answered.
    pub fn close(&mut self) {
        self.ending = Ending::Closing;
    }

    /// Frees the input, and ends the connection with an error after its pending commands. The
    /// client takes that for the reply to its next command.
    pub fn refuse(&mut self, error: Reply) {
        if self.ending != Ending::Closing {
            self.refusal = Some(error);
        }
        self.input = Buffer::default();
        self.parser = Parser::default();
        self.multi = None;
        self.close();
    }

    /// Sets the caller of a new connection, which saves the errand that would check it.
    pub fn set_login(&mut self, login: Login) {
        self.login = Some(login);
    }

    /// Has the caller checked again before the next command, because its rights may have changed.
    /// A subscriber or a blocked command is checked when it is next woken.
    pub fn forget_login(&mut self) {
        self.login = None;
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.is_checked = false;
        }
    }

    /// Takes the result of the connection's errand.
    pub fn on_errand_finished(&mut self, now: Moment, finished: Finished) {
        let running = self.errand.take().expect("the connection has an errand");
        self.parser.is_restricted = finished.is_restricted;
        self.finish_errand(now, running, finished);
    }

    /// The replies that the driver has not taken yet.
    #[inline]
    pub fn output(&self) -> &[u8] {
        self.output.unread()
    }

    /// Passes up to `most` bytes of the output to `send`, which must empty its argument. Returns
    /// true if the connection must be woken, because the output is no longer full.
    #[inline]
    pub fn take_output(
        &mut self,
        now: Moment,
        most: usize,
        send: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let was_full = self.is_output_full();
        if self.output.start == 0 && self.output.bytes.len() <= most {
            send(&mut self.output.bytes);
            self.output.consume(0);
        } else {
            let length = most.min(self.output().len());
            send(&mut self.output()[..length].to_vec());
            self.output.consume(length);
        }

        // The time for which the client did not read does not count against its commands.
        if was_full {
            self.parts.progressed_at = now;
        }
        was_full && !self.is_output_full()
    }

    /// True if the driver should keep receiving.
    #[inline]
    pub fn wants_input(&self) -> bool {
        let must_read = self.is_output_full() || self.blocked.is_some();
        let reads_ahead = must_read && !self.parser.is_restricted;
        let bytes_max = if reads_ahead { READ_AHEAD_BYTES_MAX } else { INPUT_BYTES_MAX };
        self.ending == Ending::Open && (self.is_starved || self.input.unread().len() < bytes_max)
    }

    /// True if the connection has no command in progress.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.errand.is_none() && self.tail.is_empty()
    }

    /// True if the connection must be closed, once its output is sent.
    #[inline]
    pub fn has_ended(&self) -> bool {
        let is_over = match self.ending {
            Ending::Open => false,
            Ending::InputEnded => self.is_starved,
            Ending::Closing => true,
        };
        is_over && self.is_idle() && self.refusal.is_none()
    }

    /// Sends the parts that can be sent, and starts the commands that can start.
    #[inline]
    pub(crate) fn advance<L: Default>(&mut self, cx: &mut Surroundings<'_, L>, plan: &mut Plan) {
        self.is_starved = false;
        loop {
            let are_all_sent = self.send_parts(cx);
            self.answer_finished(cx.now);
            if !are_all_sent || !self.may_start() || cx.budget == 0 {
                break;
            }

            let has_started = self.start_next(cx, plan);
            if !has_started {
                break;
            }
            cx.budget -= 1;
        }

        if self.blocked.is_some() {
            self.withdraw_if_gone(cx);
        }
        if self.subscriber.is_some() {
            self.attend_to_subscriber(cx);
        }
        if self.is_starved && self.input.unread().is_empty() && self.pending.is_empty() {
            self.skips_until = None;
        }
        if let Err(error) = self.reserve_memory() {
            self.refuse(error);
        }
        if self.is_idle()
            && let Some(error) = self.refusal.take()
        {
            self.send_reply(cx.now, cx.now, None, &error);
        }
    }

    /// Ends the connection's wait and its subscriptions.
    pub(crate) fn on_removed<L: Default>(&mut self, id: Id, tenants: &mut Tenants<L>) {
        if self.blocked.is_some() {
            self.withdraw(id, tenants);
            self.end_blocking();
        }
        self.leave_feed(id, tenants);
    }

    /// Reserves the buffers. A burst of input can take them past their limit in one step, so an
    /// unfinished command or transaction must also have room to grow.
    #[inline]
    fn reserve_memory(&mut self) -> Result<(), Reply> {
        let bytes = self.memory_bytes();
        self.guest.reserve(bytes)?;

        let is_unfinished = self.multi.is_some() || self.parser.is_inside_command();
        let will_grow = self.is_starved && is_unfinished && !self.is_output_full();
        if will_grow { self.guest.reserve(bytes + 1) } else { Ok(()) }
    }

    #[inline]
    fn may_start(&self) -> bool {
        let is_busy = self.is_draining
            || self.pending.len() >= PENDING_MAX
            || self.parts.bytes() >= PENDING_BYTES_MAX;
        self.errand.is_none() && !self.is_output_full() && (self.pending.is_empty() || !is_busy)
    }

    #[inline]
    fn is_output_full(&self) -> bool {
        self.output().len() >= OUTPUT_BYTES_MAX
    }

    /// The memory of the connection's buffers and commands, in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let input_bytes = self.input.unread().len().max(self.parser.held_bytes());
        let queued_bytes = self.multi.as_ref().map_or(0, Multi::bytes);
        let watched_bytes = self.watches.bytes();
        let reply_bytes = self.output.bytes.len() + self.tail.bytes();
        let waiting_bytes = self.blocked.as_deref().map_or(0, Blocked::bytes)
            + self.subscriber.as_deref().map_or(0, Subscriber::bytes);
        input_bytes
            + queued_bytes
            + watched_bytes
            + waiting_bytes
            + self.parts.bytes()
            + reply_bytes
    }
}

impl Buffer {
    #[inline]
    fn unread(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) {
        if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        self.bytes.extend_from_slice(bytes);
    }

    #[inline]
    fn consume(&mut self, count: usize) {
        self.start += count;
        if self.start == self.bytes.len() {
            self.start = 0;
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES);
        } else if self.start >= self.bytes.len() / 2 + INPUT_BYTES_MAX {
            // A buffer that never empties would otherwise keep all that has passed through it.
            self.bytes = self.unread().to_vec();
            self.start = 0;
        }
    }
}
