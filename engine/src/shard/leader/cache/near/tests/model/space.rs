//! The interned state space. Each leader state, near-cache state and message is stored once and
//! identified by a number. Transitions are memoized, so the production code runs only for a new
//! pair of state and input.

use super::leader::{Leader, View};
use super::near_cache::NearCache;
use super::quick::QuickMap;
use super::{
    ClientIndex, Effects, KEY_COUNT, Message, NEAR_CACHES_MAX, Newest, Scope, Tick, leader,
    near_cache,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// The result of a transition.
pub struct Outcome {
    pub next: u32,
    pub sent: Vec<u16>,
    pub newest: Newest,
    pub rows: u32,
}

/// The message of a failed assertion in the production code.
pub type Failed = Rc<str>;
type Done = Result<Rc<Outcome>, Failed>;

pub struct Space {
    scope: Scope,
    leaders: Vec<(Leader, View)>,
    near_caches: Vec<NearCache>,
    messages: Vec<Message>,
    leader_keys: QuickMap<u64, u32>,
    near_cache_keys: QuickMap<u64, u32>,
    message_keys: QuickMap<Message, u16>,
    led: QuickMap<(u32, Tick, leader::Input), Done>,
    acted: QuickMap<(u32, Tick, near_cache::Input), Done>,
    inputs: QuickMap<(u32, Tick), Rc<[leader::Input]>>,
    usable: QuickMap<(u32, Tick), [u8; KEY_COUNT]>,
    over: QuickMap<(u32, u16), bool>,
}

impl Space {
    pub fn new(scope: Scope) -> Space {
        Space {
            scope,
            leaders: Vec::new(),
            near_caches: Vec::new(),
            messages: Vec::new(),
            leader_keys: QuickMap::default(),
            near_cache_keys: QuickMap::default(),
            message_keys: QuickMap::default(),
            led: QuickMap::default(),
            acted: QuickMap::default(),
            inputs: QuickMap::default(),
            usable: QuickMap::default(),
            over: QuickMap::default(),
        }
    }

    /// The initial states of the leader and of the near caches.
    pub fn initial_states(&mut self) -> (u32, [u32; NEAR_CACHES_MAX]) {
        let near_caches = std::array::from_fn(|client_index| {
            self.intern_near_cache(NearCache::new(client_index as ClientIndex))
        });
        (self.intern_leader(Leader::new(&self.scope)), near_caches)
    }

    pub fn leader(&self, number: u32) -> &View {
        &self.leaders[number as usize].1
    }

    pub fn near_cache(&self, number: u32) -> &NearCache {
        &self.near_caches[number as usize]
    }

    pub fn message(&self, number: u16) -> &Message {
        &self.messages[usize::from(number)]
    }

    /// Returns four counts: leader states, near-cache states, messages, and transitions computed by
    /// running production code.
    pub fn counts(&self) -> [usize; 4] {
        let ran = self.led.len() + self.acted.len();
        [self.leaders.len(), self.near_caches.len(), self.messages.len(), ran]
    }

    /// Returns the inputs, other than messages, that can occur in leader state `number` at time
    /// `now`.
    pub fn inputs(&mut self, number: u32, now: Tick) -> Rc<[leader::Input]> {
        let (leaders, scope) = (&self.leaders, &self.scope);
        let inputs = self
            .inputs
            .entry((number, now))
            .or_insert_with(|| leaders[number as usize].0.inputs(scope.time(now), scope).into());
        Rc::clone(inputs)
    }

    /// Returns, for each key, the version that near-cache state `number` may serve at time `now`.
    pub fn usable(&mut self, number: u32, now: Tick) -> [u8; KEY_COUNT] {
        let (near_caches, scope) = (&self.near_caches, &self.scope);
        let usable = self.usable.entry((number, now));
        *usable.or_insert_with(|| near_caches[number as usize].usable(scope.moment(now)))
    }

    /// True if the message with this number can no longer affect the near cache that it concerns.
    pub fn is_over(&mut self, near_caches: &[u32; NEAR_CACHES_MAX], number: u16) -> bool {
        let (known, message) = (&self.near_caches, &self.messages[usize::from(number)]);
        let near_cache = near_caches[usize::from(message.near_cache())];
        let over = self.over.entry((near_cache, number));
        *over.or_insert_with(|| known[near_cache as usize].is_done_with(message))
    }

    pub fn lead(&mut self, number: u32, now: Tick, input: leader::Input) -> Done {
        if let Some(done) = self.led.get(&(number, now, input)) {
            return done.clone();
        }
        let mut next = self.leaders[number as usize].0.clone();
        let message = match input {
            leader::Input::Receive(message) => Some(self.message(message)),
            _ => None,
        };
        let time = self.scope.time(now);
        let run = caught(|effects| next.step(time, input, message, effects));
        let done = run.map(|Effects { sent, newest, rows }| {
            let sent = sent.into_iter().map(|message| self.intern_message(message)).collect();
            Rc::new(Outcome { next: self.intern_leader(next), sent, newest, rows })
        });
        self.led.insert((number, now, input), done.clone());
        done
    }

    pub fn act(&mut self, number: u32, now: Tick, input: near_cache::Input) -> Done {
        if let Some(done) = self.acted.get(&(number, now, input)) {
            return done.clone();
        }
        let mut next = self.near_caches[number as usize].clone();
        let message = match input {
            near_cache::Input::Receive(message) => Some(self.message(message)),
            _ => None,
        };
        let scope = self.scope;
        let run = caught(|effects| next.step(now, |at| scope.moment(at), input, message, effects));
        let done = run.map(|Effects { sent, newest, rows }| {
            let sent = sent.into_iter().map(|message| self.intern_message(message)).collect();
            Rc::new(Outcome { next: self.intern_near_cache(next), sent, newest, rows })
        });
        self.acted.insert((number, now, input), done.clone());
        done
    }

    fn intern_leader(&mut self, leader: Leader) -> u32 {
        let next = number(self.leaders.len());
        let kept = *self.leader_keys.entry(leader.key()).or_insert(next);
        if kept == next {
            let view = leader.view();
            self.leaders.push((leader, view));
        }
        kept
    }

    fn intern_near_cache(&mut self, near_cache: NearCache) -> u32 {
        let next = number(self.near_caches.len());
        let scope = self.scope;
        let key = near_cache.key(|at| scope.moment(at), scope.ticks, scope.terms);
        let kept = *self.near_cache_keys.entry(key).or_insert(next);
        if kept == next {
            self.near_caches.push(near_cache);
        }
        kept
    }

    fn intern_message(&mut self, message: Message) -> u16 {
        if let Some(known) = self.message_keys.get(&message) {
            return *known;
        }
        let next = u16::try_from(self.messages.len()).expect("few enough to be numbered");
        self.messages.push(message.clone());
        self.message_keys.insert(message, next);
        next
    }
}

fn number(count: usize) -> u32 {
    u32::try_from(count).expect("few enough to be numbered")
}

/// Runs a step, and returns its effects. If an assertion fails, returns the panic message instead.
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
