//! Handles a page of message bodies that no replica can read, by removing only the messages that
//! are stored in it.
//!
//! Until those messages are removed, the page blocks the queues whose next messages are in it,
//! every backup, and every snapshot for a new replica.
//!
//! 1. A replica counts a page as unreadable if it has no file of it, or if several reads in a row
//!    found the file damaged (`replica/pages/unreadable.rs`).
//! 2. A leader with such a page asks every other member, learners included, whether the page is
//!    unreadable there.
//! 3. As long as it has a recent confirmation from every member, the leader proposes entries that
//!    remove the page's messages, and reports each removal to the operator.
//! 4. The page is then unused, and is freed like any other. A damaged file is kept under another
//!    name.
//!
//! A member that is down may have the only good copy, so nothing is removed without its answer.

use crate::effects::Note;
use crate::entry::kind;
use crate::ids::{Index, NodeId};
use crate::machine::LossCursor;
use crate::shard::leader::base::Context;
use crate::shard::replica::Replica;
use crate::shard::replica::pages::ASK_AGAIN;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::Header;
use wire::peer::{PageCensus, PageMissing};

/// The time for which a member's report of an unreadable page is valid, counted from when the
/// leader asked for it. The report expires because the member may later fetch the page from a peer.
const ANSWER_COUNTS_FOR: Duration = Duration::from_secs(2);

/// The leader's state for a page that it cannot read: which other members cannot read the page
/// either, and how far the removal of the page's messages has progressed.
pub struct Inquiry {
    page: u64,
    /// Maps each member that cannot read the page to the time at which the leader asked that
    /// member.
    missing: BTreeMap<NodeId, Time>,
    ask_at: Time,
    /// True if the next loop iteration has work: a scan to continue, or an entry to send.
    has_more: bool,
    cursor: LossCursor,
    /// The log index of the last proposed removal. No further removal is proposed until this index
    /// is applied.
    removal_index: Index,
}

impl Inquiry {
    fn new(page: u64) -> Inquiry {
        Inquiry {
            page,
            missing: BTreeMap::new(),
            ask_at: Time::ZERO,
            has_more: false,
            cursor: LossCursor::default(),
            removal_index: Index::ZERO,
        }
    }

    pub fn wake_at(&self) -> Time {
        if self.has_more { Time::ZERO } else { self.ask_at }
    }

    /// True if every node in `others` has reported, within `ANSWER_COUNTS_FOR`, that it cannot read
    /// the page. Only then does the page count as lost.
    fn is_unanimous(&self, mut others: impl Iterator<Item = NodeId>, now: Time) -> bool {
        let is_recent = |asked: &Time| *asked <= now && now.since(*asked) < ANSWER_COUNTS_FOR;
        others.all(|node| self.missing.get(&node).is_some_and(is_recent))
    }

    /// Begins or continues asking the other members whether they can read the first page of message
    /// bodies that this replica cannot. If none of them can, removes the page's messages.
    ///
    /// `previous` is the result of the last call. Returns `None` if there is no such page, or if
    /// the leader may not declare a page lost now.
    pub fn advance(
        previous: Option<Inquiry>,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
    ) -> Option<Inquiry> {
        let replica = &*cx.replica;
        let page = replica.pages.first_unreadable()?;
        if !may_give_up_pages(replica) {
            return None;
        }
        assert!(replica.pages.get(page).is_none(), "a page that is in memory is not lacking");

        // Continue the previous inquiry only if it is about the same page.
        let mut inquiry =
            previous.filter(|it| it.page == page).unwrap_or_else(|| Inquiry::new(page));

        // Ask all other members repeatedly, because their answers expire.
        if inquiry.ask_at <= step.now {
            inquiry.ask_members(replica, step);
        }

        // The next loop iteration has no work, unless `remove_lost` below sets this flag to
        // continue its search for the page's messages.
        inquiry.has_more = false;

        // Once no member can read the page, remove its messages, with one entry in flight at a
        // time.
        let is_in_flight = inquiry.removal_index > replica.applied;
        if !is_in_flight && inquiry.is_unanimous(other_members(replica), step.now) {
            inquiry.remove_lost(cx, step);
        }
        Some(inquiry)
    }

    /// Asks every other member whether it can read the page, and sets the time to ask again.
    fn ask_members(&mut self, replica: &Replica, step: &mut Step<'_>) {
        self.ask_at = step.now + ASK_AGAIN;

        let ask = PageCensus { page: self.page, sent_at: step.now.0 };
        let header = Header { shard: replica.group.0, ..Header::new(PageCensus::KIND, 0) };
        for to in other_members(replica) {
            wire::frame(step.effects.peers.to(to.0), &header, |b| ask.encode(b));
        }
    }

    /// Continues the scan for messages whose bodies are in the lost page, and proposes to remove
    /// those that this step finds. Sets `has_more` if the event loop's next iteration is to
    /// continue. The scan wraps around, and ends only when no message uses the page.
    fn remove_lost(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        assert!(self.removal_index <= cx.replica.applied, "the last removal is applied");
        assert!(cx.replica.pages.is_unreadable(self.page), "a readable page is never given up");

        let machine = cx.replica.state.machine();
        let page = self.page;
        let is_page_in_use = machine.bodies().usage(page).is_some();
        if !is_page_in_use {
            return;
        }

        // The cursor is stored only afterwards, so that a refused removal is found again.
        let mut cursor = self.cursor;
        let loss = machine.find_lost(page, &mut cursor);
        if let Some(loss) = loss {
            let proposed = cx.propose_own(step, kind::PAGE_LOST, &loss.encode());
            let Some(index) = proposed else {
                // The proposal was refused. A later call retries from the same cursor.
                return;
            };
            self.removal_index = index;

            let group = cx.replica.group;
            let messages = Box::new(loss.messages());
            step.effects.notes.push(Note::MessagesLost { group, page, messages });
        }

        self.cursor = cursor;
        self.has_more = true;
    }

    /// Records that member `from` cannot read the page under inquiry. Ignores replies about other
    /// pages.
    pub fn on_missing(&mut self, from: NodeId, reply: PageMissing) {
        if reply.page == self.page {
            self.missing.insert(from, Time(reply.sent_at));
        }
    }
}

/// The members of the replica's group, including learners, except the replica's own node.
fn other_members(replica: &Replica) -> impl Iterator<Item = NodeId> {
    let members = replica.raft.configuration().members().iter().map(|member| member.node);
    members.filter(|node| *node != replica.node)
}

/// True if the leader may declare a page lost. The shard's feature level must allow it, the leader
/// must have applied everything that earlier leaders committed, and no membership change may be in
/// flight.
fn may_give_up_pages(replica: &Replica) -> bool {
    replica.rules().page_salvage
        && replica.raft.log().term_at(replica.applied) == Some(replica.raft.term())
        && replica.raft.change_in_flight().is_none()
}
