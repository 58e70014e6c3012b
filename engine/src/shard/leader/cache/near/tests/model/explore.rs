//! The exploration of all reachable states, and the properties that are checked in each.

use super::pair::{self, Pairs, Stance};
use super::quick::{QuickMap, QuickSet};
use super::space::{Outcome, Space};
use super::store::{FIRST, Stored};
use super::{AGENTS_MAX, KEYS, LINES, Scope, Seat, Tick, agent, leader, owner};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::rc::Rc;

/// In which order states are visited. The same places are reached in both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Early ones first, and of those the ones with the most letters: they stand for many others.
    Fullest,
    /// Breadth first: what is found first has no shorter way to it.
    Nearest,
}

/// A state of the whole.
struct State {
    number: u32,
    place: Place,
    /// All that was ever sent and can still do something, in order: each letter may come at any moment, again, or never.
    net: Rc<[u16]>,
}

/// A state without its letters. These are counted.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Place {
    now: Tick,
    /// How many lines took part. Lines are alike, and so are agents of one role: they begin in their order.
    lines: u8,
    leader: u32,
    agents: [u32; AGENTS_MAX],
    /// The value of each line's last write, be it in a machine or in an owner's memory.
    newest: [u8; LINES],
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Time passes.
    Pass,
    Lead(leader::Input),
    Act(Seat, agent::Input),
}

/// In how many states something was so: a model in which it never is proves nothing.
#[derive(Default)]
pub struct Seen {
    /// An agent may use a copy.
    pub usable: u64,
    /// A write waits until copies are dropped.
    pub waiting: u64,
    /// One may use a copy that a leader of before gave out.
    pub outlived: u64,
    /// One may use a copy while a line was written.
    pub newer: u64,
    /// An agent may use a line that it owns, while a copy of another line may be used.
    pub mixed: u64,
    pub pairs: Pairs,
    pub stances: QuickSet<Stance>,
    /// The rows of the owners' table that were taken, a bit each.
    pub rows: u32,
}

pub struct Explorer<'a> {
    order: Order,
    scope: Scope,
    pub space: Space,
    /// With which letters each place was reached. None of these sets is a part of another.
    visited: QuickMap<Place, Vec<Rc<[u16]>>>,
    /// How each state was reached, by its number.
    reached: Vec<(u32, Action)>,
    next: BTreeMap<[u8; 4], VecDeque<State>>,
    /// Space for what is on its way.
    net: Vec<u16>,
    pub steps: u64,
    seen: &'a mut Seen,
}

/// What was found: which rule is broken, and the way there.
pub struct Violation {
    pub what: String,
    pub play: Vec<Action>,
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

    /// Visits every state of the scope.
    ///
    /// # Errors
    /// What was found, if anything. It is also one if there are more than `states_max`.
    pub fn run(&mut self, states_max: usize) -> Result<(), Violation> {
        let (leader, agents) = self.space.birth();
        let place = Place { now: 0, lines: 0, leader, agents, newest: [FIRST; LINES] };
        self.reach(place, (0, Action::Pass)).expect("all is well in the beginning");
        while let Some(mut first) = self.next.first_entry() {
            let Some(state) = first.get_mut().pop_front() else {
                first.remove();
                continue;
            };
            // Its place has let go of these letters, for more.
            if self.order == Order::Fullest && Rc::strong_count(&state.net) == 1 {
                continue;
            }
            for action in self.actions(&state) {
                self.steps += 1;
                self.take(&state, action).map_err(|what| self.violation(&state, action, what))?;
            }
            if self.states() > states_max {
                let what = String::from("there are too many states");
                return Err(Violation { what, play: Vec::new() });
            }
        }
        Ok(())
    }

    fn violation(&self, state: &State, last: Action, what: String) -> Violation {
        let (mut play, mut at) = (vec![last], state.number);
        while at != 0 {
            let (before, action) = self.reached[at as usize];
            play.push(action);
            at = before;
        }
        play.reverse();
        Violation { what, play }
    }

