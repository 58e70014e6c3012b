//! The interned state space. Each leader state, near-cache state and message is stored once and identified by a number.
//! Transitions are memoized, so the production code runs only for a new pair of state and input.

use super::agent::Agent;
use super::leader::{Leader, View};
use super::quick::QuickMap;
use super::{AGENTS_MAX, Effects, LINES, Letter, Newest, Scope, Seat, Tick, agent, leader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// What an input led to.
pub struct Outcome {
    pub next: u32,
    pub sent: Vec<u16>,
    pub newest: Newest,
    pub rows: u32,
}

/// An assertion of the production code that did not hold.
pub type Failed = Rc<str>;
type Done = Result<Rc<Outcome>, Failed>;

pub struct Space {
    scope: Scope,
    leaders: Vec<(Leader, View)>,
    agents: Vec<Agent>,
    letters: Vec<Letter>,
    leader_keys: QuickMap<u64, u32>,
    agent_keys: QuickMap<u64, u32>,
    letter_keys: QuickMap<Letter, u16>,
    led: QuickMap<(u32, Tick, leader::Input), Done>,
    acted: QuickMap<(u32, Tick, agent::Input), Done>,
    inputs: QuickMap<(u32, Tick), Rc<[leader::Input]>>,
    usable: QuickMap<(u32, Tick), [u8; LINES]>,
    over: QuickMap<(u32, u16), bool>,
}

impl Space {
    pub fn new(scope: Scope) -> Space {
        Space {
            scope,
            leaders: Vec::new(),
            agents: Vec::new(),
            letters: Vec::new(),
            leader_keys: QuickMap::default(),
            agent_keys: QuickMap::default(),
            letter_keys: QuickMap::default(),
            led: QuickMap::default(),
            acted: QuickMap::default(),
            inputs: QuickMap::default(),
            usable: QuickMap::default(),
            over: QuickMap::default(),
        }
    }

    /// A leader that nobody follows, and agents that have nothing.
    pub fn birth(&mut self) -> (u32, [u32; AGENTS_MAX]) {
        let agents = std::array::from_fn(|seat| self.keep_agent(Agent::new(seat as Seat)));
        (self.keep_leader(Leader::new(&self.scope)), agents)
    }

    pub fn leader(&self, number: u32) -> &View {
        &self.leaders[number as usize].1
    }

    pub fn agent(&self, number: u32) -> &Agent {
        &self.agents[number as usize]
    }

    pub fn letter(&self, number: u16) -> &Letter {
        &self.letters[usize::from(number)]
    }

    /// How many states of a leader, of an agent, and how many letters there are, and how often production code ran.
    pub fn counts(&self) -> [usize; 4] {
        let ran = self.led.len() + self.acted.len();
        [self.leaders.len(), self.agents.len(), self.letters.len(), ran]
    }

    /// What may happen to a leader by itself.
    pub fn inputs(&mut self, number: u32, now: Tick) -> Rc<[leader::Input]> {
        let (leaders, scope) = (&self.leaders, &self.scope);
        let inputs = self
            .inputs
            .entry((number, now))
            .or_insert_with(|| leaders[number as usize].0.inputs(scope.time(now), scope).into());
        Rc::clone(inputs)
    }

    /// The versions that an agent may use.
    pub fn usable(&mut self, number: u32, now: Tick) -> [u8; LINES] {
        let (agents, scope) = (&self.agents, &self.scope);
        let usable = self.usable.entry((number, now));
        *usable.or_insert_with(|| agents[number as usize].usable(scope.moment(now)))
    }

    /// Whether nothing can come of a letter any more, for its agent.
    pub fn is_over(&mut self, agents: &[u32; AGENTS_MAX], number: u16) -> bool {
        let (known, letter) = (&self.agents, &self.letters[usize::from(number)]);
        let agent = agents[usize::from(letter.agent())];
        let over = self.over.entry((agent, number));
        *over.or_insert_with(|| known[agent as usize].is_done_with(letter))
    }

    pub fn lead(&mut self, number: u32, now: Tick, input: leader::Input) -> Done {
        if let Some(done) = self.led.get(&(number, now, input)) {
            return done.clone();
        }
        let mut next = self.leaders[number as usize].0.clone();
        let letter = match input {
            leader::Input::Hear(letter) => Some(self.letter(letter)),
            _ => None,
        };
        let time = self.scope.time(now);
        let run = caught(|effects| next.step(time, input, letter, effects));
        let done = run.map(|Effects { sent, newest, rows }| {
            let sent = sent.into_iter().map(|letter| self.keep_letter(letter)).collect();
            Rc::new(Outcome { next: self.keep_leader(next), sent, newest, rows })
        });
        self.led.insert((number, now, input), done.clone());
        done
    }

    pub fn act(&mut self, number: u32, now: Tick, input: agent::Input) -> Done {
        if let Some(done) = self.acted.get(&(number, now, input)) {
            return done.clone();
        }
        let mut next = self.agents[number as usize].clone();
        let letter = match input {
            agent::Input::Hear(letter) => Some(self.letter(letter)),
            _ => None,
        };
        let scope = self.scope;
        let run = caught(|effects| next.step(now, |at| scope.moment(at), (input, letter), effects));
        let done = run.map(|Effects { sent, newest, rows }| {
            let sent = sent.into_iter().map(|letter| self.keep_letter(letter)).collect();
            Rc::new(Outcome { next: self.keep_agent(next), sent, newest, rows })
        });
        self.acted.insert((number, now, input), done.clone());
        done
    }

    fn keep_leader(&mut self, leader: Leader) -> u32 {
        let next = number(self.leaders.len());
        let kept = *self.leader_keys.entry(leader.key()).or_insert(next);
        if kept == next {
            let view = leader.view();
            self.leaders.push((leader, view));
        }
        kept
    }

    fn keep_agent(&mut self, agent: Agent) -> u32 {
        let next = number(self.agents.len());
        let scope = self.scope;
        let key = agent.key(|at| scope.moment(at), scope.ticks, scope.terms);
        let kept = *self.agent_keys.entry(key).or_insert(next);
        if kept == next {
            self.agents.push(agent);
        }
        kept
    }

    fn keep_letter(&mut self, letter: Letter) -> u16 {
        if let Some(known) = self.letter_keys.get(&letter) {
            return *known;
        }
        let next = u16::try_from(self.letters.len()).expect("few enough to be numbered");
        self.letters.push(letter.clone());
        self.letter_keys.insert(letter, next);
        next
    }
}

fn number(count: usize) -> u32 {
    u32::try_from(count).expect("few enough to be numbered")
}

/// What a step did, or which assertion of it failed.
fn caught(step: impl FnOnce(&mut Effects)) -> Result<Effects, Failed> {
    let run = catch_unwind(AssertUnwindSafe(|| {
        let mut effects = Effects::default();
        step(&mut effects);
        effects
    }));
    run.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).into()))
            .unwrap_or_default()
            .into()
    })
}
