//! The steps into which commands on keys are translated.

use crate::{Key, Reply, errors};
use wire::auth::{Need, Rights};
use wire::cache::redis::KeyLayout;
use wire::cache::steps::{self, Action, Step};
use wire::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};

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
    /// A buffer for a key's stored name.
    name: Vec<u8>,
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
        }
    }
}

/// Decodes steps that are known to be valid.
#[inline]
pub fn decoded(encoded: &[u8]) -> impl Iterator<Item = Step<'_>> {
    steps::each(encoded).map(|step| step.expect("the steps were validated"))
}
