//! The leader-only state of the services (locks, queues and the cache), and the hooks through which
//! the generic request paths call them.
//!
//! This is the only place that knows which service cares about which event. A service sees a
//! [`Context`] and its own state, and no other service.

use super::admission::Admission;
use super::base::Context;
use super::base::deferred::Wanted;
use super::base::reads::{Served, serve};
use super::base::stage::{Awaited, Proposal};
use super::cache::evictions::Evictions;
use super::cache::near::{NearCaches, hides_cached_key};
use super::locks::Deadlocks;
use super::queues::Queues;
use crate::ids::{GroupId, Index, NodeId, SessionId};
use crate::machine::Probe;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::replica::status::Counters;
use crate::shard::step::Step;
use crate::time::Time;
use wire::Code;
use wire::auth::PrincipalId;
use wire::command::Command;
use wire::command::{DirectoryRead, Footprint, Read};
use wire::peer::PageMissing;

/// The leader state of locks, queues and the cache.
pub struct Services {
    deadlocks: Deadlocks,
    queues: Queues,
    near_caches: NearCaches,
    evictions: Evictions,
}

impl Services {
    pub fn new(replica: &mut Replica, now: Time, counters: Counters) -> Services {
        Services {
            deadlocks: Deadlocks::new(counters.deadlocks),
            queues: Queues::new(),
            near_caches: NearCaches::new(replica, now, counters.near_caches),
            evictions: Evictions::new(&mut replica.state, now),
        }
    }

