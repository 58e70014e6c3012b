//! Detection of deadlock cycles that span shards, so that no single shard sees the whole cycle.
//!
//! A cycle within one shard is broken by the entry that closes it (`machine/locks/deadlocks.rs`). Leaders find the other
//! cycles by edge chasing, followed by a confirmation round. They use *probes*: messages between leaders that are
//! neither logged nor retransmitted.
//!
//! # How it works
//!
//! 1. A transaction waits in shard A for a lock that has had the same holder for [`KEPT_MS`]. A's leader reports the
//!    wait to the transaction's *home*, a shard that is derived from its id ([`homes`]). It checks the wait again at
//!    growing intervals ([`LOOKS_MS`]) for as long as the wait lasts.
//! 2. A's leader also starts a search. It asks the home of the lock's holder where the holder waits, and the search
//!    continues there. Each shard adds an edge to the search's path: a wait, and the grant that blocks it.
//! 3. The search reaches a lock that a transaction on the path holds. That cycle may be a phantom, because its edges
//!    were observed at different times. So it is sent to the shard in which its youngest member waits, and from there
//!    around the cycle once more.
//! 4. Each leader on the way confirms its edges behind a read barrier. An edge that has gone never returns, so all
//!    confirmed edges existed at the moment at which the confirmation round began.
//! 5. The leader of the youngest member's shard proposes a [`Deadlock`] entry, which ends that wait if it is unchanged.
//!
//! Any probe may be lost, duplicated or delayed, and leaders may change: the next search finds what the last one
//! missed. Several searches may find the same cycle. They all choose the same wait of the same transaction, and that
//! wait ends once.
//!
//! # Invariants
//!
//! - A wait is ended only if it is the youngest member's wait in a cycle whose edges all existed at one moment, at most
//!   [`CIRCLE_AGE_MS_MAX`] ago.
//! - Only transactions that may hold several locks cause work, and only while they wait. No search starts behind a lock
//!   that changes hands quickly, because a holder that releases the lock is in no cycle.
//! - A search causes at most [`CIRCLE_PROBES_MAX`] probes, however many holders the locks on its way have.
//!
//! # Limitations
//!
//! A cycle of more than [`CIRCLE_MEMBERS_MAX`] members is not detected; its waits end by their timeouts. Each search
//! follows only some holders of a widely shared lock, in rotation, so a cycle through two such locks may take long to
//! find.
//!
//! # Sources
//!
//! Chandy, Misra, Haas: Distributed deadlock detection, 1983. Obermarck: Distributed deadlock detection algorithm,
//! 1982, in which a path lists its transactions, and one of them is the victim.

mod homes;
mod probes;

use self::homes::home;
use super::base::Context;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::level::Level;
use crate::limits::{
    CIRCLE_AGE_MS_MAX, CIRCLE_ASKED_MAX, CIRCLE_HOLDERS_MAX, CIRCLE_MEMBERS_MAX, CIRCLE_PROBES_MAX,
    CIRCLE_SEARCHES_TURN_MAX,
};
use crate::machine::{Deadlock, GrantsTurn, TransactionId, WaitHere, WaitId};
use crate::mutant::{self, Mutant};
use crate::shard::replica::Replica;
use crate::shard::replica::reads::Until;
use crate::shard::step::Step;
use crate::status::CircleCounts;
use crate::time::{Duration, Elapsed, Time, millis};
use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use homes::{Homes, replaces_other_waits};
use probes::{Confirmation, Edge, ProbeMessage, Search};
use wire::Detail;
use wire::detail::{self, Member};
use wire::limits::DETAIL_BYTES_MAX;

/// When a wait is looked at: so long after it began, and then so long after the look before, in milliseconds. The last
/// time comes again and again.
const LOOKS_MS: [u32; 7] = [4, 8, 16, 32, 64, 256, 1_000];
/// After so many looks a home is told of a wait in any case. The search of a later one may come by there.
const LOOKS_UNTOLD: usize = 4;
/// How long a lock has been in the same hands when whoever waits for it is looked for, in milliseconds.
const KEPT_MS: u64 = 4;
/// Waits that last are noticed so often at most: all of that time together.
const NOTICED_EVERY: Duration = Duration::from_millis(1);
/// For how long a home remembers a wait beyond the next look at it.
const REMEMBERED_MORE: Duration = Duration::from_millis(100);

