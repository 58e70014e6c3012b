//! One gateway process: the real client core and the real gateway logic, on a clock of its own. It
//! does for an [`Order`] what `client::gateway::Delegate` does for an HTTP request.

use super::caller::millis;
use super::front::{Answer, Front, Input, Order};
use crate::clients::connections::Connections;
use crate::clients::driver::{SESSION, WELCOME_MAX, moment};
use crate::clients::encoded::Encoded;
use crate::clock::Clock;
use crate::layout::{EngineId, engine_at, initial_addresses};
use client::core::gateway::{Acquisition, Progress};
use client::core::{
    CallId, Caller, ConnectionError, Core, Event, Finished, Moment, Outcome, Reply, Settings,
    Submission,
};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;

use wire::limits::{FRAME_BYTES_MAX, SESSION_TTL_MS_MAX};
use wire::message::{LockRequest, OwnerRenew, Welcome};
use wire::{Code, Request};

/// The time that a call may take beyond the wait time that it requests.
const DEADLINE: Duration = Duration::from_secs(3);

pub(crate) struct Gateway {
    /// The gateway's id, which is also its connection index at each engine. A restarted gateway
    /// gets a new one.
    pub(crate) id: u32,
    pub(crate) conns: Connections,

    pub(super) paused_until: Time,
    pub(super) is_alive: bool,
    core: Core<Encoded>,
    clock: Clock,
    is_ready: bool,
    /// True if the client core may have outputs that `drain_core` has not handled yet.
    has_output: bool,
    /// The frames that the gateway has not read yet, each with the generation of its connection.
    unread: Vec<(u32, Vec<u8>)>,
    exchanges: BTreeMap<u64, Exchange>,
    /// Maps each open call to the number of the caller's request that it serves.
    calls: BTreeMap<CallId, u64>,
}

/// A request in progress.
enum Exchange {
    /// A lock acquisition, and the earliest time on the simulator's clock at which its wait may
    /// time out. That time allows for clocks that run fast.
    Lock(Acquisition, Time),
    /// A request that makes one call, or one call per shard. The first field combines the answers
    /// so far. The second is the number of shards called so far, or `None` if the request is for a
    /// single shard.
    Calls(Option<Answer>, Option<u32>),
}

fn submission(ask: Encoded, shard: Option<u32>) -> Submission<Encoded> {
    let limit = DEADLINE + millis(ask.request().wait_ms());
    Submission { ask, session: SESSION, shard, limit, bound: None, caller: Caller::Waits }
}

impl Gateway {
    pub(super) fn start(id: u32, now: Time, clock: Clock, seed: [u8; 16]) -> Gateway {
        let settings = Settings {
            addresses: initial_addresses(),
            map: None,
            session_ttl: Duration::from_millis(SESSION_TTL_MS_MAX.into()),
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed,
        };
        let mut core = Core::new(moment(clock.read(now)), settings);
        core.use_wait_sessions(moment(clock.read(now)));
        Gateway {
            id,
            conns: Connections::new(id),

            paused_until: now,
            is_alive: true,
            core,
            clock,
            is_ready: false,
            has_output: true,
            unread: Vec::new(),
            exchanges: BTreeMap::new(),
            calls: BTreeMap::new(),
        }
    }

    fn local(&self, now: Time) -> Moment {
        moment(self.clock.read(now))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.core.calls() == 0
    }

    /// Returns when the gateway next has work, on the simulator's clock rather than the gateway's
    /// local clock.
    pub(super) fn wake_at(&self, front: &Front) -> Time {
        let input = if self.is_ready { front.next_input_at(self.id) } else { Time::MAX };
        let frames = if self.unread.is_empty() && !self.has_output { Time::MAX } else { Time(0) };
        let timers = self.clock.true_time_of(Time(self.core.wake_at().0)).min(self.conns.wake_at());
        timers.min(input).min(frames).max(self.paused_until)
    }

    pub(crate) fn on_bytes(&mut self, generation: u32, bytes: &[u8]) {
        if self.is_alive {
            self.unread.push((generation, bytes.to_vec()));
        }
    }

    /// Drops a connection that its engine has closed or lost.
    pub(crate) fn on_closed(&mut self, now: Time, at: EngineId, conn: ConnId) {
        if self.is_alive {
            self.conns.on_closed(self.local(now), at, conn, &mut self.core);
            self.has_output = true;
        }
    }

