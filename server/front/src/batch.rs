//! Batches of commands, the lanes in which they wait, and the requests that they become.

use crate::connection::{Id, Parsed};
use crate::replies::Failure;
use client_core::core::{CallId, Moment, Reply, SessionId, ShardRequest};
use resp::hot::{Read, Shape};
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use wire::Call;
use wire::cache::ops::{Keyed, OP_BYTES};
use wire::cache::put_key;
use wire::cache::redis::Epoch;
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX};
use wire::message::{CacheExecute, CacheFetchIn, SessionClose};
use wire::request::Facts;

/// The number of a lane's batches in flight at which the next one keeps collecting commands, unless
/// it is full or old.
const IN_FLIGHT_USUAL: usize = 4;
/// The same for a shard that is reached without a socket. A request is cheap there, and one that
/// waited here would miss the shard's next write to its log.
const IN_FLIGHT_LOCAL: usize = 40;
/// The maximum number of a lane's batches in flight.
const IN_FLIGHT_MAX: usize = 64;
/// The longest time for which a batch collects commands. They share its deadline, so a later one
/// would time out too early.
pub(crate) const COLLECTS_FOR: Duration = Duration::from_millis(200);
/// The capacity that a reused buffer keeps, in bytes.
const KEPT_BYTES: usize = 64 << 10;

/// The reads or the writes of one shard or database.
pub(crate) struct Lane {
    /// True if the batches take effect, and are answered, in order.
    pub is_ordered: bool,
    /// The batch that collects commands, and its number.
    pub open: Option<Batch>,
    pub number: u64,
    /// The batches that are not answered yet, oldest first.
    pub sent: VecDeque<Batch>,
    /// True if the open batch cannot be sent until another one is answered.
    pub is_stalled: bool,
    /// True if the open batch's shard is led on the front's thread.
    pub is_local: bool,
}

/// Commands that share a request.
pub(crate) struct Batch {
    list: Rc<List>,
    pub commands: Vec<Command>,
    /// The number of operations or keys.
    items: usize,
    /// The arrival of the first command.
    pub since: Moment,
    pub call: Option<CallId>,
    /// The result, if it came before that of an earlier batch.
    pub early: Option<Result<Vec<u8>, Failure>>,
    /// The node's reason for a lack of room, or empty.
    pub explanation: Vec<u8>,
}

/// A command that awaits its reply.
#[derive(Clone, Copy)]
pub(crate) struct Command {
    pub connection: Id,
    /// Its size in the connection's input.
    pub bytes: usize,
    pub answer: Answer,
}

/// The way in which a command's reply is built.
#[derive(Clone, Copy)]
pub(crate) enum Answer {
    Read(Read),
    Write(Shape),
    /// The index of the script in the connection's profile, and the call's limit.
    Script(usize, i64),
}

/// A request of a front to a shard.
#[derive(Clone)]
pub struct Ask(Request);

#[derive(Clone)]
enum Request {
    List(Rc<List>),
    Close(SessionId),
}

/// The fields of a `CacheExecute` or a `CacheFetchIn`.
#[derive(Default)]
struct List {
    is_write: bool,
    epoch: Epoch,
    after: Cell<u64>,
    /// The first key.
    name: Vec<u8>,
    /// The operations, or the other keys.
    items: Vec<u8>,
    conditions: Vec<u8>,
}

impl Lane {
    pub fn new(is_ordered: bool) -> Lane {
        Lane {
            is_ordered,
            open: None,
            number: 0,
            sent: VecDeque::new(),
            is_stalled: false,
            is_local: false,
        }
    }

    /// The time at which the open batch should be sent.
    pub fn due_at(&self) -> Moment {
        let usual = if self.is_local { IN_FLIGHT_LOCAL } else { IN_FLIGHT_USUAL };
        match &self.open {
            Some(batch) if !self.is_stalled && self.sent.len() < usual => batch.since,
            Some(batch) if !self.is_stalled => batch.since + COLLECTS_FOR,
            _ => Moment::MAX,
        }
    }

    pub fn is_saturated(&self) -> bool {
        self.sent.len() >= IN_FLIGHT_MAX
    }

    /// Keeps the open batch until another one is answered. Returns false, as the result of the
    /// attempt to send it.
    pub fn stall(&mut self) -> bool {
        self.is_stalled = true;
        false
    }

    /// Takes the open batch.
    pub fn close(&mut self) -> Batch {
        self.number += 1;
        self.open.take().expect("a batch is open")
    }
}

