//! A linearizability checker. It searches for an order of all calls, each placed between its
//! invocation and its reply, in which a sequential specification gives the same replies.
//!
//! # How it works
//!
//! This is Wing and Gong's algorithm with Lowe's improvements. Invocations and replies are in a
//! list, ordered by time. The first call that the specification accepts is removed together with
//! its reply. On reaching the reply of a call that was not removed, the search backtracks. Each
//! combination of removed calls and state is tried only once. A call with an unknown outcome has
//! its reply at the end of time, so it may take effect at any later point, or never.
//!
//! Such calls would multiply the search, so they are tried last. A state is also skipped if it was
//! reached before by the same answered calls and only some of the same unknown ones, because the
//! others could still follow.
//!
//! Concurrent reads would multiply it too. A read that fits the current state is taken at once, and
//! no other place is tried for it.
//!
//! # Sources
//!
//! Wing and Gong, Testing and Verifying Concurrent Objects, 1993. Lowe, Testing for
//! Linearizability, 2017.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;

/// The maximum number of steps in a search. A longer search fails the run, because it has proved
/// nothing.
const STEPS_MAX: u64 = 20_000_000;

/// The sequential specification of an object.
pub trait Spec: Clone + Eq + Hash {
    /// A call with its outcome.
    type Call: Debug;
    /// Returns the state after the call, or `None` if the call's outcome is impossible in this
    /// state.
    fn step(&self, call: &Self::Call) -> Option<Self>;
    /// True if the call only observes the object, so that no other call depends on its place.
    fn is_read(_call: &Self::Call) -> bool {
        false
    }
}

/// A call, and the interval in which it took effect.
#[derive(Clone, Debug)]
pub struct Call<C> {
    /// The time of the invocation.
    pub invoked: u64,
    /// The time of the reply. `None` if the outcome is unknown, so the call may never have taken
    /// effect.
    pub replied: Option<u64>,
    /// The operation and its outcome.
    pub what: C,
}

/// Searches for a linearization of `calls` from the state `start`.
///
/// # Errors
/// A description of the call that no order explains.
pub fn linearize<M: Spec>(start: M, calls: &[Call<M::Call>]) -> Result<(), String> {
    let mut list = List::new(calls);
    let mut unexplained = calls.iter().filter(|call| call.replied.is_some()).count();
    let mut visited = Visited::new(calls.len());
    let mut state = start;
    let mut choices: Vec<(usize, M)> = Vec::new();
    let mut farthest = None;

    // Each position has two passes over the calls that may come next: the answered ones, and then
    // the others.
    let mut at = list.first();
    let mut wants_answered = true;
    for _ in 0..STEPS_MAX {
        if unexplained == 0 {
            return Ok(());
        }
        let event = at.expect("before the last answer there is a call to take, or that answer");
        if let Event::Call(call) = list.event(event) {
            let is_answered = calls[call].replied.is_some();
            let next = (is_answered == wants_answered).then(|| state.step(&calls[call].what));
            let next =
                next.flatten().filter(|it| is_answered || !hides_last(calls, &choices, call, it));
            let Some(next) = next.filter(|it| visited.enter(call, is_answered, it)) else {
                at = list.after(event);
                continue;
            };
            unexplained -= usize::from(is_answered);
            choices.push((call, std::mem::replace(&mut state, next)));
            list.take(call);
            at = list.first();
            wants_answered = true;
            continue;
        }
        if wants_answered {
            at = list.first();
            wants_answered = false;
            continue;
        }

        // This is the reply to a call that is not linearized yet. Backtrack, or fail if no choice
        // is left.
        farthest = farthest.max(Some(event));
        let call = loop {
            let Some((call, before)) = choices.pop() else {
                let farthest = farthest.expect("it was just set");
                let Event::Reply(call) = list.event(farthest) else { unreachable!("answers only") };
                return Err(format!("no order explains {:?}", calls[call]));
            };

            let had_no_effect = M::is_read(&calls[call].what) && before == state;
            state = before;
            unexplained += usize::from(calls[call].replied.is_some());
            visited.leave(call);
            list.put_back(call);
            if !had_no_effect {
                break call;
            }
        };
        wants_answered = calls[call].replied.is_some();
        at = list.after(list.call_at(call));
    }
    Err(format!("no order was found in {STEPS_MAX} steps"))
}

