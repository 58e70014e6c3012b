//! The steps into which commands on keys are translated.

use crate::{Key, Reply, errors};
use wire::auth::{Need, Rights};
use wire::cache::redis::KeyLayout;
use wire::cache::steps::collections::{Call, Kind, Op, Operands, put_other_key};
use wire::cache::steps::{self, Action, Step};
use wire::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::name::tag;

/// The capacity that a reused buffer keeps, in bytes.
const KEPT_BYTES: usize = 64 << 10;

/// The encoded steps of a command, or of all commands of a transaction. They form one group, but
/// may be divided between their *units*, which are the parts that must stay atomic. For example,
/// `MSET` has a unit for each key, and `MSETNX` only one.
#[derive(Default)]
pub struct Plan {
    /// The state for which commands are parsed.
    pub context: Context,
    encoded: Vec<u8>,
    units: Vec<Unit>,
    /// Buffers for a key's stored name, and for the operands of an operation on collections.
    name: Vec<u8>,
    operands: Operands,
    /// The number of seeds that have been drawn.
    seeds: u64,
}

/// Steps that must take effect together.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Unit {
    /// The offset in the plan at which they end.
    pub end: usize,
    /// Their properties.
    pub traits: Traits,
}

/// The properties of some steps.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traits {
    /// The number of steps.
    pub steps: u32,
    /// The number of their results.
    pub results: u32,
    /// True if one may change a key.
    pub writes: bool,
    /// True if one is a script.
    pub has_script: bool,
    /// True if one uses a collection or a channel.
    pub needs_shard: bool,
}

/// The connection state and the time that are needed to parse a command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Context {
    /// The selected database.
    pub database: u8,
    /// The layout of the databases.
    pub layout: KeyLayout,
    /// The Unix time, in microseconds.
    pub now_us: i64,
}

impl Context {
    /// Returns the prefix under which the selected Redis database's keys are stored in the cache.
    pub fn prefix(self) -> &'static [u8] {
        self.layout.prefix(self.database)
    }

    pub(crate) fn now_ms(self) -> i64 {
        self.now_us / 1000
    }

    pub(crate) fn key(self, key: &[u8]) -> Result<Key, Reply> {
        Key::new(self.prefix(), key)
    }

    /// Fails if a value leaves no room for its key's header. A command with several writes checks
    /// that first, so that it does not store only some of them.
    #[inline]
    pub(crate) fn check_entry(self, key: &[u8], value: &[u8]) -> Result<(), Reply> {
        let is_short = self.prefix().len() + key.len() <= NAME_BYTES_MAX;
        if is_short || self.key(key)?.header().len() + value.len() <= VALUE_BYTES_MAX {
            return Ok(());
        }
        Err(errors::ENTRY_TOO_LARGE)
    }
}

/// The place of a step in its plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// It begins a unit.
    First,
    /// It continues the last unit.
    Next,
    /// It continues the last unit, and runs only if the previous step was true.
    IfTrue,
}

impl Plan {
    /// Removes all steps.
    #[inline]
    pub fn reset(&mut self, context: Context) {
        self.context = context;
        self.encoded.clear();
        self.encoded.shrink_to(KEPT_BYTES);
        self.units.clear();
        self.units.shrink_to(KEPT_BYTES / size_of::<Unit>());
    }

