//! Detection of deadlock cycles that span shards, so that no single shard sees the whole cycle.
//!
//! A cycle within one shard is broken by the log entry that completes it
//! (`machine/locks/deadlocks.rs`). Leaders find the other cycles by edge chasing, followed by a
//! confirmation round. They use *probes*: messages between leaders that are neither logged nor
//! retransmitted.
//!
//! # How it works
//!
//! 1. A transaction waits in shard A for a lock that has had the same holder for
//!    [`SAME_HOLDER_MS`]. A's leader reports the wait to the transaction's *home*, a shard that is
//!    derived from its id ([`homes`]). A's leader checks the wait again at growing intervals
//!    ([`CHECK_DELAYS_MS`]) for as long as the wait lasts.
//! 2. A's leader also starts a search. It asks the home of the lock's holder where the holder
//!    waits, and the search continues there. Each shard adds an edge to the search's path: a wait,
//!    and the grant that blocks it.
//! 3. The search reaches a lock that a transaction on the path holds. That cycle may never have
//!    existed as a whole, because its edges were observed at different times. So the path is sent
//!    to the shard in which the cycle's youngest transaction waits, and from there around the cycle
//!    once more. This is the confirmation round.
//! 4. Each leader on the way verifies that it still leads (a read barrier), and then that the edges
//!    in its shard still exist. An edge that has gone never returns, so all confirmed edges existed
//!    at the moment at which the confirmation round began.
//! 5. The leader of the youngest member's shard proposes a [`Deadlock`] entry, which ends that
//!    member's wait if it is unchanged.
//!
//! Any probe may be lost, duplicated or delayed, and leaders may change: the next search finds what
//! the last one missed. Several searches may find the same cycle. They all choose the same wait of
//! the same transaction, and that wait ends once.
//!
//! # Invariants
//!
//! - A wait is ended only if it is the youngest member's wait in a cycle whose edges all existed at
//!   one moment, at most [`CYCLE_AGE_MS_MAX`] ago.
//! - Only transactions that may hold several locks cause work, and only while they wait. No search
//!   starts from a wait for a lock that changes hands quickly, because a holder that releases the
//!   lock is in no cycle.
//! - A search causes at most [`CYCLE_PROBES_MAX`] probes, however many holders the locks on its way
//!   have.
//!
//! # Limitations
//!
//! A cycle of more than [`CYCLE_MEMBERS_MAX`] members is not detected; its waits end by their
//! timeouts. Each search follows only some holders of a widely shared lock, in rotation, so a cycle
//! through two such locks may take long to find.
//!
//! # Sources
//!
//! Chandy, Misra, Haas: Distributed deadlock detection, 1983. Obermarck: Distributed deadlock
//! detection algorithm, 1982, in which a path lists its transactions, and one of them is the
//! victim.

mod homes;
mod probes;

use self::homes::home;
use super::base::Context;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::limits::{
    CYCLE_AGE_MS_MAX, CYCLE_HOLDERS_MAX, CYCLE_MEMBERS_MAX, CYCLE_PROBES_MAX,
    CYCLE_SEARCHES_TURN_MAX, CYCLES_UNCONFIRMED_MAX,
};
use crate::machine::{Deadlock, HolderCursor, LocalWait, TransactionId, WaitId};
use crate::shard::replica::Replica;
use crate::shard::replica::reads::ReadBarrier;
use crate::shard::step::Step;
use crate::status::DeadlockCounts;
use crate::time::{Duration, Elapsed, Time, millis};
use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use homes::Homes;
use probes::{Confirmation, Edge, ProbeMessage, Search};
use wire::Detail;
use wire::detail::{self, Member};
use wire::limits::DETAIL_BYTES_MAX;

