//! Transfers pages of queue message bodies between replicas.
//!
//! A replica requests the pages that it lacks, a few at a time. The replica that it asks answers
//! only if it has the page, or knows that the page is no longer in use.

use super::{FileWork, PageStore};
use crate::ids::{GroupId, NodeId};
use crate::limits::{PAGE_WAIT_MS_MAX, PAGES_AT_ONCE_MAX};
use crate::machine::BodyPage;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::{Duration, Time, millis};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::Header;
use wire::peer::{PageAsk, PageGive};

/// The timeout after which a page is requested from another replica.
pub(in crate::shard) const ASK_AGAIN: Duration = Duration::from_millis(250);
/// The maximum number of times that `ASK_AGAIN` doubles on a slow link. The resulting timeout stays
/// below `PAGE_WAIT_MS_MAX`, after which a snapshot installation that receives no page is
/// abandoned.
const DOUBLINGS_MAX: u32 = 2;

/// The state of fetching a replica's missing pages from other replicas.
#[derive(Default)]
pub(super) struct Fetches {
    pub(super) lacking: BTreeSet<u64>,
    /// The requested pages, each with the time at which its request expires.
    asked: BTreeMap<u64, Time>,
    /// The page that was requested last. Missing pages are requested round-robin, so that a page
    /// which no replica has cannot block the others.
    last: u64,
    /// The number of request timeouts so far. It rotates the choice of the replica to ask.
    timeouts: usize,
    /// The time at which the last page arrived.
    moved_at: Option<Time>,
    /// The number of times that the fetch timeout has been doubled because a page arrived late.
    doublings: u32,
}

impl Fetches {
    pub(super) fn of(lacking: BTreeSet<u64>, now: Time) -> Fetches {
        Fetches { lacking, moved_at: Some(now), ..Fetches::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.lacking.len()
    }

    /// Marks a page as missing. Returns false if it was already marked.
    pub(super) fn begin(&mut self, page: u64) -> bool {
        self.lacking.insert(page)
    }

    /// Stops fetching a page.
    pub(super) fn end(&mut self, page: u64) {
        self.lacking.remove(&page);
        self.asked.remove(&page);
        if self.lacking.is_empty() {
            self.doublings = 0;
        }
    }

    fn answer_due(&self, now: Time) -> Time {
        now + ASK_AGAIN * (1 << self.doublings)
    }

    pub(super) fn wake_at(&self) -> Time {
        self.asked.values().copied().min().unwrap_or(Time::MAX)
    }

    /// Records a page's arrival, and extends the timeouts of the other requests, because their
    /// pages may be queued behind this one on the link.
    fn on_arrival(&mut self, page: u64, now: Time) {
        if !self.asked.contains_key(&page) {
            // The request for this page had already timed out, so the link is slower than assumed.
            // Double the timeout.
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }
        self.end(page);

        let due = self.answer_due(now);
        for until in self.asked.values_mut() {
            *until = due;
        }
        self.moved_at = Some(now);
    }

    fn ask_next(&mut self, now: Time) -> Option<u64> {
        let mut round = self.lacking.range(self.last + 1..).chain(&self.lacking);
        self.last = *round.find(|page| !self.asked.contains_key(page))?;
        self.asked.insert(self.last, self.answer_due(now));
        assert!(self.asked.len() <= PAGES_AT_ONCE_MAX / 2, "few are on their way");
        Some(self.last)
    }
}

impl PageStore {
    /// True if a page is being fetched from other replicas.
    pub(in crate::shard) fn lacks(&self, page: u64) -> bool {
        self.fetches.lacking.contains(&page)
    }

    /// True if no page remains to be fetched. A snapshot is installed only once all of its pages
    /// have arrived.
    pub(in crate::shard) fn is_whole(&self) -> bool {
        self.fetches.lacking.is_empty()
    }

    /// True if fetching has stalled: no page has arrived for `PAGE_WAIT_MS_MAX`. Always false while
    /// pages are being written to disk: `fetch_pages` holds requests back for those writes, so the
    /// delay may be this replica's own.
    pub(in crate::shard) fn is_starved(&self, now: Time) -> bool {
        self.saving() == 0
            && self.fetches.moved_at.is_none_or(|at| now.since(at) > millis(PAGE_WAIT_MS_MAX))
    }
}

impl Replica {
    /// Requests missing pages from another replica, but no faster than the local disk can store
    /// them. Asks the leader first, and moves on to the next member after each timeout.
    pub(super) fn fetch_pages(&mut self, step: &mut Step<'_>) {
        let pages = &mut self.pages;
        let now = step.now;
        if pages.fetches.lacking.is_empty() {
            return;
        }

        // Give up the requests that have timed out. If the page has a file, read that again,
        // because a later read may succeed.
        let timed_out = pages.fetches.asked.iter().filter(|(_, until)| **until <= now);
        let silent: Vec<u64> = timed_out.map(|(page, _)| *page).collect();
        if !silent.is_empty() {
            pages.fetches.timeouts += 1;
        }
        for page in silent {
            pages.fetches.asked.remove(&page);
            pages.read(step, self.group, page, FileWork::Load);
        }

        let members = self.raft.configuration().members().iter().map(|member| member.node);
        let mut others: Vec<NodeId> = self.raft.leader().into_iter().chain(members).collect();
        others.retain(|node| *node != self.node);

        // A shard that a split is creating requests the page from its parent shard's replica on
        // this node.
        let parent = self.forming.as_ref().map(|it| it.parent);
        if parent.is_some() && self.raft.leader().is_none() {
            others.insert(0, self.node);
        }

        let has_room = self.snapshots.arriving().is_none()
            || step.shared.rooms.fits_on_disk(pages.unsaved_bytes + 1);
        while has_room
            && pages.fetches.asked.len() < PAGES_AT_ONCE_MAX / 2
            && pages.saving() < PAGES_AT_ONCE_MAX
            && let Some(page) = pages.fetches.ask_next(now)
        {
            let Some(to) = others.get(pages.fetches.timeouts % others.len().max(1)) else {
                continue;
            };

            let ask = |b: &mut Vec<u8>| PageAsk { page }.encode(b);
            if let Some(parent) = parent.filter(|_| *to == self.node) {
                step.shared.envelopes.put_local(parent, PageAsk::KIND, ask);
            } else {
                let header = Header { shard: self.group.0, ..Header::new(PageAsk::KIND, 0) };
                wire::frame(step.effects.peers.to(to.0), &header, ask);
            }
        }
    }

