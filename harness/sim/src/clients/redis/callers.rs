//! The users of a front. Each sends a pipeline, and checks its replies.

use super::Shared;
use super::bank::COUNTER;
use bytes::Bytes;
use engine::time::{Duration, Time};
use resp::shortcut::{Case, Operand, Template};
use resp::{Reply, Shortcut};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;
use wire::cache::redis::Epoch;

/// The TTL of a lock, in milliseconds. It outlasts a run.
const LOCK_MS: i64 = 600_000;
const RELEASE: &str = "release";

/// A reply as text, such as `OK`, `7` or `nil`.
pub(super) enum Answer {
    Done(String),
    NotApplied,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
enum Command {
    Set(usize, i64),
    Add(usize, i64),
    Get(usize),
    Delete(usize),
    /// Increments the bank's counter, whose floor was this.
    Count(i64),
    Take,
    /// Releases the lock, with the caller's token or with another.
    Release(bool),
    Ttl,
}

pub(super) struct Caller {
    id: usize,
    /// True if it uses a lock. Otherwise it uses keys of its own, and the counter.
    locks: bool,
    /// The suffix of its keys, or of the lock. After an unknown outcome, they are not used again.
    generation: u64,
    values: [Option<i64>; 3],
    /// The epoch in which it took the lock, and the time until which it keeps it.
    held: Option<(Epoch, Time)>,
    pending: VecDeque<Command>,
    is_unsure: bool,
    next_at: Time,
    /// The time of its last reply that was not an error.
    pub answered_at: Time,
}

/// The script that deletes a key if it has a given value.
pub(super) fn release_script() -> front::Script {
    let reply = |case, number| (case, Some(Reply::Integer(number)));
    let replies = vec![
        reply(Case::Absent, 0),
        reply(Case::Present(false, Ordering::Equal), 0),
        reply(Case::Present(true, Ordering::Equal), 1),
    ];
    let write = Template { name: b"del".into(), operand: None };
    let shortcut = Shortcut {
        arguments: 1,
        numbers: Vec::new(),
        count: None,
        expected: Some(Operand::Argument(0)),
        write,
        limit: None,
        replies,
    };
    front::Script {
        digest: RELEASE.as_bytes().into(),
        source: Box::default(),
        shortcut: Arc::new(shortcut),
    }
}

impl Caller {
    pub fn new(id: usize, locks: bool) -> Caller {
        let (generation, values, held, pending, is_unsure) = Default::default();
        Caller {
            id,
            locks,
            generation,
            values,
            held,
            pending,
            is_unsure,
            next_at: Time::ZERO,
            answered_at: Time::ZERO,
        }
    }

    /// The number of commands that await a reply.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns the next commands, encoded. A caller with its own keys does not wait for earlier
    /// replies.
    pub fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        if self.is_unsure && self.pending.is_empty() {
            (self.generation, self.values, self.is_unsure) =
                (self.generation + 1, [None; 3], false);
        }
        if now < self.next_at
            || self.is_unsure
            || shared.rests
            || self.pending.len() > if self.locks { 0 } else { 40 }
        {
            return Vec::new();
        }
        self.next_at =
            now + Duration::from_millis(shared.rng.u64(..if self.locks { 200 } else { 15 }));
        let count = if self.locks { 1 } else { shared.rng.usize(1..5) };
        let mut out = Vec::new();
        for _ in 0..count {
            let command = if self.locks { self.draw_for_lock(now, shared) } else { draw(shared) };
            let words = self
                .line(command)
                .split(' ')
                .map(|it| Reply::Bulk(Bytes::copy_from_slice(it.as_bytes())))
                .collect();
            Reply::Array(words).encode(resp::Protocol::Resp2, &mut out);
            self.pending.push_back(command);
        }
        out
    }

    fn draw_for_lock(&mut self, now: Time, shared: &mut Shared) -> Command {
        if self.generation != shared.lock {
            (self.generation, self.held) = (shared.lock, None);
        }
        match self.held {
            None => Command::Take,
            Some((_, until)) if until <= now => {
                shared.holder = None;
                Command::Release(true)
            }
            Some(_) => [Command::Ttl, Command::Release(false)][shared.rng.usize(..2)],
        }
    }

