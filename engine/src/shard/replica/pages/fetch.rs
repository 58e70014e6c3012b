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
/// The maximum number of unanswered requests for pages.
const REQUESTS_MAX: usize = PAGES_AT_ONCE_MAX / 2;

/// The bytes that may wait for a link before requests for pages are ignored. They are repeated once
/// the link is free.
const LINK_BACKLOG_BYTES_MAX: usize = 32 << 20;

/// A replica that may be asked for a page.
#[derive(Clone, Copy)]
enum Source {
    /// The replica on this node of the shard that is being split to create this one.
    Parent(GroupId),
    /// This shard's replica on another node.
    Peer(NodeId),
}

/// The state of fetching a replica's missing pages from other replicas.
#[derive(Default)]
pub(super) struct Fetches {
    pub(super) lacking: BTreeSet<u64>,
    /// The requested pages, each with the time at which its request expires.
    asked: BTreeMap<u64, Time>,
    /// The page that was requested last. Missing pages are requested round-robin, so that a page
    /// which no replica has cannot block the others.
    last: u64,
    /// The number of times that requests have timed out. It rotates the choice of the replica to
    /// ask, and is reset only when the store is reconciled with another state.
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

    /// The number of requested pages that have not arrived.
    pub(super) fn in_flight(&self) -> u64 {
        self.asked.len() as u64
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
        self.extend_timeouts(now);
    }

    fn extend_timeouts(&mut self, now: Time) {
        let due = self.answer_due(now);
        for until in self.asked.values_mut() {
            *until = due;
        }
        self.moved_at = Some(now);
    }

