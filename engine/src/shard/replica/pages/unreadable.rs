//! Pages that a replica needs and cannot read from its own disk: the page's file is missing, or
//! [`BAD_READS_MIN`] reads in a row found it damaged. If a page is unreadable on every member, the
//! leader discards its messages as lost.

use super::PageStore;
use crate::ids::NodeId;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::Time;
use wire::Header;
use wire::peer::{PageCensus, PageMissing};

/// The number of consecutive reads that must find a file damaged before its page counts as
/// unreadable. Several are required so that a transient read error is not mistaken for permanent
/// damage.
const BAD_READS_MIN: u8 = 8;
/// If more page files than this are missing, the leader does not discard their messages as lost. So
/// many missing files suggest an incomplete copy of the data directory, or a wrong mount, which an
/// operator can still correct.
const MISSING_FILES_MAX: usize = 8;
/// The most pages about which a follower asks its leader at once. That is more than a leader
/// deletes in the second for which it may forget its commit index.
const QUESTIONS_MAX: usize = 4_096;

impl PageStore {
    pub(in crate::shard) fn note_bad_read(&mut self, page: u64) {
        let count = self.bad_reads.entry(page).or_default();
        *count = if self.may_be_deleted { BAD_READS_MIN } else { count.saturating_add(1) };
    }

    /// Whether this replica needs a page, and can't get it from its own disk.
    pub(in crate::shard) fn is_unreadable(&self, page: u64) -> bool {
        let is_damaged = self.bad_reads.get(&page).is_some_and(|count| *count >= BAD_READS_MIN);
        self.lacks(page) && (is_damaged || !self.has(page))
    }

    /// True if the leader has said of each missing page that it cannot read it either.
    pub(in crate::shard) fn lacks_only_what_leader_lacks(&self) -> bool {
        self.fetches.lacking.is_subset(&self.unreadable_at_leader)
    }

    /// Returns the first page that this replica cannot read, so that the leader can ask the other
    /// members about it. Returns `None` if too many page files are missing.
    pub(in crate::shard) fn first_unreadable(&self) -> Option<u64> {
        let mut lacking = self.fetches.lacking.iter().copied();
        let too_many = lacking.clone().filter(|page| !self.has(*page)).nth(MISSING_FILES_MAX);
        if too_many.is_some() { None } else { lacking.find(|page| self.is_unreadable(*page)) }
    }
}

impl Replica {
    /// Reports that the WAL was deleted. A replica without peers then checks all of its page files
    /// at once, and gives up those that are gone, so that a backup can save the rest.
    pub fn on_files_lost(&mut self, now: Time) {
        let is_alone = self.raft.configuration().members().len() == 1;
        if is_alone {
            self.pages.may_be_deleted = true;
            self.pages.scrub = Some((now, u64::MAX));
        }
    }

    /// Asks the leader which of the missing pages it cannot read, and forgets its earlier answers.
    pub(in crate::shard) fn ask_leader_what_it_lacks(&mut self, step: &mut Step<'_>) {
        self.pages.unreadable_at_leader.clear();
        let Some(leader) = self.raft.leader().filter(|it| *it != self.node) else { return };

        let header = Header { shard: self.group.0, ..Header::new(PageCensus::KIND, 0) };
        for &page in self.pages.fetches.lacking.iter().take(QUESTIONS_MAX) {
            let ask = PageCensus { page, sent_at: step.now.0 };
            wire::frame(step.effects.peers.to(leader.0), &header, |b| ask.encode(b));
        }
    }

    /// Notes that a page is unreadable on the node `from`, if that is the leader's.
    pub fn on_page_missing(&mut self, from: NodeId, page: u64) {
        let answers = &mut self.pages.unreadable_at_leader;
        if self.raft.leader() == Some(from) && answers.len() < QUESTIONS_MAX {
            answers.insert(page);
        }
    }

    /// Handles another replica's query about a page, and replies only if the page is unreadable
    /// here.
    pub fn on_page_census(&mut self, step: &mut Step<'_>, from: NodeId, ask: PageCensus) {
        let PageCensus { page, sent_at } = ask;
        if self.pages.is_unreadable(page) {
            let header = Header { shard: self.group.0, ..Header::new(PageMissing::KIND, 0) };
            let reply = PageMissing { page, sent_at };
            wire::frame(step.effects.peers.to(from.0), &header, |b| reply.encode(b));
        }
    }
}
