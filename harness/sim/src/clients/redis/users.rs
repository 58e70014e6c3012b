//! The interface of a front's simulated users, and the encoding of their commands and replies.

use super::Shared;
use engine::time::Time;
use resp::{Protocol, Reply};
use std::str::Lines;
use wire::cache::redis::Epoch;

/// A script that runs the command in its first argument on its key.
const RELAY: &str = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";

/// A client with one connection.
pub(super) trait User {
    /// Returns its next commands, encoded.
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8>;

    /// Checks a reply or a message from a front of `epoch`.
    fn on_answer(
        &mut self,
        now: Time,
        epoch: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String>;

    /// True if it has had a reply after `since` that was not an error.
    fn is_served(&self, since: Time) -> bool;

    /// True if it closes its connection now, while a command is blocked.
    fn hangs_up(&mut self, _: &mut Shared) -> bool {
        false
    }

    /// Notes that the front has closed its connection. It gets a new one.
    fn on_closed(&mut self, _: &mut Shared) -> Result<(), String> {
        Err("the front has closed a connection without a reason".into())
    }
}

/// A reply as text, such as `OK`, `7` or `nil`. An array's elements are separated by spaces.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Answer {
    Done(String),
    NotApplied,
    Unknown,
}

/// The way in which a command is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    Plain,
    Script,
}

impl Answer {
    /// Decodes the next reply.
    pub fn read(lines: &mut Lines<'_>) -> Option<Answer> {
        Some(match lines.next()?.split_at(1) {
            ("-", text) if text.starts_with("TIMEOUT") || text.contains("only some") => {
                Answer::Unknown
            }
            ("-", text) if text.starts_with("ERR") || text.starts_with("WRONGTYPE") => {
                panic!("a valid command got {text}")
            }
            ("-", _) => Answer::NotApplied,
            ("$" | "*", "-1") => Answer::Done("nil".into()),
            ("$", _) => Answer::Done(lines.next()?.into()),
            ("*", count) => {
                let element = |_| match Answer::read(lines) {
                    Some(Answer::Done(text)) => text,
                    _ => panic!("an array has an error"),
                };
                let count: usize = count.parse().expect("an array has its length");
                Answer::Done(Vec::from_iter((0..count).map(element)).join(" "))
            }
            (_, text) => Answer::Done(text.into()),
        })
    }
}

impl Way {
    pub fn draw(shared: &mut Shared) -> Way {
        if shared.rng.bool() { Way::Script } else { Way::Plain }
    }

    /// Encodes a command whose first argument is a key, and whose words are separated by spaces.
    pub fn encode(self, line: &str) -> Vec<u8> {
        let mut words = Vec::from_iter(line.split(' '));
        if self == Way::Script {
            words.swap(0, 1);
            words.splice(..0, ["EVAL", RELAY, "1"]);
        }
        encode(words)
    }
}

/// Encodes the words of a command.
pub(super) fn encode(words: impl IntoIterator<Item = impl Into<String>>) -> Vec<u8> {
    let mut out = Vec::new();
    let words = words.into_iter().map(|word| Reply::bulk(word.into()));
    Reply::Array(words.collect()).encode(Protocol::Resp2, &mut out);
    out
}