    /// Marks the next missing page without a pending request as requested, and returns it.
    fn ask_next(&mut self, now: Time) -> Option<u64> {
        let mut round = self.lacking.range(self.last + 1..).chain(&self.lacking);
        self.last = *round.find(|page| !self.asked.contains_key(page))?;
        self.asked.insert(self.last, self.answer_due(now));
        assert!(self.asked.len() <= REQUESTS_MAX, "few are on their way");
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
    /// them. [`Replica::page_source`] chooses that replica.
    pub(super) fn fetch_pages(&mut self, step: &mut Step<'_>) {
        if self.pages.fetches.lacking.is_empty() {
            return;
        }

        // No request is lost while its page may be waiting for the link.
        if let Some(Source::Peer(node)) = self.page_source()
            && step.shared.links.has_backlog_from(step.now, node, ASK_AGAIN)
        {
            self.pages.fetches.extend_timeouts(step.now);
        }
        self.expire_page_requests(step);

        let is_disk_busy = self.pages.saving() >= PAGES_AT_ONCE_MAX;
        if is_disk_busy {
            return;
        }

        // The pages of an arriving snapshot must not fill the disk, so `take_page` drops those that
        // do not fit. One is still requested at a time, because the messages may have been deleted
        // since, and then the answer is empty.
        let is_disk_full = self.snapshots.arriving().is_some()
            && !step.shared.rooms.fits_on_disk(self.pages.unsaved_bytes + 1);
        let requests_max = if is_disk_full { 1 } else { REQUESTS_MAX };

        let source = self.page_source();
        while self.pages.fetches.asked.len() < requests_max {
            let Some(page) = self.pages.fetches.ask_next(step.now) else { break };
            let ask = |b: &mut Vec<u8>| PageAsk { page }.encode(b);
            match source {
                Some(Source::Parent(parent)) => {
                    step.shared.envelopes.put_local(parent, PageAsk::KIND, ask);
                }
                Some(Source::Peer(node)) => {
                    let header = Header { shard: self.group.0, ..Header::new(PageAsk::KIND, 0) };
                    wire::frame(step.effects.peers.to(node.0), &header, ask);
                }
                // There is no replica to ask. The page still counts as requested, so that
                // `expire_page_requests` reads its local file again, if it has one.
                None => {}
            }
        }
    }

    /// Gives up the requests that have timed out, and moves on to the next source. If such a page
    /// has a file, reads that again, because a later read may succeed.
    fn expire_page_requests(&mut self, step: &mut Step<'_>) {
        let pages = &mut self.pages;
        let expired = pages.fetches.asked.iter().filter(|(_, until)| **until <= step.now);
        let unanswered: Vec<u64> = expired.map(|(page, _)| *page).collect();
        if !unanswered.is_empty() {
            pages.fetches.timeouts += 1;
        }

        for page in unanswered {
            pages.fetches.asked.remove(&page);
            pages.read(step, self.group, page, FileWork::Load);
        }
    }

    /// Chooses the replica to ask for pages. Returns `None` if there is no other replica.
    ///
    /// The sources take turns, and each timeout passes the turn on. The leader comes first, and
    /// then all members on other nodes, among which the leader has a second turn. The arrival of a
    /// page does not restart the rotation, so a later fetch need not begin with the leader.
    fn page_source(&self) -> Option<Source> {
        let leader = self.raft.leader();
        let members = self.raft.configuration().members().iter().map(|member| member.node);
        let peers = leader.into_iter().chain(members).filter(|node| *node != self.node);
        let mut sources: Vec<Source> = peers.map(Source::Peer).collect();

        // While a split's child is copying its parent and knows no leader, the parent comes first.
        if let Some(forming) = &self.forming
            && leader.is_none()
        {
            sources.insert(0, Source::Parent(forming.parent));
        }

        if sources.is_empty() {
            return None;
        }
        Some(sources[self.pages.fetches.timeouts % sources.len()])
    }

    /// Handles another replica's request for a page. If `from` is this node, the requester is the
    /// child of a split.
    pub fn on_page_ask(&mut self, step: &mut Step<'_>, from: NodeId, page: u64) {
        if self.has_diverged() && from != self.node {
            return;
        }
        if step.shared.links.queued_bytes(from) > LINK_BACKLOG_BYTES_MAX {
            return;
        }

        if self.state.bodies().is_some_and(|bodies| bodies.is_spent(page)) {
            self.give(step, from, PageGive { page, file: &[] });
        } else if let Some(bodies) = self.pages.get(page) {
            let file = self.file_of(page, bodies);
            self.give(step, from, PageGive { page, file: &file });
        } else {
            self.pages.read(step, self.group, page, FileWork::Lend);
            if self.pages.busy.get(&page).is_some_and(|work| !matches!(work, FileWork::Save(_))) {
                self.pages.borrowers.insert((page, from));
            }
        }
    }

    /// Sends a page file that was read from disk to the replicas that requested it.
    pub(super) fn lend_file(&mut self, step: &mut Step<'_>, page: u64, file: &[u8]) {
        let borrowers = self.pages.borrowers.iter().filter(|(lent, _)| *lent == page);
        for to in Vec::from_iter(borrowers.map(|(_, to)| *to)) {
            self.give(step, to, PageGive { page, file });
        }
        self.pages.borrowers.retain(|(lent, _)| *lent != page);
    }

    fn give(&mut self, step: &mut Step<'_>, to: NodeId, give: PageGive<'_>) {
        if to == self.node {
            return self.feed_page(step, give);
        }
        if step.shared.links.queued_bytes(to) > LINK_BACKLOG_BYTES_MAX {
            return;
        }

        let header = Header { shard: self.group.0, ..Header::new(PageGive::KIND, 0) };
        let mut frame = Vec::new();
        wire::frame(&mut frame, &header, |b| give.encode(b));
        self.send_for_catching_up(step, to, frame);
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

    /// Stores a page that another replica has sent. `group` is the group id that the page's file
    /// carries.
    fn take_page(&mut self, step: &mut Step<'_>, group: GroupId, give: PageGive<'_>) {
        let PageGive { page, file } = give;

        // The page may have arrived before. A late answer still adjusts the timeouts.
        if !self.pages.lacks(page) {
            self.pages.fetches.on_arrival(page, step.now);
            return;
        }

        if file.is_empty() {
            // The sender knows that the page is no longer in use, so there is nothing to store.
            self.pages.fetches.on_arrival(page, step.now);
        } else {
            // A file that does not fit or is damaged is ignored, and its request times out.
            if self.would_snapshot_fill_disk(step, file) {
                return;
            }
            let Ok(bodies) = BodyPage::from_file_of((group, page), file) else { return };

            self.pages.fetches.on_arrival(page, step.now);
            self.store_fetched_page(page, bodies);
        }

        // Abort any backup. The sender's state may be newer than the backup's snapshot, so its
        // answer, whether a page or empty, may lack bodies that the backup needs.
        self.end_backup(step);
    }

    /// True if a snapshot is arriving, and the disk has no room for `file` after the writes that
    /// are due. The disk may have less room now than when the page was requested.
    fn would_snapshot_fill_disk(&self, step: &Step<'_>, file: &[u8]) -> bool {
        let unwritten_bytes =
            self.pages.unsaved_bytes + file.len() as u64 + step.shared.wal.bytes_due();
        self.snapshots.arriving().is_some() && !step.shared.rooms.fits_on_disk(unwritten_bytes)
    }

    /// Keeps a fetched page in memory, and requests that the pages up to this one be written.
    fn store_fetched_page(&mut self, page: u64, bodies: BodyPage) {
        self.pages.keep_in_memory(page, bodies, super::NOT_USED_YET);
        self.pages.save_below(page + 1);

        // Write the page even if it already has a file. It was fetched because that file is
        // unusable.
        self.pages.note_unsaved(page);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_page_takes_memory_until_it_arrives() {
        let fetches = Fetches::of((1..=40).collect(), Time::ZERO);
        let mut pages = PageStore { fetches, ..PageStore::default() };
        assert_eq!(pages.bytes_in_flight(1_000), 0);

        let [first, _] = [(); 2].map(|()| pages.fetches.ask_next(Time::ZERO).unwrap());
        assert_eq!(pages.bytes_in_flight(1_000), 2_000);

        pages.fetches.on_arrival(first, Time::ZERO);
        assert_eq!(pages.bytes_in_flight(1_000), 1_000);
    }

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
