//! One topic client. It drives the real client core, and passes each reply to its shard's topic
//! model. [`super::roles`] chooses its calls.

use super::generator::Parameters;
use super::roles::{ClientState, Role};
use crate::clients::connections::Connections;
use crate::clients::driver::{SESSION, WELCOME_MAX, moment};
use crate::clients::encoded::Encoded;
use crate::clients::sends::{Send, Sent};
use crate::layout::engine_at;
use crate::layout::initial_addresses;
use crate::model::topics::replies::refusal;
use crate::model::{Model, owner};
use crate::workload::topics::is_topic_workload;
use client::core::{
    CallId, Caller, ConnectionError, Core, Event, Settings, ShardRequest, Submission,
};
use engine::ids::Index;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;

use wire::Request;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::Welcome;
use wire::random::Random;

const SESSION_TTL: Duration = Duration::from_secs(1);
/// The timeout of a call.
const CALL_MAX: Duration = Duration::from_secs(2);

pub(crate) struct TopicClient {
    pub id: u32,
    pub role: Role,
    pub parameters: Parameters,
    pub state: ClientState,
    pub core: Core<Encoded>,
    pub conns: Connections,
    pub rng: Random,
    pub now: Time,
    /// The time of the client's next step.
    pub step_at: Time,
    pub open: Vec<CallId>,
    /// The unanswered attempts, by connection generation and request id. Each has its shard's
    /// commit index at the time of sending.
    tries: BTreeMap<(u32, u64), (Index, Encoded)>,
    is_ready: bool,
    asleep_until: Time,
}

impl TopicClient {
    pub fn new(id: u32, role: Role, parameters: Parameters, mut rng: Random) -> TopicClient {
        let settings = Settings {
            addresses: initial_addresses(),
            map: None,
            session_ttl: SESSION_TTL,
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: rng.id(),
        };
        let now = Time(0);
        let mut core = Core::new(moment(now), settings);
        if id.is_multiple_of(2) {
            core.outlast_outages();
        }
        TopicClient {
            id,
            role,
            parameters,
            state: ClientState::default(),
            core,
            conns: Connections::new(id),
            rng,
            now,
            step_at: now,
            open: Vec::new(),
            tries: BTreeMap::new(),
            is_ready: false,
            asleep_until: now,
        }
    }

    /// Runs the core's timers, and may inject a client fault. Returns false while the client
    /// sleeps.
    pub fn tick(&mut self, now: Time, has_faults: bool) -> bool {
        self.now = now;
        if now < self.asleep_until {
            return false;
        }
        while let Some(link) = self.conns.take_timed_out(now) {
            self.core.on_closed(moment(now), link, ConnectionError::io("no welcome"));
        }
        self.core.tick(moment(now));
        self.drain_core();
        match (self.rng.u32(..600), self.role) {
            _ if !has_faults || !self.is_ready => {}
            (0, Role::Consumer) => self.asleep_until = now + SESSION_TTL * 2,
            (1..8, Role::Consumer) | (1..3, _) => self.core.renew_session(moment(now), SESSION),
            (8..40, _) => {
                if let Some(call) = self.rng.choice(&self.open) {
                    self.core.resend(moment(now), *call);
                }
            }
            _ => {}
        }
        true
    }

    pub fn ask<'a>(&mut self, request: impl Into<Request<'a>>) {
        self.ask_in(None, request);
    }

    /// Submits a request to `shard`, or if that is `None`, to the shard that the request's name
    /// hashes to.
    pub fn ask_in<'a>(&mut self, shard: Option<u32>, request: impl Into<Request<'a>>) {
        if self.is_ready {
            let (ask, caller) = (Encoded::of(request), Caller::Waits);
            let order =
                Submission { ask, session: SESSION, shard, limit: CALL_MAX, bound: None, caller };
            self.open.push(self.core.submit(moment(self.now), order));
        }
    }

    /// Handles the core's finished calls and events.
    fn drain_core(&mut self) {
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(&finished);
        }
        while let Some(event) = self.core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    self.conns.open(engine_at(&address, engine), link, self.now + WELCOME_MAX)
                }
                Event::Close { link } => self.conns.close_link(link),
                Event::Ready => self.is_ready = true,
                _ => {}
            }
        }
    }

    pub fn take_sends(&mut self, models: &[Model]) -> Vec<Send> {
        self.drain_core();
        self.conns.send_untracked(&mut self.core);
        let sends = self.conns.take_sends(|_| self.now >= self.asleep_until);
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
            {
                let request = ask.request();
                let explained = models[shard].topics.check_reply(&request, since, &frame);
                explained.map_err(|why| {
                    format!("topic client {}, shard {shard}, {request}: {why}", self.id)
                })?;
            }
            let Some(link) = self.conns.link(generation) else { continue };
            if frame.header.kind == Welcome::KIND {
                let welcome = Welcome::decode(frame.body).map_err(|e| e.to_string())?;
                self.conns.welcomed(generation);
                self.core.on_connected(moment(now), link, &welcome);
            } else if let Some(finished) =
                self.core.on_frame(moment(now), link, &frame.header, frame.body)
            {
                self.on_finished(&finished);
            }
            self.drain_core();
        }
        Ok(())
    }
}
