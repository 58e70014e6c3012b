//! Turns the results of a connection's commands into its replies, in order.

use super::Connection;
use crate::driver::Guest;
use client_core::core::Moment;
use resp::{Reply, Shape, Shortcut, Spec, array_header, decoded, errors, next_result};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use wire::bytes::Reader;

/// The time from which a command is reported with its key.
pub const SLOW: Duration = Duration::from_millis(10);

/// A command that awaits its turn to be answered.
pub(super) struct Pending {
    /// The command, unless it is unknown.
    spec: Option<&'static Spec>,
    since: Moment,
    answer: Answer,
    writes: bool,
    /// The number of its parts, and of the first ones that are known to have their result.
    pub parts: u32,
    pub finished: u32,
    /// The number of its first parts that only read, if others write. The writes are sent only once
    /// those reads have succeeded, so that a reply that is too large leaves no write behind.
    pub readers: u32,
    /// For a command with several parts: the part of each unit, and the number of its results.
    order: Box<[(u32, u32)]>,
}

/// The way in which a command's reply is built.
pub(super) enum Answer {
    Ready(Reply),
    Shaped(Shape),
    /// An attempt of a blocked command, which has no reply if it finds nothing.
    Attempt(Shape),
    /// A script's shortcut, and the call's limit.
    Shortcut(Arc<Shortcut>, i64),
    /// `WATCH`, with the keys that are new.
    Watch(Vec<Box<[u8]>>),
    Exec(Vec<Item>),
}

/// A command of a transaction.
pub(super) enum Item {
    Ready(Reply),
    Shaped(Shape),
    /// A command that is not about keys, with its encoded words.
    Due(&'static Spec, Box<[u8]>),
}

/// The rest of a transaction's reply, from its first command that is not about keys.
#[derive(Default)]
pub(super) struct Tail {
    items: VecDeque<Item>,
    bytes: usize,
    /// The number of elements that are still to be sent, and whether they are muted.
    unsent: usize,
    is_muted: bool,
}

/// The effect of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Muting {
    None,
    All,
    /// This many replies are dropped.
    Next(u8),
}

impl Pending {
    #[inline]
    pub fn new(spec: &'static Spec, since: Moment, answer: Answer, writes: bool) -> Pending {
        let spec = Some(spec);
        Pending {
            spec,
            since,
            answer,
            writes,
            parts: 1,
            finished: 0,
            readers: 0,
            order: Box::default(),
        }
    }

    pub fn divide(&mut self, parts: usize, readers: usize, order: Vec<(u32, u32)>) {
        self.parts = parts as u32;
        self.readers = if self.writes { readers as u32 } else { 0 };
        self.order = order.into();
    }
}

impl Tail {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if the output ends inside the transaction's reply.
    pub fn is_unfinished(&self) -> bool {
        self.unsent > 0
    }

    pub fn next(&mut self) -> Item {
        let item = self.items.pop_front().expect("the tail is not empty");
        self.bytes -= item.bytes();
        item
    }
}

impl Answer {
    /// The memory of the replies that are known already, in bytes.
    #[inline(always)]
    fn bytes(&self) -> isize {
        let bytes = match self {
            Answer::Ready(reply) => reply.size(),
            Answer::Exec(items) => items.iter().map(Item::bytes).sum(),
            _ => 0,
        };
        bytes.cast_signed()
    }
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Item::Ready(reply) => reply.size(),
            Item::Shaped(_) => 0,
            Item::Due(_, words) => words.len(),
        }
    }
}

impl<G: Guest> Connection<G> {
    /// Answers a command that needs no shard, as soon as the earlier ones are answered.
    #[inline]
    pub(super) fn answer(&mut self, now: Moment, spec: Option<&'static Spec>, reply: Reply) {
        if self.pending.is_empty() {
            return self.send_reply(now, now, spec, &reply);
        }

        self.add_pending(Pending {
            spec,
            since: now,
            answer: Answer::Ready(reply),
            writes: false,
            parts: 0,
            finished: 0,
            readers: 0,
            order: Box::default(),
        });
    }

    /// Adds a command that awaits its turn.
    #[inline(always)]
    pub(super) fn add_pending(&mut self, pending: Pending) {
        self.parts.count_reply(pending.answer.bytes());
        self.pending.push_back(pending);
    }

    /// Answers a transaction without steps. No command may be pending.
    pub(super) fn answer_without_parts(
        &mut self,
        now: Moment,
        spec: &'static Spec,
        answer: Answer,
    ) {
        self.add_pending(Pending::new(spec, now, answer, false));
        self.answer_first(now, Ok(&[]), &[]);
    }

    /// Answers the first commands, as far as all of their parts have their results.
    #[inline(always)]
    pub(super) fn answer_finished(&mut self, now: Moment) {
        while let Some(first) = self.pending.front_mut() {
            let parts = first.parts as usize;
            first.finished = self.parts.count_finished(first.finished as usize, parts) as u32;
            if first.finished < first.parts {
                return;
            }

            let result = self.gather();
            self.answer_first(now, result.as_deref().map_err(Reply::clone), &[]);
        }
    }