impl Default for Batch {
    fn default() -> Batch {
        Batch {
            list: Rc::default(),
            commands: Vec::new(),
            items: 0,
            since: Moment(0),
            call: None,
            early: None,
            explanation: Vec::new(),
        }
    }
}

impl Batch {
    /// Empties a finished batch for new commands.
    pub fn reopened(mut self, now: Moment, epoch: Epoch, is_write: bool) -> Batch {
        // The core keeps the request of an abandoned call.
        let mut list =
            if Rc::get_mut(&mut self.list).is_some() { self.list } else { Rc::default() };
        let fields = Rc::get_mut(&mut list).expect("it is not shared");
        (fields.is_write, fields.epoch) = (is_write, epoch);
        for buffer in [&mut fields.name, &mut fields.items, &mut fields.conditions] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
        self.commands.clear();
        Batch {
            list,
            commands: self.commands,
            items: 0,
            since: now,
            call: None,
            early: None,
            explanation: Vec::new(),
        }
    }

    #[inline]
    pub fn has_room(&self, parsed: &Parsed<'_>, name: &[u8]) -> bool {
        let (items, bytes) = match parsed {
            Parsed::Read(_) => (1, 0),
            Parsed::Write(op, _) => (1, OP_BYTES + name.len() + op.value().len()),
            Parsed::Script(_, shortcut, plan) => (shortcut.operations(), plan.bytes(name.len())),
        };
        self.items + items <= APPLY_OPS_MAX
            && self.list.items.len() + self.list.conditions.len() + bytes <= APPLY_BYTES_MAX
    }

    /// Adds a command, which has `bytes` bytes in its connection's input.
    #[inline]
    pub fn add(&mut self, connection: Id, parsed: &Parsed<'_>, name: &[u8], bytes: usize) {
        let list = Rc::get_mut(&mut self.list).expect("an open batch is not shared");
        if self.items == 0 {
            list.name.extend_from_slice(name);
        }
        let (answer, items) = match *parsed {
            Parsed::Read(read) if self.items == 0 => (Answer::Read(read), 1),
            Parsed::Read(read) => {
                put_key(&mut list.items, name);
                (Answer::Read(read), 1)
            }
            Parsed::Write(op, shape) => {
                Keyed { joins: false, key: name, op }.write(&mut list.items);
                (Answer::Write(shape), 1)
            }
            Parsed::Script(at, shortcut, ref plan) => {
                plan.write(name, self.items, &mut list.items, &mut list.conditions);
                (Answer::Script(at, plan.limit), shortcut.operations())
            }
        };
        self.items += items;
        self.commands.push(Command { connection, bytes, answer });
    }

    /// Returns the batch's request, which follows the call with sequence number `after`; 0 = none.
    pub fn ask(&self, after: u64) -> Ask {
        self.list.after.set(after);
        Ask(Request::List(Rc::clone(&self.list)))
    }

    /// Lets later attempts be applied at once, because the previous batch is known to have been
    /// applied.
    pub fn on_previous_applied(&self) {
        self.list.after.set(0);
    }
}

impl ShardRequest for Ask {
    fn facts(&self) -> &'static Facts {
        match &self.0 {
            Request::List(list) if list.is_write => CacheExecute::FACTS,
            Request::List(_) => CacheFetchIn::FACTS,
            Request::Close(_) => SessionClose::FACTS,
        }
    }

    fn name(&self) -> &[u8] {
        if let Request::List(list) = &self.0 { &list.name } else { &[] }
    }

    fn wait_ms(&self) -> u32 {
        0
    }

    fn set_wait_ms(&mut self, _: u32) {}

    fn bytes(&self) -> usize {
        if let Request::List(list) = &self.0 {
            list.name.len() + list.items.len() + list.conditions.len()
        } else {
            0
        }
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        let List { is_write, epoch: Epoch(epoch), after, name, items, conditions } = match &self.0 {
            Request::List(list) => &**list,
            Request::Close(session) => return SessionClose { session: *session }.encode(out),
        };
        match is_write {
            true => CacheExecute {
                call,
                epoch: *epoch,
                after: after.get(),
                name,
                ops: items,
                conditions,
            }
            .encode(out),
            false => CacheFetchIn { epoch: *epoch, hold: 0, key: name, more: items }.encode(out),
        }
    }

    fn undo(&self, _: &Reply<'_>) -> Option<Ask> {
        None
    }

    fn cancel_call(_: u64) -> Ask {
        unreachable!("no request of a front waits")
    }

    fn close_session(session: SessionId) -> Ask {
        Ask(Request::Close(session))
    }
}
