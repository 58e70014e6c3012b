//! The Redis port's code on a data thread. It moves bytes between the thread's sockets and its
//! [`Front`].
//!
//! | module | job |
//! |---|---|
//! | `links` | the front's connections to the engines |
//! | `rounds` | the scripts of the shards that the thread leads |
//! | `mail` | the messages from other threads |

pub mod links;
pub mod mail;
mod rounds;

use super::guest::{Guest, Work};
use super::{Conditions, Port, STALL_MAX, failure, layout, unix_us};
use async_channel::Receiver;
use engine::ids::ConnId;
use engine::time::Time;
use front::core::{LinkId, Moment};
use front::{Emulation, Front, Id, OUTPUT_BYTES_MAX};
use links::Links;
use mail::{Arrival, Done, Message, Order};
use node::data_plane::{self, FrontIo};
use node::host::clock;
use resp::errors;
use rounds::Rounds;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of messages that one iteration handles.
const MESSAGES_MAX: usize = 256;
/// The interval at which stalled connections, large buffers and idle tenants are checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// One data thread's part of the Redis port.
pub struct Host {
    port: Arc<Port>,
    thread: usize,
    inbox: Receiver<Message>,
    rounds: Rounds,
    front: Front<Guest, Links>,
    /// The state from which the front's view was made, and under which its callers were checked.
    view: layout::View,
    conditions: Conditions,
    /// The use of each of the thread's sockets, by index.
    slots: Vec<Option<(ConnId, Use)>>,
    /// The connection of each client, by the id in `CLIENT LIST`.
    clients: HashMap<u64, Id>,
    /// The connections whose sockets have made progress or ended.
    to_serve: Vec<Id>,
    /// The time of the next check, or `Time::MAX` while the front is empty.
    check_at: Time,
    /// True if the next iteration must start at once.
    again: bool,
}

#[derive(Clone, Copy)]
enum Use {
    Client(Id),
    /// A connection to an engine, of the tenant at this position.
    Link(usize, LinkId),
}

impl Host {
    pub fn new(port: Arc<Port>, thread: usize, inbox: Receiver<Message>) -> Host {
        Host {
            rounds: Rounds::new(Arc::clone(&port), thread),
            view: port.keeper.view(),
            conditions: port.conditions(),
            front: Front::new(port.view(), port.front_setup()),
            port,
            thread,
            inbox,
            slots: Vec::new(),
            clients: HashMap::new(),
            to_serve: Vec::new(),
            check_at: Time::MAX,
            again: false,
        }
    }

    #[inline]
    fn use_of(&self, conn: ConnId) -> Option<Use> {
        let slot = self.slots.get(conn.index as usize).copied().flatten();
        slot.filter(|(used, _)| *used == conn).map(|(_, it)| it)
    }

    fn set_use(&mut self, conn: ConnId, to: Use) {
        self.slots.resize(self.slots.len().max(conn.index as usize + 1), None);
        self.slots[conn.index as usize] = Some((conn, to));
    }

    fn end_use(&mut self, conn: ConnId) {
        self.slots[conn.index as usize].take_if(|(used, _)| *used == conn);
    }

    /// Follows the state of the databases, and has the callers checked again if they may have
    /// changed.
    #[inline]
    fn refresh(&mut self) {
        let conditions = self.port.conditions();
        let view = self.port.keeper.view();
        if (view, conditions) == (self.view, self.conditions) && conditions.is_serving {
            return;
        }

        self.view = view;
        self.front.view = self.port.view();
        if std::mem::replace(&mut self.conditions, conditions) != conditions {
            self.front.set_setup(self.port.front_setup());
            for id in self.front.ids() {
                self.front.wake(id).expect("it was just listed").forget_login();
            }
        }
    }