    /// The encoded steps.
    #[inline]
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Takes the encoded steps. The plan must be reset before its next use.
    pub fn take_encoded(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.encoded)
    }

    /// The units, in order.
    #[inline]
    pub fn units(&self) -> &[Unit] {
        &self.units
    }

    /// The properties of all steps.
    #[inline]
    pub fn traits(&self) -> Traits {
        self.units.iter().fold(Traits::default(), |all, unit| all.and(unit.traits))
    }

    /// The decoded steps.
    #[inline]
    pub fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        decoded(&self.encoded)
    }

    /// Removes all but the first `count` units.
    pub fn truncate(&mut self, count: usize) {
        self.units.truncate(count);
        self.encoded.truncate(self.units.last().map_or(0, |unit| unit.end));
    }

    /// Returns the first permission that the steps need, and that `rights` lack.
    #[inline]
    pub fn lacking(&self, rights: &Rights) -> Option<Need<'_>> {
        self.steps().flat_map(|step| step.requirements()).find(|need| !rights.meets(*need))
    }

    /// Adds a unit with the steps of `WATCH`: the shard's mark, and then a TTL for each key.
    /// `first` is the first key that the connection watches.
    pub fn add_watch<'k>(&mut self, names: impl Iterator<Item = &'k [u8]>, first: &[u8]) {
        self.add_stored(Place::First, steps::Key::named(first), Action::Mark);
        for name in names {
            self.add_stored(Place::Next, steps::Key::named(name), Action::Ttl);
        }
    }

    /// Adds a unit that fails its group if a watched key has changed.
    pub fn add_watched(&mut self, name: &[u8], mark: u64, existed: bool) {
        self.add_stored(Place::First, steps::Key::named(name), Action::Watch { mark, existed });
    }

    /// Adds a step on a Redis key of the selected database.
    #[inline]
    pub(crate) fn add(
        &mut self,
        place: Place,
        key: &[u8],
        action: Action<'_>,
    ) -> Result<(), Reply> {
        let prefix = self.context.prefix();
        if prefix.len() + key.len() > NAME_BYTES_MAX {
            let key = Key::new(prefix, key)?;
            self.add_stored(place, key.stored(), action);
            return Ok(());
        }

        let mut name = std::mem::take(&mut self.name);
        name.clear();
        name.extend_from_slice(prefix);
        name.extend_from_slice(key);
        self.add_stored(place, steps::Key::named(&name), action);
        self.name = name;
        Ok(())
    }

    /// Adds an operation on the collections of Redis keys. `write` appends its operands.
    #[inline]
    pub(crate) fn add_call(
        &mut self,
        place: Place,
        kind: Kind,
        op: Op,
        keys: &[&[u8]],
        write: impl FnOnce(&mut Operands) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        let mut operands = std::mem::take(&mut self.operands);
        operands.0.clear();
        write(&mut operands)?;

        let others = if keys.len() > 1 { self.other_keys(keys)? } else { Vec::new() };
        let call = Call { op, kind, others: &others, operands: &operands.0 };
        self.add(place, keys[0], Action::Collection(call))?;

        operands.0.clear();
        operands.0.shrink_to(KEPT_BYTES);
        self.operands = operands;
        Ok(())
    }

    /// Encodes all but the first of an operation's keys.
    fn other_keys(&self, keys: &[&[u8]]) -> Result<Vec<u8>, Reply> {
        let first = self.context.key(keys[0])?;
        let mut encoded = Vec::new();
        for key in &keys[1..] {
            let key = self.context.key(key)?;
            if tag(&key) != tag(&first) {
                return Err(errors::TAGS_DIFFER);
            }
            put_other_key(&mut encoded, key.stored());
        }
        Ok(encoded)
    }

    /// Adds a unit that publishes a message. It runs in the shard of the plan's first key, so that
    /// it commits with that key, or else in that of the database's prefix.
    pub(crate) fn add_message(&mut self, channel: &[u8], message: &[u8]) {
        let is_first = self.encoded.is_empty();
        let name = if is_first { self.context.prefix() } else { steps::first_name(&self.encoded) };
        let key = name.to_vec();
        self.add_stored(
            Place::First,
            steps::Key::named(&key),
            Action::Publish { channel, message },
        );
    }

    /// Moves the messages that precede all commands on keys to the shard of the first such key.
    pub fn keep_messages_with_keys(&mut self) {
        let is_message = |step: &Step<'_>| matches!(step.action, Action::Publish { .. });
        if !self.steps().next().is_some_and(|first| is_message(&first)) {
            return;
        }

        let encoded = self.take_encoded();
        let units = std::mem::take(&mut self.units);
        let home = decoded(&encoded).find(|it| !is_message(it)).map(|it| it.key);
        let mut start = 0;
        for Unit { end, traits } in units {
            for step in decoded(&encoded[std::mem::replace(&mut start, end)..end]) {
                let key = home.filter(|_| is_message(&step)).unwrap_or(step.key);
                Step { key, ..step }.write(&mut self.encoded);
            }
            self.units.push(Unit { end: self.encoded.len(), traits });
        }
    }

    /// Returns the seed for a command that draws elements at random. It is part of the command's
    /// step, so that all replicas draw the same ones.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seeds += 1;
        self.context.now_us.cast_unsigned() ^ self.seeds.rotate_right(16)
    }

    /// Adds a step on a cache key.
    #[inline]
    pub(crate) fn add_stored(&mut self, place: Place, key: steps::Key<'_>, action: Action<'_>) {
        let joins = !self.encoded.is_empty();
        let is_conditional = place == Place::IfTrue;
        Step { joins, is_conditional, key, action }.write(&mut self.encoded);

        let script = if let Action::Script(script) = action { Some(script) } else { None };
        let traits = Traits {
            steps: 1,
            results: action.has_result().into(),
            writes: action.writes() || script.is_some_and(|it| !it.is_read_only),
            has_script: script.is_some(),
            needs_shard: action.needs_shard(),
        };

        let end = self.encoded.len();
        match self.units.last_mut() {
            Some(unit) if place != Place::First => {
                *unit = Unit { end, traits: unit.traits.and(traits) }
            }
            _ => self.units.push(Unit { end, traits }),
        }
    }
}

impl Traits {
    /// The properties of these steps and others together.
    #[inline]
    #[must_use]
    pub fn and(self, other: Traits) -> Traits {
        Traits {
            steps: self.steps + other.steps,
            results: self.results + other.results,
            writes: self.writes || other.writes,
            has_script: self.has_script || other.has_script,
            needs_shard: self.needs_shard || other.needs_shard,
        }
    }
}

/// Decodes steps that are known to be valid.
#[inline]
pub fn decoded(encoded: &[u8]) -> impl Iterator<Item = Step<'_>> {
    steps::each(encoded).map(|step| step.expect("the steps were validated"))
}

/// Encodes a group of one step on a cache key.
pub fn lone_step(name: &[u8], action: Action<'_>) -> Vec<u8> {
    let mut steps = Vec::new();
    Step { joins: false, ..Step::joined(steps::Key::named(name), action) }.write(&mut steps);
    steps
}
