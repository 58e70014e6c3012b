//! Where one request's time went: plain data, for the requests that are traced or slow.
//!
//! Its moments are those of turns, because a thread reads its clock once a turn. So a part that begins and ends in one turn
//! took nothing here, and the work of the last turn counts as [`TimePart::Reply`].

use crate::ids::{GroupId, Index};
use crate::time::{Duration, Time};
use core::fmt;
use wire::Code;
use wire::request::Facts;

/// Which requests an engine tells of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observed {
    /// Those that take so long, apart from the wait that they ask for. `None`: none for that.
    pub slow_after: Option<Duration>,
    /// Those that are traced.
    pub traced: Traced,
}

impl Observed {
    /// None at all.
    pub const NOTHING: Observed = Observed { slow_after: None, traced: Traced::None };
}

/// Which requests are traced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Traced {
    /// None, whatever they carry.
    None,
    /// Those that carry a trace id.
    Carriers,
    /// Those, and by chance one in so many of the others.
    CarriersAndOneIn(u32),
}

/// A part of a request's time. They follow each other in this order, without a gap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TimePart {
    /// From the turn that saw its first byte to the one that saw its last.
    Edge,
    /// Of a read: until it may be answered. A watch waits here for its news.
    Read,
    /// Of a write: until it is in the leader's log. It waits here for near caches, or for the end of a hand-over.
    Propose,
    /// Until a majority has it on disk, and the leader knows.
    Commit,
    /// Until the state has its outcome. It waits here for a lock or for a message.
    Apply,
    /// Until its answer is ready to be sent. It waits here for pages of messages, or for a client that does not read.
    Reply,
}

impl TimePart {
    /// All, in their order.
    pub const ALL: [TimePart; 6] = [
        TimePart::Edge,
        TimePart::Read,
        TimePart::Propose,
        TimePart::Commit,
        TimePart::Apply,
        TimePart::Reply,
    ];

    /// Its name, in spans and in the log.
    pub fn name(self) -> &'static str {
        match self {
            TimePart::Edge => "edge",
            TimePart::Read => "read",
            TimePart::Propose => "propose",
            TimePart::Commit => "commit",
            TimePart::Apply => "apply",
            TimePart::Reply => "reply",
        }
    }
}

/// The trace that a request belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trace {
    /// None: it is told of because it was slow.
    None,
    /// The one that its header names.
    Given([u8; 16]),
    /// One of its own, which has no id yet: it was chosen by chance.
    Sampled,
}

/// The times of one request.
#[derive(Clone, Copy)]
pub struct Timing {
    /// What is known of its kind.
    pub facts: &'static Facts,
    /// Its trace.
    pub trace: Trace,
    /// Its entry, if that was applied and noted.
    pub entry: Option<(GroupId, Index)>,
    /// Why it was refused, if it was.
    pub refusal: Option<Code>,
    /// Whether it took as long as [`Observed::slow_after`].
    pub is_slow: bool,
    /// When it was answered. Who carries the turn's effects out may say so more exactly.
    pub ended: Time,
    /// By part; [`Time::MAX`]: it did not come there.
    begins: [Time; TimePart::ALL.len()],
}

impl Timing {
    /// Of a request whose first byte was seen at `since`, and its last at `whole`.
    pub fn new(facts: &'static Facts, since: Time, whole: Time) -> Timing {
        let mut timing = Timing {
            facts,
            trace: Trace::None,
            entry: None,
            refusal: None,
            is_slow: false,
            ended: since,
            begins: [Time::MAX; TimePart::ALL.len()],
        };
        timing.enter(since, TimePart::Edge);
        timing.enter(whole, if facts.reads { TimePart::Read } else { TimePart::Propose });
        timing
    }

    /// It has come to a part, unless it was there already.
    pub fn enter(&mut self, now: Time, part: TimePart) {
        let begin = &mut self.begins[part as usize];
        (*begin, self.ended) = (now.min(*begin), now);
    }

    /// When its first byte was seen.
    pub fn began(&self) -> Time {
        self.begins[TimePart::Edge as usize]
    }

    /// The parts that it came to, each with its begin and its end.
    pub fn parts(&self) -> impl Iterator<Item = (TimePart, Time, Time)> {
        let entered = TimePart::ALL.into_iter().zip(self.begins).filter(|(_, at)| *at != Time::MAX);
        let ends = entered.clone().skip(1).map(|(_, at)| at).chain([self.ended]);
        entered.zip(ends).map(|((part, begin), end)| (part, begin, end))
    }

    /// How long it was in a part, if it came there.
    pub fn spent(&self, part: TimePart) -> Option<Duration> {
        self.parts().find(|(it, ..)| *it == part).map(|(_, begin, end)| end.since(begin))
    }

    /// How long it took, apart from the wait that it asked for: for a lock, a message or news.
    pub fn unasked(&self) -> Duration {
        let is_watch = self.facts.reads && self.facts.apart;
        let asked = self.spent(if is_watch { TimePart::Read } else { TimePart::Apply });
        self.ended.since(self.began()).saturating_sub(asked.unwrap_or_default())
    }
}

impl fmt::Debug for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of trace {:?}, refusal {:?}: ",
            self.facts.message.name, self.trace, self.refusal
        )?;
        f.debug_list().entries(self.parts()).finish()
    }
}