    /// Takes the results of the first command's parts, and puts them into the order of its steps.
    #[inline(never)]
    fn gather(&mut self) -> Result<Vec<u8>, Reply> {
        let Pending { parts, writes, readers, ref order, .. } = self.pending[0];
        match parts {
            0 => return Ok(Vec::new()),
            1 => return self.parts.take_finished(),
            _ => {}
        }

        let all = Vec::from_iter((0..parts).map(|_| self.parts.take_finished()));
        let failures = || all.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = failures().max_by_key(|it| errors::is_timeout(it)) {
            let has_written = writes && all[readers as usize..].iter().any(Result::is_ok);
            let is_partial = has_written && !errors::is_timeout(error);
            return Err(if is_partial { errors::in_part(error) } else { error.clone() });
        }

        let mut readers = Vec::from_iter(all.iter().flatten().map(|it| Reader::new(it)));
        let mut merged = Vec::with_capacity(all.iter().flatten().map(Vec::len).sum());
        for &(part, count) in order {
            for _ in 0..count {
                next_result(&mut readers[part as usize]).write(&mut merged);
            }
        }
        Ok(merged)
    }

    /// Answers the first command, given the results of its steps.
    #[inline(always)]
    pub(super) fn answer_first(&mut self, now: Moment, result: Result<&[u8], Reply>, steps: &[u8]) {
        let Pending { spec, since, answer, .. } = self.pending.pop_front().expect("it is pending");
        self.parts.count_reply(-answer.bytes());
        if matches!(answer, Answer::Attempt(_)) && !self.finish_attempt(now, since, &result) {
            return;
        }

        let start = self.begin_reply(result.as_ref().map_or(0, |it| it.len()));
        let out = &mut self.output.bytes;

        match (answer, result.map(Reader::new)) {
            (Answer::Shaped(shape) | Answer::Attempt(shape), Ok(mut results)) => {
                shape.encode(&mut results, self.protocol, out)
            }
            (Answer::Shortcut(shortcut, limit), Ok(mut results)) => {
                shortcut.reply(limit, &mut results).encode(self.protocol, out);
            }
            (Answer::Ready(reply), _) => reply.encode(self.protocol, out),
            (Answer::Watch(names), Ok(mut results)) => {
                self.watches.add(names, &mut results);
                Reply::OK.encode(self.protocol, out);
            }
            (Answer::Exec(items), Ok(mut results)) => self.encode_transaction(items, &mut results),
            (answer, Err(error)) => {
                self.watches.has_failed |= matches!(answer, Answer::Watch(_));
                error.encode(self.protocol, out);
            }
        }

        let is_muted = self.end_reply(now, since, spec, start, steps);
        if !self.tail.is_empty() {
            self.tail.unsent = self.tail.items.len();
            self.tail.is_muted = is_muted;
        }
    }

    /// Appends a reply to the output.
    pub(super) fn send_reply(
        &mut self,
        now: Moment,
        since: Moment,
        spec: Option<&'static Spec>,
        reply: &Reply,
    ) {
        let start = self.begin_reply(reply.size());
        reply.encode(self.protocol, &mut self.output.bytes);
        self.end_reply(now, since, spec, start, &[]);
    }

    /// Encodes the reply to `EXEC`, up to its tail.
    fn encode_transaction(&mut self, items: Vec<Item>, results: &mut Reader<'_>) {
        let out = &mut self.output.bytes;
        array_header(items.len(), out);

        for item in items {
            let item = match item {
                Item::Shaped(shape) if self.tail.is_empty() => {
                    shape.encode(results, self.protocol, out);
                    continue;
                }
                Item::Ready(reply) if self.tail.is_empty() => {
                    reply.encode(self.protocol, out);
                    continue;
                }
                Item::Shaped(shape) => Item::Ready(shape.reply(results)),
                other => other,
            };
            self.tail.bytes += item.bytes();
            self.tail.items.push_back(item);
        }
    }

    /// Returns the offset of a reply with about `bytes` of content.
    #[inline(always)]
    fn begin_reply(&mut self, bytes: usize) -> usize {
        // Growing in steps would leave a large output with twice the capacity that it needs.
        if bytes > super::OUTPUT_BYTES_MAX {
            self.output.bytes.reserve_exact(bytes + bytes / 8);
        }
        self.output.bytes.len()
    }

    /// Records the reply that begins at `start`, and drops it if it is muted. Returns true then.
    #[inline(always)]
    fn end_reply(
        &mut self,
        now: Moment,
        since: Moment,
        spec: Option<&'static Spec>,
        start: usize,
        steps: &[u8],
    ) -> bool {
        if let Some(spec) = spec {
            let took = now.since(since);
            let first = (took >= SLOW).then(|| decoded(steps).next()).flatten();
            let is_error = self.output.bytes[start] == b'-';
            self.guest.on_answered(spec, took, is_error, first.map_or(&[], |step| step.key.name));
        }

        let is_muted = match self.muting {
            _ if self.tail.unsent > 0 => {
                self.tail.unsent -= 1;
                self.tail.is_muted
            }
            Muting::None => false,
            Muting::All => true,
            Muting::Next(count) => {
                self.muting = if count > 1 { Muting::Next(count - 1) } else { Muting::None };
                true
            }
        };
        if is_muted {
            self.output.bytes.truncate(start);
        }
        is_muted
    }
}
