//! A scenario in which more consumers wait on a queue than one log entry can serve, so that ready
//! messages and waiters briefly coexist.
//!
//! Waiters are served in order, and a new consumer queues behind them. A delivery can be acked or
//! nacked only under the name of its own queue. Both rules are checked for a plain queue and for a
//! topic.

use super::shards::{COORDINATED, SESSIONS, Shards};
use engine::entry::kind;
use engine::machine::{Applied, MachineConfig, Outcome, Wake};
use std::collections::VecDeque;
use wire::message::{QueueAck, QueueConfigure, QueuePop, QueueReceive, QueueSend};
use wire::queues::{Draft, Fill, Policy, PolicyAction, Row, SubQueue};
use wire::random::Random;
use wire::{Call, Code, Request};

const NAME: &[u8] = b"crowded";
/// The maximum number of messages in one send.
const MESSAGES: usize = 1_000;
/// A timeout that is longer than the run.
const LONG_MS: u32 = 60_000;

struct Crowd {
    shards: Shards,
    rng: Random,
    /// The calls that wait, the oldest first.
    waiters: VecDeque<([u8; 16], u64)>,
    /// The message id and delivery number of each pop that was served.
    popped: Vec<(u64, u32)>,
    calls: usize,
}

pub(crate) fn run(config: MachineConfig, mut rng: Random) -> Result<(), String> {
    for is_topic in [false, true] {
        let (shards, rng) = (Shards::new(config, 1, COORDINATED), rng.fork());
        let mut crowd =
            Crowd { shards, rng, waiters: VecDeque::new(), popped: Vec::new(), calls: 0 };
        let what = if is_topic { "topic" } else { "plain queue" };
        crowd.run(is_topic).map_err(|why| format!("a crowd at a {what}: {why}"))?;
    }
    Ok(())
}

impl Crowd {
    fn run(&mut self, is_topic: bool) -> Result<(), String> {
        let call = Call::NONE;
        if is_topic {
            let policy = &Policy { partitions: 1, ..Policy::DEFAULT }.to_bytes();
            let how = PolicyAction::Set;
            self.shards.call(QueueConfigure {
                call,
                version: 0,
                partition: 0,
                how,
                name: NAME,
                policy,
            });
        }
        for _ in 0..self.rng.usize(600..750) {
            self.ask()?;
        }
        let drafts = &Draft::of(b"m").to_bytes().repeat(MESSAGES);
        self.shards.call(QueueSend { call, version: 0, name: NAME, drafts });
        self.serve()?;
        hold!(!self.waiters.is_empty(), "one entry serves them all: the crowd is too small");
        for _ in 0..self.rng.usize(1..8) {
            self.ask()?;
        }
        for _ in 0..MESSAGES / 100 {
            self.shards.apply(0, kind::TICK, &[]);
            self.serve()?;
        }
        hold!(self.waiters.is_empty(), "{} consumers wait beside messages", self.waiters.len());
        let (id, delivery) = *self.rng.choice(&self.popped).ok_or("no pop was served")?;
        let astray = self.shards.call(QueueAck { call, id, delivery, name: b"another" });
        let is_refused = astray == Applied::Done(Outcome::refused(Code::MessageUnknown));
        hold!(is_refused, "an ack under another queue's name comes to {astray:?}");
        let own = self.shards.call(QueueAck { call, id, delivery, name: NAME });
        hold!(own == Applied::Done(Outcome::Done { token: 0 }), "an ack comes to {own:?}");
        Ok(())
    }

    /// Makes one more consumer ask for a message. Consumers do not use session 0, which is the
    /// producer's.
    fn ask(&mut self) -> Result<(), String> {
        self.calls += 1;
        let session = 1 + (self.calls % usize::from(SESSIONS - 1)) as u8;
        let (call, wait_ms, visibility_ms, name) = (Call::NONE, LONG_MS, LONG_MS, NAME);
        let (sub_queue, fill) = (SubQueue::Live, Fill::Spread);
        #[rustfmt::skip]
        let request: Request<'_> = match self.rng.bool() {
            true => QueuePop { call, wait_ms, visibility_ms, name }.into(),
            false => QueueReceive { call, wait_ms, visibility_ms, most: 1, side: sub_queue, fill, ahead: 0, overflow: 0, name }.into(),
        };
        let (sequence, applied) = self.shards.call_in(session, 1, request);
        self.serve()?;
        match applied {
            Applied::Waiting => self.waiters.push_back((self.shards.session(session), sequence)),
            Applied::Done(Outcome::Delivered { .. } | Outcome::Deliveries(_)) => {
                hold!(self.waiters.is_empty(), "a call overtakes {} that wait", self.waiters.len());
            }
            other => return Err(format!("a call comes to {other:?}")),
        }
        Ok(())
    }

    /// Checks that the woken consumers were at the front of the wait queue.
    fn serve(&mut self) -> Result<(), String> {
        for Wake { session, sequence, outcome } in self.shards.wakes.drain(..) {
            let is_first = self.waiters.pop_front() == Some((session.0, sequence));
            hold!(is_first, "a consumer is served before its turn");
            match outcome {
                Outcome::Delivered { id, delivery } => self.popped.push((id, delivery)),
                Outcome::Deliveries(_) => {}
                other => return Err(format!("a wait ends with {other:?}")),
            }
        }
        Ok(())
    }
}
