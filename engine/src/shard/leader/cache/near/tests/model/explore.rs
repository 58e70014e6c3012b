//! The exploration of all reachable states, and the properties that are checked in each.

use super::pair::{self, OwnerView, Pairs};
use super::quick::{QuickMap, QuickSet};
use super::space::{Outcome, Space};
use super::store::{FIRST, Stored};
use super::{
    ClientIndex, KEY_COUNT, KEYS, NEAR_CACHES_MAX, Scope, Tick, leader, near_cache, owner,
};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::rc::Rc;

/// The order in which states are visited. Both orders reach the same set of `Place`s.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// States with the earliest model time come first. Among those, states with more messages in
    /// flight are preferred, because visiting one makes it unnecessary to visit the same `Place`
    /// with a subset of its messages.
    Fullest,
    /// Breadth first, so that the first violation has a shortest trace.
    Nearest,
}

/// A state of the whole system.
struct State {
    number: u32,
    place: Place,
    /// The sent messages that can still have an effect, sorted. Each may arrive at any time,
    /// repeatedly, or never.
    net: Rc<[u16]>,
}

/// A system state without its in-flight messages. The reported state count is the number of
/// distinct `Place` values.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Place {
    now: Tick,
    /// The number of keys used so far. Keys are interchangeable, so the search avoids symmetric
    /// states by introducing them in a fixed order. It does the same for near caches that have the
    /// same role.
    keys: u8,
    leader: u32,
    near_caches: [u32; NEAR_CACHES_MAX],
    /// The last value written to each key, in the state machine or in an owner's memory.
    newest: [u8; KEY_COUNT],
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// The model's clock advances.
    Pass,
    Lead(leader::Input),
    Act(ClientIndex, near_cache::Input),
}

/// Coverage counters: the number of states in which each condition held. If a count is zero, the
/// run proves nothing about that condition.
#[derive(Default)]
pub struct Seen {
    /// The number of states in which a near cache may serve an entry.
    pub usable: u64,
    /// The number of states in which a write waits for invalidations.
    pub waiting: u64,
    /// The number of states in which a near cache may serve an entry after a leader change.
    pub outlived: u64,
    /// The number of states in which a near cache may serve an entry after some key was written.
    pub newer: u64,
    /// The number of states in which a near cache may use a key that it owns, while a different key
    /// may be served from a cached entry without ownership.
    pub mixed: u64,
    pub pairs: Pairs,
    pub owner_views: QuickSet<OwnerView>,
    /// A bitmap of the ownership transition table's rows that the search has exercised.
    pub rows: u32,
}

pub struct Explorer<'a> {
    order: Order,
    scope: Scope,
    pub space: Space,
    /// For each visited `Place`, the sets of in-flight messages with which it was reached. No set
    /// is a subset of another.
    visited: QuickMap<Place, Vec<Rc<[u16]>>>,
    /// Each state's predecessor and the action that led from it, by state number.
    reached: Vec<(u32, Action)>,
    next: BTreeMap<[u8; 4], VecDeque<State>>,
    /// Scratch space for the messages in flight.
    net: Vec<u16>,
    pub steps: u64,
    seen: &'a mut Seen,
}

/// A violated property, and the trace that leads to it.
pub struct Violation {
    pub what: String,
    pub trace: Vec<Action>,
}