/// The delay before each deadlock check of a lock wait, counted from the wait's start or its
/// previous check, in milliseconds. The last delay repeats.
const CHECK_DELAYS_MS: [u32; 7] = [4, 8, 16, 32, 64, 256, 1_000];
/// The number of deadlock checks after which a wait is reported to the shard that tracks its
/// transaction (see `homes`), even if the lock keeps changing hands. A deadlock search that starts
/// elsewhere may need the report to find this wait.
const CHECKS_UNREPORTED: usize = 4;
/// The time for which a lock must have had the same holder before the leader searches for deadlocks
/// among its waits, in milliseconds.
const SAME_HOLDER_MS: u64 = 4;
/// The minimum interval between scans for new waits, so that they are handled in batches.
const NOTICED_EVERY: Duration = Duration::from_millis(1);
/// A transaction's home shard remembers a reported wait for this many check intervals, plus
/// `RECORD_MARGIN`.
const RECORD_INTERVALS: u32 = 3;
const RECORD_MARGIN: Duration = Duration::from_millis(100);

/// The leader's state for cross-shard deadlock detection. When the leader's term ends, only the
/// counters are kept.
pub struct Deadlocks {
    /// The ticket (arrival number) of the last lock wait that was added to `waits`. The next scan
    /// for new waits starts after it. A wait is added only once it has lasted `CHECK_DELAYS_MS[0]`,
    /// and most end sooner.
    noticed: u64,
    /// The time of the next scan for new waits, or [`Time::MAX`].
    notice_at: Time,
    /// This shard's lock waits, each with the time of its next deadlock check. The array is indexed
    /// by the number of checks so far, and each queue is ordered by time.
    waits: [VecDeque<(Time, LocalWait)>; CHECK_DELAYS_MS.len()],
    /// For each wait on a lock with many holders, the holder at which the next search starts. One
    /// search follows only some of the holders.
    holder_cursors: BTreeMap<WaitId, HolderCursor>,
    /// The time of the next scan for new waits, or of the next check of a queued wait if that is
    /// earlier.
    wake_at: Time,
    /// Suspected deadlock cycles whose wait-for edges in this shard still need confirmation, each
    /// with its read barrier.
    to_confirm: VecDeque<(ReadBarrier, Confirmation)>,
    /// Maps each deadlock victim's wait to the log index of the entry that was proposed to end it.
    proposed_refusals: BTreeMap<WaitId, Index>,
    /// The reported waits of the transactions that this shard tracks. A transaction's id selects
    /// its tracking (home) shard.
    homes: Homes,
    counts: DeadlockCounts,
}

impl Deadlocks {
    /// Creates a new leader's deadlock detection state. `counts` carries over the counters from
    /// this replica's earlier terms.
    pub fn new(counts: DeadlockCounts) -> Deadlocks {
        Deadlocks {
            noticed: 0,
            notice_at: Time::MAX,
            waits: Default::default(),
            holder_cursors: BTreeMap::new(),
            wake_at: Time::MAX,
            to_confirm: VecDeque::new(),
            proposed_refusals: BTreeMap::new(),
            homes: Homes::default(),
            counts,
        }
    }

    /// The counters, including those of earlier terms.
    pub fn counts(&self) -> DeadlockCounts {
        self.counts
    }

    /// Returns the time at which the next deadlock detection timer is due.
    #[inline]
    pub fn wake_at(&self) -> Time {
        self.wake_at
    }

    /// True if the confirmation of a suspected deadlock cycle is waiting for its read barrier.
    #[inline]
    pub fn awaits_barrier(&self) -> bool {
        !self.to_confirm.is_empty()
    }

    /// Runs deadlock detection. Confirms the suspected cycles for which leadership has been
    /// verified, queues new lock waits for checking, and starts the searches that are due.
    #[inline]
    pub fn detect(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Keep these checks cheap, because usually no transaction waits.
        let is_due = step.now >= self.wake_at || self.awaits_barrier();
        let waits = || cx.replica.state.waits_after(self.noticed);
        let is_known = self.notice_at < Time::MAX;
        let has_new_wait = || !is_known && cx.replica.state.has_waits() && waits().next().is_some();
        if is_due || has_new_wait() {
            self.run_detection(cx, step);
        }
    }

