//! The Redis port's *front*: a state machine that serves the [hot commands](resp::hot) of many
//! connections. It has no socket, clock or thread. A node runs one for each principal on a data
//! thread, and the simulator drives the same code.
//!
//! # How it works
//!
//! [`Front::turn`] parses the input that has arrived, and collects the commands of all connections
//! in *batches*. Each batch is one request to a shard, which the client library's [`Core`] routes
//! and retries. A *lane* has the reads or the writes of one shard, or in the single layout of one
//! database.
//!
//! A connection keeps each command in its input until it is answered. At anything unusual, such as
//! another command or a refusal, the connection *leaves* with its unanswered input, and the general
//! path continues from there.
//!
//! # Invariants
//!
//! - A connection's unanswered commands are all in one lane. So its commands take effect, and are
//!   answered, in order.
//! - They are in one batch too, except for writes in the single layout. Each such batch names the
//!   one before it, and a shard applies it only after that one.
//! - A write goes back into its connection's input only if it is known not to have been applied.
//! - A command allocates nothing, and a turn parses at most [`COMMANDS_PER_TURN`].

mod batch;
mod connection;
mod replies;

pub use batch::Ask;
pub use client_core::core;
pub use connection::{Connection, Id, Profile, Script};

use batch::{Batch, Lane};
use client_core::core::{Caller, Core, Moment, SessionKey, Settings, Submission};
use connection::{Parsed, Place};
use resp::hot::{self, Stop, WORDS_MAX};
use std::collections::VecDeque;
use std::time::Duration;
use wire::cache::redis::{Epoch, KeyLayout};

/// The maximum number of commands that one turn parses, so that a flood cannot delay the thread's
/// other work.
pub const COMMANDS_PER_TURN: usize = 2048;
/// The maximum number of commands that a turn parses for one connection, before it goes on to the
/// next.
const COMMANDS_IN_A_ROW: usize = 256;
/// The maximum number of a connection's commands that await their replies.
const PENDING_MAX: usize = 1024;
/// The size of unanswered input above which a connection leaves, in bytes.
const INPUT_BYTES_MAX: usize = 256 << 10;

/// The connections of one principal, in one epoch of the databases. `T` is the driver's data for
/// each.
pub struct Front<T> {
    /// The client that reaches the shards. The driver handles its events and moves its bytes, but
    /// passes received frames to [`Front::on_frame`].
    pub core: Core<Ask>,
    /// The id of the node whose shards the driver reaches without a socket, if there is one.
    pub local_node: Option<u32>,
    epoch: Epoch,
    /// The time for which a command is retried.
    retry_for: Duration,
    connections: Vec<Option<Connection<T>>>,
    free: Vec<Id>,
    /// The connections whose input may have a command that can start.
    ready: VecDeque<Id>,
    /// The connections that the driver must look at.
    changed: Vec<Id>,
    /// The reads and then the writes of each shard or database.
    lanes: Vec<Lane>,
    /// The lanes that have a batch that is not sent yet.
    collecting: Vec<usize>,
    /// Finished batches, whose buffers are reused.
    spare: Vec<Batch>,
    /// A buffer for a key's stored name.
    name: Vec<u8>,
}

impl<T> Front<T> {
    /// Creates a front without connections.
    pub fn new(now: Moment, settings: Settings, epoch: Epoch, retry_for: Duration) -> Front<T> {
        let (connections, free, ready, changed, lanes, collecting, spare, name) =
            Default::default();
        Front {
            core: Core::new(now, settings),
            local_node: None,
            epoch,
            retry_for,
            connections,
            free,
            ready,
            changed,
            lanes,
            collecting,
            spare,
            name,
        }
    }

    /// Adds a connection, with the input that it has not answered yet.
    pub fn adopt(&mut self, profile: Profile, input: Vec<u8>, guest: T) -> Id {
        let id = self.free.pop().unwrap_or_else(|| {
            self.connections.push(None);
            Id(self.connections.len() - 1)
        });
        self.connections[id.0] = Some(Connection::new(profile, input, guest));
        self.wake(id);
        id
    }

    /// Removes a connection that [has left](Connection::has_left). Returns the driver's data, and
    /// the unanswered input.
    pub fn remove(&mut self, id: Id) -> (T, Vec<u8>) {
        self.free.push(id);
        self.connections[id.0].take().expect("the connection exists").into_parts()
    }

    /// Returns a connection.
    #[inline]
    pub fn connection(&mut self, id: Id) -> &mut Connection<T> {
        self.connections[id.0].as_mut().expect("the connection exists")
    }

    /// The ids of all connections.
    pub fn ids(&self) -> Vec<Id> {
        (0..self.connections.len()).filter(|at| self.connections[*at].is_some()).map(Id).collect()
    }

    /// True if the front has no connection.
    pub fn is_empty(&self) -> bool {
        self.free.len() == self.connections.len()
    }

    /// Adds bytes to a connection's input. If that grows large, the connection leaves.
    #[inline]
    pub fn on_input(&mut self, id: Id, bytes: &[u8]) {
        let connection = self.connection(id);
        connection.append(bytes);
        if connection.input_bytes() > INPUT_BYTES_MAX { self.dismiss(id) } else { self.wake(id) }
    }

    /// Makes a connection leave once its pending commands are answered.
    pub fn dismiss(&mut self, id: Id) {
        self.connection(id).is_leaving = true;
        self.note_change(id);
    }

    /// Returns the next connection that has new output, or is leaving.
    #[inline]
    pub fn next_changed(&mut self) -> Option<Id> {
        loop {
            let id = self.changed.pop()?;
            if self.connections[id.0].as_mut().is_some_and(|it| std::mem::take(&mut it.is_changed))
            {
                return Some(id);
            }
        }
    }

