//! Connects the [`Directory`] to the leader's request handling. This module delays writes of cached
//! keys, answers near caches' polls and reads, and reports which near caches have a key.

use super::lease_holders::NearCacheId;
use super::questions::Questions;
use super::write_hot::WriteHot;
use super::{CachedContent, Directory, LEASE, PendingPoll};
use crate::entry::kind;
use crate::ids::{Index, SessionId};
use crate::limits::NEAR_CACHES_MAX;
use crate::limits::{NEAR_CACHE_HORIZON_MS, NEAR_CACHE_LEASE_MS};
use crate::machine::keys_read;
use crate::machine::{Machine, Probe, View, decode_lease_holders};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::Context;
use crate::shard::leader::base::reads::{Served, serve};
use crate::shard::leader::base::stage::Proposal;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::share::Fill;
use crate::status::NearCacheStatus;
use crate::time::{Duration, Elapsed, Time, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::PrincipalId;
use wire::bytes::u64_bytes;
use wire::cache::near_cache_number;
use wire::command::Command;
use wire::command::{CacheOp, DirectoryRead, Op, Read};
use wire::message::{CacheFill, CacheFollow, CacheNews, CacheState, NearCacheMode};

/// The maximum time for which a near cache's lookup is delayed until a pending write of its key is
/// applied. That is long enough for an ordinary write. It is too short for a write that waits for a
/// failed near cache's lease to expire.
const PARKED_FOR_MAX: Duration = Duration::from_millis(5);
/// The maximum number of lookups that wait for a write of their key. Each loop iteration checks all
/// of them.
const PARKED_MAX: usize = 256;

/// The leader's state for keeping near caches coherent.
pub struct NearCaches {
    pub directory: Directory,
    write_hot: WriteHot,
    /// The lookups that wait for a write of their key, in the order of their arrival.
    parked: Vec<Parked>,
    questions: Questions,
}

/// A lookup that is delayed until a write of its key is applied, so that its result can be cached.
/// An immediate answer could not be cached, because the write is about to make it stale. The near
/// cache would then repeat the lookup for every read.
struct Parked {
    caller: Caller,
    deadline: Time,
    /// The time at which the lookup is answered even if the write is still in progress.
    until: Time,
    near_cache: [u8; 16],
    epoch: u64,
    key: Box<[u8]>,
}

impl NearCaches {
    /// Creates the state of a new leader. It finds the leases of earlier leaders in the applied
    /// state, and also in the log entries that are not applied yet.
    pub fn new(replica: &Replica, now: Time, counts: NearCacheStatus) -> NearCaches {
        let raft = &replica.raft;
        let secret = replica.machine_config.secret;
        let mut directory = Directory { counts, ..Directory::new(secret) };

        if let State::Data(machine) = &replica.state {
            let LoggedLeases { until, holders } = logged_leases(replica, machine);

            // `until` is zero if no lease was ever logged. Otherwise add one lease period as a
            // margin, because the clocks of two leaders may differ a little.
            let may_be_cached = until > Elapsed::ZERO && raft.clock(now) < until + LEASE;
            directory.begin(may_be_cached.then(|| now + LEASE));
            directory.begin_roll_call(now, raft.last_index(), holders);
        }

        NearCaches {
            directory,
            write_hot: WriteHot::new(secret),
            parked: Vec::new(),
            questions: Questions::default(),
        }
    }

    /// Answers all waiting requests when the replica loses leadership. Returns the near-cache
    /// counters.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) -> NearCacheStatus {
        let Directory { near_caches, orphaned_polls, counts, .. } = self.directory;
        let polls = near_caches.into_values().filter_map(|near_cache| near_cache.pending_poll);
        let polling = polls.map(|poll| poll.caller).chain(orphaned_polls);
        let parked = self.parked.into_iter().map(|it| it.caller);
        let asking = self.questions.into_callers();

        for caller in polling.chain(parked).chain(asking) {
            step.responder().error(caller, Code::Unavailable, hint);
        }
        counts
    }

    /// Returns true if a write must wait for invalidations, or for a near cache that owns one of
    /// its keys. In that case the write has been queued in the leader's `Stage` or refused.
    #[inline]
    pub fn awaits_invalidation(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        !self.directory.is_idle() && self.await_invalidation(cx, step, proposal, command)
    }

    /// Like `awaits_invalidation`, for a write that has already waited for invalidations. If the
    /// write must wait again, near caches may cache no new keys for one lease period, so that the
    /// write cannot starve. Otherwise each of its keys could be cached again while it waits for
    /// another.
    pub fn awaits_invalidation_again(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let awaits = self.awaits_invalidation(cx, step, proposal, command);
        if awaits {
            self.directory.caching_paused_until = step.now + LEASE;
        }
        awaits
    }

    /// Starts to invalidate the cached keys of a write, and stages the write until that is done.
    /// Returns false if the write may be proposed now.
    ///
    /// Refuses the write as busy in two cases:
    ///
    /// - A near cache owns one of its keys. The owner is asked to give up the key.
    /// - A new leader cannot tell yet whether the write must wait for an earlier leader's leases.
    #[cold]
    fn await_invalidation(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let has_recalled = self.recall_owned_keys(cx.replica, command);
        if has_recalled || self.must_await_inherited_entries(cx.replica, command) {
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(1));
            return true;
        }

        // Start invalidating all keys at once. A staged write can wait for only one invalidation,
        // so its other keys are checked again when that one completes.
        let mut awaited = None;
        for key in command.keys_written() {
            // A new leader must assume that near caches with an earlier leader's lease have any
            // key, unless the key's namespace has forbidden near caching for long enough.
            if self.is_exempt_from_earlier_leases(cx.replica, step.now, key) {
                continue;
            }
            awaited = self.directory.invalidate(step.now, key).or(awaited);
        }
        if let Some(prefix) = flushed_prefix(command) {
            awaited = self.directory.invalidate_under(step.now, prefix).or(awaited);
        }

        let Some(awaited) = awaited else { return false };
        cx.hold_back(step, awaited, proposal);
        true
    }

    /// Asks near caches to give up ownership of the keys that a request writes. Returns true if the
    /// state machine would refuse the request because one of those keys is owned.
    fn recall_owned_keys(&mut self, replica: &Replica, command: &Command<'_>) -> bool {
        let machine = replica.state.machine();
        if !machine.has_owned_entries() {
            return false;
        }

        let claimant = match &command.op {
            // A write-back is an owner's own write, so it goes ahead. The key is recalled only if
            // it expires soon, or its namespace has left write-back mode.
            Op::Cache(CacheOp::WriteBack(write)) => {
                if let Some(owner) = machine.overstaying_owner(write.key) {
                    self.directory.recall(owner, write.key);
                }
                return false;
            }
            // Do not recall a key from the near cache that is claiming it. An owner may repeat a
            // claim whose reply was lost.
            Op::Cache(CacheOp::Own(it)) => Some(SessionId(it.agent)),
            Op::Cache(CacheOp::Update(update)) => {
                let claims_ownership = update.claims > 0;
                claims_ownership.then_some(SessionId(update.agent))
            }
            _ => None,
        };

        let mut is_owned = false;
        for key in command.keys_written() {
            if let Some(owner) = machine.entry_owner(key).filter(|owner| Some(*owner) != claimant) {
                self.directory.recall(owner, key);
                is_owned = true;
            }
        }
        for (key, owner) in
            flushed_prefix(command).into_iter().flat_map(|it| machine.owners_under(it))
        {
            self.directory.recall(owner, key);
            is_owned = true;
        }
        is_owned
    }

    /// True if a new leader cannot tell yet whether this write must wait for near caches (see
    /// `is_exempt_from_earlier_leases`). One of the write's keys is in a namespace that forbids
    /// near caching, but unapplied log entries of earlier leaders could still change that setting.
    ///
    /// The caller refuses the write as busy, so that it is retried shortly. Staging it could take
    /// much longer, because it would wait for the leases of any failed near caches to expire.
    fn must_await_inherited_entries(&self, replica: &Replica, command: &Command<'_>) -> bool {
        let seems_uncacheable = |key| forbids_near_caching(&replica.state, key);
        self.directory.lease_holders.inherited().is_some_and(|last| replica.applied < last)
            && command.keys_written().any(seems_uncacheable)
    }

    /// True if a write of this key need not wait for the lease holders of earlier leaders, because
    /// none of them can have the key. That is certain once all log entries of earlier leaders are
    /// applied, and the key's namespace has forbidden near caching for two lease periods.
    ///
    /// Always false if the leader is not waiting for such lease holders.
    fn is_exempt_from_earlier_leases(&self, replica: &Replica, now: Time, key: &[u8]) -> bool {
        if self.directory.lease_holders.inherited().is_none_or(|last| replica.applied < last) {
            return false;
        }
        let (sharing, since) = replica.state.machine().sharing(key);
        sharing == NearCacheMode::Uncopied && since + 2 * LEASE <= replica.raft.clock(now)
    }

    /// Notes the keys of a write that was proposed at `index`, so that they are not cached before
    /// it is applied.
    #[inline]
    pub fn note_written(&mut self, command: &Command<'_>, index: Index) {
        if !self.directory.is_idle() {
            self.note_in_directory(command, index);
        }
    }

    #[cold]
    fn note_in_directory(&mut self, command: &Command<'_>, index: Index) {
        assert!(index > self.directory.lease_entry_index, "it is the newest entry");
        for key in command.keys_written() {
            self.directory.note_written(key, index);
            self.write_hot.on_written(key);
        }
        if flushed_prefix(command).is_some() {
            self.directory.untracked_up_to = index;
        }

        if let Op::Cache(CacheOp::Configure(change)) = &command.op
            && change.policy.sharing == NearCacheMode::Uncopied
        {
            self.directory.cut_all_off(index);
        }
    }

    /// Handles a near cache's poll on arrival. The acknowledgements in the poll take effect at
    /// once, but the reply renews a lease, so it waits until leadership is confirmed, as a read
    /// does.
    pub fn on_follow(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        poll: &CacheFollow,
        principal: PrincipalId,
    ) {
        if step.shared.conns.access.is_tenant(principal) && !self.is_within_share(poll, principal) {
            return;
        }

        self.directory.on_poll(step.now, poll, cx.replica.raft.last_index());
        if principal != PrincipalId::ANONYMOUS
            && let Some(near_cache) = self.directory.near_caches.get_mut(&SessionId(poll.agent))
        {
            near_cache.principal = principal;
        }

        self.log_leases(cx, step);
    }

    /// True if the polling near cache is already registered, or if registering it stays within its
    /// tenant's share of `NEAR_CACHES_MAX`. An unregistered near cache caches nothing.
    fn is_within_share(&self, poll: &CacheFollow, tenant: PrincipalId) -> bool {
        let near_caches = &self.directory.near_caches;
        let own = || near_caches.values().filter(|it| it.principal == tenant).count() as u64;
        near_caches.contains_key(&SessionId(poll.agent))
            || Fill::of(near_caches.len(), NEAR_CACHES_MAX).admits(1, own)
    }

    /// True if the near cache is registered to an authenticated principal other than `principal`.
    pub fn is_foreign(&self, near_cache: SessionId, principal: PrincipalId) -> bool {
        let owner =
            self.directory.near_caches.get(&near_cache).map(|near_cache| near_cache.principal);
        owner.is_some_and(|owner| owner != principal && owner != PrincipalId::ANONYMOUS)
    }

    /// Proposes a `NEAR_CACHE_LEASE` entry if one is due. It records the lease holders, and the
    /// time until which leases may exist.
    fn log_leases(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Wait until the previous entry is applied. A shard without lease holders, now or in the
        // logged list, has nothing to record.
        let previous_index = self.directory.lease_entry_index;
        let is_in_flight = previous_index > cx.replica.applied;
        if is_in_flight || !self.directory.has_holder_list() {
            return;
        }

        let clock = cx.replica.raft.clock(step.now);
        let Some(list) = self.holder_list_if_due(cx.replica, clock) else { return };

        // Without lease holders, there is no lease to extend, so log the current time. This cannot
        // shorten an earlier lease, because the state machine keeps the latest time ever logged.
        let has_holders = self.directory.holders().next().is_some();
        let until = if has_holders { clock + millis(NEAR_CACHE_HORIZON_MS) } else { clock };

        // The payload is that time, followed by the holders' ids.
        let payload: Vec<u8> = [&u64_bytes(until.0), list.as_flattened()].concat();
        if let Some(index) = cx.propose_own(step, kind::NEAR_CACHE_LEASE, &payload) {
            self.directory.lease_entry_index = index;
            self.directory.lease_holders.on_proposed(list);
        }
    }

    /// Returns the list of lease holders for the next `NEAR_CACHE_LEASE` entry, or `None` if no
    /// entry is due. One is due when the list has changed, or the logged time must be extended.
    fn holder_list_if_due(
        &mut self,
        replica: &Replica,
        clock: Elapsed,
    ) -> Option<Vec<NearCacheId>> {
        // Without `cache_ownership`, the list stays empty, which stands for all near caches.
        if replica.rules().cache_ownership {
            let changed_list = self.directory.next_holder_list();
            if changed_list.is_some() {
                return changed_list;
            }
        }

        // An entry that only extends the time repeats the current list.
        let logged_until = replica.state.machine().near_cache_leases_until();
        let ends_soon = logged_until < clock + millis(NEAR_CACHE_HORIZON_MS) / 2;
        let must_extend = ends_soon && self.directory.holders().next().is_some();
        must_extend.then(|| self.directory.lease_holders.newest().to_vec())
    }

    /// Answers a read that needs the leader's directory of near caches, such as a poll for
    /// invalidations.
    #[inline(never)]
    pub fn serve_by_directory(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        deadline: Time,
        read: DirectoryRead<'_>,
    ) {
        if step.now >= deadline {
            // A timed-out read gets no result, because leadership may not have been confirmed for
            // it.
            return step.responder().error(caller, Code::DeadlineExceeded, Hint::NONE);
        }

        match read {
            DirectoryRead::Follow(poll) => self.serve_follow(replica, step, caller, &poll),
            DirectoryRead::Announce(announcement) => {
                // A near cache announces that it has dropped the entries from earlier leaders. That
                // counts only if it is addressed to this leader's term.
                let announced_term = announcement.tenure;
                if announced_term == replica.raft.term().0 {
                    self.directory.on_announced(step.now, SessionId(announcement.agent));
                }
                step.responder().done_without_token(caller, replica.applied);
            }
            DirectoryRead::Show { key } => {
                let shown = self.show_entry(replica, step.now, key);
                step.responder().reply(caller, CacheState::KIND, |b| shown.encode(b));
            }
            DirectoryRead::AskOwner { key } => {
                self.questions.ask(&mut self.directory, replica, step, caller, key);
            }
            DirectoryRead::Report(report) => {
                self.questions.on_report(replica, step, &report);
                step.responder().done_without_token(caller, replica.applied);
            }
        }
    }

    /// Returns a key's state for the reply to `CacheShow`.
    fn show_entry(&self, replica: &Replica, now: Time, key: &[u8]) -> CacheState {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
        let mut shown = replica.state.machine().show_entry(key, replica.raft.clock(now));

        if let Some(record) = self.directory.keys.get(key) {
            shown.copies = u32::try_from(record.holders.len()).expect("near caches are limited");
            if let Some(holder) = record.holders.first() {
                shown.agent = near_cache_number(holder.0);
            }
            shown.waited_ms = record.invalidation_began.map_or(0, |since| ms(now.since(since)));
        }

        let closed = self
            .directory
            .earlier_leases_until
            .filter(|_| !self.is_exempt_from_earlier_leases(replica, now, key));
        shown.closed_ms = closed.map_or(0, |until| ms(until.since(now)));
        shown.restless = self.write_hot.has(key).into();
        shown
    }

    /// Keeps a near cache's poll open until there are invalidations, or answers at once if the near
    /// cache cannot be granted a lease.
    fn serve_follow(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        poll: &CacheFollow,
    ) {
        let id = SessionId(poll.agent);
        let now = step.now;

        // Grant a lease only after the log records it, so that every later leader waits for the
        // lease to end.
        let machine = replica.state.machine();
        let logged_until = machine.near_cache_leases_until();
        let is_lease_logged = logged_until >= replica.raft.clock(now) + LEASE
            && self.directory.lease_holders.lists(machine.near_caches(), id);
        if !is_lease_logged {
            return answer_without_lease(replica, step, caller);
        }

        let near_cache = self.directory.near_caches.get_mut(&id);
        let renewable = near_cache.filter(|it| it.epoch == poll.epoch && it.may_renew(now));
        let Some(near_cache) = renewable else {
            return answer_without_lease(replica, step, caller);
        };

        let pending_poll = PendingPoll { caller, answer_at: step.now + millis(poll.wait_ms) };
        let replaced = near_cache.pending_poll.replace(pending_poll);

        // Queue the poll for an immediate answer if there are invalidations or recalls to send, or
        // if the near cache held an earlier leader's lease and must be told of the leader change.
        let has_keys_to_send =
            !near_cache.invalidations.is_empty() || !near_cache.recalls.is_empty();
        let is_due = has_keys_to_send || self.directory.lease_holders.must_notify(id);
        if is_due {
            self.directory.to_notify.push_back(id);
        }
        self.directory.reset_timer(id);

        // A near cache has one pending poll at a time, so the replaced poll ends without a lease.
        if let Some(replaced) = replaced {
            answer_without_lease(replica, step, replaced.caller);
        }
    }

    /// Sends invalidations, answers the polls that have timed out, and drops the near caches whose
    /// leases have expired.
    #[inline]
    pub fn notify(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if !self.parked.is_empty() {
            self.serve_parked(cx.replica, step);
        }
        if self.questions.wake_at() <= step.now {
            self.questions.expire(cx.replica, step);
        }
        if self.directory.wake_at() <= step.now {
            self.answer_due_polls(cx.replica, step);
        }

        // Polls normally update the logged list of lease holders. Update it here too, because no
        // poll arrives after the last near cache has left.
        if self.directory.lease_holders.is_outdated() {
            self.log_leases(cx, step);
        }
    }

    #[cold]
    fn answer_due_polls(&mut self, replica: &Replica, step: &mut Step<'_>) {
        for caller in core::mem::take(&mut self.directory.orphaned_polls) {
            answer_without_lease(replica, step, caller);
        }
        while let Some(id) = self.directory.to_notify.pop_front() {
            self.answer_poll(replica, step, id);
        }
        while let Some(id) = self.directory.next_due(step.now) {
            self.answer_poll(replica, step, id);
        }
    }

    /// Answers a near cache's pending poll, if it has one.
    fn answer_poll(&mut self, replica: &Replica, step: &mut Step<'_>, id: SessionId) {
        let Some(near_cache) = self.directory.near_caches.get_mut(&id) else { return };
        if let Some(PendingPoll { caller, .. }) = near_cache.pending_poll.take() {
            let (last, keys) = near_cache.next_invalidations();
            answer_follow(replica, step, caller, NEAR_CACHE_LEASE_MS, last, &keys);
        }
        self.directory.reset_timer(id);
    }

    /// The next time at which timer-driven work is due.
    #[inline]
    pub fn wake_at(&self) -> Time {
        let parked = self.parked.first().map_or(Time::MAX, |it| it.until);
        self.directory.wake_at().min(parked).min(self.questions.wake_at())
    }

    /// Delays a lookup if its key is being written and could be cached after the write. Returns
    /// true if the lookup was delayed.
    pub fn try_park(
        &mut self,
        replica: &Replica,
        now: Time,
        caller: Caller,
        deadline: Time,
        fill: &CacheFill<'_>,
    ) -> bool {
        assert!(self.parked.len() <= PARKED_MAX, "parked lookups are bounded");

        let &CacheFill { agent: near_cache, epoch, key } = fill;
        if !self.directory.is_being_written(key, replica.applied) {
            return false;
        }

        let until = now + PARKED_FOR_MAX;
        if until >= deadline || self.parked.len() >= PARKED_MAX {
            return false;
        }

        // Waiting is pointless if the key may not be cached after the write either.
        if self.write_hot.has(key) || forbids_near_caching(&replica.state, key) {
            return false;
        }

        self.parked.push(Parked { caller, deadline, until, near_cache, epoch, key: key.into() });
        true
    }

    /// Answers the delayed lookups whose key's write has been applied, or that have waited long
    /// enough. Leadership was confirmed for them before they were delayed, and need not be
    /// confirmed again.
    #[cold]
    fn serve_parked(&mut self, replica: &Replica, step: &mut Step<'_>) {
        let mut parked = core::mem::take(&mut self.parked);
        parked.retain(|lookup| {
            let keeps_waiting = step.now < lookup.until
                && self.directory.is_being_written(&lookup.key, replica.applied);
            if !keeps_waiting {
                self.answer_parked(replica, step, lookup);
            }
            keeps_waiting
        });

        assert!(self.parked.is_empty(), "serving a lookup parks none");
        self.parked = parked;
    }

    /// Answers a delayed lookup, or refuses it as busy if it cannot be answered now.
    fn answer_parked(&mut self, replica: &Replica, step: &mut Step<'_>, lookup: &Parked) {
        let Parked { caller, deadline, near_cache, epoch, ref key, .. } = *lookup;
        let fill = CacheFill { agent: near_cache, epoch, key };
        let read = &Read::Fill { fill, keeps_absence: true };

        let is_hidden = hides_cached_key(step.now, &mut self.directory, &replica.state, read);
        if is_hidden {
            return step.responder().error(caller, Code::Busy, Hint::retry(1));
        }

        let served = self.serve_fill(replica, step, None, read, caller, deadline);
        if served != Served::Handled {
            step.responder().error(caller, Code::Busy, Hint::retry(1));
        }
    }

    /// Answers a near cache's read, and allows it to cache the value if that is safe and
    /// worthwhile.
    pub fn serve_fill(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        probe: Option<Probe>,
        read: &Read<'_>,
        caller: Caller,
        deadline: Time,
    ) -> Served {
        let at = replica.read_at(step.now);
        let &Read::Fill { fill, keeps_absence } = read else { unreachable!("it is a fill") };
        let serve_uncached =
            |step: &mut Step<'_>| serve(&replica.state, at, step, caller, probe, read, deadline);

        // The ordinary path refuses a read that has timed out.
        if step.now >= deadline {
            return serve_uncached(step);
        }

        // An entry without a TTL expires at `Elapsed::MAX`, so `None` means that there is no entry.
        let entry_expiry = replica.state.machine().entry_deadline(fill.key);
        let is_missing = entry_expiry.is_none();

        // A miss that may not be cached takes the ordinary path at once, to save a second read.
        if is_missing && !keeps_absence {
            return serve_uncached(step);
        }

        let found = match (replica.state.read(probe, read, at), entry_expiry) {
            (View::Entry { version, value }, Some(expiry)) => {
                // The ordinary path defers a reply for which there is no room.
                let has_room = step.responder().admits_reply(caller, value.len());
                if !has_room {
                    return serve_uncached(step);
                }
                Cacheable { content: CachedContent::Value, version, value, expiry }
            }
            (View::Refused(Code::KeyUnknown), _) if keeps_absence => Cacheable::ABSENCE,
            // No other result can be cached.
            _ => return serve_uncached(step),
        };

        let keep_ms = self.grant_keep_ms(replica, step.now, at.clock, &fill, &found);
        step.responder().cacheable_entry(caller, found.version, keep_ms, found.value);
        Served::Handled
    }

    /// Decides for how many milliseconds a near cache may keep what its read found, and records the
    /// copy in the directory. Returns 0, which forbids caching, if no copy is granted. `clock` is
    /// the time `now` on the shard's clock.
    #[inline]
    fn grant_keep_ms(
        &mut self,
        replica: &Replica,
        now: Time,
        clock: Elapsed,
        fill: &CacheFill<'_>,
        found: &Cacheable<'_>,
    ) -> u64 {
        // A copy of a key that is written more often than it is read is not worth invalidating.
        let is_write_hot = self.write_hot.on_asked(fill.key);
        if is_write_hot {
            self.directory.counts.withheld += 1;
            return 0;
        }

        // The copy may be kept until the entry expires.
        let keep_ms = match found.expiry {
            Elapsed::MAX => u64::MAX,
            expiry => expiry.0.saturating_sub(clock.0) / 1_000_000,
        };
        if forbids_near_caching(&replica.state, fill.key) || keep_ms == 0 {
            return 0;
        }

        let is_granted = self.directory.grant(now, fill, found.content, replica.applied);
        if is_granted { keep_ms } else { 0 }
    }
}

