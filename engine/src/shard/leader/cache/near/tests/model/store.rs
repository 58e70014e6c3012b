//! The production [`Machine`], for scopes in which near caches own keys. Its state is represented by its snapshot, and
//! each entry is applied to a state once.
//!
//! A completed call is retried here after every later entry. It must get the same reply and change nothing, so no log
//! in the model needs to contain it twice.

use super::quick::QuickMap;
use super::{AGENTS_MAX, KEYS, LINES, Newest, Seat, agent_id};
use crate::entry::kind;
use crate::level::Level;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, View};
use crate::secret::Secret;
use crate::time::Elapsed;
use client::core::Backed;
use std::cell::RefCell;
use std::rc::Rc;
use wire::limits::SESSION_TTL_MS_MAX;
use wire::message::{
    Back, CacheConfigure, CacheOwn, CachePut, CacheWriteBack, Expect, SessionOpen, Sharing,
};
use wire::namespaces::Policy;
use wire::{Call, Code, Kind};

/// The value of a line that is not there, and that of each line in the beginning.
pub const GONE: u8 = 0;
pub const FIRST: u8 = 1;
/// A client that is no agent, and the one that sets the stage.
pub const CLIENT: Seat = AGENTS_MAX as Seat;
const FOUNDER: Seat = CLIENT + 1;

/// A call that writes a line.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Write {
    pub from: Seat,
    pub sequence: u8,
    pub line: u8,
    pub value: u8,
    pub how: How,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum How {
    Put,
    Own,
    /// Under this version.
    Back(Back, u8),
}

/// How things stand with a line in the machine.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    pub version: u64,
    pub owner: Option<Seat>,
    /// The value that was last written to it.
    pub value: u8,
    /// What a read shows, unless it is told `busy`.
    pub shown: Option<u8>,
}

pub struct Store {
    pub snapshot: Vec<u8>,
    pub lines: [Stored; LINES],
    pub due_at: Elapsed,
    /// The calls that were carried out, and their answers.
    pub done: Vec<(Write, Backed)>,
    steps: RefCell<QuickMap<(Elapsed, Option<Write>), Stepped>>,
}

/// What an entry led to.
#[derive(Clone)]
pub struct Stepped {
    /// None if only the clock moved: the next entry moves it as far.
    pub store: Option<Rc<Store>>,
    /// None for `busy`: a client asks again.
    pub answer: Option<Backed>,
    pub newest: Newest,
}

impl Store {
    /// Everybody has a session, and all lines are there.
    pub fn new(sharing: Sharing) -> Rc<Store> {
        let (machine, at) = (&mut Machine::new(config()), Elapsed::ZERO);
        apply(machine, at, kind::LEVEL, |b| b.extend(Level::NEWEST.encode()));
        for seat in 0..=FOUNDER {
            let open = SessionOpen { session: agent_id(seat), ttl_ms: SESSION_TTL_MS_MAX };
            apply(machine, at, SessionOpen::KIND, |b| open.encode(b));
        }
        let policy = Policy { sharing, ..Policy::DEFAULT }.request(call(FOUNDER, 1), b"");
        let answer = apply(machine, at, CacheConfigure::KIND, |b| policy.encode(b));
        assert_eq!(answer, Some(Backed::Done(0)), "the namespace has its policy");
        for line in 0..LINES as u8 {
            let (from, sequence) = (FOUNDER, line + 2);
            Write { from, sequence, line, value: FIRST, how: How::Put }.apply(machine, at);
        }
        Store::of(machine, [FIRST; LINES], Vec::new())
    }

    /// Applies a write, or else a tick.
    pub fn step(&self, at: Elapsed, write: Option<Write>) -> Stepped {
        self.steps.borrow_mut().entry((at, write)).or_insert_with(|| self.run(at, write)).clone()
    }

