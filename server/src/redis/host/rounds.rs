//! Passes the rounds of scripts that a thread's shard leaders begin to the Lua threads, and their
//! keys and results between the two. Every node does this, whether or not it has a Redis port.

use super::mail::Message;
use crate::redis::workers::{Owner, Source, Worker};
use crate::redis::{Port, interpreter};
use engine::effects::{RoundId, ScriptEvent, ScriptOrder};
use keyspace::job::{self, Effects, Job};
use node::data_plane::FrontIo;
use resp::script::Purpose;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::Duration;

/// The time after which a round stops waiting for a key, and has its requests sent again. The round
/// that has reserved the key may be waiting for this one's thread.
const KEY_WITHIN: Duration = Duration::from_secs(1);

/// The rounds that have begun on one data thread, and have not ended.
pub struct Rounds {
    port: Arc<Port>,
    thread: usize,
    running: BTreeMap<RoundId, Round>,
}

struct Round {
    /// The position of its engine on the thread.
    engine_index: usize,
    /// The channel for the keys that it asks for. Dropping it cancels the round.
    keys: Sender<job::Copy>,
}

impl Rounds {
    pub fn new(port: Arc<Port>, thread: usize) -> Rounds {
        Rounds { port, thread, running: BTreeMap::new() }
    }

    /// Carries out the engines' orders.
    #[inline]
    pub fn take_orders(&mut self, io: &mut FrontIo<'_>) {
        while let Some((engine_index, orders)) = io.next_script_orders() {
            for order in orders {
                self.on_order(engine_index, order);
            }
        }
    }

    /// Tells a round's engine that it needs a key.
    pub fn on_asked(&mut self, io: &mut FrontIo<'_>, id: RoundId, key: &[u8]) {
        if let Some(round) = self.running.get(&id) {
            io.on_script_event(round.engine_index, id, ScriptEvent::Asks(key));
        }
    }

    /// Passes a round's effects to its engine.
    pub fn on_ended(&mut self, io: &mut FrontIo<'_>, id: RoundId, effects: &[Effects]) {
        if let Some(round) = self.running.remove(&id) {
            io.on_script_event(round.engine_index, id, ScriptEvent::Ended(effects));
        }
    }

    fn on_order(&mut self, engine_index: usize, order: ScriptOrder) {
        match order {
            ScriptOrder::Run(id, job) => {
                let (keys, supplied) = mpsc::channel();
                self.running.insert(id, Round { engine_index, keys });
                self.start(id, *job, supplied);
            }
            ScriptOrder::Supply(id, copy) => {
                let _has_ended = self.running.get(&id).map(|round| round.keys.send(copy));
            }
            ScriptOrder::Cancel(id) => drop(self.running.remove(&id)),
        }
    }

    fn start(&self, id: RoundId, job: Job, supplied: Receiver<job::Copy>) {
        let owner = Owner { principal: job.principal, source: Source::Round(id) };
        let port = Arc::clone(&self.port);
        let thread = self.thread;

        let task = move |worker: &mut Worker<'_>| {
            let is_cancelled = supplied.try_recv() == Err(TryRecvError::Disconnected);
            if is_cancelled {
                return;
            }

            // After a timeout, a late key could be taken for the next one.
            let mut has_timed_out = false;
            let mut fetch = |name: &[u8]| {
                if has_timed_out {
                    return None;
                }
                port.hosts.send(thread, Message::Asks(id, name.into()));
                let copy = supplied.recv_timeout(KEY_WITHIN).ok();
                has_timed_out = copy.is_none();
                copy
            };

            let requests = job.requests.len();
            let effects = interpreter::run(&port, worker, job, Purpose::Entry, &mut fetch);
            let effects = effects.unwrap_or_else(|| vec![Effects::default(); requests]);
            port.hosts.send(thread, Message::RoundEnded(id, effects));
        };

        // The leader gives up a round that does not end.
        if let Err(why) = self.port.scripts.workers.submit(owner, Box::new(task)) {
            tracing::warn!("cannot start a thread for scripts: {why}");
        }
    }
}
