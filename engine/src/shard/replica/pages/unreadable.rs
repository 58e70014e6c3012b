//! Pages that a replica needs and cannot read from its own disk: it has no file, or [`BAD_READS_MIN`] reads in a row
//! found the file damaged. The leader gives up a page that is unreadable on every member.

use super::PageStore;
use crate::ids::NodeId;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use wire::Header;
use wire::peer::{PageCensus, PageMissing};

/// Reads in a row that must find a file damaged. A fault between disk and memory does not repeat so often.
const BAD_READS_MIN: u8 = 8;
/// The maximum number of missing files at which a leader still gives pages up. More point to an incomplete copy of the
/// data directory, or to a wrong mount, which an operator can still correct.
const MISSING_FILES_MAX: usize = 8;

impl PageStore {
    pub(in crate::shard) fn note_bad_read(&mut self, page: u64) {
        let count = self.bad_reads.entry(page).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether this replica needs a page, and can't get it from its own disk.
    pub(in crate::shard) fn is_unreadable(&self, page: u64) -> bool {
        let is_damaged = self.bad_reads.get(&page).is_some_and(|count| *count >= BAD_READS_MIN);
        self.lacks(page) && (is_damaged || !self.has(page))
    }

    /// The first unreadable page, about which a leader asks the other members. `None` if too many files are missing.
    pub(in crate::shard) fn first_unreadable(&self) -> Option<u64> {
        let mut lacking = self.fetches.lacking.iter().copied();
        let too_many = lacking.clone().filter(|page| !self.has(*page)).nth(MISSING_FILES_MAX);
        if too_many.is_some() { None } else { lacking.find(|page| self.is_unreadable(*page)) }
    }
}

impl Replica {
    /// The leader asks whether a page is unreadable here.
    pub fn on_page_census(&mut self, step: &mut Step<'_>, from: NodeId, ask: PageCensus) {
        let PageCensus { page, sent_at } = ask;
        if self.pages.is_unreadable(page) {
            let header = Header { shard: self.group.0, ..Header::new(PageMissing::KIND, 0) };
            let reply = PageMissing { page, sent_at };
            wire::frame(step.effects.peers.to(from.0), &header, |b| reply.encode(b));
        }
    }
}
