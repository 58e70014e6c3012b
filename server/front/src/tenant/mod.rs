//! One principal's client of the cluster, and the lanes in which its connections' parts travel.
//!
//! A *lane* has the batches of one kind for one *target*: a shard, or in the single layout a
//! database. Each batch of writes names the one before it, and a shard applies it only after all of
//! that one. So a connection's writes keep their order without waiting for replies.

mod batch;
mod feed;
mod replies;
mod table;
mod waits;

pub use batch::Ask;
pub(crate) use batch::{Member, Part};
pub(crate) use feed::{Feed, PATTERNS_MAX};
pub(crate) use table::Tenants;

use crate::driver::{Emulation, Id, Ticket};
use batch::{Batch, COLLECTS_FOR, Flight};
use client_core::core::{CallId, Caller, Core, Moment, SessionKey, ShardRequest, Submission};
use resp::Reply;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use wire::auth::PrincipalId;
use wire::cache::redis::{self, Epoch, KeyLayout};
use wire::cache::steps::first_name;
use wire::layout::Layout;

/// The number of a lane's batches in flight at which the next one keeps collecting parts, unless it
/// is full or old.
const IN_FLIGHT_USUAL: usize = 4;
/// The same for a shard that is reached without a socket. A request is cheap there, and one that
/// waited here would miss the shard's next write to its log.
const IN_FLIGHT_LOCAL: usize = 40;
/// The maximum number of a lane's batches in flight.
const IN_FLIGHT_MAX: usize = 64;
/// The size of a tenant's requests in flight at which no further one is sent, in bytes.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The time for which the pop of a blocked command is retried.
const POP_RETRIED_FOR: Duration = Duration::from_mins(10);

/// A principal that uses a front.
pub struct Tenant<L> {
    /// The client that reaches the shards.
    pub core: Core<Ask>,
    /// The driver's data.
    pub links: L,
    /// The principal.
    pub principal: PrincipalId,
    /// A number that no other tenant of the front has had.
    pub number: u64,
    position: usize,
    retry_for: Duration,
    local_node: Option<u32>,
    /// The lanes of each target, in the order of [`Kind`].
    lanes: Vec<Lane>,
    /// The lanes that have a batch that is not sent yet.
    collecting: Vec<usize>,
    /// The connections that wait for the cluster's topology, or for room in a lane.
    waiters: Vec<Id>,
    /// The number of batches in flight, and the size of their requests.
    in_flight: usize,
    in_flight_bytes: usize,
    /// Finished batches, whose buffers are reused.
    spare: Vec<Batch>,
    emulations: VecDeque<Emulation>,
    /// The shards that remember large results for this client, each with the time at which it is
    /// told that they have arrived, unless another call has done that.
    unconfirmed: BTreeMap<u32, Moment>,
    /// The blocked connections that wait in a shard.
    waits: BTreeMap<Id, CallId>,
    pub(crate) feed: Feed,
    used_at: Moment,
    /// True once it takes no more parts.
    is_retired: bool,
}

/// The connections whose parts a tenant sends. Each method ignores one that has been removed.
pub(crate) trait Recipients {
    /// Has the next turn look at a connection.
    fn resume(&mut self, id: Id);

    /// Takes the result of a part that was in a lane of `target`. `steps` has the size of its
    /// steps, and those steps unless an emulation has taken them.
    fn on_result(
        &mut self,
        now: Moment,
        target: usize,
        member: &Member,
        steps: (usize, &[u8]),
        result: Result<&[u8], Reply>,
    );

    /// True if a part that has failed without effect should be sent again.
    fn should_repeat(&mut self, now: Moment, member: &Member, error: &Reply) -> bool;

    /// Takes back a part that has had no effect, to send it again.
    fn on_returned(&mut self, target: usize, member: Member, steps: &[u8]);

    /// Takes the end of a blocked command's wait: whether a key is ready, or an error.
    fn on_wait_ended(&mut self, id: Id, is_ready: Result<bool, Reply>);

    /// Tells a member that its feed has caught up, or has failed to.
    fn on_caught_up(&mut self, id: Id, result: Result<(), Reply>);

    /// Takes a message for a subscriber.
    fn on_message(&mut self, id: Id, words: &[&[u8]]);

    /// Tells a member that its feed has forgotten it.
    fn on_feed_ended(&mut self, id: Id, error: Option<&Reply>);

    /// Fails the command for which a connection has waited, because the tenant's client has ended.
    fn on_tenant_lost(&mut self, now: Moment, id: Id, error: &Reply);
}

/// The kind of a lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Parts that only read.
    Read,
    /// Writes that will probably have no effect, and are sent as reads. They have their own
    /// batches, because the shard stops at one that has.
    Trial,
    /// Parts that write, and reads that must follow them.
    Write,
    /// Parts with scripts, and any that must follow them.
    Script,
    /// Parts that no shard takes in one entry. Each has a batch of its own.
    Staged,
    /// The pops of blocked commands. Each has a batch of its own, which is retried until its
    /// outcome is known, and which can be withdrawn.
    Pop,
}

