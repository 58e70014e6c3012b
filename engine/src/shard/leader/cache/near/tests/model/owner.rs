//! A near cache as an owner of keys: the production [`Owned`], and its calls in flight.

use super::store::{How, Write};
use super::{Effects, KEYS, LINES, Letter, Role, Seat};
use client::core::mesi::{Event, State, TRANSITIONS};
use client::core::{Backed, Moment, Owned, Wrote};

/// What an owner does by itself.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// Its user writes a line.
    Put(u8),
    /// A line is to be given up, for whatever reason.
    Want(u8),
    /// It sends what is due.
    Turn,
    /// The call for a line has waited for too long. It may still be carried out.
    TimeOut(u8),
    /// The same, since its client is closed.
    Close(u8),
}

#[derive(Clone, Hash)]
pub struct Owner {
    seat: Seat,
    pub owned: Owned<[u8; 1]>,
    /// The call that each line waits for, those that were given up, and the last one.
    awaited: [Option<u8>; LINES],
    given_up: Vec<u8>,
    pub sequence: u8,
    pub puts: u8,
}

impl Owner {
    pub fn new(seat: Seat) -> Owner {
        let owned = Owned::new(usize::MAX);
        Owner { seat, owned, awaited: [None; LINES], given_up: Vec::new(), sequence: 0, puts: 0 }
    }

    /// All that it may do with the first lines. A write that goes through is any client's, with a `Want`.
    pub fn inputs(&self, now: Moment, role: Role, lines: u8) -> Vec<Input> {
        let mut inputs = Vec::from_iter((self.owned.wake_at() <= now).then_some(Input::Turn));
        for (line, key) in (0..lines).zip(KEYS) {
            let state = self.owned.state(key);
            let stays_here = state == State::Unowned || self.owned.get(now, key).is_some();
            inputs.extend((stays_here && self.puts < role.puts).then_some(Input::Put(line)));
            inputs.extend(state.is_usable().then_some(Input::Want(line)));
            if self.awaited[usize::from(line)].is_some() && self.given_up.len() < role.quits.into()
            {
                inputs.extend([Input::TimeOut(line), Input::Close(line)]);
            }
        }
        inputs
    }

    pub fn step(&mut self, now: Moment, input: Input, effects: &mut Effects) {
        match input {
            Input::Put(line) => return self.put(now, line.into(), effects),
            Input::Want(line) => self.owned.want(KEYS[usize::from(line)]),
            Input::Turn => {}
            Input::TimeOut(line) | Input::Close(line) => {
                let sequence = self.awaited[usize::from(line)].expect("it waits");
                let is_closed = input == Input::Close(line);
                let answer = if is_closed { Backed::Refused } else { Backed::Unanswered };
                self.given_up.push(sequence);
                self.on_answer(now, sequence, answer, effects);
            }
        }
        self.send(now, effects);
    }

    pub fn on_answer(&mut self, now: Moment, sequence: u8, answer: Backed, effects: &mut Effects) {
        let line = self.awaited.iter().position(|it| *it == Some(sequence)).expect("it waits");
        let before = self.owned.state(KEYS[line]);
        self.awaited[line] = None;
        self.owned.on_answer(now, KEYS[line], answer);
        let event = match answer {
            Backed::Done(0) => Event::Released,
            Backed::Done(_) => Event::Owned,
            Backed::Refused => Event::Refused,
            Backed::Unanswered => Event::Unanswered,
        };
        effects.rows |= self.row(before, event, line);
        let is_lost = event == Event::Refused && before != State::Claimed;
        assert!(self.owned.take_lost().is_some() || !is_lost, "what may be lost is told");
    }

    pub fn awaits(&self, sequence: u8) -> bool {
        self.awaited.contains(&Some(sequence))
    }

    pub fn is_answered(&self, sequence: u8) -> bool {
        !self.awaits(sequence) && !self.given_up.contains(&sequence)
    }

    fn put(&mut self, now: Moment, line: usize, effects: &mut Effects) {
        self.puts += 1;
        let (before, value) = (self.owned.state(KEYS[line]), 10 * (self.seat + 1) + self.puts);
        match self.owned.write(now, KEYS[line], &[value]) {
            Wrote::Here => effects.newest[line] = Some(value),
            Wrote::Claims => self.call(line, value, How::Own, effects),
            Wrote::Through => return,
        }
        effects.rows |= self.row(before, Event::Write, line);
    }

    fn send(&mut self, now: Moment, effects: &mut Effects) {
        let before = KEYS.map(|key| self.owned.state(key));
        // That is exact for one line only. Rows are counted in such scopes.
        let event = if self.owned.is_flushed() { Event::Due } else { Event::Wanted };
        for send in self.owned.take_sends(now) {
            let line = KEYS.iter().position(|key| **key == *send.key).expect("it wrote the line");
            self.call(line, send.value[0], How::Back(send.back, send.version as u8), effects);
            effects.rows |= self.row(before[line], event, line);
        }
    }

    fn call(&mut self, line: usize, value: u8, how: How, effects: &mut Effects) {
        self.sequence += 1;
        let (from, sequence) = (self.seat, self.sequence);
        assert!(self.awaited[line].replace(sequence).is_none(), "a line has one call at a time");
        effects.sent.push(Letter::Call(Write { from, sequence, line: line as u8, value, how }));
    }

    /// The bit of the table's row by which a line came to its state.
    fn row(&self, before: State, event: Event, line: usize) -> u32 {
        let taken = (before, event, self.owned.state(KEYS[line]));
        TRANSITIONS.iter().position(|row| (row.0, row.1, row.2) == taken).map_or(0, |at| 1 << at)
    }
}