    /// Does all the work that is due.
    pub(super) fn run(&mut self, front: &mut Front) -> Result<(), String> {
        let now = self.local(front.now);
        self.drain_core(front)?;
        while self.is_ready
            && let Some((exchange, input)) = front.take_input(self.id)
        {
            match input {
                Input::Request(order) => self.begin(exchange, order, front),
                Input::HangUp => self.hang_up(exchange, front),
            }
            self.drain_core(front)?;
        }
        for (generation, bytes) in std::mem::take(&mut self.unread) {
            self.read(generation, &bytes, front)?;
        }
        while let Some(link) = self.conns.take_timed_out(front.now) {
            self.core.on_closed(now, link, ConnectionError::io("no welcome"));
        }
        self.core.tick(now);
        self.drain_core(front)?;
        self.conns.send_untracked(&mut self.core);
        self.has_output = false;
        Ok(())
    }

    fn read(&mut self, generation: u32, mut bytes: &[u8], front: &mut Front) -> Result<(), String> {
        let now = self.local(front.now);
        while let Some(frame) = wire::split(bytes, FRAME_BYTES_MAX).map_err(|e| e.to_string())? {
            bytes = &bytes[frame.used..];
            let Some(link) = self.conns.link(generation) else { break };
            if frame.header.kind == Welcome::KIND {
                let welcome = Welcome::decode(frame.body).map_err(|e| e.to_string())?;
                self.conns.welcomed(generation);
                self.core.on_connected(now, link, &welcome);
            } else if let Some(finished) = self.core.on_frame(now, link, &frame.header, frame.body)
            {
                self.on_finished(&finished, front)?;
            }
            self.drain_core(front)?;
        }
        Ok(())
    }