/// The leader's state of cross-shard deadlock detection. Only the counters outlast the term.
pub struct Deadlocks {
    /// The ticket of the last wait that was noticed. Most waits end before they are noticed.
    noticed: u64,
    /// The time at which the next wait is to be noticed, or [`Time::MAX`].
    notice_at: Time,
    /// This shard's waits, grouped by how often they were checked, each with the time of its next check. Earliest first.
    waits: [VecDeque<(Time, WaitHere)>; LOOKS_MS.len()],
    /// For a wait on a lock with many holders: the holder at which the next search continues.
    turns: BTreeMap<WaitId, GrantsTurn>,
    /// The next time at which a wait is to be noticed or checked.
    wake_at: Time,
    /// Cycles whose edges in this shard are to be confirmed, each with its read barrier.
    asked: VecDeque<(Until, Confirmation)>,
    /// The victims' waits, each with the entry that was proposed to end it.
    ending: BTreeMap<WaitId, Index>,
    /// The waits of the transactions whose home is this shard.
    homes: Homes,
    counts: CircleCounts,
}

impl Deadlocks {
    /// The state of a new leader. `counts` are those of its earlier terms.
    pub fn new(counts: CircleCounts) -> Deadlocks {
        Deadlocks {
            noticed: 0,
            notice_at: Time::MAX,
            waits: Default::default(),
            turns: BTreeMap::new(),
            wake_at: Time::MAX,
            asked: VecDeque::new(),
            ending: BTreeMap::new(),
            homes: Homes::default(),
            counts,
        }
    }

    /// The counters, including those of earlier terms.
    pub fn counts(&self) -> CircleCounts {
        self.counts
    }

    /// The next time at which there is work without any input.
    #[inline]
    pub fn wake_at(&self) -> Time {
        self.wake_at
    }

