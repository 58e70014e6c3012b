//! Runs the production `Machine` for the model checker's runs in which near caches own keys. A
//! state is stored as the machine's snapshot. The result of applying an entry to a state is
//! memoized.
//!
//! In each new state, this module retries every completed call, and asserts that the retry gets the
//! same reply and changes nothing. The model therefore need not explore logs that contain a call
//! twice.

use super::quick::QuickMap;
use super::{ClientIndex, KEY_COUNT, KEYS, NEAR_CACHES_MAX, Newest, near_cache_id};
use crate::entry::kind;
use crate::level::Level;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, View};
use crate::secret::Secret;
use crate::time::Elapsed;
use client::core::WriteBackOutcome;
use std::cell::RefCell;
use std::rc::Rc;
use wire::cache::namespaces::Policy;
use wire::limits::SESSION_TTL_MS_MAX;
use wire::message::{
    CacheConfigure, CacheOwn, CachePut, CacheWriteBack, Expect, NearCacheMode, SessionOpen,
    WriteBackAction,
};
use wire::{Call, Code, Kind};

/// `GONE` represents a missing key. `FIRST` is the initial value of each key.
pub const GONE: u8 = 0;
pub const FIRST: u8 = 1;
/// `CLIENT` has no near cache. `SETUP_CLIENT` creates the initial state.
pub const CLIENT: ClientIndex = NEAR_CACHES_MAX as ClientIndex;
const SETUP_CLIENT: ClientIndex = CLIENT + 1;

/// A call that writes a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Write {
    pub from: ClientIndex,
    pub sequence: u8,
    pub key_index: u8,
    pub value: u8,
    pub how: How,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum How {
    Put,
    Own,
    /// A write-back of an owned key, with the key's version in the owner's near cache.
    Back(WriteBackAction, u8),
}

/// The state of a key in the state machine.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    pub version: u64,
    pub owner: Option<ClientIndex>,
    /// The value that was last written to the key.
    pub value: u8,
    /// The value that a read of the key returns, or `None` if the read is refused as busy.
    pub shown: Option<u8>,
}

pub struct Store {
    pub snapshot: Vec<u8>,
    pub keys: [Stored; KEY_COUNT],
    pub due_at: Elapsed,
    /// The writes that have been applied, each with its outcome.
    pub done: Vec<(Write, WriteBackOutcome)>,
    steps: RefCell<QuickMap<(Elapsed, Option<Write>), Stepped>>,
}

/// The result of applying an entry.
#[derive(Clone)]
pub struct Stepped {
    /// The new state, or `None` if the entry only advanced the clock. That change need not be
    /// stored, because the next entry advances the clock at least as far.
    pub store: Option<Rc<Store>>,
    /// The reply. `None` for `busy`, after which the client retries.
    pub answer: Option<WriteBackOutcome>,
    pub newest: Newest,
}

impl Store {
    /// Creates the initial state, in which every client has a session and every key exists.
    pub fn new(sharing: NearCacheMode) -> Rc<Store> {
        let (machine, at) = (&mut Machine::new(config()), Elapsed::ZERO);
        apply(machine, at, kind::LEVEL, |b| b.extend(Level::NEWEST.encode()));
        for client_index in 0..=SETUP_CLIENT {
            let open =
                SessionOpen { session: near_cache_id(client_index), ttl_ms: SESSION_TTL_MS_MAX };
            apply(machine, at, SessionOpen::KIND, |b| open.encode(b));
        }
        let policy = Policy { sharing, ..Policy::DEFAULT }.request(call(SETUP_CLIENT, 1), b"");
        let answer = apply(machine, at, CacheConfigure::KIND, |b| policy.encode(b));
        assert_eq!(answer, Some(WriteBackOutcome::Done(0)), "the namespace has its policy");
        for key_index in 0..KEY_COUNT as u8 {
            let (from, sequence) = (SETUP_CLIENT, key_index + 2);
            Write { from, sequence, key_index, value: FIRST, how: How::Put }.apply(machine, at);
        }
        Store::of(machine, [FIRST; KEY_COUNT], Vec::new())
    }

    /// Applies `write` at time `at`, or only a tick if `write` is `None`. The result is memoized.
    pub fn step(&self, at: Elapsed, write: Option<Write>) -> Stepped {
        self.steps.borrow_mut().entry((at, write)).or_insert_with(|| self.run(at, write)).clone()
    }

