//! The gateways and their callers.
//!
//! Each initial node has a [`Gateway`]. A fault can pause a gateway, or kill it alone or together
//! with its node. A killed gateway restarts with no state and a new clock origin. Callers reach any
//! live gateway through the load balancer in [`front`]. [`locks`], [`writes`] and [`queues`] define
//! what the callers do.

mod caller;
mod front;
mod gateway;
mod locks;
mod queues;
mod writes;

use crate::checkers::gateways::GatewayChecker;
use crate::clock::Clock;
use crate::layout::INITIAL_MEMBERS;
use caller::Caller;
use engine::time::{Duration, Time};
use front::Front;
use gateway::Gateway;
use std::cell::RefCell;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use wire::random::Random;

/// The connection indexes of the gateways. Each start of a gateway takes the next one.
pub(crate) const GATEWAY_CONNECTIONS: Range<u32> = 920..1_100;
/// The maximum error of a gateway's clock rate, in parts per million.
const CLOCKS_OFF_MAX: i32 = 50_000;
/// One in this many node crashes also kills the node's gateway. Nodes crash so often that a gateway
/// would get no work done if it always died with its node.
const DIES_WITH_NODE_ONE_IN: u32 = 2;

type Work = Pin<Box<dyn Future<Output = Result<(), String>>>>;

struct Task {
    /// The task's future, or `None` once the task has finished.
    future: Option<Work>,
    /// True if the run must wait for this task to finish.
    is_awaited: bool,
}

pub(crate) struct Gateways {
    /// Every gateway started so far, by id. Dead gateways are kept because their last frames may
    /// still arrive.
    pub(crate) all: Vec<Gateway>,
    /// For each node: the index of its gateway in `all`, or `Err` with the time at which the
    /// gateway restarts.
    places: Vec<Result<usize, Time>>,
    clocks: Vec<Clock>,
    next_fault: Time,
    /// The maximum interval between two injected gateway faults, in milliseconds.
    fault_every_ms: u64,
    rng: Random,
    front: Rc<RefCell<Front>>,
    tasks: Vec<Task>,
}

impl Gateways {
    pub(crate) fn new(seed: u64, shards: u32, checker: Rc<RefCell<GatewayChecker>>) -> Gateways {
        let mut rng = Random::new(seed ^ 0x6761_7465_7761_7973);
        let mut it = Gateways {
            all: Vec::new(),
            places: vec![Err(Time(0)); INITIAL_MEMBERS as usize],
            clocks: Clock::draw(&mut rng, INITIAL_MEMBERS, CLOCKS_OFF_MAX).0,
            next_fault: Time(0) + Duration::from_secs(1),
            fault_every_ms: [600, 2_000, 5_000][rng.usize(..3)],
            front: Rc::new(RefCell::new(Front::new(rng.fork(), checker))),
            rng,
            tasks: Vec::new(),
        };
        let front = Rc::clone(&it.front);
        let caller = || Caller { id: 0, shards, front: Rc::clone(&front), session: Rc::default() };
        (0..6).for_each(|_| it.spawn(caller(), true, Caller::lock_with_leases));
        (0..2).for_each(|_| it.spawn(caller(), true, Caller::write_with_keys));
        it.spawn(caller(), true, Caller::produce);
        it.spawn(caller(), false, Caller::consume_with_lease);
        for nth in 0..7 {
            let caller = caller();
            it.spawn(caller.clone(), false, Caller::renew_sessions);
            match nth {
                0 => it.spawn(caller, true, Caller::consume_in_sessions),
                _ => it.spawn(caller, true, |it| it.lock_in_sessions(nth % 2 == 0)),
            }
        }
        it
    }

    fn spawn<F>(&mut self, caller: Caller, is_awaited: bool, job: impl FnOnce(Caller) -> F)
    where
        F: Future<Output = Result<(), String>> + 'static,
    {
        let future = Box::pin(job(Caller { id: self.tasks.len(), ..caller }));
        self.tasks.push(Task { future: Some(future), is_awaited });
        self.front.borrow_mut().alarms.push(Time(0));
    }

    /// The gateway that uses this connection index.
    pub(crate) fn get_mut(&mut self, index: u32) -> &mut Gateway {
        &mut self.all[(index - GATEWAY_CONNECTIONS.start) as usize]
    }

    /// Tells the callers whether their queue has messages, which they must remove once the faults
    /// have ended.
    pub(crate) fn set_has_messages(&mut self, has_messages: bool) {
        self.front.borrow_mut().has_messages = has_messages;
    }