    #[cold]
    fn run_detection(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.wake_at = Time::MAX;
        self.confirm_ready(cx, step);

        if cx.replica.rules().extended_locks {
            self.notice_waits(cx.replica, step.now);
            self.search_for_cycles(cx, step);
        }

        let checks = self.waits.iter().filter_map(|queue| queue.front()).map(|(at, _)| *at);
        let first = checks.fold(self.notice_at, Time::min);
        self.wake_at = self.wake_at.min(first);
    }

    /// Queues the lock waits that are old enough for their first deadlock check, up to a limit per
    /// loop iteration.
    fn notice_waits(&mut self, replica: &Replica, now: Time) {
        let Deadlocks { noticed, notice_at, waits, .. } = self;
        let clock = replica.raft.clock(now);
        let mut left = CYCLE_SEARCHES_TURN_MAX;

        *notice_at = Time::MAX;
        for wait in replica.state.waits_after(*noticed) {
            let due = wait.since + millis(CHECK_DELAYS_MS[0]);
            if due > clock || left == 0 {
                let next = replica.raft.clock_moment(due).max(now + NOTICED_EVERY);
                *notice_at = if left == 0 { Time::ZERO } else { next };
                return;
            }

            assert!(wait.ticket > *noticed, "each wait is noticed once, in order");
            waits[0].push_back((now, wait));
            *noticed = wait.ticket;
            left -= 1;
        }
    }

    /// Runs the deadlock checks that are due in each queue of `self.waits`, up to a limit per loop
    /// iteration.
    fn search_for_cycles(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let mut left = CYCLE_SEARCHES_TURN_MAX;
        for checks in 0..CHECK_DELAYS_MS.len() {
            while left > 0
                && let Some((at, wait)) = self.waits[checks].front().copied()
                && at <= step.now
            {
                self.waits[checks].pop_front();
                left -= 1;
                self.check_wait(cx, step, wait, checks);
            }
        }
    }

    /// Runs the next deadlock check of a wait that has been checked `checks` times. Reports the
    /// wait to its transaction's home shard, and searches for a cycle if the lock has had the same
    /// holder for [`SAME_HOLDER_MS`].
    fn check_wait(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        wait: LocalWait,
        checks: usize,
    ) {
        let Some(held_since) = cx.replica.state.blocked_since(&wait) else {
            // The wait has ended.
            self.holder_cursors.remove(&wait.id);
            return;
        };

        // Check the wait again later, because probes may be lost and leaders may change. Each check
        // moves it on to the queue with the next longer delay, until it is in the last queue.
        let last_queue = CHECK_DELAYS_MS.len() - 1;
        let next_queue = (checks + 1).min(last_queue);
        let delay = millis(CHECK_DELAYS_MS[next_queue]);
        self.waits[next_queue].push_back((step.now + delay, wait));

        // A lock that changes hands is in no cycle. But a long wait for it is still reported,
        // because a search that starts elsewhere may need the report.
        let is_stable = has_stable_holder(held_since, cx.replica.raft.clock(step.now));
        let is_long_wait = checks >= CHECKS_UNREPORTED;
        if is_stable || is_long_wait {
            // The home shard remembers the report for this long, unless a later check renews it.
            let remember_for = RECORD_INTERVALS * delay + RECORD_MARGIN;
            let report = ProbeMessage::Waits { wait: wait.id, remember_for };
            self.send_probe(cx, step, home(&wait.id.by, step.shared.layout), &report);
        }

        if is_stable {
            let search = Search { probes: CYCLE_PROBES_MAX, path: Vec::new() };
            self.follow(cx, step, wait.id, search);
        }
    }

    fn send_probe(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        to: GroupId,
        message: &ProbeMessage,
    ) {
        let mut bytes = core::mem::take(&mut step.shared.scratch);
        bytes.clear();
        message.encode(&mut bytes);

        // A probe that cannot be sent is dropped, as if the network had lost it. Count only those
        // that are sent.
        let is_sent = cx.probe(step, to, &bytes);
        self.counts.probes += u64::from(is_sent);
        step.shared.scratch = bytes;
    }