    fn run(&self, at: Elapsed, write: Option<Write>) -> Stepped {
        let machine = &mut Machine::restore(config(), &self.snapshot).expect("a machine wrote it");
        let (mut values, mut newest) = (self.lines.map(|line| line.value), Newest::default());
        // Each entry fires what is due first. A tick of its own shows what is lost by that.
        apply(machine, at, kind::TICK, |_| {});
        for (line, key) in KEYS.iter().enumerate() {
            let has_lapsed = self.lines[line].owner.is_some() && machine.line_owner(key).is_none();
            if has_lapsed && machine.line_ends(key).is_none() {
                assert!(machine.status().lines_lost > 0, "it counts as lost");
                (values[line], newest[line]) = (GONE, Some(GONE));
            }
        }
        let (mark, ticked) = (machine.mark(), snapshot_of(machine));
        let answer = write.and_then(|write| write.apply(machine, at));
        if let Some(Write { line, value, how, .. }) = write
            && machine.show_line(KEYS[usize::from(line)], at).version > mark
        {
            values[usize::from(line)] = value;
            // What is written back was acknowledged before, in its owner's memory.
            if !matches!(how, How::Back(..)) {
                newest[usize::from(line)] = Some(value);
            }
        }
        let is_changed = self.due_at <= at || snapshot_of(machine) != ticked;
        let done = self.done.iter().copied().chain(write.zip(answer)).collect();
        Stepped { store: is_changed.then(|| Store::of(machine, values, done)), answer, newest }
    }

    fn of(machine: &mut Machine, values: [u8; LINES], done: Vec<(Write, Backed)>) -> Rc<Store> {
        machine.verify();
        let (snapshot, at) = (snapshot_of(machine), machine.clock());
        for (write, answer) in &done {
            assert_eq!(write.apply(machine, at), Some(*answer), "a call has one answer");
        }
        assert!(snapshot_of(machine) == snapshot, "a call is carried out once");
        let lines = std::array::from_fn(|line| {
            let (key, value) = (KEYS[line], values[line]);
            let shown = match machine.get(key, at) {
                View::Line { value, .. } => Some(value[0]),
                View::Refused(Code::KeyUnknown) => Some(GONE),
                View::Refused(Code::Busy) => None,
                other => unreachable!("no read shows {other:?}"),
            };
            let owner = machine.line_owner(key).map(|agent| agent.0[0] - 1);
            Stored { version: machine.show_line(key, at).version, owner, value, shown }
        });
        let due_at = machine.next_deadline().unwrap_or(Elapsed::MAX);
        Rc::new(Store { snapshot, lines, due_at, done, steps: RefCell::default() })
    }
}

impl Write {
    fn apply(self, machine: &mut Machine, at: Elapsed) -> Option<Backed> {
        let (call, expect) = (call(self.from, self.sequence), Expect::Any);
        let (key, value) = (KEYS[usize::from(self.line)], &[self.value][..]);
        match self.how {
            How::Put => {
                let put = CachePut { call, version: 0, ttl_ms: 0, expect, key, value };
                apply(machine, at, CachePut::KIND, |b| put.encode(b))
            }
            How::Own => {
                let own = CacheOwn { call, agent: call.session, version: 0, expect, key, value };
                apply(machine, at, CacheOwn::KIND, |b| own.encode(b))
            }
            How::Back(back, version) => {
                let back = CacheWriteBack { call, version: version.into(), back, key, value };
                apply(machine, at, CacheWriteBack::KIND, |b| back.encode(b))
            }
        }
    }
}

/// No call is said to be answered: one that was given up may be carried out at any later time.
fn call(from: Seat, sequence: u8) -> Call {
    Call { session: agent_id(from), sequence: sequence.into(), answered_below: 1 }
}

fn apply(
    machine: &mut Machine,
    at: Elapsed,
    kind: Kind,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Option<Backed> {
    let mut body = Vec::new();
    encode(&mut body);
    match machine.apply(at, kind, &body, &mut Vec::new()) {
        Applied::Done(Outcome::Done { token }) => Some(Backed::Done(token)),
        Applied::Done(Outcome::Refused { code: Code::NotOwner, .. }) => Some(Backed::Refused),
        Applied::Done(Outcome::Refused { code: Code::Busy, .. }) | Applied::Nothing => None,
        other => unreachable!("no entry of the model gives {other:?}"),
    }
}

fn snapshot_of(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot(&mut bytes);
    bytes
}

fn config() -> MachineConfig {
    MachineConfig { cluster: 1, cache_bytes_max: 1 << 20, secret: Secret::new([7; 16]) }
}
