//! The Redis port's *front*: a state machine that owns connections from their first command to
//! their last. It has no socket, clock or thread. A node runs one on each data thread, and the
//! simulator drives the same code.
//!
//! # How it works
//!
//! A [`Connection`] parses its input. A command on keys becomes one group of steps for each hash
//! tag that it uses, which is called a *part* of the command. The parts of all connections of a
//! [`Tenant`] collect in *batches*. Each batch is one request to a shard, which the client
//! library's core routes and retries.
//!
//! A shard may run only the first parts of a batch. The others go back to their connections, which
//! send them again when they have room for the replies.
//!
//! A blocked command waits in its shard between its attempts. Subscribers get their messages from
//! their tenant's *feed*, which polls all shards.
//!
//! The driver runs whatever needs another thread: a connection's [`Errand`], such as a login or
//! `KEYS`, and an [`Emulation`] of parts that no shard can take in one entry.
//!
//! # Invariants
//!
//! - A connection's parts for one shard take effect in order, and so do all of its commands in the
//!   single layout. Its replies leave in order.
//! - A part is sent again only if it is known not to have taken effect.
//! - A turn starts at most [`COMMANDS_PER_TURN`] commands and parts.

mod connection;
mod driver;
mod tenant;

pub use client_core::core;
pub use connection::{Connection, OUTPUT_BYTES_MAX, SLOW};
pub use driver::{Emulation, Errand, Finished, Guest, Id, Login, Setup, Ticket, Topic, View};
pub use tenant::{Ask, Tenant};

use client_core::core::{LinkId, Moment};
use connection::{Connections, Surroundings};
use resp::{Plan, Reply};
use std::collections::VecDeque;
use tenant::Tenants;
use wire::Header;

/// The maximum number of commands and parts that one turn starts, so that a flood cannot delay the
/// thread's other work.
pub const COMMANDS_PER_TURN: usize = 2048;
/// The maximum number that a turn starts for one connection, before it goes on to the next.
const COMMANDS_IN_A_ROW: usize = 256;

/// The connections of one thread. `G` is the driver's data for a connection, and `L` its data for a
/// tenant.
pub struct Front<G, L> {
    /// The state of the databases, which the driver keeps up to date.
    pub view: View,
    connections: Connections<G>,
    tenants: Tenants<L>,
    errands: VecDeque<(Id, Errand)>,
    /// A buffer for the steps of a command.
    plan: Plan,
}

impl<G: Guest, L: Default> Front<G, L> {
    /// Creates a front without connections.
    pub fn new(view: View, setup: Setup) -> Front<G, L> {
        Front {
            view,
            connections: Connections::default(),
            tenants: Tenants::new(setup),
            errands: VecDeque::new(),
            plan: Plan::default(),
        }
    }

    /// Replaces the settings, for the tenants that are made from now on.
    pub fn set_setup(&mut self, setup: Setup) {
        self.tenants.setup = setup;
    }

    /// Adds a connection.
    pub fn adopt(&mut self, connection: Connection<G>) -> Id {
        self.connections.insert(connection)
    }

    /// Removes a connection. Its parts that are in flight may still take effect.
    pub fn remove(&mut self, id: Id) -> Option<Connection<G>> {
        let mut connection = self.connections.remove(id)?;
        connection.on_removed(id, &mut self.tenants);
        Some(connection)
    }

    /// Returns a connection, unless it has been removed.
    #[inline]
    pub fn connection(&mut self, id: Id) -> Option<&mut Connection<G>> {
        self.connections.get(id)
    }

    /// Returns a connection, and has the next turn look at it. Use this for any change after which
    /// it may be able to go on.
    #[inline]
    pub fn wake(&mut self, id: Id) -> Option<&mut Connection<G>> {
        self.connections.wake(id)
    }

    /// The ids of all connections.
    pub fn ids(&self) -> Vec<Id> {
        self.connections.ids()
    }

    /// True if the front has neither a connection nor a tenant.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty() && self.tenants.slots() == 0
    }

    /// Returns the next connection that may have new output, want other input, or have ended.
    #[inline]
    pub fn next_changed(&mut self) -> Option<Id> {
        self.connections.next_changed()
    }

    /// Returns the next errand. Its connection waits for [`Connection::on_errand_finished`].
    #[inline]
    pub fn next_errand(&mut self) -> Option<(Id, Errand)> {
        self.errands.pop_front()
    }

    /// Returns the next emulation. Its parts wait for [`Front::on_emulated`].
    #[inline]
    pub fn next_emulation(&mut self) -> Option<Emulation> {
        self.tenants.next_emulation()
    }

    /// Takes the rows of an emulation, or the error for all of its parts.
    pub fn on_emulated(&mut self, now: Moment, ticket: Ticket, result: Result<Vec<u8>, Reply>) {
        if let Some(tenant) = self.tenants.get(ticket.tenant) {
            tenant.on_emulated(now, ticket, result, &mut self.connections);
        }
    }

    /// The bound on the positions of the tenants. A tenant keeps its position while it exists.
    #[inline]
    pub fn tenant_slots(&self) -> usize {
        self.tenants.slots()
    }

    /// Returns a tenant. The driver handles its core's events and moves its bytes, but passes
    /// received frames to [`Front::on_frame`].
    #[inline]
    pub fn tenant(&mut self, at: usize) -> Option<&mut Tenant<L>> {
        self.tenants.get(at)
    }

    /// Removes a tenant whose core has ended. Its parts fail with `error`, unless they may have
    /// taken effect.
    pub fn remove_tenant(&mut self, now: Moment, at: usize, error: &Reply) -> Option<L> {
        let tenant = self.tenants.remove(at)?;
        Some(tenant.end(now, error, &mut self.connections))
    }

    /// Handles a frame that arrived on one of a tenant's connections.
    #[inline]
    pub fn on_frame(&mut self, now: Moment, at: usize, link: LinkId, header: &Header, body: &[u8]) {
        if let Some(tenant) = self.tenants.get(at) {
            tenant.on_frame(now, link, header, body, &mut self.connections);
        }
    }

    /// Runs the timers that are due, starts the commands that can start, and submits their batches.
    /// `unix_us` is the wall-clock time.
    pub fn turn(&mut self, now: Moment, unix_us: i64) {
        self.tenants.before_commands(now, &mut self.connections);

        let mut budget = COMMANDS_PER_TURN;
        while budget > 0
            && let Some((id, connection)) = self.connections.next_ready()
        {
            let Front { view, tenants, errands, plan, .. } = self;
            let allowed = budget.min(COMMANDS_IN_A_ROW);
            let mut cx = Surroundings { now, unix_us, id, view, tenants, errands, budget: allowed };
            connection.advance(&mut cx, plan);

            budget -= allowed - cx.budget;
            if cx.budget == 0 {
                self.connections.wake(id);
            }
        }

        self.tenants.after_commands(now, &mut self.connections);
    }

    /// The time at which [`Front::turn`] is next due without any input.
    #[inline]
    pub fn wake_at(&self) -> Moment {
        if self.connections.has_ready() { Moment(0) } else { self.tenants.wake_at() }
    }
}
