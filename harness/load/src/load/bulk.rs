//! A blocking session that fills or drains the queues of one shard, with a few large requests in
//! flight.
//!
//! If the leader is busy or unreachable, all requests in flight are resent with the same sequence
//! numbers.

use super::SessionId;
use super::batches::{ack, receive};
use super::router::{leader, topology};
use crate::cluster::Servers;
use crate::cluster::ask::{Ask, AskError};
use std::time::{Duration, Instant};
use wire::limits::{RECEIVE_MESSAGES_MAX, SESSION_TTL_MS_MAX};
use wire::message::{QueueReceive, QueueRows, QueueSend, SessionClose, SessionOpen};
use wire::queues::{Envelope, Fill, Receipt, Row};
use wire::{Call, Code, Request};

/// The time limit for a request, including its retries.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The error codes that are worth a retry.
const RETRYABLE: [Code; 6] = [
    Code::NotLeader,
    Code::Stopping,
    Code::Busy,
    Code::Unavailable,
    Code::NotReady,
    Code::LevelTooLow,
];

/// A session for bulk queue operations on one shard. It is closed on drop.
pub struct Bulk {
    servers: Servers,
    shard: u32,
    session: SessionId,
    sequence_next: u64,
    ask: Option<Ask>,
    /// The number of times that requests were resent.
    pub retries: u64,
}

impl Bulk {
    /// Creates a client for bulk requests to `shard`. It does not connect until its first request.
    pub fn new(servers: &Servers, shard: u32, session: SessionId) -> Bulk {
        Bulk { servers: servers.clone(), shard, session, sequence_next: 1, ask: None, retries: 0 }
    }

    /// Sends the messages that are encoded in `drafts`.
    ///
    /// # Errors
    /// [`AskError`] if the request fails, or any message is not queued.
    pub fn send(&mut self, name: &[u8], drafts: &[u8]) -> Result<(), AskError> {
        let answers =
            self.calls(1, |_, call| QueueSend { call, version: 0, name, drafts }.into())?;
        self.all_done(&answers)
    }

    /// Makes `receives` concurrent receive calls, passes each message to `show`, and acks them all.
    /// Returns the number of messages.
    ///
    /// # Errors
    /// [`AskError`] if a request fails, or an acknowledgement is refused.
    pub fn consume(
        &mut self,
        name: &[u8],
        receives: usize,
        fill: Fill,
        mut show: impl FnMut(&Envelope<'_>),
    ) -> Result<u64, AskError> {
        let answers = self.calls(receives, |_, call| {
            QueueReceive { fill, ..receive(call, name, RECEIVE_MESSAGES_MAX) }.into()
        })?;
        let mut receipts = Vec::new();
        for answer in &answers {
            for message in Envelope::each(self.rows(answer)?) {
                let message = message.map_err(|why| self.nonsense(why))?;
                show(&message);
                Receipt { id: message.label.id, number: message.label.delivery }
                    .write(&mut receipts);
            }
        }
        let parts: Vec<_> =
            receipts.chunks(RECEIVE_MESSAGES_MAX as usize * Receipt::BYTES).collect();
        let answers = self.calls(parts.len(), |at, call| ack(call, name, parts[at]))?;
        self.all_done(&answers).map(|()| (receipts.len() / Receipt::BYTES) as u64)
    }

    /// Makes `count` pipelined calls, and returns their replies in any order. Replies that report
    /// an empty queue are omitted.
    ///
    /// # Errors
    /// [`AskError`] if a call is refused with a code that is not retryable, or the retries run out
    /// of time.
    pub fn calls<'a>(
        &mut self,
        count: usize,
        request: impl Fn(usize, Call) -> Request<'a>,
    ) -> Result<Vec<Vec<u8>>, AskError> {
        let (session, answered_below, since) = (self.session, self.sequence_next, Instant::now());
        let call = |at| Call { session, sequence: answered_below + at as u64, answered_below };
        self.sequence_next += count as u64;
        loop {
            let tried = self.try_once((0..count).map(|at| request(at, call(at))));
            let passes = match &tried {
                Err(AskError::Refused { code, .. }) => {
                    code.is_some_and(|it| RETRYABLE.contains(&it))
                }
                other => other.is_err(),
            };
            if !passes || since.elapsed() > ANSWER_MAX {
                return tried;
            }
            self.retries += 1;
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn try_once<'a>(
        &mut self,
        requests: impl Iterator<Item = Request<'a>>,
    ) -> Result<Vec<Vec<u8>>, AskError> {
        let mut ask = self.ask.take().map_or_else(|| self.connect(), Ok)?;
        let mut answers = Vec::new();
        for _ in 0..ask.send_all(self.shard, requests)? {
            match ask.receive() {
                Err(AskError::Refused { code: Some(Code::QueueEmpty), .. }) => {}
                heard => answers.push(heard?.1),
            }
        }
        self.ask = Some(ask);
        Ok(answers)
    }

    fn connect(&self) -> Result<Ask, AskError> {
        let topology = topology(&self.servers).ok_or_else(|| self.nonsense("no node answers"))?;
        let mut ask = leader(&topology, &self.servers.credentials, self.shard, self.session)?.0;
        ask.wait_at_most(ANSWER_MAX)?;
        let open = SessionOpen { session: self.session, ttl_ms: SESSION_TTL_MS_MAX };
        ask.call(SessionOpen::KIND, self.shard, |out| open.encode(out))?;
        Ok(ask)
    }

    fn all_done(&self, answers: &[Vec<u8>]) -> Result<(), AskError> {
        answers.iter().try_for_each(|answer| {
            let mut receipts = Receipt::each(self.rows(answer)?);
            let refused = receipts.find(|it| !matches!(it, Ok(Receipt { number: 0, .. })));
            refused.map_or(Ok(()), |it| Err(self.nonsense(format!("{it:?}"))))
        })
    }

    fn rows<'a>(&self, answer: &'a [u8]) -> Result<&'a [u8], AskError> {
        QueueRows::decode(answer).map(|it| it.rows).map_err(|why| self.nonsense(why))
    }

    fn nonsense(&self, what: impl std::fmt::Display) -> AskError {
        AskError::Unexpected { address: self.servers.addresses[0], what: what.to_string() }
    }
}

impl Drop for Bulk {
    fn drop(&mut self) {
        let (Some(ask), session) = (&mut self.ask, self.session) else { return };
        // If this fails, the session ends when its TTL expires.
        let _ =
            ask.call(SessionClose::KIND, self.shard, |out| SessionClose { session }.encode(out));
    }
}
