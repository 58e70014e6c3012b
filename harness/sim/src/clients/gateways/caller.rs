//! The operations that all callers share: sending a request, sleeping, and keeping a session open.
//! A *caller* imitates an application that uses the HTTP gateways. It is a future that runs in
//! simulated time.

use super::front::{Answer, Front, Order};
use crate::checkers::gateways::GatewayChecker;
use crate::clients::encoded::Encoded;
use client::core::gateway::Behalf;
use engine::time::{Duration, Time};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use wire::message::{OwnerRenew, SessionClose, SessionOpen};
use wire::{Call, Code, Request};

/// While faults are being injected, a caller hangs up early on one in this many requests.
const IMPATIENT_ONE_IN: u32 = 6;
/// The time that a caller normally waits for a reply, beyond the request's own wait time, in
/// milliseconds.
const TIMEOUT_MS: u32 = 1_500;

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) id: usize,
    /// The number of shards at bootstrap.
    pub(super) shards: u32,
    pub(super) front: Rc<RefCell<Front>>,
    /// The caller's open session, which a second task renews.
    pub(super) session: Rc<Cell<Option<Session>>>,
}

#[derive(Clone, Copy)]
pub(super) struct Session {
    pub(super) id: [u8; 16],
    ttl_ms: u32,
    /// The time until which the session is guaranteed to be alive.
    until: Time,
}

/// A finished request.
pub(super) struct Response {
    pub(super) sent: Time,
    pub(super) gateway: Option<u32>,
    pub(super) answer: Answer,
}

pub(super) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// Returns the shortest duration on the simulator's clock that a shard can measure as `ms`
/// milliseconds. The shard's clock may be 5 % fast.
pub(super) fn at_least(ms: u32) -> Duration {
    millis(ms) * 20 / 21
}

impl Caller {
    pub(super) fn now(&self) -> Time {
        self.front.borrow().now
    }

    /// True during the run's fault phase. The caller begins new jobs only in that phase.
    pub(super) fn works(&self) -> bool {
        self.front.borrow().is_faulty
    }

    pub(super) fn draw(&self, range: Range<u32>) -> u32 {
        self.front.borrow_mut().rng.u32(range)
    }

    pub(super) fn one_in(&self, times: u32) -> bool {
        self.draw(0..times) == 0
    }

    pub(super) fn new_id(&self) -> [u8; 16] {
        self.front.borrow_mut().rng.id()
    }

    pub(super) fn report<T>(&self, to: impl FnOnce(&mut GatewayChecker) -> T) -> T {
        to(&mut self.front.borrow().checker())
    }

    /// Increments the coverage counter for this operation and outcome.
    pub(super) fn count(&self, what: &str, outcome: &str) {
        self.front.borrow().count(what, outcome);
    }

    pub(super) fn count_answer(&self, what: &str, answer: &Answer) {
        match answer {
            Answer::Refused(code) => self.count(what, code.slug()),
            Answer::Lost => self.count(what, "lost"),
            _ => self.count(what, "done"),
        }
    }

    /// Sleeps for a random number of milliseconds.
    pub(super) async fn sleep(&self, ms: Range<u32>) {
        let until = self.now() + millis(self.draw(ms));
        poll_fn(|_| {
            let mut front = self.front.borrow_mut();
            front.alarms[self.id] = until;
            if front.now >= until { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Sends a request to any gateway, and hangs up if the answer takes too long.
    pub(super) async fn send(&self, order: &Order) -> Response {
        let (Order::Lock { ask, .. } | Order::Calls { ask, .. }) = order;
        let mut timeout = millis(ask.request().wait_ms() + TIMEOUT_MS);
        if self.works() && self.one_in(IMPATIENT_ONE_IN) {
            timeout /= 2 << self.draw(0..12);
        }
        let sent = self.now();
        let (exchange, gateway) = self.front.borrow_mut().send(self.id, order.clone());
        let answer = poll_fn(|_| {
            let mut front = self.front.borrow_mut();
            match front.receive(exchange) {
                Ok(answer) => Poll::Ready(answer),
                Err(_) if front.now >= sent + timeout => {
                    front.hang_up(exchange);
                    Poll::Ready(Answer::Lost)
                }
                Err(at) => {
                    front.alarms[self.id] = at.min(sent + timeout);
                    Poll::Pending
                }
            }
        });
        Response { sent, gateway, answer: answer.await }
    }

    /// Sends a request up to 4 times, until it is answered. `Response::sent` is the time of the
    /// last attempt.
    pub(super) async fn send_with_retries(&self, order: &Order) -> Response {
        for _ in 1..4 {
            let response = self.send(order).await;
            if response.answer != Answer::Lost {
                return response;
            }
            self.sleep(0..10).await;
        }
        self.send(order).await
    }

    /// Builds a gateway request for one call in the shard that owns `name`.
    pub(super) fn call<'a>(
        &self,
        name: &[u8],
        behalf: Option<Behalf>,
        request: impl Into<Request<'a>>,
    ) -> Order {
        Order::Calls { ask: Encoded::of(request), behalf, name: Some(name.to_vec()) }
    }

    fn in_all_shards<'a>(&self, request: impl Into<Request<'a>>) -> Order {
        Order::Calls { ask: Encoded::of(request), behalf: None, name: None }
    }

    // ---- Sessions ----

    /// Returns the id of the caller's session, opening one first if necessary.
    pub(super) async fn open_session(&self) -> Option<[u8; 16]> {
        if self.session.get().is_none_or(|it| it.until < self.now()) {
            let (id, ttl_ms) = (self.new_id(), self.draw(1_000..3_000));
            self.session.set(None);
            let opened = self
                .send_with_retries(&self.in_all_shards(SessionOpen { session: id, ttl_ms }))
                .await;
            if let Answer::Done(_) = opened.answer {
                self.session.set(Some(Session { id, ttl_ms, until: opened.sent + millis(ttl_ms) }));
            }
        }
        self.session.get().map(|it| it.id)
    }

    /// The time until which the caller's session is guaranteed to be alive.
    pub(super) fn session_until(&self) -> Time {
        self.session.get().map_or(Time(0), |it| it.until)
    }

    pub(super) async fn close_session(&self) {
        if let Some(Session { id, .. }) = self.session.take() {
            let closed = self.send(&self.in_all_shards(SessionClose { session: id })).await;
            self.count_answer("close session", &closed.answer);
        }
    }

    /// Renews the caller's current session, forever.
    pub(super) async fn renew_sessions(self) -> Result<(), String> {
        loop {
            self.sleep(100..400).await;
            let Some(Session { id, ttl_ms, .. }) = self.session.get() else { continue };
            let renew = self.in_all_shards(OwnerRenew { call: Call::NONE, owner: id });
            let Response { sent, answer, .. } = self.send(&renew).await;
            let Some(session) = self.session.get().filter(|it| it.id == id) else { continue };
            self.count_answer("renew session", &answer);
            if let Answer::Done(_) = answer {
                self.session.set(Some(Session { until: sent + millis(ttl_ms), ..session }));
            }
            let is_ended = answer == Answer::Refused(Code::OwnerUnknown);
            hold!(!is_ended || self.now() >= session.until, "a caller's session ended early");
        }
    }
}