    /// All that may happen next.
    fn actions(&mut self, State { place, net, .. }: &State) -> Vec<Action> {
        let scope = self.scope;
        let is_next = |line: u8| line <= place.lines;
        let mut actions = Vec::with_capacity(net.len() + 16);
        actions.extend((place.now < scope.ticks).then_some(Action::Pass));
        let inputs = self.space.inputs(place.leader, place.now);
        let inputs = inputs.iter().filter(|input| match input {
            leader::Input::Write(line) | leader::Input::Evict(line) => is_next(*line),
            _ => true,
        });
        actions.extend(inputs.map(|input| Action::Lead(*input)));
        let (lines, mut unused) = (scope.lines.min(place.lines + 1), None);
        for ((seat, number), role) in (0..scope.agents).zip(place.agents).zip(scope.roles) {
            if unused == Some(role) {
                continue;
            }
            let agent = self.space.agent(number);
            if agent.followed < role.follows {
                actions.push(Action::Act(seat, agent::Input::Follow));
            }
            if agent.filled < role.fills {
                actions.extend((0..lines).map(|line| Action::Act(seat, agent::Input::Fill(line))));
            }
            let inputs = agent.owner.inputs(scope.moment(place.now), role, lines).into_iter();
            actions.extend(inputs.map(|input| Action::Act(seat, agent::Input::Own(input))));
            unused = (agent.followed + agent.filled + agent.owner.puts == 0).then_some(role);
        }
        actions.extend(net.iter().map(|number| {
            let letter = self.space.letter(*number);
            match letter.is_for_leader() {
                true => Action::Lead(leader::Input::Hear(*number)),
                false => Action::Act(letter.agent(), agent::Input::Hear(*number)),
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
            Action::Act(seat, input) => {
                let agent = &mut place.agents[usize::from(seat)];
                let outcome = self.space.act(*agent, place.now, input).map_err(failed)?;
                *agent = outcome.next;
                Some(outcome)
            }
        };
        if let Action::Lead(leader::Input::Write(line) | leader::Input::Evict(line))
        | Action::Act(
            _,
            agent::Input::Fill(line) | agent::Input::Own(owner::Input::Put(line)),
        ) = action
        {
            place.lines = place.lines.max(line + 1);
        }
        if let Some(outcome) = &outcome {
            place.newest = std::array::from_fn(|at| outcome.newest[at].unwrap_or(place.newest[at]));
            self.seen.rows |= if self.scope.lines == 1 { outcome.rows } else { 0 };
        }
        self.send(state, &place, outcome.as_deref());
        if place == state.place && *self.net == *state.net {
            return Ok(());
        }
        self.reach(place, (state.number, action))
    }

    /// A place is visited again only with other letters. No letter has to come, so more of them allow all that fewer do.
    fn reach(&mut self, place: Place, by: (u32, Action)) -> Result<(), String> {
        let nets = self.visited.entry(place).or_insert_with(|| Vec::with_capacity(1));
        if nets.iter().any(|net| is_part(&self.net, net)) {
            return Ok(());
        }
        let (is_new, net) = (nets.is_empty(), Rc::<[u16]>::from(&self.net[..]));
        nets.retain(|known| !is_part(known, &net));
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
        let agents = place.agents.iter().map(|number| self.space.agent(*number));
        let asked = agents.map(|it| it.followed + it.filled + it.owner.sequence).sum();
        [place.now, self.space.leader(place.leader).term, asked, u8::MAX - self.net.len() as u8]
    }

    /// Notes what is on its way now.
    fn send(&mut self, state: &State, place: &Place, outcome: Option<&Outcome>) {
        let sent = outcome.map_or(&[][..], |outcome| &outcome.sent);
        let (space, net) = (&mut self.space, &mut self.net);
        net.clear();
        net.extend_from_slice(&state.net);
        let is_new = place.agents != state.place.agents;
        let mut lives = |letter: u16| !space.is_over(&place.agents, letter);
        if is_new {
            net.retain(|letter| lives(*letter));
        }
        for letter in sent {
            if let Err(at) = net.binary_search(letter)
                && lives(*letter)
            {
                net.insert(at, *letter);
            }
        }
    }

    /// No agent may use a copy once a newer version may have been seen, and no write waits for what never ends.
    fn check(&mut self, place: &Place) -> Result<(), String> {
        let leader = *self.space.leader(place.leader);
        if leader.is_stuck {
            return Err(String::from("a write waits for ever"));
        }
        let mut shared = [false; LINES];
        for (seat, agent) in (0..self.scope.agents).zip(place.agents) {
            let copies = self.space.usable(agent, place.now);
            let kept = self.space.usable(agent, 0);
            for line in 0..LINES {
                let (copy, newest) = (copies[line], leader.versions[line]);
                if copy > 0 && copy < newest {
                    let (agent, line) = (seat + 1, line + 1);
                    return Err(format!(
                        "agent {agent} may use version {copy} of line {line}, of which somebody may have seen version {newest}"
                    ));
                }
                shared[line] |= copy > 0;
                if leader.stored.is_none() {
                    let agent = pair::of_agent(kept[line], copy > 0, newest);
                    self.seen.pairs.add(agent, leader.pairs[usize::from(seat)][line]);
                }
            }
        }
        let usable = shared.contains(&true);
        for (line, stored) in leader.stored.iter().flatten().enumerate() {
            let is_owned = self
                .check_owners(place, line, stored)
                .map_err(|what| format!("line {}: {what}", line + 1))?;
            if is_owned && shared[line] {
                return Err(format!("line {}: a copy may be used beside its owner", line + 1));
            }
            self.seen.mixed += u64::from(is_owned && usable);
        }
        self.seen.usable += u64::from(usable);
        self.seen.waiting += u64::from(leader.waits);
        self.seen.outlived += u64::from(usable && leader.term > 1);
        self.seen.newer += u64::from(usable && leader.versions != [1; LINES]);
        Ok(())
    }

    /// Either the shard or one owner shows a line, or nobody, and what is shown is its last write. Says whether an owner does.
    fn check_owners(
        &mut self,
        place: &Place,
        line: usize,
        stored: &Stored,
    ) -> Result<bool, String> {
        let (newest, mut shown) = (place.newest[line], stored.shown);
        for (seat, agent) in (0..self.scope.agents).zip(place.agents) {
            let owned = &self.space.agent(agent).owner.owned;
            let here = owned.get(self.scope.moment(place.now), KEYS[line]).map(|(_, it)| it[0]);
            if here.is_some() && shown.is_some() {
                return Err(format!("agent {} uses it as its own, and others show it", seat + 1));
            }
            shown = shown.or(here);
            let agent = (seat, owned.state(KEYS[line]), here);
            self.seen.stances.insert(Stance::of(agent, stored, newest));
        }
        match shown {
            Some(value) if value != newest => {
                Err(format!("{value} is shown, and {newest} was written last"))
            }
            _ => Ok(shown != stored.shown),
        }
    }

    /// A way through the model, line by line.
    pub fn tell(&mut self, play: &[Action]) -> String {
        let (mut leader, mut agents) = self.space.birth();
        let (mut now, mut text) = (0, String::new());
        for (at, action) in play.iter().enumerate() {
            let (what, outcome) = match *action {
                Action::Pass => {
                    now += 1;
                    (format!("{} ms pass", self.scope.tick_ms), None)
                }
                Action::Lead(input) => {
                    let what = match input {
                        leader::Input::Hear(letter) => format!("{:?}", self.space.letter(letter)),
                        _ => format!("{input:?}"),
                    };
                    let outcome = self.space.lead(leader, now, input).ok();
                    leader = outcome.as_ref().map_or(leader, |outcome| outcome.next);
                    (format!("leader: {what}"), outcome)
                }
                Action::Act(seat, input) => {
                    let what = match input {
                        agent::Input::Hear(letter) => format!("{:?}", self.space.letter(letter)),
                        _ => format!("{input:?}"),
                    };
                    let agent = &mut agents[usize::from(seat)];
                    let outcome = self.space.act(*agent, now, input).ok();
                    *agent = outcome.as_ref().map_or(*agent, |outcome| outcome.next);
                    (format!("agent {}: {what}", seat + 1), outcome)
                }
            };
            writeln!(text, "{:3}. {what}", at + 1).expect("a string takes it");
            for letter in outcome.iter().flat_map(|outcome| &outcome.sent) {
                writeln!(text, "       sends {:?}", self.space.letter(*letter))
                    .expect("a string takes it");
            }
        }
        text
    }
}

/// Both are in order.
fn is_part(part: &[u16], whole: &[u16]) -> bool {
    let mut rest = whole.iter();
    part.len() <= whole.len() && part.iter().all(|letter| rest.any(|it| it == letter))
}
