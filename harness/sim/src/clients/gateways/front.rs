//! The load balancer between callers and gateways. It delays requests, loses answers, and may
//! report a hang-up late.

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

/// While faults are being injected, one answer in this many is lost.
const LOST_ONE_IN: u32 = 12;
/// For 1 in this many callers that hang up, the gateway is notified only after an extra delay.
const LATE_ONE_IN: u32 = 3;

/// A request that a simulated caller sends to a gateway.
#[derive(Clone)]
pub(super) enum Order {
    /// A request to acquire a lock or to convert its mode.
    Lock { claim: ClaimId, order: LockOrder, ask: Encoded },
    /// A call in the shard that owns `name`, or in every shard if `name` is `None`.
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

/// The simulated load balancer, with all state that the gateways share with their callers. An
/// *exchange* is one request with its answer, and is identified by a number.
pub(super) struct Front {
    pub(super) now: Time,
    pub(super) is_faulty: bool,
    /// True while the callers' queue has messages.
    pub(super) has_messages: bool,
    pub(super) rng: Random,
    /// The ids of the gateways that are running.
    pub(super) live: Vec<u32>,
    /// The time at which each caller next runs.
    pub(super) alarms: Vec<Time>,
    checker: Rc<RefCell<GatewayChecker>>,
    pub(super) exchanges: u64,
    /// The inputs on their way to gateways, keyed by gateway id, arrival time and request number.
    inputs: BTreeMap<(u32, Time, u64), Input>,
    pending: BTreeMap<u64, Pending>,
}

impl Front {
    pub(super) fn new(rng: Random, checker: Rc<RefCell<GatewayChecker>>) -> Front {
        let (live, alarms, inputs, pending) = Default::default();
        let (now, is_faulty) = (Time(0), true);
        Front {
            now,
            is_faulty,
            has_messages: false,
            rng,
            live,
            alarms,
            checker,
            exchanges: 0,
            inputs,
            pending,
        }
    }

    pub(super) fn checker(&self) -> RefMut<'_, GatewayChecker> {
        self.checker.borrow_mut()
    }

    /// Increments the coverage count for a combination of event and outcome.
    pub(super) fn count(&self, what: &str, outcome: &str) {
        self.checker().cells.add(what, outcome);
    }

    fn after_delay(&mut self) -> Time {
        self.now + Duration::from_micros(self.rng.u64(20..400))
    }

    // ---- The callers' side ----

    /// Passes a request to a random live gateway. Returns the request's exchange number and the
    /// gateway's id.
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

    /// Takes an exchange's answer if it has arrived. Otherwise returns `Err` with its arrival time,
    /// which is `Time::MAX` if the gateway has not answered yet.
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

    /// Takes the next input that has arrived at a gateway. Returns it with its exchange number,
    /// which identifies the request.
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

    /// Handles a gateway's death by resetting the connections of its callers.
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
