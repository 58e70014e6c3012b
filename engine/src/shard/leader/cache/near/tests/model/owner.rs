//! Models a near cache that owns keys. It consists of the production [`OwnedEntries`] and the
//! cache's calls in flight.

use super::store::{How, Write};
use super::{ClientIndex, Effects, KEY_COUNT, KEYS, Message, Role};
use client::core::mesi::{Event, State, TRANSITIONS};
use client::core::{Moment, OwnedEntries, WriteBackOutcome, WriteOutcome};

/// A local event at a client that owns near-cache entries. Incoming messages are handled
/// separately.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The application writes a key.
    Put(u8),
    /// The owner is asked to release a key, for any reason.
    Want(u8),
    /// The owner sends the write-backs that are due.
    Turn,
    /// The call for this key times out. The shard may still apply the call.
    TimeOut(u8),
    /// The client closes and abandons its call for this key. The shard may still apply the call.
    Close(u8),
}

#[derive(Clone, Hash)]
pub struct Owner {
    client_index: ClientIndex,
    pub owned: OwnedEntries<[u8; 1]>,
    /// For each key, the sequence number of its call in flight, if any.
    awaited: [Option<u8>; KEY_COUNT],
    given_up: Vec<u8>,
    pub sequence: u8,
    pub puts: u8,
}

impl Owner {
    pub fn new(client_index: ClientIndex) -> Owner {
        let owned = OwnedEntries::new(usize::MAX);
        Owner {
            client_index,
            owned,
            awaited: [None; KEY_COUNT],
            given_up: Vec::new(),
            sequence: 0,
            puts: 0,
        }
    }

    /// Returns the inputs that the owner can take next for the first `keys` keys. There is no input
    /// for a write that bypasses the owner's memory (a write-through), because it equals an
    /// ordinary client's write plus an `Input::Want`.
    pub fn inputs(&self, now: Moment, role: Role, keys: u8) -> Vec<Input> {
        let mut inputs = Vec::from_iter((self.owned.wake_at() <= now).then_some(Input::Turn));
        for (key_index, key) in (0..keys).zip(KEYS) {
            let state = self.owned.state(key);
            let stays_here = state == State::Unowned || self.owned.get(now, key).is_some();
            inputs.extend((stays_here && self.puts < role.puts).then_some(Input::Put(key_index)));
            inputs.extend(state.is_usable().then_some(Input::Want(key_index)));
            if self.awaited[usize::from(key_index)].is_some()
                && self.given_up.len() < role.quits.into()
            {
                inputs.extend([Input::TimeOut(key_index), Input::Close(key_index)]);
            }
        }
        inputs
    }

    pub fn step(&mut self, now: Moment, input: Input, effects: &mut Effects) {
        match input {
            Input::Put(key_index) => return self.put(now, key_index.into(), effects),
            Input::Want(key_index) => self.owned.want(KEYS[usize::from(key_index)]),
            Input::Turn => {}
            Input::TimeOut(key_index) | Input::Close(key_index) => {
                let sequence = self.awaited[usize::from(key_index)].expect("it waits");
                let is_closed = input == Input::Close(key_index);
                let answer = if is_closed {
                    WriteBackOutcome::Refused
                } else {
                    WriteBackOutcome::Unanswered
                };
                self.given_up.push(sequence);
                self.on_answer(now, sequence, answer, effects);
            }
        }
        self.send(now, effects);
    }

    pub fn on_answer(
        &mut self,
        now: Moment,
        sequence: u8,
        answer: WriteBackOutcome,
        effects: &mut Effects,
    ) {
        let key_index = self.awaited.iter().position(|it| *it == Some(sequence)).expect("it waits");
        let before = self.owned.state(KEYS[key_index]);
        self.awaited[key_index] = None;
        self.owned.on_answer(now, KEYS[key_index], answer);
        let event = match answer {
            WriteBackOutcome::Done(0) => Event::Released,
            WriteBackOutcome::Done(_) => Event::Owned,
            WriteBackOutcome::Refused => Event::Refused,
            WriteBackOutcome::Unanswered => Event::Unanswered,
        };
        effects.rows |= self.row(before, event, key_index);
        let is_lost = event == Event::Refused && before != State::Claimed;
        assert!(self.owned.take_lost().is_some() || !is_lost, "what may be lost is told");
    }

    pub fn awaits(&self, sequence: u8) -> bool {
        self.awaited.contains(&Some(sequence))
    }

    pub fn is_answered(&self, sequence: u8) -> bool {
        !self.awaits(sequence) && !self.given_up.contains(&sequence)
    }

    fn put(&mut self, now: Moment, key_index: usize, effects: &mut Effects) {
        self.puts += 1;
        let (before, value) =
            (self.owned.state(KEYS[key_index]), 10 * (self.client_index + 1) + self.puts);
        match self.owned.write(now, KEYS[key_index], &[value]) {
            WriteOutcome::Here => effects.newest[key_index] = Some(value),
            WriteOutcome::Claims => self.call(key_index, value, How::Own, effects),
            WriteOutcome::Through => return,
        }
        effects.rows |= self.row(before, Event::Write, key_index);
    }

    fn send(&mut self, now: Moment, effects: &mut Effects) {
        let before = KEYS.map(|key| self.owned.state(key));
        // Infer which event causes the write-backs, to record which rows of the ownership state
        // table `TRANSITIONS` the search has exercised. The inference is exact only with a single
        // key, so coverage is counted only in single-key scopes.
        let event = if self.owned.is_flushed() { Event::Due } else { Event::Wanted };
        for send in self.owned.take_sends(now) {
            let key_index =
                KEYS.iter().position(|key| **key == *send.key).expect("the owner wrote the key");
            self.call(key_index, send.value[0], How::Back(send.back, send.version as u8), effects);
            effects.rows |= self.row(before[key_index], event, key_index);
        }
    }

    fn call(&mut self, key_index: usize, value: u8, how: How, effects: &mut Effects) {
        self.sequence += 1;
        let (from, sequence) = (self.client_index, self.sequence);
        assert!(
            self.awaited[key_index].replace(sequence).is_none(),
            "a key has one call at a time"
        );
        effects.sent.push(Message::Call(Write {
            from,
            sequence,
            key_index: key_index as u8,
            value,
            how,
        }));
    }

    /// Returns the coverage bit for the row of `TRANSITIONS` that took a key from `before` to its
    /// current state.
    fn row(&self, before: State, event: Event, key_index: usize) -> u32 {
        let taken = (before, event, self.owned.state(KEYS[key_index]));
        TRANSITIONS.iter().position(|row| (row.0, row.1, row.2) == taken).map_or(0, |at| 1 << at)
    }
}