    /// Handles the finished calls and other pending outputs of the gateway's client core.
    fn drain_core(&mut self, front: &mut Front) -> Result<(), String> {
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(&finished, front)?;
        }
        while let Some(event) = self.core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    self.conns.open(engine_at(&address, engine), link, front.now + WELCOME_MAX);
                }
                Event::Close { link } => self.conns.close_link(link),
                Event::Ready => self.is_ready = true,
                Event::Ended { session, .. } if self.core.is_wait_session(session) => {
                    let has_waits = self.core.open_requests().any(|it| it.request().wait_ms() > 0);
                    front
                        .count("wait session", if has_waits { "lost with waits" } else { "ended" });
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn begin(&mut self, exchange: u64, order: Order, front: &mut Front) {
        let state = match order {
            Order::Lock { claim, order, ask } => {
                let (now, random) = (self.local(front.now), self.core.new_id());
                let (acquisition, is_undone) = match ask.request() {
                    Request::Lock(LockRequest::LockAcquireFor(it)) => {
                        (Acquisition::acquire(now, order, &it, random), order.key.is_none())
                    }
                    Request::Lock(LockRequest::LockConvert(it)) => {
                        (Acquisition::convert(now, order, &it, random), false)
                    }
                    other => unreachable!("a lock order does not {other}"),
                };
                front.checker().locks.on_attempt(
                    (self.id, exchange),
                    claim,
                    order.keep_ms,
                    is_undone,
                );
                self.call_for(front.now, exchange, &acquisition);
                Exchange::Lock(acquisition, front.now + millis(ask.request().wait_ms()) * 9 / 10)
            }
            Order::Calls { ask, behalf, name } => {
                let mut scratch = Vec::new();
                let rewritten = behalf.and_then(|it| it.rewrite(&ask.request(), &mut scratch));
                let ask = rewritten.map_or_else(|| ask.clone(), Encoded::of);
                let asked = match name {
                    Some(name) => {
                        self.call_in(front.now, exchange, ask, &name);
                        None
                    }
                    None => Some(self.call_from(front.now, exchange, &ask, 0)),
                };
                Exchange::Calls(None, asked)
            }
        };
        self.exchanges.insert(exchange, state);
    }

    fn call_for(&mut self, now: Time, exchange: u64, acquisition: &Acquisition) {
        self.call_in(now, exchange, Encoded::of(acquisition.request()), acquisition.name());
    }

    /// Submits a call to the shard that `name` maps to.
    fn call_in(&mut self, now: Time, exchange: u64, ask: Encoded, name: &[u8]) {
        let call = self.core.submit_for(self.local(now), submission(ask, None), name);
        self.calls.insert(call, exchange);
    }

    /// Makes a call in each known shard from `first` on. Returns the number of known shards.
    fn call_from(&mut self, now: Time, exchange: u64, ask: &Encoded, first: u32) -> u32 {
        let count = self.core.layout().count();
        for shard in first..count {
            let call = self.core.submit(self.local(now), submission(ask.clone(), Some(shard)));
            self.calls.insert(call, exchange);
        }
        count
    }

    fn hang_up(&mut self, exchange: u64, front: &mut Front) {
        if self.exchanges.remove(&exchange).is_some() {
            front.checker().locks.on_dropped(front.now, (self.id, exchange));
            let now = self.local(front.now);
            let open = self.calls.iter().filter(|(_, it)| **it == exchange);
            for call in open.map(|(call, _)| *call).collect::<Vec<_>>() {
                self.calls.remove(&call);
                self.core.abandon(now, call);
            }
        }
    }

    fn on_finished(&mut self, it: &Finished<'_, Encoded>, front: &mut Front) -> Result<(), String> {
        let exchange = self.calls.remove(&it.call).ok_or("an abandoned call is reported")?;
        let answer = match &it.outcome {
            Outcome::Done { reply: Reply::Done { token, .. }, .. } => Answer::Done(*token),
            Outcome::Done { reply: Reply::Queue(page), .. } => Answer::Rows(page.rows.to_vec()),
            Outcome::Done { reply: Reply::Locks(page), .. } => Answer::Rows(page.rows.to_vec()),
            Outcome::Done { .. } => Answer::Done(0),
            Outcome::Refused { code, .. } => Answer::Refused(*code),
            Outcome::Failed(_) => Answer::Lost,
        };
        match self.exchanges.remove(&exchange).expect("an open call has an exchange") {
            Exchange::Lock(mut acquisition, waits_until) => {
                let has_lease = matches!(it.ask.request(), Request::Lock(LockRequest::LockAcquireAs(it)) if it.ttl_ms > 0);
                let is_early = has_lease
                    && answer == Answer::Refused(Code::OwnerUnknown)
                    && front.now < waits_until;
                let was_granted = front.checker().locks.was_granted((self.id, exchange));
                hold!(!is_early || was_granted, "a lease ends while it waits");
                let goes_on =
                    self.advance(exchange, &mut acquisition, answer, front) == Progress::Next;
                hold!(!is_early || goes_on, "a wait ends with the lease of an unreported grant");
                if goes_on {
                    self.exchanges.insert(exchange, Exchange::Lock(acquisition, waits_until));
                }
            }
            Exchange::Calls(earlier, asked) => {
                // Also call any shards that the client core has learned of since the request began.
                let asked = asked.map(|first| self.call_from(front.now, exchange, &it.ask, first));
                // Report the first failure among the shards' answers. As in the real gateway,
                // `OwnerUnknown` replaces any earlier failure.
                let is_ended = answer == Answer::Refused(Code::OwnerUnknown);
                let failed = earlier.filter(|it| !is_ended && !matches!(it, Answer::Done(_)));
                let answer = failed.unwrap_or(answer);
                if self.calls.values().any(|other| *other == exchange) {
                    self.exchanges.insert(exchange, Exchange::Calls(Some(answer), asked));
                } else {
                    front.answer(exchange, answer);
                }
            }
        }
        Ok(())
    }

    fn advance(
        &mut self,
        exchange: u64,
        acquisition: &mut Acquisition,
        answer: Answer,
        front: &mut Front,
    ) -> Progress {
        let result = match answer {
            Answer::Done(token) => Ok(token),
            Answer::Refused(code) => Err(Some(code)),
            _ => Err(None),
        };
        let progress = acquisition.on_answer(self.local(front.now), result);
        let renews = acquisition.request().facts().kind() == OwnerRenew::KIND;
        if result == Err(None) {
            front.checker().locks.on_dropped(front.now, (self.id, exchange));
        } else if renews || progress != Progress::Next {
            front.checker().locks.on_answered(front.now, (self.id, exchange));
        }
        match progress {
            Progress::Next => {
                front.count("acquisition", if renews { "renews a late grant" } else { "waits" });
                self.call_for(front.now, exchange, acquisition);
            }
            Progress::Granted(granted) => front.answer(exchange, Answer::Granted(granted)),
            Progress::Failed => front.answer(exchange, answer),
        }
        progress
    }
}
