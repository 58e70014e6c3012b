//! Giving up a page that no replica can read, so that it costs its own messages and nothing else.
//!
//! Such a page blocks the queues whose next messages lie in it, every backup, and every snapshot for a new replica.
//!
//! 1. A replica counts a page as unreadable if it has no file of it, or if [`BAD_READS_MIN`] reads in a row found the file damaged.
//! 2. A leader with such a page asks every other member, learners too, whether the page is unreadable there.
//! 3. While all of them have said so recently, the leader proposes entries that remove the page's messages, and logs each.
//! 4. The page is then spent like any other. A damaged file is kept under another name.
//!
//! A member that is down may have the only good copy, so nothing is removed without its answer.

use crate::effects::Note;
use crate::entry::kind;
use crate::ids::{Index, NodeId, Term};
use crate::level::Level;
use crate::machine::LossCursor;
use crate::mutant::{self, Mutant};
use crate::shard::replica::pages::PageStore;
use crate::shard::replica::pages::fetch::ASK_AGAIN;
use crate::shard::{Shard, Step};
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::Header;
use wire::peer::{PageCensus, PageMissing};

/// Reads in a row that must find a file damaged. A fault between disk and memory does not repeat so often.
const BAD_READS_MIN: u8 = 8;
/// Missing files up to which a leader gives pages up. More point to an incomplete copy of the data directory, or to a wrong
/// mount, which an operator can still correct.
const MISSING_FILES_MAX: usize = 8;
/// How long a replica's answer counts, from when it was asked. It may get the page from a third one later.
const ANSWER_COUNTS_FOR: Duration = Duration::from_secs(2);

/// A leader's inquiry about one page.
pub(in crate::shard) struct Inquiry {
    page: u64,
    term: Term,
    /// The members that can't read the page, each with the time at which it was asked.
    missing: BTreeMap<NodeId, Time>,
    ask_at: Time,
    /// Whether the next turn has work: a scan to continue, or an entry to send.
    has_more: bool,
    cursor: LossCursor,
    /// The last entry that was proposed. The next one waits until it is applied.
    proposed: Index,
}

impl Inquiry {
    fn new(page: u64, term: Term) -> Inquiry {
        let (missing, cursor) = Default::default();
        Inquiry {
            page,
            term,
            missing,
            ask_at: Time::ZERO,
            has_more: false,
            cursor,
            proposed: Index::ZERO,
        }
    }

    pub(in crate::shard) fn wake_at(&self) -> Time {
        if self.has_more { Time::ZERO } else { self.ask_at }
    }

    /// A page is lost only if each other member has just said that it can't read it.
    fn is_unanimous(&self, mut others: impl Iterator<Item = NodeId>, now: Time) -> bool {
        let is_recent = |asked: &Time| *asked <= now && now.since(*asked) < ANSWER_COUNTS_FOR;
        others.all(|node| self.missing.get(&node).is_some_and(is_recent))
            || mutant::on(Mutant::PageLostUnasked)
    }
}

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

    /// The page that a leader asks about.
    fn first_unreadable(&self) -> Option<u64> {
        let mut lacking = self.fetches.lacking.iter().copied();
        let too_many = lacking.clone().filter(|page| !self.has(*page)).nth(MISSING_FILES_MAX);
        if too_many.is_some() { None } else { lacking.find(|page| self.is_unreadable(*page)) }
    }
}

impl Shard {
    /// Whether this replica leads, has applied all that earlier leaders committed, and knows its members for certain.
    fn may_give_up_pages(&self) -> bool {
        self.raft.is_leader()
            && self.is_at(Level::SALVAGE)
            && self.raft.log().term_at(self.applied) == Some(self.raft.term())
            && self.raft.change_in_flight().is_none()
    }

    /// Asks the other members about a page that is unreadable here, and removes its messages if it is unreadable everywhere.
    pub(in crate::shard) fn give_up_pages(&mut self, step: &mut Step<'_>) {
        let before = self.pages.census.take();
        if self.pages.fetches.len() == 0 || !self.may_give_up_pages() {
            return;
        }
        let (Some(page), term) = (self.pages.first_unreadable(), self.raft.term()) else { return };
        assert!(self.pages.get(page).is_none(), "a page that is in memory is not lacking");
        let mut census = before
            .filter(|it| (it.page, it.term) == (page, term))
            .unwrap_or_else(|| Inquiry::new(page, term));
        let members = self.raft.configuration().members().iter().map(|member| member.node);
        let others = members.filter(|node| *node != self.node);
        if census.ask_at <= step.now {
            census.ask_at = step.now + ASK_AGAIN;
            let ask = PageCensus { page, sent_at: step.now.0 };
            let header = Header { shard: self.group.0, ..Header::new(PageCensus::KIND, 0) };
            for to in others.clone() {
                wire::frame(step.effects.peers.to(to.0), &header, |b| ask.encode(b));
            }
        }
        let is_due = census.proposed <= self.applied && census.is_unanimous(others, step.now);
        census.has_more = is_due && self.remove_lost(step, &mut census);
        self.pages.census = Some(census);
    }

    /// Scans one slice for the page's messages, and proposes to remove those that it finds. False: it has to wait.
    fn remove_lost(&mut self, step: &mut Step<'_>, census: &mut Inquiry) -> bool {
        assert!(self.raft.is_leader(), "only a leader gives a page up");
        assert!(census.proposed <= self.applied, "the last removal is applied");
        let (machine, page, mut cursor) = (self.state.lines(), census.page, census.cursor);
        if machine.bodies().usage(page).is_none() {
            return false;
        }
        if let Some(loss) = machine.find_lost(page, &mut cursor) {
            let Some(index) = self.propose_own(step, kind::PAGE_LOST, &loss.encode()) else {
                return false;
            };
            census.proposed = index;
            let (group, messages) = (self.group, Box::new(loss.messages()));
            step.effects.notes.push(Note::MessagesLost { group, page, messages });
        }
        census.cursor = cursor;
        true
    }

    /// The leader asks whether a page is unreadable here.
    pub fn on_page_census(&mut self, step: &mut Step<'_>, from: NodeId, ask: PageCensus) {
        let PageCensus { page, sent_at } = ask;
        if self.pages.is_unreadable(page) {
            let header = Header { shard: self.group.0, ..Header::new(PageMissing::KIND, 0) };
            let reply = PageMissing { page, sent_at };
            wire::frame(step.effects.peers.to(from.0), &header, |b| reply.encode(b));
        }
    }

    /// Another member can't read a page.
    pub fn on_page_missing(&mut self, from: NodeId, reply: PageMissing) {
        if let Some(census) = self.pages.census.as_mut().filter(|it| it.page == reply.page) {
            census.missing.insert(from, Time(reply.sent_at));
        }
    }
}