    /// True if a cycle waits for its read barrier.
    #[inline]
    pub fn is_asked(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Confirms the cycles whose barrier is passed, notices new waits, and starts the searches that are due.
    #[inline]
    pub fn detect(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Mostly no transaction waits.
        let is_due = step.now >= self.wake_at || self.is_asked();
        let waits = || cx.replica.state.waits_after(self.noticed);
        let is_known = self.notice_at < Time::MAX;
        let is_news = || !is_known && cx.replica.state.has_waits() && waits().next().is_some();
        if is_due || is_news() {
            self.look_for_circles(cx, step);
        }
    }

    #[cold]
    fn look_for_circles(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.wake_at = Time::MAX;
        self.see_again(cx, step);
        if cx.replica.is_at(Level::LOCKS) {
            self.notice_waits(cx.replica, step.now);
            self.search_for_circles(cx, step);
        }
        let first = self.waits.iter().filter_map(|line| line.front()).map(|(at, _)| *at);
        let first = first.fold(self.notice_at, Time::min);
        self.wake_at = self.wake_at.min(first);
    }

    /// Notes the waits that have lasted for the time before the first look, so many at a time.
    fn notice_waits(&mut self, replica: &Replica, now: Time) {
        let Deadlocks { noticed, notice_at, waits, .. } = self;
        let (clock, mut left) = (replica.raft.clock(now), CIRCLE_SEARCHES_TURN_MAX);
        *notice_at = Time::MAX;
        for wait in replica.state.waits_after(*noticed) {
            let ripe = wait.since + millis(LOOKS_MS[0]);
            if ripe > clock || left == 0 {
                let next = replica.raft.clock_moment(ripe).max(now + NOTICED_EVERY);
                *notice_at = if left == 0 { Time::ZERO } else { next };
                return;
            }
            if replaces_other_waits() {
                let is_other = |other: &WaitHere| other.id.by != wait.id.by;
                waits.iter_mut().for_each(|line| line.retain(|(_, other)| is_other(other)));
            }
            assert!(wait.ticket > *noticed, "each wait is noticed once, in order");
            waits[0].push_back((now, wait));
            (*noticed, left) = (wait.ticket, left - 1);
        }
    }

    /// Looks at the waits that are due: so many at a time, each line in its order.
    fn search_for_circles(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let mut left = CIRCLE_SEARCHES_TURN_MAX;
        for looks in 0..LOOKS_MS.len() {
            while left > 0
                && let Some((at, wait)) = self.waits[looks].front().copied()
                && at <= step.now
            {
                self.waits[looks].pop_front();
                left -= 1;
                let Some(kept_since) = cx.replica.state.kept_since(&wait) else {
                    self.turns.remove(&wait.id);
                    continue;
                };
                let next = (looks + 1).min(LOOKS_MS.len() - 1);
                let after = millis(LOOKS_MS[next]);
                if is_looked_at_again() {
                    self.waits[next].push_back((step.now + after, wait));
                }
                let kept = is_kept(kept_since, cx.replica.raft.clock(step.now));
                if !kept && looks < LOOKS_UNTOLD {
                    continue;
                }
                let (wait, lasts) = (wait.id, 3 * after + REMEMBERED_MORE);
                self.say(
                    cx,
                    step,
                    home(&wait.by, step.shared.layout),
                    &ProbeMessage::Waits { wait, lasts },
                );
                if kept {
                    let search = Search { probes: CIRCLE_PROBES_MAX, path: Vec::new() };
                    self.follow(cx, step, wait, search);
                }
            }
        }
    }

    fn say(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        to: GroupId,
        saying: &ProbeMessage,
    ) {
        let mut bytes = core::mem::take(&mut step.shared.scratch);
        bytes.clear();
        saying.encode(&mut bytes);
        // One that is not sent is as good as lost.
        self.counts.probes += u64::from(cx.probe(step, to, &bytes));
        step.shared.scratch = bytes;
    }

    /// Handles another leader's probe. False if its tag is not one of deadlock detection.
    pub fn on_probe(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        from: GroupId,
        bytes: &[u8],
    ) -> bool {
        match ProbeMessage::decode(bytes) {
            Ok(None) => return false,
            // One that can't be read is as good as lost.
            Err(_) => {}
            Ok(Some(ProbeMessage::Waits { wait, lasts })) => {
                self.homes.remember(step.now, (wait, from), lasts);
            }
            Ok(Some(ProbeMessage::Seek(transaction, search))) => {
                self.seek(cx, step, &transaction, &search)
            }
            Ok(Some(ProbeMessage::Follow(wait, search))) => self.follow(cx, step, wait, search),
            Ok(Some(ProbeMessage::Confirm(circle))) => self.on_circle(cx, step, circle),
        }
        true
    }

    /// A search came to a transaction whose home is here: it goes on wherever that one waits.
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
            self.say(cx, step, *group, &ProbeMessage::Follow(*wait, search));
        }
    }

    /// A search came to a wait here. It goes on with all who hold what the wait is for, or has come around.
    fn follow(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, wait: WaitId, search: Search) {
        let Search { probes, mut path } = search;
        assert!(path.len() < CIRCLE_MEMBERS_MAX, "one more edge is a circle at most");
        let group = cx.replica.group;
        // The last one on the path that holds it closes the shortest circle.
        for at in (0..path.len()).rev() {
            if let Some((_, fence)) = cx.replica.state.kept_waiting(&wait, &path[at].wait.by) {
                path.push(Edge { group, wait, fence });
                return self.found(cx, step, path.split_off(at));
            }
        }
        if path.len() + 1 >= CIRCLE_MEMBERS_MAX {
            return;
        }
        let before = self.turns.get(&wait).copied().unwrap_or_default();
        let mut turn = before;
        let holders = cx.replica.state.holders_against(&wait, &mut turn, CIRCLE_HOLDERS_MAX);
        if turn != before {
            self.turns.insert(wait, turn);
        }
        for ((holder, fence), probes) in holders.iter().zip(shares(probes, holders.len())) {
            path.push(Edge { group, wait, fence: *fence });
            let search = Search { probes, path: path.clone() };
            self.say(
                cx,
                step,
                home(holder, step.shared.layout),
                &ProbeMessage::Seek(*holder, search),
            );
            path.pop();
        }
    }

    /// Edges that make a circle were seen, each at some moment. They are to be seen once more, the youngest's first.
    fn found(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, mut edges: Vec<Edge>) {
        assert!(edges.len() > 1, "nobody waits for itself");
        let youngest = (0..edges.len()).max_by_key(|at| yields(&edges[*at].wait.by));
        edges.rotate_left(youngest.expect("a circle has members"));
        let began = (cx.replica.raft.term(), Time::ZERO);
        let circle = Confirmation { began, edges, confirmed: 0, locks: Vec::new() };
        if !yields_alone() {
            let mut other = circle.clone();
            other.edges.rotate_left(1);
            self.say(cx, step, other.edges[0].group, &ProbeMessage::Confirm(other));
        }
        self.say(cx, step, circle.edges[0].group, &ProbeMessage::Confirm(circle));
    }

    // ---- The second look ----

    /// A circle came whose next edges are here, or all of whose edges were seen. They are seen as a read sees them: who is
    /// deposed and does not know would show what was long ago.
    fn on_circle(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, circle: Confirmation) {
        let Some(until) = cx.replica.read_barrier(step) else { return };
        if self.asked.len() < CIRCLE_ASKED_MAX {
            self.asked.push_back((until, circle));
        }
    }

    /// Sees those edges again for which leadership was confirmed.
    fn see_again(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let reached = cx.replica.passed();
        let count = self.asked.iter().take_while(|(until, _)| reached(*until)).count();
        for (_, circle) in self.asked.drain(..count).collect::<Vec<_>>() {
            self.confirm(cx, step, circle);
        }
    }

    fn confirm(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, mut circle: Confirmation) {
        if circle.confirmed == 0 {
            circle.began = (cx.replica.raft.term(), step.now);
        }
        while let Some(edge) =
            circle.edges.get(circle.confirmed).filter(|it| it.group == cx.replica.group)
        {
            let next = &circle.edges[(circle.confirmed + 1) % circle.edges.len()];
            let Some((lock, fence)) = cx.replica.state.kept_waiting(&edge.wait, &next.wait.by)
            else {
                return;
            };
            if fence != edge.fence {
                return;
            }
            let named: usize = circle.locks.iter().map(|name| name.len()).sum();
            if circle.locks.len() == circle.confirmed && named < DETAIL_BYTES_MAX {
                circle.locks.push(lock.into());
            }
            circle.confirmed += 1;
        }
        assert!(circle.confirmed <= circle.edges.len(), "each edge is seen once more");
        let next = circle.edges.get(circle.confirmed).filter(|_| is_seen_twice());
        let (next, first) = (next.map(|edge| edge.group), circle.edges[0].group);
        if next.is_none() && first == cx.replica.group {
            self.refuse_youngest(cx, step, &circle);
        } else {
            self.say(cx, step, next.unwrap_or(first), &ProbeMessage::Confirm(circle));
        }
    }

    /// All edges of a circle stood at the moment at which this leader saw its own: the youngest's wait is to end.
    fn refuse_youngest(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        circle: &Confirmation,
    ) {
        assert!(circle.confirmed > 0, "the youngest's own wait was seen again");
        let (term, began) = circle.began;
        let is_old = step.now.since(began) > millis(CIRCLE_AGE_MS_MAX);
        // Another leader's clock shows something else.
        if term != cx.replica.raft.term() || is_old || !cx.replica.is_at(Level::LOCKS) {
            return;
        }
        let (wait, holder) = (circle.edges[0].wait, circle.edges[1].wait.by);
        // Each member's search finds the circle, and one entry does.
        self.ending.retain(|_, index| *index > cx.replica.applied);
        let ends = self.ending.contains_key(&wait);
        if ends || cx.replica.state.kept_waiting(&wait, &holder).is_none() {
            return;
        }
        let mut payload = Vec::new();
        Deadlock { wait, holder, circle: told(circle) }.encode(&mut payload);
        if cx.base.outage.is_pending() || !step.has_room(payload.len()) {
            return;
        }
        let time = cx.replica.raft.clock(step.now);
        if let Ok(index) = cx.replica.raft.propose(kind::DEADLOCK, 0, time, &payload) {
            step.take_room(payload.len());
            self.ending.insert(wait, index);
            self.counts.broken += 1;
            // It leaves with the next turn, which is to come at once.
            self.wake_at = Time::ZERO;
        }
    }
}