    /// Handles another leader's probe. Returns false if the probe's tag shows that it is not a
    /// deadlock detection message.
    pub fn on_probe(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        from: GroupId,
        bytes: &[u8],
    ) -> bool {
        match ProbeMessage::decode(bytes) {
            Ok(None) => return false,
            // A malformed probe is treated as lost.
            Err(_) => {}
            Ok(Some(ProbeMessage::Waits { wait, remember_for })) => {
                self.homes.remember(step.now, wait, from, remember_for);
            }
            Ok(Some(ProbeMessage::Seek(transaction, search))) => {
                self.seek(cx, step, &transaction, &search)
            }
            Ok(Some(ProbeMessage::Follow(wait, search))) => self.follow(cx, step, wait, search),
            Ok(Some(ProbeMessage::Confirm(cycle))) => self.on_cycle(cx, step, cycle),
        }
        true
    }

    /// Forwards a deadlock search from a transaction's home shard to every shard in which the
    /// transaction waits.
    fn seek(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        transaction: &TransactionId,
        search: &Search,
    ) {
        let places: Vec<_> = self.homes.waits_of(*transaction).collect();
        for ((wait, group), probes) in places.iter().zip(shares(search.probes, places.len())) {
            let search = Search { probes, path: search.path.clone() };
            self.send_probe(cx, step, *group, &ProbeMessage::Follow(*wait, search));
        }
    }

    /// Continues a deadlock search at a lock wait in this shard. If a transaction on the search's
    /// path holds the awaited lock, a cycle is found. Otherwise the search goes on to the lock's
    /// holders.
    fn follow(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, wait: WaitId, search: Search) {
        let Search { probes: probe_budget, mut path } = search;
        assert!(path.len() < CYCLE_MEMBERS_MAX, "the path has room for a closing edge");
        let group = cx.replica.group;

        // Look for a transaction on the path that holds the awaited lock. Search backwards, because
        // the last such transaction closes the shortest cycle.
        for cycle_start in (0..path.len()).rev() {
            let transaction = &path[cycle_start].wait.by;
            if let Some((_, fence)) = cx.replica.state.blocking_grant(&wait, transaction) {
                path.push(Edge { group, wait, fence });
                return self.begin_confirmation(cx, step, path.split_off(cycle_start));
            }
        }

        // Give up if one more edge would leave no room for the edge that closes a cycle.
        if path.len() + 1 >= CYCLE_MEMBERS_MAX {
            return;
        }

        // If the lock has many holders, a search follows only some of them, and the next search
        // resumes at the cursor. With few holders the cursor does not move, and need not be stored.
        let old_cursor = self.holder_cursors.get(&wait).copied().unwrap_or_default();
        let mut cursor = old_cursor;
        let holders = cx.replica.state.holders_against(&wait, &mut cursor, CYCLE_HOLDERS_MAX);
        if cursor != old_cursor {
            self.holder_cursors.insert(wait, cursor);
        }

        // Ask each holder's home shard where that holder waits. The search may send only
        // `probe_budget` more probes, which its branches divide among them.
        let branch_budgets = shares(probe_budget, holders.len());
        for ((holder, fence), probes) in holders.iter().zip(branch_budgets) {
            path.push(Edge { group, wait, fence: *fence });
            let search = Search { probes, path: path.clone() };
            let to = home(holder, step.shared.layout);
            self.send_probe(cx, step, to, &ProbeMessage::Seek(*holder, search));
            path.pop();
        }
    }