/// A result of a read that a near cache can keep: a key's value, or the key's absence.
struct Cacheable<'a> {
    content: CachedContent,
    version: u64,
    value: &'a [u8],
    /// The entry's expiry time on the shard's clock, or `Elapsed::MAX` if it has none.
    expiry: Elapsed,
}

impl Cacheable<'_> {
    const ABSENCE: Self =
        Cacheable { content: CachedContent::Absence, version: 0, value: &[], expiry: Elapsed::MAX };
}

/// The log's record of the leases that earlier leaders granted to near caches.
struct LoggedLeases<'a> {
    /// The latest time that was logged as the end of the leases.
    until: Elapsed,
    /// The list of lease holders that was logged last.
    holders: &'a [[u8; 16]],
}

/// Reads the leases from the applied state `machine`, and updates them with the lease entries that
/// are not applied yet.
fn logged_leases<'a>(replica: &'a Replica, machine: &'a Machine) -> LoggedLeases<'a> {
    let raft = &replica.raft;
    let last = raft.last_index();
    assert!(replica.applied <= last, "the log reaches the applied state");

    let unapplied = (replica.applied.0 + 1..=last.0).filter_map(|at| raft.log().entry(Index(at)));
    let entries = unapplied.filter(|entry| entry.header.kind == kind::NEAR_CACHE_LEASE);

    let mut leases =
        LoggedLeases { until: machine.near_cache_leases_until(), holders: machine.near_caches() };
    for (until, holders) in entries.filter_map(|entry| decode_lease_holders(entry.payload)) {
        leases = LoggedLeases { until: leases.until.max(until), holders };
    }
    leases
}

