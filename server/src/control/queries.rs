//! Status queries to all engines. One runs at a time, and its result is reused for a short while.

use super::Cores;
use crate::http::GATHERED_FOR;
use async_channel::Sender;
use async_lock::Mutex;
use engine::status::EngineStatus;
use node::io::executor;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the engines may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The questions that are open, and the last answers.
pub struct Queries {
    next_ticket: Cell<u64>,
    open: RefCell<BTreeMap<u64, Sender<EngineStatus>>>,
    last: RefCell<Option<(Instant, Vec<EngineStatus>)>>,
    /// One question at a time; whoever waited takes its answers.
    turn: Mutex<()>,
}

impl Default for Queries {
    fn default() -> Self {
        Queries {
            next_ticket: Cell::new(1),
            open: RefCell::default(),
            last: RefCell::default(),
            turn: Mutex::new(()),
        }
    }
}

impl Queries {
    /// The state of the engines that answer in time, in order.
    pub async fn ask(&self, cores: &Cores, engines: u32) -> Vec<EngineStatus> {
        let _turn = self.turn.lock().await;
        if let Some((at, answers)) = &*self.last.borrow()
            && at.elapsed() < GATHERED_FOR
        {
            return answers.clone();
        }
        self.ask_anew(cores, engines).await
    }

    /// The same, as they are after all that they were told so far.
    pub async fn ask_anew(&self, cores: &Cores, engines: u32) -> Vec<EngineStatus> {
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        let (sender, receiver) = async_channel::bounded(engines as usize);
        self.open.borrow_mut().insert(ticket, sender);
        cores.ask(ticket);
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

    /// An engine's answer. One that comes too late is thrown away.
    pub fn answer(&self, ticket: u64, status: EngineStatus) {
        if let Some(open) = self.open.borrow().get(&ticket) {
            // There is room for one answer of each engine.
            let _ = open.try_send(status);
        }
    }
}