    /// Called when leadership is lost. Answers every request that waits in a service, and returns
    /// the counters to carry over to the next term.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) -> Counters {
        self.queues.deliveries.depose(step, hint);
        Counters {
            deadlocks: self.deadlocks.counts(),
            near_caches: self.near_caches.depose(step, hint),
        }
    }

    pub fn counters(&self) -> Counters {
        Counters {
            deadlocks: self.deadlocks.counts(),
            near_caches: self.near_caches.directory.status(),
        }
    }

    /// Returns whether an operation refers to a near cache that belongs to another principal.
    #[inline]
    pub fn names_foreign_near_cache(
        &self,
        footprint: &Footprint<'_>,
        principal: PrincipalId,
    ) -> bool {
        footprint.near_cache.is_some_and(|id| self.near_caches.is_foreign(SessionId(id), principal))
    }

    // ---- Writes ----

    /// Lets each service inspect a write before it is proposed. Returns true if a service has
    /// refused the write, or has staged it to wait for cache space or for near-cache invalidations.
    #[inline(always)]
    pub fn intercepts(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        Queues::refuses(cx.replica, step, proposal, command)
            || self.evictions.awaits_room(cx, step, proposal, command)
            || self.near_caches.awaits_invalidation(cx, step, proposal, command)
    }

    /// Like `intercepts`, but for a staged write whose wait for `awaited` has just ended.
    pub fn intercepts_again(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
        awaited: Awaited,
    ) -> bool {
        match awaited {
            // Check again, because near caches may still have other keys of this write.
            Awaited::Invalidation(_) => {
                self.near_caches.awaits_invalidation_again(cx, step, proposal, command)
            }
            Awaited::NextWrite => false,
            Awaited::Loan => self.intercepts(cx, step, proposal, command),
            Awaited::Round(_) | Awaited::Reservation(_) => unreachable!("scripts release these"),
            Awaited::Transfer | Awaited::Room => {
                self.near_caches.awaits_invalidation(cx, step, proposal, command)
            }
        }
    }

    #[inline]
    pub fn on_proposed(&mut self, command: &Command<'_>, index: Index) {
        self.near_caches.note_written(command, index);
    }

    /// Returns the next near-cache invalidation that has completed, if any. The caller must
    /// immediately propose the writes that waited for it, before near caches can cache the key
    /// again.
    #[inline]
    pub fn next_released(&mut self, now: Time) -> Option<Awaited> {
        let directory = &mut self.near_caches.directory;
        if directory.is_idle() { None } else { directory.next_released(now) }
    }

    /// Proposes cache evictions if they are needed. Returns `Some(Awaited::Room)` if the staged
    /// writes that waited for cache space should be proposed now.
    #[inline]
    pub fn before_flush(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        admission: &mut Admission,
    ) -> Option<Awaited> {
        self.evictions
            .evict_if_needed(cx, step, &mut self.near_caches.directory, admission)
            .then_some(Awaited::Room)
    }

    #[inline]
    pub fn on_batch_applied(&mut self, replica: &Replica) {
        self.evictions.is_crowded = replica.state.is_crowded();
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
        self.queues.deliveries.answer_with(cx, step, caller, wanted);
    }

    /// Retries sending a deferred reply that carries queue messages.
    pub fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        caller: Caller,
        wanted: &Wanted,
    ) -> Served {
        self.queues.deliveries.deliver(cx, step, caller, wanted)
    }

    // ---- Reads ----

    /// Lets the services inspect a read on arrival, before it has passed the read barrier.
    #[inline]
    pub fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        read: &Read<'_>,
        principal: PrincipalId,
    ) {
        if let Read::Directory(DirectoryRead::Follow(poll)) = read {
            self.near_caches.on_follow(cx, step, poll, principal);
        }
    }

    /// Refuses a read that would report a key as missing while a near cache may still serve it.
    pub fn refuse_premature_miss(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        read: &Read<'_>,
    ) -> bool {
        let hides =
            hides_cached_key(step.now, &mut self.near_caches.directory, &replica.state, read);
        if hides {
            step.responder().error(caller, Code::Busy, Hint::retry(5));
        }
        hides
    }

    /// Answers the oldest pending read. The answer comes from the state machine, unless the read
    /// needs a service's leader-only state.
    ///
    /// `Served::Handled` means that the read needs nothing more from the caller: it was answered or
    /// refused, or a service has taken it over and replies later.
    #[inline]
    pub fn serve_first_read(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        probe: Option<Probe>,
        caller: Caller,
        deadline: Time,
    ) -> Served {
        let Some((_, encoded)) = cx.base.reads.first() else { return Served::Handled };
        let read = &encoded.read();
        let replica = &*cx.replica;

        let was_refused = self.refuse_if_blocked(replica, step, caller, read);
        if was_refused {
            return Served::Handled;
        }

        match *read {
            Read::Directory(read) => {
                self.near_caches.serve_by_directory(replica, step, caller, deadline, read);
                Served::Handled
            }
            // Only a peek within its deadline gets messages. A late one gets an error from `serve`.
            Read::Messages(_) if step.now < deadline => {
                let wanted = Wanted::Peeked(encoded.body.into());
                self.answer_with(cx, step, caller, wanted);
                Served::Handled
            }
            Read::Fill { fill, keeps_absence } => {
                // Only a `CacheLookup` sets `keeps_absence`. If its key is being written, it may be
                // parked and answered after the write, so that its result can be cached.
                let is_lookup = keeps_absence;
                let was_parked = is_lookup
                    && self.near_caches.try_park(replica, step.now, caller, deadline, &fill);
                if was_parked {
                    Served::Handled
                } else {
                    self.near_caches.serve_fill(replica, step, probe, read, caller, deadline)
                }
            }
            // The read is about a session that belongs to another principal.
            _ if names_foreign_session(replica, step, caller, read) => {
                step.responder().deny_foreign(caller);
                Served::Handled
            }
            _ => {
                let at = replica.read_at(step.now);
                serve(&replica.state, at, step, caller, probe, read, deadline)
            }
        }
    }

    /// Refuses a read that a split blocks, or that would report a key as missing while a near cache
    /// may still serve it. Returns true if it sent a refusal.
    #[inline(always)]
    fn refuse_if_blocked(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        read: &Read<'_>,
    ) -> bool {
        if is_blocked_by_split(&replica.state, read) {
            step.responder().error(caller, Code::Busy, Hint::retry(5));
            true
        } else if self.near_caches.directory.is_idle() {
            // No near cache can serve any key.
            false
        } else {
            self.refuse_premature_miss(replica, step, caller, read)
        }
    }

    // ---- Peers and time ----

    /// Handles a probe from another shard's leader. Returns false if no service recognizes the
    /// probe.
    pub fn on_probe(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        from: GroupId,
        bytes: &[u8],
    ) -> bool {
        self.deadlocks.on_probe(cx, step, from, bytes)
    }

    pub fn on_page_missing(&mut self, from: NodeId, reply: PageMissing) {
        self.queues.on_page_missing(from, reply);
    }

    /// Runs the replica's page maintenance, and sends the replies that waited for pages.
    pub fn maintain_pages(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.queues.maintain_pages(cx, step);
    }

    /// Runs the work that depends on the newly applied state.
    #[inline]
    pub fn after_apply(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.deadlocks.detect(cx, step);
        self.near_caches.notify(cx, step);
        self.queues.duties.propose_due(cx, step);
    }

    /// True if a service waits for leadership to be confirmed.
    #[inline]
    pub fn awaits_confirmation(&self) -> bool {
        self.deadlocks.awaits_barrier()
    }

    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        let at = self.deadlocks.wake_at().min(self.queues.wake_at());
        at.min(self.near_caches.wake_at()).min(self.evictions.wake_at(replica))
    }
}

/// True if a split has paused the shard, or has moved the read's name to another shard. A plain
/// read of a key is not checked here, because the state machine checks it when it is served.
#[inline(always)]
fn is_blocked_by_split(state: &State, read: &Read<'_>) -> bool {
    !matches!(read, Read::Entry { .. })
        && matches!(state, State::Data(machine) if machine.refuses(read))
}

/// True if a read names a session, and that session is another principal's.
#[inline(always)]
fn names_foreign_session(
    replica: &Replica,
    step: &Step<'_>,
    caller: Caller,
    read: &Read<'_>,
) -> bool {
    read.footprint().session.is_some_and(|id| is_foreign(replica, step, caller, id))
}

/// True if a session that a read names is another principal's. The check runs when the read is
/// served and not when it arrives, so that it sees the same state that answers the read.
#[inline(never)]
fn is_foreign(replica: &Replica, step: &Step<'_>, caller: Caller, session: [u8; 16]) -> bool {
    let principal = step.shared.conns.tenant_of(caller.conn).principal;
    principal != PrincipalId::ANONYMOUS && replica.state.is_foreign(SessionId(session), principal)
}