    fn line(&self, command: Command) -> String {
        let Caller { id, generation, .. } = self;
        // In the spread layout, the third key may be in another shard.
        let key =
            |at: usize| format!("{{{}}}{id}.{generation}.{at}", ["bank", "bank", "other"][at]);
        match command {
            Command::Set(at, value) => format!("SET {} {value}", key(at)),
            Command::Add(at, amount) => format!("INCRBY {} {amount}", key(at)),
            Command::Get(at) => format!("GET {}", key(at)),
            Command::Delete(at) => format!("DEL {}", key(at)),
            Command::Count(_) => format!("INCR {COUNTER}"),
            Command::Take => format!("SET lock{generation} {id} NX PX {LOCK_MS}"),
            Command::Release(is_own) => {
                format!("EVALSHA {RELEASE} 1 lock{generation} {}", if is_own { *id } else { 99 })
            }
            Command::Ttl => format!("PTTL lock{generation}"),
        }
    }

    /// Checks the reply to the oldest pending command, which a front of `epoch` has answered.
    pub fn on_answer(
        &mut self,
        now: Time,
        epoch: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        let command = self.pending.pop_front().ok_or("a reply has no command")?;
        let text = match answer {
            Answer::Done(text) => text,
            Answer::NotApplied => {
                shared.cells.add("pipeline", "not applied");
                return Ok(());
            }
            Answer::Unknown => {
                shared.cells.add("pipeline", "timed out");
                if self.locks && self.generation == shared.lock {
                    (shared.lock, shared.holder) = (shared.lock + 1, None);
                }
                self.is_unsure = !self.locks;
                return Ok(());
            }
        };
        (self.answered_at, shared.operations) = (now, shared.operations + 1);
        let is_right = match command {
            Command::Count(floor) => {
                return shared.counter.on_increment(floor, text.parse().map_err(|_| text)?);
            }
            _ if self.locks => {
                self.generation != shared.lock
                    || self.check_lock(now, epoch, command, &text, shared)
            }
            _ => {
                shared.cells.add("pipeline", &format!("answered in {}", epoch.layout()));
                self.is_unsure || text == self.expect(command)
            }
        };
        hold!(
            is_right,
            "`{}` was answered with {text} in {epoch:?}; values {:?}, holder {:?}",
            self.line(command),
            self.values,
            shared.holder
        );
        Ok(())
    }

    /// Applies a command to the caller's copy of its keys, and returns the reply that it must get.
    fn expect(&mut self, command: Command) -> String {
        match command {
            Command::Set(at, value) => {
                self.values[at] = Some(value);
                "OK".into()
            }
            Command::Add(at, amount) => {
                let sum = self.values[at].unwrap_or(0) + amount;
                self.values[at].insert(sum).to_string()
            }
            Command::Get(at) => self.values[at].map_or("nil".into(), |it| it.to_string()),
            Command::Delete(at) => u8::from(self.values[at].take().is_some()).to_string(),
            other => unreachable!("{other:?} is not on its keys"),
        }
    }

    fn check_lock(
        &mut self,
        now: Time,
        epoch: Epoch,
        command: Command,
        text: &str,
        shared: &mut Shared,
    ) -> bool {
        if self.held.is_some_and(|(taken_in, _)| taken_in.layout() != epoch.layout()) {
            shared.cells.add("lock", "held across a conversion");
        }
        let (cell, is_right) = match command {
            Command::Take if text == "nil" => ("refused", true),
            Command::Take => {
                self.held = Some((epoch, now + Duration::from_millis(shared.rng.u64(..3_000))));
                ("taken", shared.holder.replace(self.id).is_none())
            }
            Command::Release(true) => ("released", self.held.take().is_some() && text == "1"),
            Command::Release(false) => ("kept from another token", text == "0"),
            _ => {
                return text.parse().is_ok_and(|left: i64| (LOCK_MS / 2..=LOCK_MS).contains(&left));
            }
        };
        shared.cells.add("lock", cell);
        is_right
    }
}

fn draw(shared: &mut Shared) -> Command {
    let (at, number) = (shared.rng.usize(..7) / 3, i64::from(shared.rng.u32(1..1_000)));
    match shared.rng.u32(..24) {
        0..6 => Command::Set(at, number),
        6..20 => Command::Add(at, number),
        20 | 21 => Command::Delete(at),
        22 => Command::Get(at),
        _ => Command::Count(shared.counter.floor()),
    }
}