    /// Starts to confirm a cycle whose edges were observed at different times, beginning with the
    /// youngest member's edge.
    fn begin_confirmation(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        mut edges: Vec<Edge>,
    ) {
        assert!(edges.len() > 1, "nobody waits for itself");
        let youngest = (0..edges.len()).max_by_key(|at| edges[*at].wait.by);
        edges.rotate_left(youngest.expect("a cycle has members"));

        // The leader that confirms the first edge overwrites these two.
        let began_term = cx.replica.raft.term();
        let began_at = Time::ZERO;
        let cycle = Confirmation { began_term, began_at, edges, confirmed: 0, locks: Vec::new() };
        self.send_probe(cx, step, cycle.edges[0].group, &ProbeMessage::Confirm(cycle));
    }

    // ---- Confirmation ----

    /// Queues a deadlock cycle whose next unconfirmed edges are in this shard, or whose edges are
    /// all confirmed. The cycle waits until leadership is verified (a read barrier), because a
    /// deposed leader could otherwise confirm stale edges.
    fn on_cycle(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, cycle: Confirmation) {
        let Some(until) = cx.replica.read_barrier(step) else { return };
        if self.to_confirm.len() < CYCLES_UNCONFIRMED_MAX {
            self.to_confirm.push_back((until, cycle));
        }
    }

    /// For each deadlock cycle whose read barrier has been passed, confirms the cycle's edges in
    /// this shard.
    fn confirm_ready(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let reached = cx.replica.barrier_test();
        let count = self.to_confirm.iter().take_while(|(until, _)| reached(*until)).count();
        for (_, cycle) in self.to_confirm.drain(..count).collect::<Vec<_>>() {
            self.confirm(cx, step, cycle);
        }
    }

    /// Confirms a cycle's next edges, as far as they are in this shard. Then passes the cycle on,
    /// or breaks it if its confirmation round is complete.
    fn confirm(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, mut cycle: Confirmation) {
        // The round begins here, and the cycle's age is measured from this moment.
        if cycle.confirmed == 0 {
            cycle.began_term = cx.replica.raft.term();
            cycle.began_at = step.now;
        }

        let is_intact = confirm_local_edges(cx.replica, &mut cycle);
        if !is_intact {
            return;
        }
        assert!(cycle.confirmed <= cycle.edges.len(), "each edge is seen once more");

        // After its last edge, the cycle returns to the first edge's shard, where the victim waits.
        let next = cycle.edges.get(cycle.confirmed);
        let victims_group = cycle.edges[0].group;
        match next.map(|edge| edge.group) {
            Some(group) => self.send_probe(cx, step, group, &ProbeMessage::Confirm(cycle)),
            None if victims_group == cx.replica.group => self.refuse_youngest(cx, step, &cycle),
            None => self.send_probe(cx, step, victims_group, &ProbeMessage::Confirm(cycle)),
        }
    }

    /// Breaks a confirmed cycle, by proposing an entry that ends the youngest member's wait. The
    /// confirmation round has shown that all edges existed at the moment at which this shard began
    /// the round.
    fn refuse_youngest(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, cycle: &Confirmation) {
        assert!(cycle.confirmed > 0, "the youngest's own wait was seen again");

        // Drop a cycle that is too old. If the term has changed, `began_at` is from another
        // leader's clock, so the cycle's age is unknown.
        let is_old = step.now.since(cycle.began_at) > millis(CYCLE_AGE_MS_MAX);
        if cycle.began_term != cx.replica.raft.term() || is_old {
            return;
        }

        // The feature level must allow leaders to break cross-shard deadlocks.
        if !cx.replica.rules().extended_locks {
            return;
        }

        // The cycle starts with the youngest member's wait. The member that blocks it is the waiter
        // of the next edge.
        let wait = cycle.edges[0].wait;
        let holder = cycle.edges[1].wait.by;

        // Each member's search finds the same cycle, so do not propose an entry if one for this
        // wait is already in flight.
        self.proposed_refusals.retain(|_, index| *index > cx.replica.applied);
        if self.proposed_refusals.contains_key(&wait) {
            return;
        }

        // The wait may have ended while the confirmation went around the cycle.
        if cx.replica.state.blocking_grant(&wait, &holder).is_none() {
            return;
        }

        // A new leader proposes nothing until it has advanced the expiry clock by the time for
        // which the shard was down.
        if cx.base.outage.is_pending() {
            return;
        }

        // If the entry cannot be proposed now, a later search finds the cycle again.
        let mut payload = Vec::new();
        Deadlock { wait, holder, cycle: victim_detail(cycle) }.encode(&mut payload);
        let proposed = cx.replica.propose_if_room(step, kind::DEADLOCK, &payload);
        if let Some(index) = proposed {
            self.proposed_refusals.insert(wait, index);
            self.counts.broken += 1;
            // Wake at once, so that the next loop iteration flushes the entry.
            self.wake_at = Time::ZERO;
        }
    }
}

