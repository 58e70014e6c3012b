//! The leader's relay of cross-shard messages, from one shard's replicated outbox into another shard's log.
//!
//! # How it works
//!
//! 1. The sending shard's leader sends the oldest messages of its outbox ([`Mail`]) to the receiving shard's leader. It
//!    sends them again every [`SEND_AGAIN`] until they are acknowledged.
//! 2. The receiving leader proposes them as an entry of its own log. Once that entry is applied, it acknowledges the
//!    highest number that it has accepted ([`MailTaken`]).
//! 3. The sending leader proposes an entry that removes the acknowledged messages. The next batch can then be sent.
//!
//! Any of these steps may be lost, duplicated or delayed, and either leader may change between any two. Exactly-once
//! delivery rests on the two state machines alone (`machine/outbox`); the state here lasts for one term.
//!
//! Topics write their messages to the outbox in entries of their own, which the leader proposes when one is due.
//!
//! # Invariants
//!
//! - Only applied messages are sent, and only applied messages are acknowledged.
//! - One batch per receiving shard is in flight at a time.
//! - Nothing is sent below [`Level::OUTBOX`], so an older build never receives a cross-shard message.
//! - Messages of topics are not accepted below [`Level::INCARNATIONS`], where they would have no effect.

use super::base::Context;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::level::Level;
use crate::limits::{MAIL_BATCH_BYTES_MAX, MAIL_BATCH_MAX, MAIL_BYTES_MAX};
use crate::machine::is_topic_mail;
use crate::mutant::{self, Mutant};
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Elapsed, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, u32_bytes};
use wire::peer::{Mail, MailTaken};
use wire::queues::Row;

/// How long a leader waits before it sends mail again.
const SEND_AGAIN: Duration = Duration::from_millis(100);
/// How long it waits when there was no room in the turn.
const SEND_LATER: Duration = Duration::from_millis(5);

/// The leader's progress in sending and accepting cross-shard messages. The messages are in the state machine.
#[derive(Default)]
pub struct Outbox {
    /// For each receiver: the number of the first message of the last batch, and when to send it again.
    sent: BTreeMap<GroupId, (u64, Time)>,
    /// For each sender: the one entry in flight that accepts its messages, and the number of the last of them.
    takes: BTreeMap<GroupId, (Index, u64)>,
    /// For each receiver: the last entry that was proposed to remove acknowledged messages. One is in flight at a time.
    forgets: BTreeMap<GroupId, Index>,
    /// Senders that repeated messages which are already accepted. They are acknowledged again.
    asked: Vec<GroupId>,
    /// The last entry that was proposed to write the topics' messages. One is in flight at a time.
    tends: Option<Index>,
    /// The time at which the next such entry is due.
    tend_at: Option<Time>,
}

impl Outbox {
    /// The state of a new leader, which has sent nothing yet.
    pub fn new(state: &State) -> Outbox {
        let mut outbox = Outbox::default();
        if !is_found_mail_sent() {
            outbox.sent.extend(state.mail_waiting().map(|(to, first)| (to, (first, Time::MAX))));
        }
        outbox
    }

    /// When mail is written, or sent again.
    #[inline]
    pub fn wake_at(&self) -> Time {
        // Mostly none waits.
        let again = if self.sent.is_empty() { Time::MAX } else { self.first_again() };
        self.tend_at.map_or(again, |at| at.min(again))
    }

    #[cold]
    fn first_again(&self) -> Time {
        self.sent.values().map(|(_, again)| *again).min().unwrap_or(Time::MAX)
    }

    /// Acknowledges the messages that were accepted here, sends those in the outbox, and has topics write theirs.
    #[inline]
    pub fn relay(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let Outbox { sent, takes, asked, .. } = &*self;
        // Mostly there is none.
        let idle = takes.is_empty() && asked.is_empty() && sent.is_empty();
        if !idle || cx.replica.state.has_mail() {
            self.carry_mail(cx, step);
        }
        self.tend_at =
            cx.replica.state.topics_due().and_then(|due| self.tend_topics(cx, step, due));
    }