/// The place that a part asks for.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub epoch: Epoch,
    /// True if the cluster's shards run steps.
    pub is_native: bool,
    pub target: usize,
    pub kind: Kind,
    /// The number of the batch that the part must join, if any.
    pub batch: Option<u64>,
}

/// A lane, and the number of one of its batches.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub target: usize,
    pub kind: Kind,
    pub batch: u64,
}

/// A part that must wait.
pub(crate) struct Refusal(pub Part);

#[derive(Default)]
struct Lane {
    /// The batch that collects parts. Its number is `closed`.
    open: Option<Batch>,
    closed: u64,
    /// The batches that are not answered yet, oldest first.
    sent: VecDeque<Batch>,
    /// True if the open batch cannot be sent until another one is answered.
    is_stalled: bool,
    /// True if the open batch gains little by collecting parts: its shard is led on the front's
    /// node, or it takes no other part.
    is_eager: bool,
}

impl Kind {
    const ALL: [Kind; 6] =
        [Kind::Read, Kind::Trial, Kind::Write, Kind::Script, Kind::Staged, Kind::Pop];

    /// True if the lane's requests are reads.
    #[inline]
    fn is_query(self) -> bool {
        matches!(self, Kind::Read | Kind::Trial)
    }

    /// The index of a target's lane of this kind.
    #[inline]
    fn lane(self, target: usize) -> usize {
        target * Kind::ALL.len() + self as usize
    }

    /// The kind and the target of the lane with this index.
    #[inline]
    fn of_lane(lane: usize) -> (Kind, usize) {
        (Kind::ALL[lane % Kind::ALL.len()], lane / Kind::ALL.len())
    }
}

impl Lane {
    /// The time at which the open batch should be sent.
    #[inline]
    fn due_at(&self) -> Moment {
        let usual = if self.is_eager { IN_FLIGHT_LOCAL } else { IN_FLIGHT_USUAL };
        match &self.open {
            Some(_) if !self.is_stalled && self.sent.len() < usual => Moment(0),
            Some(batch) if !self.is_stalled => batch.since + COLLECTS_FOR,
            _ => Moment::MAX,
        }
    }

    fn close(&mut self) -> Option<Batch> {
        self.closed += 1;
        self.open.take()
    }
}

impl<L> Tenant<L> {
    /// Returns the cluster's shards. Until they are known, the connection waits.
    #[inline]
    pub(crate) fn shards_or_wait(&mut self, connection: Id) -> Option<Layout> {
        if self.core.map().is_none() {
            self.waiters.push(connection);
            return None;
        }
        Some(self.core.shard_layout())
    }

    /// Adds a part to its lane's open batch. If that takes the steps, it leaves `steps` empty.
    #[inline(always)]
    pub(crate) fn add(
        &mut self,
        now: Moment,
        route: Route,
        member: Member,
        steps: &mut Cow<'_, [u8]>,
    ) -> Result<Place, Refusal> {
        let Route { target, kind, .. } = route;
        let at = kind.lane(target);
        if self.lanes.len() <= at {
            self.lanes.resize_with(at + 1, Lane::default);
        }

        let lane = &self.lanes[at];
        let fits = lane.open.as_ref().map(|batch| batch.takes(route, &member.part, steps));
        if route.batch.is_some_and(|batch| batch != lane.closed || fits != Some(true)) {
            // The connection is woken by the results of its earlier parts.
            return Err(Refusal(member.part));
        }

        let has_room = fits != Some(false) || self.send(now, at);
        if !has_room {
            self.waiters.push(member.connection);
            return Err(Refusal(member.part));
        }

        if self.lanes[at].open.is_none() {
            self.open_batch(at, route, member.part.since, steps);
        }
        let lane = &mut self.lanes[at];
        lane.open.as_mut().expect("it is open").add(member, steps);
        Ok(Place { target, kind, batch: lane.closed })
    }

    #[inline(never)]
    fn open_batch(&mut self, at: usize, route: Route, since: Moment, steps: &[u8]) {
        if !self.collecting.contains(&at) {
            self.collecting.push(at);
        }

        let name = first_name(steps);
        let shard = self.core.shard_layout().shard(name);
        let leader = self.core.map().and_then(|map| map.placement.get(&shard)).map(|it| it.leader);

        let lane = &mut self.lanes[at];
        lane.is_eager = route.kind == Kind::Pop || (leader.is_some() && leader == self.local_node);
        lane.open = Some(self.spare.pop().unwrap_or_default().reopened(route, since, name));
    }