    fn read_messages(&mut self, io: &mut FrontIo<'_>) {
        let now = Moment(io.now.0);
        for _ in 0..MESSAGES_MAX {
            let Ok(message) = self.inbox.try_recv() else { return };
            match message {
                Message::Arrived(arrival) => self.adopt(io, *arrival),
                Message::Done(client, done) => self.on_done(io.now, client, *done),
                Message::Order(client, order) => self.on_order(io, client, order),
                Message::Unblock(client, reply) => {
                    if let Some(it) = self.clients.get(&client).and_then(|id| self.front.wake(*id))
                    {
                        it.unblock(reply);
                    }
                }
                Message::Emulated(ticket, rows) => self.front.on_emulated(now, ticket, rows),
                Message::Dialed(dial, socket) => self.on_dialed(io, &dial, socket),
                Message::Asks(round, key) => self.rounds.on_asked(io, round, &key),
                Message::RoundEnded(round, effects) => self.rounds.on_ended(io, round, &effects),
            }
        }
        self.again = true;
    }

    fn adopt(&mut self, io: &mut FrontIo<'_>, Arrival { socket, mut connection }: Arrival) {
        let conn = io.adopt(socket);
        let client = connection.guest.client.id();
        connection.guest.conn = conn;
        connection.guest.counts = self.port.site.redis.of_threads().get(self.thread).cloned();

        let id = self.front.adopt(connection);
        self.clients.insert(client, id);
        self.set_use(conn, Use::Client(id));
        self.check_at = self.check_at.min(io.now + CHECK_EVERY);
    }

    fn on_done(&mut self, now: Time, client: u64, done: Done) {
        let Some(connection) = self.clients.get(&client).and_then(|id| self.front.wake(*id)) else {
            return;
        };

        let is_outdated = done.conditions != self.conditions;
        done.deliver(Moment(now.0), connection);
        if is_outdated {
            connection.forget_login();
        }
        self.check_at = self.check_at.min(expiry(&connection.guest, now));
    }

    fn on_order(&mut self, io: &mut FrontIo<'_>, client: u64, order: Order) {
        let Some(&id) = self.clients.get(&client) else { return };
        match order {
            Order::Finish => self.front.wake(id).expect("the client has it").close(),
            Order::Close => io.close(self.remove(id)),
        }
    }

    /// Removes a connection, which ends its session. Returns its socket.
    fn remove(&mut self, id: Id) -> ConnId {
        let guest = self.front.remove(id).expect("it exists").guest;
        self.clients.remove(&guest.client.id());
        self.end_use(guest.conn);
        guest.conn
    }

    /// Closes the connections that have stalled, takes back buffers that the pool needs, and has
    /// the callers checked again whose credentials have expired.
    #[cold]
    fn check(&mut self, io: &mut FrontIo<'_>) {
        let now = io.now;
        self.check_at = self.check_welcomes(now).min(now + CHECK_EVERY);

        for id in self.front.ids() {
            let connection = self.front.connection(id).expect("it was just listed");
            match expiry(&connection.guest, now) {
                expiry if expiry <= now => self.front.wake(id).expect("it exists").forget_login(),
                expiry => self.check_at = self.check_at.min(expiry),
            }

            // An open `MULTI` has no timeout, and could keep room that the data has grown into.
            let guest = &self.front.connection(id).expect("it exists").guest;
            if guest.unsent > 0 && now.since(guest.sent_at) >= STALL_MAX {
                io.close(self.remove(id));
            } else if guest.share.is_charged() && guest.unsent == 0 && guest.share.is_recalled() {
                let error = failure::short_of_memory(&guest.share);
                self.front.wake(id).expect("it exists").refuse(error);
            }
        }

        if self.front.is_empty() {
            self.check_at = Time::MAX;
        }
    }

    /// Sends a connection's replies, and pauses, resumes or closes its socket.
    #[inline]
    fn serve_client(&mut self, io: &mut FrontIo<'_>, id: Id) {
        let Some(connection) = self.front.connection(id) else { return };
        let conn = connection.guest.conn;

        // Only the connection's own output is in slices that a slow reader can be charged for.
        let mut must_wake = false;
        let unsent_before = io.unsent(conn);
        if unsent_before < OUTPUT_BYTES_MAX && !connection.output().is_empty() {
            let now = Moment(io.now.0);
            must_wake = connection.take_output(now, OUTPUT_BYTES_MAX, |it| io.send(conn, it));
        }
        if unsent_before == 0 {
            connection.guest.sent_at = io.now;
        }

        let unsent = io.unsent(conn);
        connection.guest.unsent = unsent;
        if connection.guest.share.is_charged() {
            connection.guest.share.shrink(connection.memory_bytes() + unsent);
        }

        let is_hoarding =
            connection.guest.is_over_limit && connection.output().len() > OUTPUT_BYTES_MAX;
        if is_hoarding || !io.is_open(conn) {
            return io.close(self.remove(id));
        }
        if connection.has_ended() && unsent == 0 {
            return io.close_gracefully(self.remove(id));
        }

        io.set_paused(conn, !connection.wants_input());
        if must_wake {
            self.front.wake(id);
        }
    }