/// True if the last choice has an unknown outcome, and `call` leads to `next` without it too. The
/// search tries that anyway.
fn hides_last<M: Spec>(
    calls: &[Call<M::Call>],
    choices: &[(usize, M)],
    call: usize,
    next: &M,
) -> bool {
    choices.last().is_some_and(|(last, before)| {
        calls[*last].replied.is_none() && before.step(&calls[call].what).as_ref() == Some(next)
    })
}

/// The calls that are linearized so far, and the combinations of calls and state that the search
/// has reached.
struct Visited<M> {
    answered: Taken,
    unknown: Taken,
    /// Maps the answered calls and a state to the sets of unknown calls with which they were
    /// reached.
    reached: HashMap<(Taken, M), Vec<Taken>>,
}

impl<M: Spec> Visited<M> {
    fn new(calls: usize) -> Visited<M> {
        Visited { answered: Taken::new(calls), unknown: Taken::new(calls), reached: HashMap::new() }
    }

    /// Adds a call that leads to `state`. Returns false, and adds nothing, if that cannot lead
    /// anywhere new.
    fn enter(&mut self, call: usize, is_answered: bool, state: &M) -> bool {
        let taken = if is_answered { &mut self.answered } else { &mut self.unknown };
        taken.insert(call);

        let earlier = self.reached.entry((self.answered.clone(), state.clone())).or_default();
        if earlier.iter().any(|unknown| unknown.is_subset(&self.unknown)) {
            self.leave(call);
            return false;
        }
        earlier.push(self.unknown.clone());
        true
    }

    fn leave(&mut self, call: usize) {
        self.answered.remove(call);
        self.unknown.remove(call);
    }
}

/// A bit set of the calls that are linearized so far.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Taken(Vec<u64>);

impl Taken {
    fn new(calls: usize) -> Taken {
        Taken(vec![0; calls.div_ceil(64)])
    }

    fn insert(&mut self, call: usize) {
        self.0[call / 64] |= 1 << (call % 64);
    }

    fn remove(&mut self, call: usize) {
        self.0[call / 64] &= !(1 << (call % 64));
    }

    fn is_subset(&self, other: &Taken) -> bool {
        self.0.iter().zip(&other.0).all(|(own, others)| own & !others == 0)
    }
}

#[derive(Clone, Copy)]
enum Event {
    Call(usize),
    Reply(usize),
}

/// A doubly linked list of invocations and replies, ordered by time. A call's two events are
/// removed together, and calls are put back in reverse order.
struct List {
    events: Vec<Event>,
    /// The positions of each call's invocation and reply in `events`.
    places: Vec<(usize, Option<usize>)>,
    /// The links of the circular list. Index 0 is the head, and event `n` has index `n + 1`.
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl List {
    fn new<C>(calls: &[Call<C>]) -> List {
        let mut order: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * calls.len());
        for (at, call) in calls.iter().enumerate() {
            // At equal times invocations sort before replies, so such calls count as concurrent.
            order.push((call.invoked, false, at));
            order.extend(call.replied.map(|replied| (replied, true, at)));
        }
        order.sort_unstable();
        let mut places = vec![(0, None); calls.len()];
        let mut events = Vec::with_capacity(order.len());
        for (at, (_, is_reply, call)) in order.into_iter().enumerate() {
            events.push(if is_reply { Event::Reply(call) } else { Event::Call(call) });
            if is_reply { places[call].1 = Some(at) } else { places[call].0 = at }
        }
        let count = events.len();
        let next = (0..=count).map(|at| (at + 1) % (count + 1)).collect();
        let previous = (0..=count).map(|at| (at + count) % (count + 1)).collect();
        List { events, places, next, previous }
    }

    fn first(&self) -> Option<usize> {
        self.next[0].checked_sub(1)
    }

    fn after(&self, event: usize) -> Option<usize> {
        self.next[event + 1].checked_sub(1)
    }

    fn event(&self, at: usize) -> Event {
        self.events[at]
    }

    fn call_at(&self, call: usize) -> usize {
        self.places[call].0
    }

    fn take(&mut self, call: usize) {
        let (called, replied) = self.places[call];
        for at in [Some(called), replied].into_iter().flatten() {
            let (before, after) = (self.previous[at + 1], self.next[at + 1]);
            self.next[before] = after;
            self.previous[after] = before;
        }
    }