    /// Proposes that topics write their mail, if it is due. Returns when to look again.
    #[cold]
    fn tend_topics(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        due: Elapsed,
    ) -> Option<Time> {
        if self.tends > Some(cx.replica.applied) {
            return None;
        }
        if cx.replica.raft.clock(step.now) < due {
            return Some(cx.replica.raft.clock_moment(due));
        }
        self.tends = cx.propose_own(step, kind::TOPICS, &u32_bytes(step.shared.birth_shards));
        // The next turn sends the entry.
        Some(if self.tends.is_some() { step.now } else { step.now + SEND_LATER })
    }

    #[cold]
    fn carry_mail(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if !self.takes.is_empty() || !self.asked.is_empty() {
            self.say_taken(cx, step);
        }
        if cx.replica.state.has_mail() {
            self.send_mail(cx, step);
        } else if !self.sent.is_empty() {
            self.sent.clear();
        }
    }

    /// Tells whose mail was taken how far that has come.
    fn say_taken(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let mut groups = core::mem::take(&mut self.asked);
        let done = |index: Index| index <= cx.replica.applied || is_proposed_taken();
        let takes = self.takes.iter();
        groups.extend(takes.filter(|(_, (index, _))| done(*index)).map(|(from, _)| *from));
        groups.sort_unstable();
        groups.dedup();
        for from in groups {
            let upto = cx.replica.state.mail_taken(from);
            let proposed = self.takes.get(&from).filter(|(index, _)| done(*index));
            // An entry may take less than it brings: the shard is paused, or has no room to forward.
            let upto =
                proposed.filter(|_| is_proposed_taken()).map_or(upto, |(_, last)| upto.max(*last));
            let taken = MailTaken { by: cx.replica.group.0, upto };
            // One that is lost is asked for again: the mail comes again.
            step.shared.parcels.put(from, MailTaken::KIND, |b| taken.encode(b));
        }
        let applied = cx.replica.applied;
        self.takes.retain(|_, (index, _)| *index > applied);
    }

    /// Sends the first mail to each group for which some waits, unless it was just sent.
    fn send_mail(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let mut due = Vec::new();
        let sent = &mut self.sent;
        sent.retain(|to, (first, _)| cx.replica.state.mail_waiting().any(|it| it == (*to, *first)));
        due.extend(
            cx.replica
                .state
                .mail_waiting()
                .filter(|(to, _)| sent.get(to).is_none_or(|(_, again)| step.now >= *again)),
        );
        for (to, first) in due {
            let mut mails = Vec::new();
            for mail in cx.replica.state.mail_for(to).take(MAIL_BATCH_MAX) {
                let length = u32::try_from(mail.len()).expect("a mail is short");
                mails.put_u32(length);
                mails.put(mail);
                if mails.len() >= MAIL_BATCH_BYTES_MAX {
                    break;
                }
            }
            assert!(!mails.is_empty(), "some waits");
            let mail = Mail { from: cx.replica.group.0, first, mails: &mails };
            let fits = step.shared.parcels.put(to, Mail::KIND, |b| mail.encode(b));
            let again = step.now + if fits { SEND_AGAIN } else { SEND_LATER };
            self.sent.insert(to, (first, again));
        }
    }

