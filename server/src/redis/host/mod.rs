//! The Redis port's code on a data thread. It moves bytes between the thread's connections and one
//! [`Front`] for each principal, and ends visits.
//!
//! A visitor's buffers are small: it leaves when they grow. Until its output is sent, it is then a
//! [`Leaver`], whose buffers are charged to the node's pool.

mod links;
pub mod visit;

use super::Port;
use super::clients::Counter;
use super::deadline::RETRY_FOR;
use super::link::{FREE_BYTES, READ_AHEAD_BYTES_MAX, STALL_MAX};
use crate::pool::{self, Pool, Share};
use async_channel::{Receiver, Sender};
use engine::ids::ConnId;
use engine::time::Time;
use front::core::{LinkId, Moment, Settings};
use front::{Front, Id};
use links::Link;
use node::data_plane::{self, FrontIo};
use node::host::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;
use visit::{Message, Return, Stamp, Visit};
use wire::auth::PrincipalId;
use wire::cache::redis::{Epoch, KeyLayout};
use wire::limits::SESSION_TTL_MS_MAX;

/// The maximum number of fronts on one thread. Each iteration runs all of them.
const TENANTS_MAX: usize = 32;
/// The maximum number of messages that one iteration handles.
const MESSAGES_MAX: usize = 256;
/// The time after which a front without connections is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The time in which a new front must learn the cluster's topology. Otherwise its connections
/// leave.
const READY_WITHIN: Duration = Duration::from_millis(200);
/// The interval at which leavers, idle fronts and credentials are checked if nothing else happens.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// One data thread's part of the Redis port.
pub struct Host {
    port: Arc<Port>,
    thread: usize,
    inbox: Receiver<Message>,
    /// The conditions under which all visitors were admitted.
    stamp: Stamp,
    /// The fronts. One keeps its position until it is removed.
    tenants: Vec<Option<Tenant>>,
    tenants_made: u64,
    /// The use of each of the thread's connections, by index.
    slots: Vec<Option<(ConnId, Use)>>,
    leavers: BTreeMap<(u32, u32), Leaver>,
    /// The time of the next check for expired credentials and idle fronts.
    check_at: Time,
    /// True if the next iteration must start at once.
    again: bool,
}

/// The front of one principal in one epoch.
struct Tenant {
    front: Front<Guest>,
    number: u64,
    principal: PrincipalId,
    epoch: Epoch,
    links: Vec<Link>,
    /// The last time at which it was seen with a connection.
    used_at: Time,
    /// True once it takes no more visitors, and once its client has ended.
    is_retired: bool,
    has_ended: bool,
}

#[derive(Clone, Copy)]
enum Use {
    /// A visitor of the tenant at this position.
    Guest(usize, Id),
    /// That tenant's connection to an engine.
    Link(usize, LinkId),
}

/// A visitor.
struct Guest {
    conn: ConnId,
    expires: Time,
    counter: Counter,
    commands: u64,
    has_ended: bool,
    back: Sender<Return>,
}

/// A visitor that has left its front, and returns once its output is sent.
struct Leaver {
    guest: Guest,
    input: Vec<u8>,
    has_timed_out: bool,
    share: Share<Arc<Pool>>,
    /// The size of the unsent output, and the time at which it last changed.
    unsent: (usize, Time),
}

impl Host {
    pub fn new(port: Arc<Port>, thread: usize, inbox: Receiver<Message>) -> Host {
        let (stamp, tenants, tenants_made, slots, leavers, again) = Default::default();
        Host {
            port,
            thread,
            inbox,
            stamp,
            tenants,
            tenants_made,
            slots,
            leavers,
            check_at: Time::MAX,
            again,
        }
    }

    fn use_of(&self, conn: ConnId) -> Option<Use> {
        self.slots
            .get(conn.index as usize)
            .copied()
            .flatten()
            .filter(|it| it.0 == conn)
            .map(|it| it.1)
    }

    fn set_use(&mut self, conn: ConnId, to: Use) {
        self.slots.resize(self.slots.len().max(conn.index as usize + 1), None);
        self.slots[conn.index as usize] = Some((conn, to));
    }

    fn end_use(&mut self, conn: ConnId) {
        self.slots[conn.index as usize].take_if(|it| it.0 == conn);
    }

    fn tenant(&mut self, at: usize) -> &mut Tenant {
        self.tenants[at].as_mut().expect("a tenant outlives its connections")
    }

    /// Makes the visitors leave for which `must` returns true.
    fn dismiss(&mut self, mut must: impl FnMut(&Guest) -> bool) {
        for Tenant { front, .. } in self.tenants.iter_mut().flatten() {
            for id in front.ids() {
                if must(&front.connection(id).guest) {
                    front.dismiss(id);
                }
            }
        }
    }