    fn run(&self, at: Elapsed, write: Option<Write>) -> Stepped {
        let machine = &mut Machine::restore(config(), &self.snapshot).expect("a machine wrote it");
        let (mut values, mut newest) = (self.keys.map(|stored| stored.value), Newest::default());
        // Applying the write would first fire the due timers. Fire them beforehand with a separate
        // tick, to see which keys are removed because their owner's lease expired.
        apply(machine, at, kind::TICK, |_| {});
        for (key_index, key) in KEYS.iter().enumerate() {
            let has_lapsed =
                self.keys[key_index].owner.is_some() && machine.entry_owner(key).is_none();
            if has_lapsed && machine.entry_deadline(key).is_none() {
                assert!(machine.status().entries_lost > 0, "it counts as lost");
                (values[key_index], newest[key_index]) = (GONE, Some(GONE));
            }
        }
        let (mark, ticked) = (machine.mark(), snapshot_of(machine));
        let answer = write.and_then(|write| write.apply(machine, at));
        if let Some(Write { key_index, value, how, .. }) = write
            && machine.show_entry(KEYS[usize::from(key_index)], at).version > mark
        {
            values[usize::from(key_index)] = value;
            // A write-back does not update `newest`. Its value became the newest one earlier, when
            // the owner wrote it in its own memory.
            if !matches!(how, How::Back(..)) {
                newest[usize::from(key_index)] = Some(value);
            }
        }
        let is_changed = self.due_at <= at || snapshot_of(machine) != ticked;
        let done = self.done.iter().copied().chain(write.zip(answer)).collect();
        Stepped { store: is_changed.then(|| Store::of(machine, values, done)), answer, newest }
    }

    fn of(
        machine: &mut Machine,
        values: [u8; KEY_COUNT],
        done: Vec<(Write, WriteBackOutcome)>,
    ) -> Rc<Store> {
        machine.verify();
        let (snapshot, at) = (snapshot_of(machine), machine.clock());
        for (write, answer) in &done {
            assert_eq!(write.apply(machine, at), Some(*answer), "a call has one answer");
        }
        assert!(snapshot_of(machine) == snapshot, "a call is carried out once");
        let keys = std::array::from_fn(|key_index| {
            let (key, value) = (KEYS[key_index], values[key_index]);
            let shown = match machine.get(key, at) {
                View::Entry { value, .. } => Some(value[0]),
                View::Refused(Code::KeyUnknown) => Some(GONE),
                View::Refused(Code::Busy) => None,
                other => unreachable!("no read shows {other:?}"),
            };
            let owner = machine.entry_owner(key).map(|near_cache| near_cache.0[0] - 1);
            Stored { version: machine.show_entry(key, at).version, owner, value, shown }
        });
        let due_at = machine.next_deadline().unwrap_or(Elapsed::MAX);
        Rc::new(Store { snapshot, keys, due_at, done, steps: RefCell::default() })
    }
}

impl Write {
    fn apply(self, machine: &mut Machine, at: Elapsed) -> Option<WriteBackOutcome> {
        let (call, expect) = (call(self.from, self.sequence), Expect::Any);
        let (key, value) = (KEYS[usize::from(self.key_index)], &[self.value][..]);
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

/// Builds a `Call` whose `answered_below` is always 1. The state machine therefore never treats an
/// earlier call as obsolete, and may still apply an abandoned call at any time.
fn call(from: ClientIndex, sequence: u8) -> Call {
    Call { session: near_cache_id(from), sequence: sequence.into(), answered_below: 1 }
}

fn apply(
    machine: &mut Machine,
    at: Elapsed,
    kind: Kind,
    encode: impl FnOnce(&mut Vec<u8>),
) -> Option<WriteBackOutcome> {
    let mut body = Vec::new();
    encode(&mut body);
    match machine.apply(at, kind, &body, &mut Vec::new()) {
        Applied::Done(Outcome::Done { token }) => Some(WriteBackOutcome::Done(token)),
        Applied::Done(Outcome::Refused { code: Code::NotOwner, .. }) => {
            Some(WriteBackOutcome::Refused)
        }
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