    /// Sends the open batches that are due, and the confirmations of large results.
    #[inline]
    fn send_due(&mut self, now: Moment) {
        let mut collecting = std::mem::take(&mut self.collecting);
        collecting.retain(|at| {
            let is_sent = self.lanes[*at].due_at() <= now && self.send(now, *at);
            !is_sent && self.lanes[*at].open.is_some()
        });
        self.collecting = collecting;

        // Any call tells its shard which replies have arrived. This one has no other effect.
        for (shard, _) in self.unconfirmed.extract_if(.., |_, at| *at <= now) {
            let submission = Submission {
                ask: Ask::cancel_call(0),
                session: SessionKey(0),
                shard: Some(shard),
                limit: self.retry_for,
                bound: None,
                caller: Caller::Nobody,
            };
            self.core.submit(now, submission);
        }
    }

    /// Submits a lane's open batch. Returns false if it must wait.
    fn send(&mut self, now: Moment, at: usize) -> bool {
        let (kind, target) = Kind::of_lane(at);
        let can_overtake = matches!(kind, Kind::Script | Kind::Pop);
        let keeps = if can_overtake { self.call_followed_by_writes(target) } else { 0 };
        let lane = &mut self.lanes[at];
        let is_emulated = lane.open.as_ref().expect("a batch is open").is_emulated();

        // Emulated batches cannot name each other, and those with writes would conflict.
        let in_flight_max = match kind {
            Kind::Write | Kind::Script if is_emulated => 1,
            _ if is_emulated => IN_FLIGHT_USUAL,
            _ => IN_FLIGHT_MAX,
        };
        let previous = lane.sent.back().filter(|_| kind == Kind::Write);
        let follows = previous.map(|it| it.call().and_then(|call| self.core.identity_of(call)));

        lane.is_stalled = lane.sent.len() >= in_flight_max
            || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
            || follows == Some(None);
        if lane.is_stalled {
            return false;
        }

        let number = lane.closed;
        let mut batch = lane.close().expect("a batch is open");
        let retry_for = if kind == Kind::Pop { POP_RETRIED_FOR } else { self.retry_for };
        let limit = retry_for.saturating_sub(now.since(batch.since));
        if is_emulated {
            let ticket = Ticket {
                tenant: self.position,
                tenant_number: self.number,
                lane: at,
                batch: number,
            };
            self.emulations.push_back(batch.emulation(ticket, limit));
            batch.flight = Flight::Emulated(number);
        } else {
            // A sequence number means nothing in another session.
            let (bound, after) = follows.flatten().unzip();
            let ask = batch.ask(after.unwrap_or(0), keeps);
            let submission = Submission {
                ask,
                session: SessionKey(0),
                shard: None,
                limit,
                bound,
                caller: Caller::Waits,
            };
            batch.flight = Flight::Call(self.core.submit(now, submission));
            self.in_flight_bytes += batch.request_bytes();
        }

        self.in_flight += 1;
        self.lanes[at].sent.push_back(batch);
        true
    }

    /// The call that a target's oldest batch of writes in flight follows; 0 = none. Scripts and
    /// pops can overtake that batch. If they let the shard forget the call, it would refuse the
    /// batch.
    fn call_followed_by_writes(&self, target: usize) -> u64 {
        self.lanes[Kind::Write.lane(target)].sent.front().map_or(0, |batch| batch.follows)
    }

    /// Runs the core's timers, and wakes the connections that waited for the topology.
    #[inline]
    fn tick(&mut self, now: Moment, connections: &mut impl Recipients) {
        if self.core.wake_at() <= now {
            self.core.tick(now);
        }
        self.collect_finished(now, connections);

        if self.has_stranded_waiters() {
            self.wake_waiters(connections);
        }
    }

    #[inline]
    fn serve_feed(&mut self, now: Moment, connections: &mut impl Recipients) {
        if self.feed.needs_service(self.core.shard_layout()) {
            self.feed.serve(now, &mut self.core, self.retry_for, connections);
        }
    }

    /// True if connections wait although the topology is known, and no batch will end their wait.
    #[inline]
    fn has_stranded_waiters(&self) -> bool {
        !self.waiters.is_empty() && self.in_flight == 0 && self.core.map().is_some()
    }

    fn wake_waiters(&mut self, connections: &mut impl Recipients) {
        for waiter in self.waiters.drain(..) {
            connections.resume(waiter);
        }
    }

    #[inline]
    fn is_idle(&self) -> bool {
        let has_parts = self.in_flight > 0 || !self.collecting.is_empty();
        !has_parts && self.waiters.is_empty() && self.waits.is_empty() && self.feed.is_idle()
    }

    #[inline]
    fn wake_at(&self) -> Moment {
        if self.has_stranded_waiters() || self.feed.is_due() {
            return Moment(0);
        }
        let batches = self.collecting.iter().map(|at| self.lanes[*at].due_at());
        batches.chain(self.unconfirmed.values().copied()).fold(self.core.wake_at(), Moment::min)
    }
}

/// The target of a group of encoded steps.
#[inline]
pub(crate) fn target_of(layout: KeyLayout, shards: Layout, steps: &[u8]) -> usize {
    let name = first_name(steps);
    match layout {
        KeyLayout::Single => redis::database_of(name).expect("it is a Redis key").into(),
        KeyLayout::Spread => shards.shard(name) as usize,
    }
}