    fn read_messages(&mut self, io: &mut FrontIo<'_>) {
        let mut is_abandoned = false;
        for _ in 0..MESSAGES_MAX {
            match self.inbox.try_recv() {
                Ok(Message::Visit(visit)) => self.admit(io, *visit),
                Ok(Message::Dialed(dial, socket)) => self.on_dialed(io, &dial, socket),
                Ok(Message::Abandoned) => is_abandoned = true,
                Err(_) => break,
            }
        }
        if is_abandoned {
            self.dismiss(|guest| guest.back.is_closed());
        }
        self.again |= !self.inbox.is_empty();
    }

    fn admit(&mut self, io: &mut FrontIo<'_>, visit: Visit) {
        let Visit { socket, input, profile, principal, expires_unix_ms, stamp, counter, back } =
            visit;
        let Some(at) = (stamp == self.stamp).then(|| self.tenant_for(io.now, principal)).flatten()
        else {
            let _abandoned =
                back.try_send(Return { socket, input, commands: 0, has_timed_out: false });
            return;
        };
        let expires = match expires_unix_ms {
            u64::MAX => Time::MAX,
            at => {
                io.now
                    + Duration::from_millis(
                        at.saturating_sub(clock::unix_ms()).min(u32::MAX.into()),
                    )
            }
        };
        let conn = io.adopt(socket);
        let id = self.tenant(at).front.adopt(
            profile,
            input,
            Guest { conn, expires, counter, commands: 0, has_ended: false, back },
        );
        self.set_use(conn, Use::Guest(at, id));
        self.check_at = self.check_at.min(expires).min(io.now + CHECK_EVERY);
    }

    /// Finds or creates a principal's front. Returns `None` if the thread has too many.
    fn tenant_for(&mut self, now: Time, principal: PrincipalId) -> Option<usize> {
        let (epoch, serving) = (self.stamp.view.epoch, self.port.site.serving.get()?);
        let is_it = |it: &Tenant| (it.principal, it.epoch) == (principal, epoch) && !it.is_retired;
        if let Some(at) = self.tenants.iter().position(|it| it.as_ref().is_some_and(is_it)) {
            return Some(at);
        }
        // Each needs descriptors. One more than the principals is for anonymous callers, and one
        // for an earlier epoch.
        if self.tenants.iter().flatten().count() >= TENANTS_MAX.min(serving.principals_max + 2) {
            return None;
        }
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).ok()?;
        let (addresses, session_ttl) = (
            vec![serving.facts.advertise[..].into()],
            Duration::from_millis(SESSION_TTL_MS_MAX.into()),
        );
        let settings = Settings {
            addresses,
            map: None,
            session_ttl,
            ready_within: READY_WITHIN,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed,
        };
        let (mut front, number) =
            (Front::new(Moment(now.0), settings, epoch, RETRY_FOR), self.tenants_made);
        front.core.use_relays();

        // In the single layout, a connection visits the thread that has its database's shard.
        let has_shards = epoch.layout() == KeyLayout::Single || self.port.hosts.count() == 1;
        front.local_node = has_shards.then_some(serving.facts.node.0);
        self.tenants_made += 1;
        let at = self.tenants.iter().position(Option::is_none).unwrap_or(self.tenants.len());
        self.tenants.resize_with(self.tenants.len().max(at + 1), || None);
        self.tenants[at] = Some(Tenant {
            front,
            number,
            principal,
            epoch,
            links: Vec::new(),
            used_at: now,
            is_retired: false,
            has_ended: false,
        });
        Some(at)
    }

    /// Ends the visits whose credentials have expired, and closes the fronts that are no longer
    /// used.
    fn check(&mut self, now: Time) {
        let mut check_at = now + CHECK_EVERY;
        self.dismiss(|guest| {
            check_at = if guest.expires > now { check_at.min(guest.expires) } else { check_at };
            guest.expires <= now
        });
        for tenant in self.tenants.iter_mut().flatten().filter(|it| !it.is_retired) {
            if !tenant.front.is_empty() {
                tenant.used_at = now;
            } else if now.since(tenant.used_at) >= IDLE_MAX || tenant.epoch != self.stamp.view.epoch
            {
                tenant.is_retired = true;
                tenant.front.core.begin_shutdown(Moment(now.0), CHECK_EVERY);
            }
        }
        self.check_at =
            if self.tenants.is_empty() && self.leavers.is_empty() { Time::MAX } else { check_at };
    }

    /// Sends the replies of a tenant's visitors, and takes out those that have left.
    fn serve_guests(&mut self, io: &mut FrontIo<'_>, at: usize) {
        let mut answered = 0;
        while let Some(id) = self.tenant(at).front.next_changed() {
            let Tenant { front, principal, .. } =
                self.tenants[at].as_mut().expect("it was just found");
            let connection = front.connection(id);
            let (conn, commands) =
                (connection.guest.conn, std::mem::take(&mut connection.commands));
            connection.guest.commands += commands;
            connection.guest.counter.add(commands);
            answered += commands;
            io.send(conn, &mut connection.output);
            if connection.has_left() {
                let (has_timed_out, (guest, input)) = (connection.has_timed_out, front.remove(id));
                let pool = Arc::clone(&self.port.site.pool);
                let share = Share::new(pool, pool::Use::Redis, *principal);
                self.leavers.insert(
                    (conn.index, conn.generation),
                    Leaver { guest, input, has_timed_out, share, unsent: (0, io.now) },
                );
                self.end_use(conn);
                self.again = true;
            } else if connection.is_leaving() {
                io.set_paused(conn, true);
            } else if io.unsent(conn) > FREE_BYTES {
                front.dismiss(id);
            }
        }
        if answered > 0 {
            self.port.hosts.commands.fetch_add(answered, Relaxed);
        }
    }
}

