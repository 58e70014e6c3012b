//! One topic client. It drives the real client core, and passes each reply to its shard's topic model. [`super::roles`] chooses
//! its calls.

use super::generator::Habits;
use super::roles::{Mind, Role};
use crate::clients::connections::Connections;
use crate::clients::driver::{SESSION, Send, Sent, WELCOME_MAX, moment};
use crate::clients::encoded::Encoded;
use crate::layout::{EngineId, FOUNDERS, seat_at};
use crate::model::topics::replies::refusal;
use crate::model::{Model, owner};
use crate::workload::topics::is_topic_workload;
use client::core::{Ask, CallId, Caller, Core, Event, Order, Settings, Trouble};
use engine::ids::Index;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::Request;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::Welcome;
use wire::random::Random;

const SESSION_TTL: Duration = Duration::from_secs(1);
/// A call is given up after so long.
const CALL_MAX: Duration = Duration::from_secs(2);

pub(crate) struct TopicClient {
    pub id: u32,
    pub role: Role,
    pub habits: Habits,
    pub mind: Mind,
    pub core: Core<Encoded>,
    pub lines: Connections,
    pub chance: Random,
    pub now: Time,
    /// Frames of a connection don't overtake each other.
    pub last_arrival: Time,
    pub open: Vec<CallId>,
    /// The tries that were sent, by generation and request: how far the shard of their name had come.
    tries: BTreeMap<(u32, u64), (Index, Encoded)>,
    is_ready: bool,
    asleep_until: Time,
}

impl TopicClient {
    pub fn new(id: u32, role: Role, habits: Habits, mut chance: Random) -> TopicClient {
        let addresses = (1..=FOUNDERS).map(|node| Arc::from(format!("node{node}:7400"))).collect();
        let settings = Settings {
            addresses,
            map: None,
            session_ttl: SESSION_TTL,
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: chance.id(),
        };
        let now = Time(0);
        TopicClient {
            id,
            role,
            habits,
            mind: Mind::default(),
            core: Core::new(moment(now), settings),
            lines: Connections::new(id),
            chance,
            now,
            last_arrival: now,
            open: Vec::new(),
            tries: BTreeMap::new(),
            is_ready: false,
            asleep_until: now,
        }
    }

    /// Lets its core see that time passed, and does it some harm. False: it sleeps.
    pub fn tick(&mut self, now: Time, is_harmed: bool) -> bool {
        self.now = now;
        if now < self.asleep_until {
            return false;
        }
        while let Some(link) = self.lines.take_unwelcome(now) {
            self.core.on_closed(moment(now), link, Trouble::world("no welcome"));
        }
        self.core.tick(moment(now));
        self.settle();
        match (self.chance.u32(..600), self.role) {
            _ if !is_harmed || !self.is_ready => {}
            (0, Role::Consumer) => self.asleep_until = now + SESSION_TTL * 2,
            (1..8, Role::Consumer) | (1..3, _) => self.core.renew_session(moment(now), SESSION),
            (8..40, _) => {
                if let Some(call) = self.chance.choice(&self.open) {
                    self.core.ask_again(moment(now), *call);
                }
            }
            _ => {}
        }
        true
    }

    /// An engine is gone, and with it the connection to it.
    pub fn forget(&mut self, now: Time, at: EngineId) {
        if let Some(link) = self.lines.forget(at) {
            self.core.on_closed(moment(now), link, Trouble::world("the node is gone"));
        }
    }

    pub fn ask<'a>(&mut self, request: impl Into<Request<'a>>) {
        self.ask_in(None, request);
    }

    /// The same of a certain shard.
    pub fn ask_in<'a>(&mut self, shard: Option<u32>, request: impl Into<Request<'a>>) {
        if self.is_ready {
            let (ask, caller) = (Encoded::of(request), Caller::Waits);
            let order =
                Order { ask, session: SESSION, shard, limit: CALL_MAX, bound: None, caller };
            self.open.push(self.core.submit(moment(self.now), order));
        }
    }

    /// Does what its core left to be done.
    fn settle(&mut self) {
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(&finished);
        }
        while let Some(event) = self.core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    self.lines.open(seat_at(&address, engine), link, self.now + WELCOME_MAX)
                }
                Event::Close { link } => self.lines.close_link(link),
                Event::Ready => self.is_ready = true,
                _ => {}
            }
        }
    }

    pub fn take_sends(&mut self, models: &[Model]) -> Vec<Send> {
        self.settle();
        self.lines.send_unnoted(&mut self.core);
        let sends = if self.now < self.asleep_until { Vec::new() } else { self.lines.take_sends() };
        for Send { conn, what, .. } in &sends {
            if let Sent::Frame { frame, .. } = what
                && let Ok(Some(frame)) = wire::split(frame, FRAME_BYTES_MAX)
                && let Ok(request) = Request::decode(frame.header.kind, frame.body)
                && is_topic_workload(&request)
            {
                let ask = Encoded::of(request);
                let tried = (models[owner(models, ask.name())].index, ask);
                self.tries.insert((conn.generation, frame.header.request), tried);
            }
        }
        sends
    }

    pub fn on_bytes(
        &mut self,
        now: Time,
        generation: u32,
        mut bytes: &[u8],
        models: &mut [Model],
    ) -> Result<(), String> {
        self.now = now;
        while let Some(frame) = wire::split(bytes, FRAME_BYTES_MAX).map_err(|e| e.to_string())? {
            bytes = &bytes[frame.used..];
            if let Some((since, ask)) = self.tries.remove(&(generation, frame.header.request))
                && let shard = owner(models, ask.name())
                && !(refusal(&frame) == Some(wire::Code::WrongShard)
                    && models[shard].unheard_of().is_some_and(|(_, index)| index >= since))
                && let Some(judge) = &mut models[shard].judge
            {
                let request = ask.request();
                let explained = judge.explain(&request, since, &frame);
                explained
                    .map_err(|why| format!("hand {}, shard {shard}, {request}: {why}", self.id))?;
            }
            let Some(link) = self.lines.link(generation) else { continue };
            if frame.header.kind == Welcome::KIND {
                let welcome = Welcome::decode(frame.body).map_err(|e| e.to_string())?;
                self.lines.welcomed(generation);
                self.core.on_connected(moment(now), link, &welcome);
            } else if let Some(finished) =
                self.core.on_frame(moment(now), link, &frame.header, frame.body)
            {
                self.on_finished(&finished);
            }
            self.settle();
        }
        Ok(())
    }
}