/// True if the key's namespace forbids near caching in the applied state.
#[inline]
fn forbids_near_caching(state: &State, key: &[u8]) -> bool {
    let (mode, _) = state.machine().sharing(key);
    mode == NearCacheMode::Uncopied
}

/// Ends a near cache's poll with neither a lease nor invalidations.
fn answer_without_lease(replica: &Replica, step: &mut Step<'_>, caller: Caller) {
    answer_follow(replica, step, caller, 0, 0, &[]);
}

fn answer_follow(
    replica: &Replica,
    step: &mut Step<'_>,
    caller: Caller,
    lease_ms: u32,
    last: u64,
    keys: &[u8],
) {
    let reply = CacheNews { tenure: replica.raft.term().0, lease_ms, last, keys };
    step.responder().reply(caller, CacheNews::KIND, |b| reply.encode(b));
}

/// The prefix of the Redis database that a command flushes, if it does.
fn flushed_prefix<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    let Op::Cache(CacheOp::Commands(request)) = &command.op else { return None };
    wire::cache::steps::flushed_prefix(request.steps)
}

/// True if a read would report a key as missing while a near cache may still serve its value, as
/// can happen after an eviction. The read must then not be answered yet, and the key is invalidated
/// in those near caches.
///
/// If a near cache owns one of the keys, this also asks it to release the key, because the state
/// machine does not return owned keys.
pub fn hides_cached_key(
    now: Time,
    directory: &mut Directory,
    state: &State,
    read: &Read<'_>,
) -> bool {
    let keys = keys_read(read).into_iter().chain([read.key()]);

    // Do not stop at the first hidden key, so that all invalidations and recalls start at once.
    let mut hides_any = false;
    for key in keys.filter(|key| !key.is_empty()) {
        hides_any |= hides(now, directory, state, key);
    }
    hides_any
}

fn hides(now: Time, directory: &mut Directory, state: &State, key: &[u8]) -> bool {
    if let Some(owner) = state.machine().entry_owner(key) {
        directory.recall(owner, key);
        return false;
    }

    let may_be_cached = directory.earlier_leases_until.is_some() || directory.has_value(key);
    if !may_be_cached {
        return false;
    }

    let is_gone = state.machine().entry_deadline(key).is_none_or(|ends| ends <= state.clock());
    if !is_gone {
        return false;
    }
    directory.invalidate(now, key).is_some()
}