    /// Passes the front's errands and emulations to the sessions of their connections.
    #[inline]
    fn pass_work(&mut self, now: Moment) {
        while let Some((id, errand)) = self.front.next_errand() {
            if let Some(connection) = self.front.connection(id) {
                let _has_stopped = connection.guest.session.try_send(Work::Errand(errand));
            }
        }
        while let Some(emulation) = self.front.next_emulation() {
            self.pass_emulation(now, emulation);
        }
    }

    #[cold]
    fn pass_emulation(&mut self, now: Moment, emulation: Emulation) {
        let mut ids = emulation.connections.iter();
        let session = ids.find_map(|id| Some(self.front.connection(*id)?.guest.session.clone()));
        match session {
            Some(session) => drop(session.try_send(Work::Emulation(Box::new(emulation)))),
            None => self.front.on_emulated(now, emulation.ticket, Err(errors::OVERDUE)),
        }
    }
}

/// The time at which the credential of a connection expires.
fn expiry(guest: &Guest, now: Time) -> Time {
    match guest.caller.identity().map_or(u64::MAX, |it| it.expires_unix_ms) {
        u64::MAX => Time::MAX,
        at => now + Duration::from_millis(at.saturating_sub(clock::unix_ms()).min(u32::MAX.into())),
    }
}

impl data_plane::Front for Host {
    #[inline]
    fn on_input(&mut self, now: Time, conn: ConnId, bytes: &[u8]) {
        match self.use_of(conn) {
            Some(Use::Client(id)) => self.front.wake(id).expect("it is in use").on_input(bytes),
            Some(Use::Link(at, link)) => self.on_link_input(Moment(now.0), at, link, bytes),
            None => {}
        }
    }

    fn on_ended(&mut self, now: Time, conn: ConnId) {
        match self.use_of(conn) {
            Some(Use::Client(id)) => {
                self.front.wake(id).expect("it is in use").on_input_ended();
                self.to_serve.push(id);
            }
            Some(Use::Link(at, link)) => self.on_link_ended(Moment(now.0), at, link),
            None => {}
        }
    }

    #[inline]
    fn on_sent(&mut self, now: Time, conn: ConnId) {
        if let Some(Use::Client(id)) = self.use_of(conn) {
            self.front.connection(id).expect("it is in use").guest.sent_at = now;
            self.to_serve.push(id);
        }
    }

    fn before_engines(&mut self, io: &mut FrontIo<'_>) {
        let has_messages = std::mem::take(&mut self.again) || io.was_rung;
        if !has_messages && self.check_at == Time::MAX {
            return;
        }

        self.refresh();
        if has_messages {
            self.read_messages(io);
        }
        if io.now >= self.check_at {
            self.check(io);
        }

        self.front.turn(Moment(io.now.0), unix_us());
        self.serve_links(io);
    }

    fn after_engines(&mut self, io: &mut FrontIo<'_>) {
        self.rounds.take_orders(io);
        if self.check_at == Time::MAX {
            return;
        }

        // Frames that go to a local engine now are handled in the next iteration.
        self.again |= self.serve_links(io);
        self.pass_work(Moment(io.now.0));
        while let Some(id) = self.to_serve.pop().or_else(|| self.front.next_changed()) {
            self.serve_client(io, id);
        }
    }

    fn wake_at(&self) -> Time {
        if self.again { Time::ZERO } else { self.check_at.min(Time(self.front.wake_at().0)) }
    }
}
