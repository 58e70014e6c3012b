//! The order in which the [watches](super::super::watches) of blocked Redis commands are evaluated.
//!
//! A blocked command waits in a *line* for each of its keys. A watch only tells its sender to
//! repeat the command, so nothing is taken for a client that is gone.
//!
//! When a list or sorted set is written, only the first waiter of its line is evaluated. That one's
//! pop is the next write, which has the second one evaluated, and so on. If no write follows, the
//! first waiter was gone, and more and more of the others are evaluated at once. Reading a stream
//! takes nothing away, so all of its waiters are evaluated.

use crate::machine::Machine;
use crate::secret::Secret;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use wire::cache::steps::collections::{Choice, Kind};
use wire::cache::steps::{self, Action};
use wire::message::CacheAwait;

/// The time in which a waiter that was answered is expected to write its key.
const WRITES_WITHIN: Duration = Duration::from_millis(50);

/// The hash of a key, and the number of the type for which its waiters wait.
type Line = (u64, u8);

/// A waiter's place in its lines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    since_us: u64,
    /// The id of its watch.
    id: u64,
}

/// The waiters of one shard.
pub struct Waiters {
    secret: Secret,
    lines: BTreeSet<(Line, Place)>,
    /// The waiters that must be evaluated, each with the number that was chosen from its line.
    due: BTreeMap<Place, usize>,
    /// The lines that expect a write, each with the end of that wait and the number of waiters that
    /// are evaluated then.
    expecting: BTreeMap<Line, (Time, usize)>,
    /// The ends of those waits, in order. Some have been cancelled.
    timers: VecDeque<(Time, Line)>,
    /// The shard's mark when its writes were last inspected.
    inspected: u64,
}

impl Waiters {
    pub fn new(secret: Secret) -> Waiters {
        Waiters {
            secret,
            lines: BTreeSet::new(),
            due: BTreeMap::new(),
            expecting: BTreeMap::new(),
            timers: VecDeque::new(),
            inspected: 0,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// The next time at which a waiter may be due without any write.
    #[inline]
    pub fn wake_at(&self) -> Time {
        if self.due.is_empty() {
            self.timers.front().map_or(Time::MAX, |it| it.0)
        } else {
            Time::ZERO
        }
    }

    /// Adds the waiter of watch `id`, which has just found nothing in `machine`.
    pub fn add(&mut self, machine: &Machine, id: u64, request: &CacheAwait<'_>) {
        if self.is_empty() {
            self.inspected = machine.mark();
        }
        let place = Place { since_us: request.since_us, id };
        self.lines.extend(lines_of(self.secret, request).map(|line| (line, place)));
    }

    pub fn remove(&mut self, id: u64, request: &CacheAwait<'_>) {
        let place = Place { since_us: request.since_us, id };
        self.due.remove(&place);
        for line in lines_of(self.secret, request) {
            self.lines.remove(&(line, place));
        }

        if self.is_empty() {
            self.expecting.clear();
            self.timers.clear();
        }
    }

    /// Finds the waiters that are due, because their keys were written or their lines are stuck.
    pub fn update(&mut self, now: Time, machine: &Machine) {
        let inspected = core::mem::replace(&mut self.inspected, machine.mark());
        if machine.last_change() > inspected {
            let written = match machine.keys_changed_since(inspected + 1) {
                Some(keys) => Vec::from_iter(keys.flat_map(|key| self.lines_of_key(key))),
                None => Vec::from_iter(self.lines.iter().map(|(line, _)| *line)),
            };
            for line in BTreeSet::from_iter(written) {
                self.expecting.remove(&line);
                self.choose(line, 1);
            }
        }

        while let Some((at, line)) = self.timers.pop_front_if(|(at, _)| *at <= now) {
            if let Some(&(_, count)) = self.expecting.get(&line).filter(|it| it.0 == at) {
                self.expecting.remove(&line);
                self.choose(line, count);
            }
        }
    }

    /// Returns the id of the next watch to evaluate, and the argument for [`Waiters::on_answered`].
    pub fn next_due(&mut self) -> Option<(u64, usize)> {
        self.due.pop_first().map(|(place, chosen)| (place.id, chosen))
    }

    /// Expects a write in the lines of a waiter that was answered, and has been removed.
    pub fn on_answered(&mut self, now: Time, request: &CacheAwait<'_>, chosen: usize) {
        for line in lines_of(self.secret, request) {
            if !is_of_stream(line) && self.places_in(line).next().is_some() {
                self.expecting.insert(line, (now + WRITES_WITHIN, chosen.saturating_mul(2)));
                self.timers.push_back((now + WRITES_WITHIN, line));
            }
        }
    }

    /// Makes the first `count` waiters of a line due, or all of a stream's.
    fn choose(&mut self, line: Line, count: usize) {
        let most = if is_of_stream(line) { usize::MAX } else { count };
        let chosen = Vec::from_iter(self.places_in(line).take(most));
        self.due.extend(chosen.into_iter().map(|place| (place, count)));
    }

    fn places_in(&self, line: Line) -> impl Iterator<Item = Place> {
        let from_line = self.lines.range((line, Place { since_us: 0, id: 0 })..);
        from_line.take_while(move |it| it.0 == line).map(|it| it.1)
    }

    /// The lines of a key that have a waiter.
    fn lines_of_key(&self, key: &[u8]) -> impl Iterator<Item = Line> {
        let hash = self.secret.hash(key);
        let first_from = move |kind: u8| {
            let from_kind = ((hash, kind), Place { since_us: 0, id: 0 });
            self.lines.range(from_kind..).next().map(|it| it.0).filter(|line| line.0 == hash)
        };
        core::iter::successors(first_from(0), move |(_, kind)| first_from(kind + 1))
    }
}

fn lines_of(secret: Secret, request: &CacheAwait<'_>) -> impl Iterator<Item = Line> {
    steps::each(request.steps).map_while(Result::ok).filter_map(move |step| {
        let Action::Collection(call) = step.action else { return None };
        Some((secret.hash(step.key.name), call.kind.number()))
    })
}

fn is_of_stream((_, kind): Line) -> bool {
    kind == Kind::Stream.number()
}