    /// Handles another replica's request for a page. If `from` is this node, the requester is the
    /// child of a split.
    pub fn on_page_ask(&mut self, step: &mut Step<'_>, from: NodeId, page: u64) {
        if self.has_diverged() && from != self.node {
            return;
        }

        if self.state.bodies().is_some_and(|bodies| bodies.is_spent(page)) {
            self.give(step, from, PageGive { page, file: &[] });
        } else if let Some(bodies) = self.pages.get(page) {
            self.give(step, from, PageGive { page, file: &self.file_of(page, bodies) });
        } else {
            self.pages.read(step, self.group, page, FileWork::Lend);
            if self.pages.busy.get(&page).is_some_and(|work| !matches!(work, FileWork::Save(_))) {
                self.pages.borrowers.insert((page, from));
            }
        }
    }

    /// Sends a page file that was read from disk to the replicas that requested it.
    pub(super) fn lend_file(&mut self, step: &mut Step<'_>, page: u64, file: &[u8]) {
        for (_, to) in self.pages.borrowers.iter().filter(|(lent, _)| *lent == page) {
            self.give(step, *to, PageGive { page, file });
        }
        self.pages.borrowers.retain(|(lent, _)| *lent != page);
    }

    fn give(&self, step: &mut Step<'_>, to: NodeId, give: PageGive<'_>) {
        if to == self.node {
            return self.feed_page(step, give);
        }
        let header = Header { shard: self.group.0, ..Header::new(PageGive::KIND, 0) };
        wire::frame(step.effects.peers.to(to.0), &header, |b| give.encode(b));
    }

    /// Handles a page from another replica.
    pub fn on_page_give(&mut self, step: &mut Step<'_>, give: PageGive<'_>) {
        self.take_page(step, self.group, give);
    }

    /// Handles a page from the parent's replica during a split. The page file carries the parent's
    /// group id.
    pub fn on_parents_page(&mut self, step: &mut Step<'_>, give: PageGive<'_>) {
        if let Some(forming) = &self.forming {
            self.take_page(step, forming.parent, give);
        }
    }

    fn take_page(&mut self, step: &mut Step<'_>, group: GroupId, give: PageGive<'_>) {
        let PageGive { page, file } = give;
        let pages = &mut self.pages;
        if !pages.lacks(page) {
            return pages.fetches.on_arrival(page, step.now);
        }

        // Several pages are requested at once, so the disk may have filled since. The request then
        // times out.
        let bytes = pages.unsaved_bytes + file.len() as u64 + step.shared.wal.bytes_due();
        if self.snapshots.arriving().is_some()
            && !file.is_empty()
            && !step.shared.rooms.fits_on_disk(bytes)
        {
            return;
        }

        if file.is_empty() {
            pages.fetches.on_arrival(page, step.now);
        } else {
            let Ok(bodies) = BodyPage::from_file_of((group, page), file) else { return };
            pages.fetches.on_arrival(page, step.now);
            pages.hold(page, bodies, Time::ZERO);
            pages.save_below(page + 1);
            // Write the page even if it already has a file, because that file is damaged.
            pages.note_unsaved(page);
        }

        // Abort any backup. The sender's state may be newer than the backup's snapshot, so this
        // copy of the page may lack bodies that the backup needs.
        self.end_backup(step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the requests needed to fetch 40 pages over a link that takes 0.8 s per page.
    #[test]
    fn a_slow_link_carries_few_pages_twice() {
        let mut fetches = Fetches::of((1..=40).collect(), Time::ZERO);
        let (mut link, mut carried, mut now) = (alloc::collections::VecDeque::new(), 0, Time::ZERO);
        for step in 1.. {
            fetches.asked.retain(|_, until| *until > now);
            while fetches.asked.len() < PAGES_AT_ONCE_MAX / 2
                && let Some(page) = fetches.ask_next(now)
            {
                link.push_back(page);
                carried += 1;
            }
            now = now + Duration::from_millis(50);
            if step % 16 == 0 {
                fetches.on_arrival(link.pop_front().unwrap(), now);
            }
            if fetches.len() == 0 {
                break;
            }
        }
        assert!(carried < 60, "{carried}");
    }
}