impl Leaver {
    /// Returns the connection to its task, or closes it. Returns false if that must wait.
    fn try_to_return(&mut self, io: &mut FrontIo<'_>) -> bool {
        let Guest { conn, commands, has_ended, ref back, .. } = self.guest;
        let unsent = io.unsent(conn);
        if unsent != self.unsent.0 {
            self.unsent = (unsent, io.now);
        }
        if back.is_closed()
            || !self.share.resize(self.input.len() + unsent)
            || io.now.since(self.unsent.1) > STALL_MAX
        {
            io.close(conn);
            return true;
        }
        if unsent > 0 {
            // Some clients write a whole pipeline before they read any reply.
            io.set_paused(conn, has_ended || self.input.len() >= READ_AHEAD_BYTES_MAX);
            return false;
        }
        let Poll::Ready(socket) = io.give_back(conn) else { return false };
        let (input, has_timed_out) = (std::mem::take(&mut self.input), self.has_timed_out);
        let _abandoned =
            socket.map(|socket| back.try_send(Return { socket, input, commands, has_timed_out }));
        true
    }
}

impl data_plane::Front for Host {
    fn on_input(&mut self, now: Time, conn: ConnId, bytes: &[u8]) {
        match self.use_of(conn) {
            Some(Use::Guest(at, id)) => self.tenant(at).front.on_input(id, bytes),
            Some(Use::Link(at, link)) => self.tenant(at).on_link_input(Moment(now.0), link, bytes),
            None => self
                .leavers
                .get_mut(&(conn.index, conn.generation))
                .into_iter()
                .for_each(|it| it.input.extend_from_slice(bytes)),
        }
    }

    fn on_ended(&mut self, now: Time, conn: ConnId) {
        match self.use_of(conn) {
            Some(Use::Guest(at, id)) => {
                self.tenant(at).front.connection(id).guest.has_ended = true;
                self.tenant(at).front.dismiss(id);
            }
            Some(Use::Link(at, link)) => self.tenant(at).on_link_ended(Moment(now.0), link),
            None => self
                .leavers
                .get_mut(&(conn.index, conn.generation))
                .into_iter()
                .for_each(|it| it.guest.has_ended = true),
        }
    }

    fn before_engines(&mut self, io: &mut FrontIo<'_>) {
        let has_messages = std::mem::take(&mut self.again) || io.was_rung;
        if !has_messages && self.check_at == Time::MAX {
            return;
        }
        let stamp = self.port.stamp();
        if std::mem::replace(&mut self.stamp, stamp) != stamp {
            self.dismiss(|_| true);
        }
        if has_messages {
            self.read_messages(io);
        }
        if io.now >= self.check_at {
            self.check(io.now);
        }
        for at in 0..self.tenants.len() {
            if let Some(tenant) = &mut self.tenants[at] {
                tenant.front.turn(Moment(io.now.0));
                self.serve_links(io, at);
            }
        }
    }

    fn after_engines(&mut self, io: &mut FrontIo<'_>) {
        if self.check_at == Time::MAX {
            return;
        }
        for at in 0..self.tenants.len() {
            if self.tenants[at].is_some() {
                // Frames that go to a local engine now are handled in the next iteration.
                self.again |= self.serve_links(io, at);
                self.serve_guests(io, at);
                self.remove_if_ended(io, at);
            }
        }
        while self.tenants.pop_if(|it| it.is_none()).is_some() {}
        self.leavers.retain(|_, leaver| !leaver.try_to_return(io));
    }

    fn wake_at(&self) -> Time {
        let fronts = self.tenants.iter().flatten().map(|it| Time(it.front.wake_at().0));
        if self.again { Time::ZERO } else { fronts.fold(self.check_at, Time::min) }
    }
}
