//! Status queries to all engines. Only one query runs at a time, and its result is cached briefly.

use super::WeakDataPlane;
use crate::http::GATHERED_FOR;
use async_channel::Sender;
use async_lock::Mutex;
use engine::status::EngineStatus;
use node::io::executor;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The time allowed for the engines to answer a status query.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The pending queries, and the cached result of the last one.
pub struct Queries {
    next_ticket: Cell<u64>,
    open: RefCell<BTreeMap<u64, Sender<EngineStatus>>>,
    last: RefCell<Option<(Instant, Vec<EngineStatus>)>>,
    /// Serializes queries. A caller that had to wait reuses the cached result.
    serial: Mutex<()>,
}

impl Default for Queries {
    fn default() -> Self {
        Queries {
            next_ticket: Cell::new(1),
            open: RefCell::default(),
            last: RefCell::default(),
            serial: Mutex::new(()),
        }
    }
}

impl Queries {
    /// Returns the status of each engine that answers within `ANSWER_WITHIN`, sorted by engine
    /// index. A result younger than `GATHERED_FOR` is reused.
    pub async fn ask(&self, data_plane: &WeakDataPlane, engines: u32) -> Vec<EngineStatus> {
        let _guard = self.serial.lock().await;
        if let Some((at, answers)) = &*self.last.borrow()
            && at.elapsed() < GATHERED_FOR
        {
            return answers.clone();
        }
        self.ask_uncached(data_plane, engines).await
    }

    /// Queries the engines' status, bypassing the cache. The result reflects every message sent to
    /// the engines before this call.
    pub async fn ask_uncached(
        &self,
        data_plane: &WeakDataPlane,
        engines: u32,
    ) -> Vec<EngineStatus> {
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        let (sender, receiver) = async_channel::bounded(engines as usize);
        self.open.borrow_mut().insert(ticket, sender);
        data_plane.ask(ticket);

        let mut answers = Vec::with_capacity(engines as usize);
        let until = Instant::now() + ANSWER_WITHIN;
        while answers.len() < engines as usize {
            let left = until.saturating_duration_since(Instant::now());
            let Some(Ok(status)) = executor::timeout(left, receiver.recv()).await else { break };
            answers.push(status);
        }
        self.open.borrow_mut().remove(&ticket);

        answers.sort_by_key(|status| status.engine);
        self.last.replace(Some((Instant::now(), answers.clone())));
        answers
    }

    /// Delivers an engine's answer. A late answer is dropped.
    pub fn answer(&self, ticket: u64, status: EngineStatus) {
        if let Some(open) = self.open.borrow().get(&ticket) {
            // The channel cannot be full, because it has room for one answer per engine.
            let _ = open.try_send(status);
        }
    }
}