    fn put_back(&mut self, call: usize) {
        let (called, replied) = self.places[call];
        for at in [replied, Some(called)].into_iter().flatten() {
            let (before, after) = (self.previous[at + 1], self.next[at + 1]);
            self.next[before] = at + 1;
            self.previous[after] = at + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of a register that stores one number.
    #[derive(Clone, PartialEq, Eq, Hash)]
    struct Register(u64);

    #[derive(Clone, Copy, Debug)]
    enum Action {
        Write(u64),
        Read(u64),
    }

    impl Spec for Register {
        type Call = Action;
        fn step(&self, call: &Action) -> Option<Register> {
            match *call {
                Action::Write(value) => Some(Register(value)),
                Action::Read(value) => (value == self.0).then(|| self.clone()),
            }
        }

        fn is_read(call: &Action) -> bool {
            matches!(call, Action::Read(_))
        }
    }

    fn call(what: Action, invoked: u64, replied: u64) -> Call<Action> {
        Call { invoked, replied: Some(replied), what }
    }

    fn check(calls: &[Call<Action>]) -> Result<(), String> {
        linearize(Register(0), calls)
    }

    use Action::{Read, Write};

    #[test]
    fn calls_at_once_may_take_effect_in_either_order() {
        let reads = |first, second| {
            [call(Write(1), 0, 10), call(Write(2), 1, 11), call(Read(first), 12, 13)]
                .into_iter()
                .chain([call(Read(second), 14, 15)])
                .collect::<Vec<_>>()
        };
        assert_eq!(check(&reads(1, 1)), Ok(()));
        assert_eq!(check(&reads(2, 2)), Ok(()));
        assert!(check(&reads(1, 2)).is_err(), "they took effect in one order only");
    }

    #[test]
    fn once_a_read_sees_a_concurrent_write_later_reads_do_too() {
        let fine = [call(Write(1), 0, 10), call(Read(1), 2, 3), call(Read(1), 4, 5)];
        assert_eq!(check(&fine), Ok(()));
        let back = [call(Write(1), 0, 10), call(Read(1), 2, 3), call(Read(0), 4, 5)];
        assert!(check(&back).unwrap_err().contains("Read(0)"));
    }

    #[test]
    fn a_stale_read_is_caught() {
        let stale = [call(Write(1), 0, 1), call(Write(2), 2, 3), call(Read(1), 4, 5)];
        assert!(check(&stale).is_err());
    }

    #[test]
    fn a_call_with_an_unknown_outcome_takes_effect_late_or_never() {
        let unknown = Call { invoked: 0, replied: None, what: Write(7) };
        let rest = [call(Write(1), 1, 2), call(Read(1), 3, 4)];
        assert_eq!(check(&[std::slice::from_ref(&unknown), &rest[..]].concat()), Ok(()));
        let late = [call(Read(7), 5, 6), call(Read(7), 7, 8)];
        assert_eq!(check(&[std::slice::from_ref(&unknown), &rest[..], &late].concat()), Ok(()));
        let gone = [call(Read(7), 5, 6), call(Read(1), 7, 8)];
        assert!(
            check(&[std::slice::from_ref(&unknown), &rest[..], &gone].concat()).is_err(),
            "it happens once"
        );
    }

    #[test]
    fn many_unknown_outcomes_do_not_exhaust_the_search() {
        let mut calls =
            Vec::from_iter((1..=40).map(|n| Call { invoked: 0, replied: None, what: Write(n) }));
        calls.extend((1..=40).rev().map(|n| call(Read(n), 200 - 2 * n, 200 - 2 * n)));

        assert_eq!(check(&calls), Ok(()));
    }

    #[test]
    fn many_concurrent_reads_do_not_exhaust_the_search() {
        // The search takes `Write(1)` too early, and learns that only after all the reads.
        let mut calls = vec![call(Write(1), 0, 100), call(Write(2), 1, 2)];
        calls.extend((0..40).map(|_| call(Read(2), 3, 50)));
        calls.push(call(Read(1), 60, 70));

        assert_eq!(check(&calls), Ok(()));
    }

    #[test]
    fn a_wrong_choice_early_is_undone() {
        // The checker tries `Write(1)` first, but the reads require it to come last, which forces
        // backtracking.
        let mut calls: Vec<Call<Action>> = (1..=8).map(|n| call(Write(n), 0, 100)).collect();
        calls.extend((2..=8).rev().map(|n| call(Read(n), 101 - n, 101 - n)));
        calls.push(call(Read(1), 101, 102));
        assert_eq!(check(&calls), Ok(()));
    }
}
