//! The load balancer between callers and gateways. It delays requests, loses answers, and may report a hang-up late.

use crate::checkers::gateways::GatewayChecker;
use crate::checkers::gateways::locks::ClaimId;
use crate::clients::encoded::Encoded;
use client::core::gateway::{Behalf, Granted, LockOrder};
use engine::time::{Duration, Time};
use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::Code;
use wire::random::Random;

/// While faults last, 1 answer in this many is lost.
const LOST_ONE_IN: u32 = 12;
/// A gateway learns late of 1 hang-up in this many.
const LATE_ONE_IN: u32 = 3;

/// A caller's request.
#[derive(Clone)]
pub(super) enum Order {
    /// An acquire or a conversion.
    Lock { claim: ClaimId, order: LockOrder, ask: Encoded },
    /// A call in the shard of a name, or else the same call in all shards.
    Calls { ask: Encoded, behalf: Option<Behalf>, name: Option<Vec<u8>> },
}

/// The result of a caller's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    Granted(Granted),
    Done(u64),
    Rows(Vec<u8>),
    Refused(Code),
    /// The outcome is unknown.
    Lost,
}

/// An input that reaches a gateway.
pub(super) enum Input {
    Request(Order),
    HangUp,
}

/// A request whose caller is waiting.
struct Pending {
    caller: usize,
    gateway: Option<u32>,
    arrives: Time,
    answer: Option<(Time, Answer)>,
}

/// The state that callers and gateways share. An *exchange* is the number of one request and its answer.
pub(super) struct Front {
    pub(super) now: Time,
    pub(super) is_faulty: bool,
    pub(super) rng: Random,
    /// The ids of the gateways that are running.
    pub(super) live: Vec<u32>,
    /// The time at which each caller next runs.
    pub(super) alarms: Vec<Time>,
    checker: Rc<RefCell<GatewayChecker>>,
    pub(super) exchanges: u64,
    /// The inputs in flight, by gateway, arrival time and exchange.
    inputs: BTreeMap<(u32, Time, u64), Input>,
    pending: BTreeMap<u64, Pending>,
}

impl Front {
    pub(super) fn new(rng: Random, checker: Rc<RefCell<GatewayChecker>>) -> Front {
        let (live, alarms, inputs, pending) = Default::default();
        let (now, is_faulty) = (Time(0), true);
        Front { now, is_faulty, rng, live, alarms, checker, exchanges: 0, inputs, pending }
    }

    pub(super) fn checker(&self) -> RefMut<'_, GatewayChecker> {
        self.checker.borrow_mut()
    }

    /// Counts a cell of the coverage table.
    pub(super) fn count(&self, what: &str, outcome: &str) {
        self.checker().cells.add(what, outcome);
    }

    fn after_delay(&mut self) -> Time {
        self.now + Duration::from_micros(self.rng.u64(20..400))
    }

    // ---- The callers' side ----

    /// Passes a request to any live gateway. Returns its exchange and that gateway.
    pub(super) fn send(&mut self, caller: usize, order: Order) -> (u64, Option<u32>) {
        self.exchanges += 1;
        let (exchange, arrives) = (self.exchanges, self.after_delay());
        let gateway = self.rng.choice(&self.live).copied();
        if let Some(gateway) = gateway {
            self.inputs.insert((gateway, arrives, exchange), Input::Request(order));
        }
        self.pending.insert(exchange, Pending { caller, gateway, arrives, answer: None });
        if gateway.is_none() {
            self.answer(exchange, Answer::Lost);
        }
        (exchange, gateway)
    }

    /// Takes an exchange's answer if it has arrived. Otherwise returns the time of its arrival, as far as that is known.
    pub(super) fn receive(&mut self, exchange: u64) -> Result<Answer, Time> {
        match self.pending[&exchange].answer.clone() {
            Some((at, answer)) if at <= self.now => {
                self.pending.remove(&exchange);
                Ok(answer)
            }
            answer => Err(answer.map_or(Time::MAX, |(at, _)| at)),
        }
    }

    pub(super) fn hang_up(&mut self, exchange: u64) {
        let Pending { gateway, arrives, .. } = self.pending.remove(&exchange).expect("it waited");
        let is_late = self.rng.u32(..LATE_ONE_IN) == 0;
        let late = Duration::from_millis(if is_late { self.rng.u64(..400) } else { 0 });
        let at = self.after_delay().max(arrives + Duration::from_nanos(1)) + late;
        if let Some(gateway) = gateway {
            self.inputs.insert((gateway, at, exchange), Input::HangUp);
        }
    }

    // ---- The gateways' side ----

    fn next_input(&self, gateway: u32) -> Option<(u32, Time, u64)> {
        let next = self.inputs.range((gateway, Time(0), 0)..).next();
        next.map(|(key, _)| *key).filter(|key| key.0 == gateway)
    }

    pub(super) fn next_input_at(&self, gateway: u32) -> Time {
        self.next_input(gateway).map_or(Time::MAX, |(_, at, _)| at)
    }

    /// Takes the next input that has arrived at a gateway, with its exchange.
    pub(super) fn take_input(&mut self, gateway: u32) -> Option<(u64, Input)> {
        let key = self.next_input(gateway).filter(|(_, at, _)| *at <= self.now)?;
        Some((key.2, self.inputs.remove(&key)?))
    }

    pub(super) fn answer(&mut self, exchange: u64, answer: Answer) {
        let is_lost = self.is_faulty && self.rng.u32(..LOST_ONE_IN) == 0;
        let at = self.after_delay();
        if let Some(pending) = self.pending.get_mut(&exchange) {
            pending.answer = Some((at, if is_lost { Answer::Lost } else { answer }));
            self.alarms[pending.caller] = self.alarms[pending.caller].min(at);
        }
    }

    /// A gateway has died, which resets the connections of its callers.
    pub(super) fn on_death(&mut self, gateway: u32) {
        self.live.retain(|it| *it != gateway);
        self.inputs.retain(|key, _| key.0 != gateway);
        self.checker().locks.on_death(self.now, gateway);
        let open = self
            .pending
            .iter()
            .filter(|(_, it)| it.gateway == Some(gateway) && it.answer.is_none());
        for exchange in open.map(|(exchange, _)| *exchange).collect::<Vec<_>>() {
            self.answer(exchange, Answer::Lost);
        }
    }
}