    /// Runs the timers that are due, starts the commands that can start, and submits their batches.
    pub fn turn(&mut self, now: Moment) {
        if self.core.wake_at() <= now {
            self.core.tick(now);
        }
        self.collect_finished(now);
        let mut budget = if self.core.map().is_some() { COMMANDS_PER_TURN } else { 0 };
        while budget > 0
            && let Some(id) = self.ready.pop_front()
        {
            budget -= self.start_commands(now, id, budget.min(COMMANDS_IN_A_ROW));
        }
        let mut collecting = std::mem::take(&mut self.collecting);
        collecting.retain(|lane| {
            self.lanes[*lane].open.is_some()
                && !(self.lanes[*lane].due_at() <= now && self.send(now, *lane))
        });
        self.collecting = collecting;
        self.collect_finished(now);
    }

    /// The time at which [`Front::turn`] is next due without any input.
    pub fn wake_at(&self) -> Moment {
        if !self.ready.is_empty() && self.core.map().is_some() {
            return Moment(0);
        }
        self.collecting
            .iter()
            .map(|lane| self.lanes[*lane].due_at())
            .fold(self.core.wake_at(), Moment::min)
    }

    #[inline]
    fn wake(&mut self, id: Id) {
        if !std::mem::replace(&mut self.connection(id).is_ready, true) {
            self.ready.push_back(id);
        }
    }

    #[inline]
    fn note_change(&mut self, id: Id) {
        if !std::mem::replace(&mut self.connection(id).is_changed, true) {
            self.changed.push(id);
        }
    }

    /// Adds up to `most` of a connection's next commands to their batches. Returns their number.
    fn start_commands(&mut self, now: Moment, id: Id, most: usize) -> usize {
        let Some(mut connection) = self.connections[id.0].take() else { return 0 };
        connection.is_ready = false;
        let started =
            (0..most).take_while(|_| self.start_command(now, id, &mut connection)).count();
        let is_leaving = connection.is_leaving;
        self.connections[id.0] = Some(connection);
        if started == most {
            self.wake(id);
        }
        if is_leaving {
            self.note_change(id);
        }
        started
    }

    /// Adds a connection's next command to its batch. Returns false if there is none that can start
    /// now.
    #[inline]
    fn start_command(&mut self, now: Moment, id: Id, connection: &mut Connection<T>) -> bool {
        if !connection.has_unparsed() || connection.is_leaving || connection.pending == PENDING_MAX
        {
            return false;
        }
        let (layout, mut words) = (self.epoch.layout(), [&[][..]; WORDS_MAX]);
        let (parsed, bytes) = match hot::split(&connection.input[connection.parsed..], &mut words) {
            Ok((count, bytes)) => {
                (Parsed::of(&words[..count], &connection.profile, layout, &mut self.name), bytes)
            }
            Err(Stop::Incomplete) => return false,
            Err(Stop::Unusual) => (None, 0),
        };
        let Some(parsed) = parsed else { return connection.leave() };
        let target = match layout {
            KeyLayout::Single => connection.profile.database.into(),
            KeyLayout::Spread => self.core.shard_layout().shard(&self.name) as usize,
        };
        let lane = 2 * target + usize::from(parsed.is_write());
        if connection.pending > 0 && connection.place.lane != lane {
            // The general path sends a pipeline to several shards at once.
            return connection.place.lane / 2 != target && connection.leave();
        }
        while self.lanes.len() <= lane {
            self.lanes.push(Lane::new(layout == KeyLayout::Single && self.lanes.len() % 2 == 1));
        }
        let has_room =
            self.lanes[lane].open.as_ref().is_none_or(|it| it.has_room(&parsed, &self.name))
                || self.send(now, lane);
        let (Lane { open, number, is_ordered, is_local, .. }, waits) =
            (&mut self.lanes[lane], connection.pending > 0);
        if !has_room || (waits && !*is_ordered && connection.place.batch != *number) {
            return !waits && connection.leave();
        }
        if open.is_none() {
            self.collecting.extend((!self.collecting.contains(&lane)).then_some(lane));
            let shard = self.core.shard_layout().shard(&self.name);
            let leader =
                self.core.map().and_then(|it| it.placement.get(&shard)).map(|it| it.leader);
            *is_local = leader.is_some() && leader == self.local_node;
        }
        let batch = open.get_or_insert_with(|| {
            self.spare.pop().unwrap_or_default().reopened(now, self.epoch, parsed.is_write())
        });
        batch.add(id, &parsed, &self.name, bytes);
        connection.place = Place { lane, batch: *number };
        connection.parsed += bytes;
        connection.pending += 1;
        true
    }

    /// Submits a lane's open batch. Returns false if it must wait.
    fn send(&mut self, now: Moment, lane: usize) -> bool {
        let lane = &mut self.lanes[lane];
        let follows = match lane.sent.back().filter(|_| lane.is_ordered) {
            Some(previous) => previous.call.and_then(|it| self.core.identity_of(it)).map(Some),
            None => Some(None),
        };
        let Some(follows) = follows.filter(|_| !lane.is_saturated()) else { return lane.stall() };
        let mut batch = lane.close();
        let (ask, limit) = (
            batch.ask(follows.map_or(0, |it| it.1)),
            self.retry_for.saturating_sub(now.since(batch.since)),
        );
        // A sequence number means nothing in another session.
        let bound = follows.map(|it| it.0);
        batch.call = Some(self.core.submit(
            now,
            Submission {
                ask,
                session: SessionKey(0),
                shard: None,
                limit,
                bound,
                caller: Caller::Waits,
            },
        ));
        lane.sent.push_back(batch);
        true
    }
}