    fn live(&self) -> impl Iterator<Item = &Gateway> {
        self.places.iter().flatten().map(|at| &self.all[*at])
    }

    pub(crate) fn is_any_paused(&self, now: Time) -> bool {
        self.live().any(|gateway| now < gateway.paused_until)
    }

    /// True if all callers have finished, and no gateway has an open call.
    pub(crate) fn are_finished(&self) -> bool {
        let is_finished = |task: &Task| task.future.is_none() || !task.is_awaited;
        self.tasks.iter().all(is_finished) && self.live().all(Gateway::is_idle)
    }

    /// The number of requests that callers have sent.
    pub(crate) fn requests(&self) -> u64 {
        self.front.borrow().exchanges
    }

    /// The time at which [`Gateways::run`] next has work.
    pub(crate) fn wake_at(&self) -> Time {
        let front = self.front.borrow();
        let gateways = self.live().map(|gateway| gateway.wake_at(&front));
        let restarts = self.places.iter().filter_map(|place| place.err());
        gateways
            .chain(restarts)
            .chain(front.alarms.iter().copied())
            .fold(self.next_fault, Time::min)
    }

    /// Runs the gateways and callers that have work.
    pub(crate) fn run(&mut self, now: Time, is_faulty: bool) -> Result<(), String> {
        let shared = Rc::clone(&self.front);
        let mut front = shared.borrow_mut();
        (front.now, front.is_faulty) = (now, is_faulty);
        if now >= self.next_fault {
            self.inject_fault(&mut front);
        }
        for node in 0..self.places.len() {
            if self.places[node].is_err_and(|restart| now >= restart) {
                self.start(node, &mut front);
            }
            if let Ok(at) = self.places[node]
                && now >= self.all[at].wake_at(&front)
            {
                self.all[at].run(&mut front)?;
            }
        }
        drop(front);
        for (id, task) in self.tasks.iter_mut().enumerate() {
            if shared.borrow().alarms[id] > now {
                continue;
            }
            let future = task.future.as_mut().expect("a finished caller has no alarm");
            if let Poll::Ready(result) =
                future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                result?;
                (task.future, shared.borrow_mut().alarms[id]) = (None, Time::MAX);
            }
        }
        Ok(())
    }

    fn start(&mut self, node: usize, front: &mut Front) {
        let id = GATEWAY_CONNECTIONS.start + self.all.len() as u32;
        self.clocks[node].restart(front.now, &mut self.rng);
        self.places[node] = Ok(self.all.len());
        self.all.push(Gateway::start(id, front.now, self.clocks[node], self.rng.id()));
        front.live.push(id);
    }

    /// Kills or pauses a random gateway. Some pauses are long enough to expire the gateway's own
    /// sessions, which it uses to wait for locks.
    fn inject_fault(&mut self, front: &mut Front) {
        if !front.is_faulty {
            self.next_fault = Time::MAX;
            return;
        }
        self.next_fault = front.now + Duration::from_millis(self.rng.u64(50..self.fault_every_ms));
        let node = self.rng.usize(..self.places.len());
        let Ok(at) = self.places[node] else { return };
        let pause_ms = match self.rng.u32(..5) {
            0..2 => {
                front.count("gateway", "dies alone");
                let gateway = &mut self.all[at];
                gateway.conns.all().into_iter().for_each(|to| _ = gateway.conns.close(to));
                return self.kill(node, front);
            }
            2 => self.rng.u64(1_800..3_200),
            _ => self.rng.u64(1..600),
        };
        front.count("gateway", "is paused");
        self.all[at].paused_until = front.now + Duration::from_millis(pause_ms);
    }

    fn kill(&mut self, node: usize, front: &mut Front) {
        let restart = front.now + Duration::from_millis(self.rng.u64(1..600));
        if let Ok(at) = std::mem::replace(&mut self.places[node], Err(restart)) {
            self.all[at].is_alive = false;
            front.on_death(self.all[at].id);
        }
    }

    /// Handles a node's power failure. If its gateway dies too, the other nodes are not told that
    /// the gateway's connections are gone.
    pub(crate) fn on_crash(&mut self, now: Time, node: u32) {
        let is_running = self.places.get(node as usize).is_some_and(Result::is_ok);
        if is_running && self.rng.u32(..DIES_WITH_NODE_ONE_IN) == 0 {
            let shared = Rc::clone(&self.front);
            let mut front = shared.borrow_mut();
            front.now = now;
            front.count("gateway", "dies with its node");
            self.kill(node as usize, &mut front);
        }
    }
}