/// Confirms a cycle's next edges, up to the first that is in another shard. Returns false if one of
/// them has changed since the search saw it, in which case the cycle must be dropped.
fn confirm_local_edges(replica: &Replica, cycle: &mut Confirmation) -> bool {
    while let Some(edge) = cycle.edges.get(cycle.confirmed)
        && edge.group == replica.group
    {
        // Each edge's wait is blocked by the transaction that waits in the following edge. The
        // fence shows whether that transaction still has the same grant.
        let holder = &cycle.edges[(cycle.confirmed + 1) % cycle.edges.len()].wait.by;
        let Some((lock, fence)) = replica.state.blocking_grant(&edge.wait, holder) else {
            return false;
        };
        if fence != edge.fence {
            return false;
        }

        // Collect the locks' names for the victim's error, until they fill its detail. The names
        // are matched to the edges by position, so none may follow an omitted one.
        let has_all_earlier_names = cycle.locks.len() == cycle.confirmed;
        let name_bytes: usize = cycle.locks.iter().map(|name| name.len()).sum();
        if has_all_earlier_names && name_bytes < DETAIL_BYTES_MAX {
            cycle.locks.push(lock.into());
        }
        cycle.confirmed += 1;
    }
    true
}

/// Builds the error detail for a deadlock's victim: the cycle's length, and as many of its members
/// as fit.
fn victim_detail(cycle: &Confirmation) -> Detail<'_> {
    let members = cycle.edges.iter().zip(&cycle.locks).map(|(edge, lock)| Member {
        owner: detail::owner(edge.wait.by.session.0),
        transaction: edge.wait.by.number,
        lock: Cow::Borrowed(lock),
    });

    let mut report = Detail::cycle(members.collect());
    if let Detail::Circle { length, .. } = &mut report {
        *length = u16::try_from(cycle.edges.len()).expect("a cycle's length is limited");
    }
    report
}

/// Divides a search's remaining budget of probes among its branches. If there are fewer probes than
/// branches, the first branches get one each.
fn shares(probes: u16, branches: usize) -> impl Iterator<Item = u16> {
    let left = usize::from(probes.saturating_sub(1));
    let branches = branches.max(1);
    let most = left.min(branches);
    (0..most).map(move |_| u16::try_from(left / most).expect("a part is no more than the whole"))
}

/// True if a lock has had the same holder for long enough to justify a deadlock search. Deadlocked
/// locks never change holders.
fn has_stable_holder(since: Elapsed, now: Elapsed) -> bool {
    now.0.saturating_sub(since.0) >= SAME_HOLDER_MS * 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_stays_within_its_budget_of_probes() {
        for probes in 0..70 {
            for branches in 0..70 {
                let parts: Vec<u16> = shares(probes, branches).collect();
                assert!(parts.len() <= branches.max(1) && parts.iter().all(|part| *part > 0));
                assert!(parts.iter().sum::<u16>() < probes.max(1), "{probes} for {branches}");
            }
        }
        assert_eq!(shares(9, 3).collect::<Vec<_>>(), [2, 2, 2]);
        assert_eq!(shares(3, 5).collect::<Vec<_>>(), [1, 1]);
    }
}