/// What the youngest is told: as many members as fit, and how many there are.
fn told(circle: &Confirmation) -> Detail<'_> {
    let members = circle.edges.iter().zip(&circle.locks).map(|(edge, lock)| Member {
        owner: detail::owner(edge.wait.by.session.0),
        transaction: edge.wait.by.number,
        lock: Cow::Borrowed(lock),
    });
    let mut told = Detail::circle(members.collect());
    if let Detail::Circle { length, .. } = &mut told {
        *length = u16::try_from(circle.edges.len()).expect("a circle's members are limited");
    }
    told
}

/// What each of so many branches of a search may become: all of it together is what the search may. The first ones get
/// it if it is less than one for each.
fn shares(probes: u16, branches: usize) -> impl Iterator<Item = u16> {
    let (left, branches) = (usize::from(probes.saturating_sub(1)), branches.max(1));
    let most = left.min(branches);
    (0..most).map(move |_| u16::try_from(left / most).expect("a part is no more than the whole"))
}

// ---- The rules, each of which a bug may be planted in ----

/// By what the one is chosen that yields: the greatest does, which is the youngest.
fn yields(member: &TransactionId) -> (u64, TransactionId) {
    let oldest = mutant::on(Mutant::OldestYieldsOverShards);
    (if oldest { u64::MAX - member.begun_ms } else { member.begun_ms }, *member)
}

/// One member of a circle yields, and no other.
fn yields_alone() -> bool {
    !mutant::on(Mutant::TwoYield)
}

/// A circle is one only if its edges are still there when all of them were seen.
fn is_seen_twice() -> bool {
    !mutant::on(Mutant::CircleUnconfirmed)
}

/// The locks of a circle stay in the same hands. One that does not is worth no search.
fn is_kept(since: Elapsed, now: Elapsed) -> bool {
    now.0.saturating_sub(since.0) >= KEPT_MS * 1_000_000
}

/// A wait that lasts is looked at again: what was sent may be lost, and leaders change.
fn is_looked_at_again() -> bool {
    !mutant::on(Mutant::QuietCircleStays)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_never_becomes_more_probes_than_it_may() {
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
