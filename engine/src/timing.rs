//! The latency breakdown of a traced or slow request.
//!
//! A thread reads its clock once per event loop iteration. So a phase that begins and ends in one
//! iteration has zero duration, and all work in the iteration that answers the request counts as
//! [`TimePart::Reply`].

use crate::ids::{GroupId, Index};
use crate::time::{Duration, Time};
use core::fmt;
use wire::Code;
use wire::request::Facts;

/// Selects the requests whose timings an engine reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observed {
    /// The latency at or above which a request is reported as slow. Waiting that the client asked
    /// for, such as for a lock, does not count. `None` disables these reports.
    pub slow_after: Option<Duration>,
    /// The requests to trace.
    pub traced: Traced,
}

impl Observed {
    /// The setting that disables both slow-request reports and tracing.
    pub const NOTHING: Observed = Observed { slow_after: None, traced: Traced::None };
}

/// Selects the requests that are traced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Traced {
    /// No request is traced, even if it carries a trace id.
    None,
    /// Requests that carry a trace id are traced.
    Carriers,
    /// Requests that carry a trace id are traced. Of the other requests, a random one in this many
    /// is traced.
    CarriersAndOneIn(u32),
}

/// A phase of a request. The phases follow each other in this order, without gaps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TimePart {
    /// The time from the loop iteration that received the request's first byte to the iteration
    /// that received its last byte.
    Edge,
    /// The time until a read may be answered. For a watch, it includes waiting for an update.
    Read,
    /// The time until a write is in the leader's log. It includes waiting for near caches, or for a
    /// leadership transfer to end.
    Propose,
    /// The time until the leader knows that the log entry is durable on a majority.
    Commit,
    /// The time until the state machine produces the result. It includes waiting for a lock or a
    /// message.
    Apply,
    /// The time until the reply is ready to send. It includes waiting for message pages to load, or
    /// for a client that is not reading.
    Reply,
}

impl TimePart {
    /// All phases, in order.
    pub const ALL: [TimePart; 6] = [
        TimePart::Edge,
        TimePart::Read,
        TimePart::Propose,
        TimePart::Commit,
        TimePart::Apply,
        TimePart::Reply,
    ];

    /// The phase's name in trace spans and in the log.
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
    /// The request is not traced, and is reported because it was slow.
    None,
    /// The trace id from the request's header.
    Given([u8; 16]),
    /// The request was sampled at random, and starts a new trace that has no id yet.
    Sampled,
}

/// The phase timings and outcome of one request.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The static properties of the request's kind.
    pub facts: &'static Facts,
    /// The trace that the request belongs to.
    pub trace: Trace,
    /// The request's log entry, if it was applied and its index was recorded.
    pub entry: Option<(GroupId, Index)>,
    /// The error code, if the request was refused.
    pub refusal: Option<Code>,
    /// True if the request took at least [`Observed::slow_after`].
    pub is_slow: bool,
    /// The time of the reply. The code that executes the engine's effects may overwrite this field
    /// with a more precise time.
    pub ended: Time,
    /// The start time of each phase, or [`Time::MAX`] if the request did not enter it.
    begins: [Time; TimePart::ALL.len()],
}

impl Timing {
    /// Starts timing a request whose first byte arrived at `since` and whose last byte arrived at
    /// `whole`.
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

    /// Records that the request is in phase `part`. Entering a phase again keeps its first start
    /// time.
    pub fn enter(&mut self, now: Time, part: TimePart) {
        let begin = &mut self.begins[part as usize];
        *begin = now.min(*begin);
        self.ended = now;
    }

    /// The time at which the request's first byte arrived.
    pub fn began(&self) -> Time {
        self.begins[TimePart::Edge as usize]
    }

    /// The phases that the request entered, each with its start and end time.
    pub fn parts(&self) -> impl Iterator<Item = (TimePart, Time, Time)> {
        let entered = TimePart::ALL.into_iter().zip(self.begins).filter(|(_, at)| *at != Time::MAX);
        let ends = entered.clone().skip(1).map(|(_, at)| at).chain([self.ended]);
        entered.zip(ends).map(|((part, begin), end)| (part, begin, end))
    }

    /// The time spent in a phase, if the request entered it.
    pub fn spent(&self, part: TimePart) -> Option<Duration> {
        self.parts().find(|(it, ..)| *it == part).map(|(_, begin, end)| end.since(begin))
    }

    /// The request's latency, excluding time spent in a requested wait for a lock, a message or a
    /// watch update.
    pub fn latency_without_wait(&self) -> Duration {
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