    /// Proposes the messages that another shard sent. Those that cannot be accepted now are sent again by their sender.
    pub fn on_mail(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, mail: &Mail<'_>) {
        let from = GroupId(mail.from);
        // Without its range the shard would reply to the sender directly, and might overtake its own forwarded mail.
        let lacks_range = || matches!(&cx.replica.state, State::Data(it) if it.range().is_none());
        let is_early = (!cx.replica.is_at(Level::INCARNATIONS)
            || (mail.from > step.shared.birth_shards && lacks_range()))
            && <&[u8]>::each(mail.mails).flatten().any(is_topic_mail);
        if !cx.takes_parcels() || is_early {
            return;
        }
        let Some((count, _)) = first_mails(mail.mails, |_| true) else { return };
        let taken = cx.replica.state.mail_taken(from);
        if mail.first.saturating_add(count) <= taken.saturating_add(1) {
            return self.asked.push(from);
        }
        let is_gap = mail.first > taken + 1;
        let takes = self.takes.get(&from);
        let under_way = takes.is_some_and(|(index, _)| *index > cx.replica.applied);
        if is_gap || under_way {
            return;
        }
        let mut payload = Vec::new();
        payload.put_u32(mail.from);
        payload.put_u64(mail.first);
        // As much as there is room for: a small journal never has room for a large batch.
        let fits = |bytes| step.has_room(payload.len() + bytes);
        let Some((count, bytes)) = first_mails(mail.mails, fits) else { return };
        payload.put(&mail.mails[..bytes]);
        assert!(count > 0, "an entry takes at least one message");
        let time = cx.replica.raft.clock(step.now);
        if let Ok(index) = cx.replica.raft.propose(kind::MAIL, 0, time, &payload) {
            step.take_room(payload.len());
            self.takes.insert(from, (index, mail.first + (count - 1)));
        }
    }

    /// Proposes to remove the messages that another shard has acknowledged.
    pub fn on_mail_taken(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, taken: &MailTaken) {
        let by = GroupId(taken.by);
        let under_way = self.forgets.get(&by).is_some_and(|index| *index > cx.replica.applied);
        let news =
            cx.replica.state.mail_waiting().any(|(to, first)| to == by && first <= taken.upto);
        if !cx.takes_parcels() || under_way || !news {
            return;
        }
        let mut payload = Vec::new();
        payload.put_u32(taken.by);
        payload.put_u64(taken.upto);
        if let Some(index) = cx.propose_own(step, kind::MAIL_TAKEN, &payload) {
            self.forgets.insert(by, index);
        }
    }
}

/// The first mails that fit together: how many they are, and what they take in bytes. `None`: none fits, or the bytes
/// are no mails, or too many.
fn first_mails(mails: &[u8], fits: impl Fn(usize) -> bool) -> Option<(u64, usize)> {
    let (mut rest, mut count, mut first) = (Reader::new(mails), 0, None);
    while !rest.is_empty() {
        let length = rest.u32().ok()? as usize;
        rest.take(length).ok()?;
        count += 1;
        if length > MAIL_BYTES_MAX || count > MAIL_BATCH_MAX as u64 {
            return None;
        }
        let bytes = mails.len() - rest.rest().len();
        if fits(bytes) {
            first = Some((count, bytes));
        }
    }
    first
}

/// What an earlier leader did not bring to its end, the next one does.
fn is_found_mail_sent() -> bool {
    !mutant::on(Mutant::MailOfOldLeader)
}

/// Mail is taken once the entry that takes it is applied.
fn is_proposed_taken() -> bool {
    mutant::on(Mutant::MailTakenEarly)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(mails: &[&[u8]]) -> Vec<u8> {
        let mut batch = Vec::new();
        for mail in mails {
            batch.put_u32(mail.len() as u32);
            batch.put(mail);
        }
        batch
    }

    #[test]
    fn of_a_batch_the_first_mails_are_taken_for_which_there_is_room() {
        let mails = batch(&[b"one", b"three", b"five"]);
        assert_eq!(first_mails(&mails, |_| true), Some((3, mails.len())));
        assert_eq!(first_mails(&mails, |bytes| bytes < mails.len()), Some((2, 16)));
        assert_eq!(first_mails(&mails, |bytes| bytes < 16), Some((1, 7)));
        assert_eq!(first_mails(&mails, |_| false), None);
    }

    #[test]
    fn what_is_cut_short_too_long_or_too_much_is_no_mail() {
        let mails = batch(&[b"one", b"two"]);
        assert_eq!(first_mails(&mails[..mails.len() - 1], |_| true), None);
        assert_eq!(first_mails(&batch(&[&[0; MAIL_BYTES_MAX + 1]]), |_| true), None);
        assert_eq!(first_mails(&batch(&[&b"mail"[..]; MAIL_BATCH_MAX + 1]), |_| true), None);
        assert_eq!(first_mails(&[], |_| true), None);
    }
}