impl<'a> Explorer<'a> {
    pub fn new(scope: Scope, order: Order, seen: &'a mut Seen) -> Explorer<'a> {
        Explorer {
            order,
            scope,
            space: Space::new(scope),
            visited: QuickMap::default(),
            reached: Vec::new(),
            next: BTreeMap::new(),
            net: Vec::new(),
            steps: 0,
            seen,
        }
    }

    pub fn states(&self) -> usize {
        self.visited.len()
    }

    /// Visits every state within the search bounds.
    ///
    /// # Errors
    /// The first violation found. Exceeding `states_max` states is also reported as a violation.
    pub fn run(&mut self, states_max: usize) -> Result<(), Violation> {
        let (leader, near_caches) = self.space.initial_states();
        let place = Place { now: 0, keys: 0, leader, near_caches, newest: [FIRST; KEY_COUNT] };
        self.reach(place, (0, Action::Pass)).expect("all is well in the beginning");
        while let Some(mut first) = self.next.first_entry() {
            let Some(state) = first.get_mut().pop_front() else {
                first.remove();
                continue;
            };
            // Skip the state if its `Place` (the state without its messages) has since been reached
            // with a superset of its messages. In that case `visited` has dropped its reference to
            // `state.net`, so the reference count is 1.
            if self.order == Order::Fullest && Rc::strong_count(&state.net) == 1 {
                continue;
            }
            for action in self.actions(&state) {
                self.steps += 1;
                self.take(&state, action).map_err(|what| self.violation(&state, action, what))?;
            }
            if self.states() > states_max {
                let what = String::from("the scope is too large");
                return Err(Violation { what, trace: Vec::new() });
            }
        }
        Ok(())
    }

    fn violation(&self, state: &State, last: Action, what: String) -> Violation {
        let (mut trace, mut at) = (vec![last], state.number);
        while at != 0 {
            let (before, action) = self.reached[at as usize];
            trace.push(action);
            at = before;
        }
        trace.reverse();
        Violation { what, trace }
    }

    /// The actions that are enabled in a state.
    fn actions(&mut self, State { place, net, .. }: &State) -> Vec<Action> {
        let scope = self.scope;
        let is_next = |key_index: u8| key_index <= place.keys;
        let mut actions = Vec::with_capacity(net.len() + 16);
        actions.extend((place.now < scope.ticks).then_some(Action::Pass));
        let inputs = self.space.inputs(place.leader, place.now);
        let inputs = inputs.iter().filter(|input| match input {
            leader::Input::Write(key_index) | leader::Input::Evict(key_index) => {
                is_next(*key_index)
            }
            _ => true,
        });
        actions.extend(inputs.map(|input| Action::Lead(*input)));
        let (keys, mut unused) = (scope.keys.min(place.keys + 1), None);
        for ((client_index, number), role) in
            (0..scope.near_caches).zip(place.near_caches).zip(scope.roles)
        {
            if unused == Some(role) {
                continue;
            }
            let near_cache = self.space.near_cache(number);
            if near_cache.followed < role.follows {
                actions.push(Action::Act(client_index, near_cache::Input::Follow));
            }
            if near_cache.filled < role.fills {
                actions.extend((0..keys).map(|key_index| {
                    Action::Act(client_index, near_cache::Input::Fill(key_index))
                }));
            }
            let inputs = near_cache.owner.inputs(scope.moment(place.now), role, keys).into_iter();
            actions.extend(
                inputs.map(|input| Action::Act(client_index, near_cache::Input::Own(input))),
            );
            unused = (near_cache.followed + near_cache.filled + near_cache.owner.puts == 0)
                .then_some(role);
        }
        actions.extend(net.iter().map(|number| {
            let message = self.space.message(*number);
            match message.is_for_leader() {
                true => Action::Lead(leader::Input::Receive(*number)),
                false => Action::Act(message.near_cache(), near_cache::Input::Receive(*number)),
            }
        }));
        actions
    }

    fn take(&mut self, state: &State, action: Action) -> Result<(), String> {
        let failed = |failed| format!("an assertion fails: {failed}");
        let mut place = state.place;
        let outcome = match action {
            Action::Pass => {
                place.now += 1;
                None
            }
            Action::Lead(input) => {
                let outcome = self.space.lead(place.leader, place.now, input).map_err(failed)?;
                place.leader = outcome.next;
                Some(outcome)
            }
            Action::Act(client_index, input) => {
                let near_cache = &mut place.near_caches[usize::from(client_index)];
                let outcome = self.space.act(*near_cache, place.now, input).map_err(failed)?;
                *near_cache = outcome.next;
                Some(outcome)
            }
        };
        if let Action::Lead(leader::Input::Write(key_index) | leader::Input::Evict(key_index))
        | Action::Act(
            _,
            near_cache::Input::Fill(key_index)
            | near_cache::Input::Own(owner::Input::Put(key_index)),
        ) = action
        {
            place.keys = place.keys.max(key_index + 1);
        }
        if let Some(outcome) = &outcome {
            place.newest = std::array::from_fn(|at| outcome.newest[at].unwrap_or(place.newest[at]));
            self.seen.rows |= if self.scope.keys == 1 { outcome.rows } else { 0 };
        }
        self.send(state, &place, outcome.as_deref());
        if place == state.place && *self.net == *state.net {
            return Ok(());
        }
        self.reach(place, (state.number, action))
    }

    /// Queues a state for exploration, unless the same `Place` was already reached with a superset
    /// of the state's messages. Any message may be lost, so that earlier state covers all
    /// behaviours of this one.
    fn reach(&mut self, place: Place, by: (u32, Action)) -> Result<(), String> {
        let nets = self.visited.entry(place).or_insert_with(|| Vec::with_capacity(1));
        if nets.iter().any(|net| is_subset(&self.net, net)) {
            return Ok(());
        }
        let (is_new, net) = (nets.is_empty(), Rc::<[u16]>::from(&self.net[..]));
        nets.retain(|known| !is_subset(known, &net));
        nets.push(Rc::clone(&net));
        let number = u32::try_from(self.reached.len()).expect("few enough to be numbered");
        self.reached.push(by);
        let rank = self.rank(&place);
        self.next.entry(rank).or_default().push_back(State { number, place, net });
        if is_new { self.check(&place) } else { Ok(()) }
    }

    fn rank(&self, place: &Place) -> [u8; 4] {
        if self.order == Order::Nearest {
            return [0; 4];
        }
        let near_caches = place.near_caches.iter().map(|number| self.space.near_cache(*number));
        let asked = near_caches.map(|it| it.followed + it.filled + it.owner.sequence).sum();
        [place.now, self.space.leader(place.leader).term, asked, u8::MAX - self.net.len() as u8]
    }

    /// Computes the messages in flight after a step.
    fn send(&mut self, state: &State, place: &Place, outcome: Option<&Outcome>) {
        let sent = outcome.map_or(&[][..], |outcome| &outcome.sent);
        let (space, net) = (&mut self.space, &mut self.net);
        net.clear();
        net.extend_from_slice(&state.net);
        let is_new = place.near_caches != state.place.near_caches;
        let mut is_live = |message: u16| !space.is_over(&place.near_caches, message);
        if is_new {
            net.retain(|message| is_live(*message));
        }
        for message in sent {
            if let Err(at) = net.binary_search(message)
                && is_live(*message)
            {
                net.insert(at, *message);
            }
        }
    }

    /// Checks that no near cache can serve an old version of a key after a newer one has become
    /// visible, and that no write waits forever.
    fn check(&mut self, place: &Place) -> Result<(), String> {
        let leader = *self.space.leader(place.leader);
        if leader.is_stuck {
            return Err(String::from("a write waits for ever"));
        }
        let mut shared = [false; KEY_COUNT];
        for (client_index, near_cache) in (0..self.scope.near_caches).zip(place.near_caches) {
            let versions = self.space.usable(near_cache, place.now);
            let kept = self.space.usable(near_cache, 0);
            for key_index in 0..KEY_COUNT {
                let (copy, newest) = (versions[key_index], leader.versions[key_index]);
                if copy > 0 && copy < newest {
                    let (near_cache, key_index) = (client_index + 1, key_index + 1);
                    return Err(format!(
                        "near cache {near_cache} may use version {copy} of key {key_index}, of which somebody may have seen version {newest}"
                    ));
                }
                shared[key_index] |= copy > 0;
                if leader.stored.is_none() {
                    let near_cache = pair::of_near_cache(kept[key_index], copy > 0, newest);
                    self.seen
                        .pairs
                        .add(near_cache, leader.pairs[usize::from(client_index)][key_index]);
                }
            }
        }
        let usable = shared.contains(&true);
        for (key_index, stored) in leader.stored.iter().flatten().enumerate() {
            let is_owned = self
                .check_owners(place, key_index, stored)
                .map_err(|what| format!("key {}: {what}", key_index + 1))?;
            if is_owned && shared[key_index] {
                return Err(format!("key {}: a copy may be used beside its owner", key_index + 1));
            }
            self.seen.mixed += u64::from(is_owned && usable);
        }
        self.seen.usable += u64::from(usable);
        self.seen.waiting += u64::from(leader.waits);
        self.seen.outlived += u64::from(usable && leader.term > 1);
        self.seen.newer += u64::from(usable && leader.versions != [1; KEY_COUNT]);
        Ok(())
    }

    /// Checks that at most one party serves a key: either the shard, or one near cache that owns
    /// the key. Also checks that the served value is the last one written. Returns true if an owner
    /// serves the key.
    fn check_owners(
        &mut self,
        place: &Place,
        key_index: usize,
        stored: &Stored,
    ) -> Result<bool, String> {
        let (newest, mut shown) = (place.newest[key_index], stored.shown);
        for (client_index, near_cache) in (0..self.scope.near_caches).zip(place.near_caches) {
            let owned = &self.space.near_cache(near_cache).owner.owned;
            let here =
                owned.get(self.scope.moment(place.now), KEYS[key_index]).map(|(_, it)| it[0]);
            if here.is_some() && shown.is_some() {
                return Err(format!(
                    "near cache {} uses it as its own, and others show it",
                    client_index + 1
                ));
            }
            shown = shown.or(here);
            self.seen.owner_views.insert(OwnerView::of(
                client_index,
                owned.state(KEYS[key_index]),
                here,
                stored,
                newest,
            ));
        }
        match shown {
            Some(value) if value != newest => {
                Err(format!("{value} is shown, and {newest} was written last"))
            }
            _ => Ok(shown != stored.shown),
        }
    }

    /// Formats a trace, step by step.
    pub fn format_trace(&mut self, trace: &[Action]) -> String {
        let (mut leader, mut near_caches) = self.space.initial_states();
        let (mut now, mut text) = (0, String::new());
        for (at, action) in trace.iter().enumerate() {
            let (what, outcome) = match *action {
                Action::Pass => {
                    now += 1;
                    (format!("{} ms pass", self.scope.tick_ms), None)
                }
                Action::Lead(input) => {
                    let what = match input {
                        leader::Input::Receive(message) => {
                            format!("{:?}", self.space.message(message))
                        }
                        _ => format!("{input:?}"),
                    };
                    let outcome = self.space.lead(leader, now, input).ok();
                    leader = outcome.as_ref().map_or(leader, |outcome| outcome.next);
                    (format!("leader: {what}"), outcome)
                }
                Action::Act(client_index, input) => {
                    let what = match input {
                        near_cache::Input::Receive(message) => {
                            format!("{:?}", self.space.message(message))
                        }
                        _ => format!("{input:?}"),
                    };
                    let near_cache = &mut near_caches[usize::from(client_index)];
                    let outcome = self.space.act(*near_cache, now, input).ok();
                    *near_cache = outcome.as_ref().map_or(*near_cache, |outcome| outcome.next);
                    (format!("near cache {}: {what}", client_index + 1), outcome)
                }
            };
            writeln!(text, "{:3}. {what}", at + 1).expect("a string takes it");
            for message in outcome.iter().flat_map(|outcome| &outcome.sent) {
                writeln!(text, "       sends {:?}", self.space.message(*message))
                    .expect("a string takes it");
            }
        }
        text
    }
}

/// True if `part` is a subset of `whole`. Both must be sorted.
fn is_subset(part: &[u16], whole: &[u16]) -> bool {
    let mut rest = whole.iter();
    part.len() <= whole.len() && part.iter().all(|message| rest.any(|it| it == message))
}
