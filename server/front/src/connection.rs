//! A connection's buffers and settings, and the check that a command is hot for it.

use resp::hot::{Hot, Read, Shape};
use resp::shortcut::Plan;
use resp::{Protocol, Shortcut};
use std::sync::Arc;
use wire::auth::{Need, Rights, Scope, Verb};
use wire::cache::ops::Op;
use wire::cache::redis::KeyLayout;
use wire::limits::NAME_BYTES_MAX;

/// The capacity that an emptied input buffer keeps, in bytes.
const KEPT_BYTES: usize = 16 << 10;

/// The id of a connection in its front. It is reused after the connection's removal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Id(pub(crate) usize);

/// The state of a connection that hot commands depend on. Only the general path changes it.
#[derive(Clone, Default)]
pub struct Profile {
    /// The selected database.
    pub database: u8,
    /// The protocol version.
    pub protocol: Protocol,
    /// The caller's rights; `None` = it is anonymous, and may do everything.
    pub rights: Option<Rights>,
    /// The scripts with a shortcut that the connection has used.
    pub scripts: Vec<Script>,
}

/// A script with a shortcut.
#[derive(Clone)]
pub struct Script {
    /// The script's digest, in lower case.
    pub digest: Box<[u8]>,
    /// Its source.
    pub source: Box<[u8]>,
    /// Its operations.
    pub shortcut: Arc<Shortcut>,
}

/// A connection of a front.
pub struct Connection<T> {
    /// The driver's data.
    pub guest: T,
    /// The replies that the driver has not taken yet.
    pub output: Vec<u8>,
    /// The number of commands answered since the driver last reset this count.
    pub commands: u64,
    /// True if a command has timed out. The rest of its pipeline should then fail at once.
    pub has_timed_out: bool,
    pub(crate) profile: Profile,
    /// The input. Its commands are answered up to offset `answered`, and in batches up to `parsed`.
    pub(crate) input: Vec<u8>,
    answered: usize,
    pub(crate) parsed: usize,
    /// The number of commands in batches, and the place of the last one.
    pub(crate) pending: usize,
    pub(crate) place: Place,
    pub(crate) is_leaving: bool,
    /// Whether the connection is in the front's lists of these names.
    pub(crate) is_ready: bool,
    pub(crate) is_changed: bool,
}

/// A lane, and the number of one of its batches.
#[derive(Clone, Copy, Default)]
pub(crate) struct Place {
    pub lane: usize,
    pub batch: u64,
}

/// A hot command that its connection may run, without its key.
pub(crate) enum Parsed<'a> {
    Read(Read),
    Write(Op<&'a [u8]>, Shape),
    /// A call of the profile's script with this index.
    Script(usize, &'a Shortcut, Plan<'a>),
}

impl<T> Connection<T> {
    pub(crate) fn new(profile: Profile, input: Vec<u8>, guest: T) -> Connection<T> {
        let (output, commands, has_timed_out, answered, parsed, pending, place) =
            Default::default();
        let [is_leaving, is_ready, is_changed] = [false; 3];
        Connection {
            guest,
            output,
            commands,
            has_timed_out,
            profile,
            input,
            answered,
            parsed,
            pending,
            place,
            is_leaving,
            is_ready,
            is_changed,
        }
    }

    /// The size of the input that is not answered yet, in bytes.
    #[inline]
    pub(crate) fn input_bytes(&self) -> usize {
        self.input.len() - self.answered
    }

    /// True if the connection starts no further command.
    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// True if the general path must continue, and no command is pending.
    #[inline]
    pub fn has_left(&self) -> bool {
        self.is_leaving && self.pending == 0
    }

    pub(crate) fn into_parts(mut self) -> (T, Vec<u8>) {
        assert!(self.has_left(), "no batch refers to the connection");
        self.input.drain(..self.answered);
        (self.guest, self.input)
    }

    #[inline]
    pub(crate) fn has_unparsed(&self) -> bool {
        self.parsed < self.input.len()
    }

    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        if self.answered > self.input.len() / 2 {
            self.input.drain(..self.answered);
            self.parsed -= std::mem::take(&mut self.answered);
        }
        self.input.extend_from_slice(bytes);
    }

    /// Starts no further command. Returns false, as the result of the attempt to start one.
    pub(crate) fn leave(&mut self) -> bool {
        self.is_leaving = true;
        false
    }

    /// Records that the oldest pending command, of `bytes` bytes, has its reply in the output.
    #[inline]
    pub(crate) fn on_answered(&mut self, bytes: usize) {
        (self.answered, self.pending, self.commands) =
            (self.answered + bytes, self.pending - 1, self.commands + 1);
        if self.answered == self.input.len() {
            (self.answered, self.parsed) = (0, 0);
            self.input.clear();
            self.input.shrink_to(KEPT_BYTES);
        }
    }

    /// Takes a pending command back into the input. All later ones must follow.
    pub(crate) fn rewind(&mut self, bytes: usize) {
        (self.parsed, self.pending) = (self.parsed - bytes, self.pending - 1);
    }
}

impl Profile {
    /// True if a front would run this command.
    pub fn is_hot(&self, words: &[&[u8]], layout: KeyLayout) -> bool {
        Parsed::of(words, self, layout, &mut Vec::new()).is_some()
    }
}

impl<'a> Parsed<'a> {
    /// Parses a command, checks its permissions, and puts its key's stored name into `name`.
    #[inline]
    pub(crate) fn of(
        words: &'a [&'a [u8]],
        profile: &'a Profile,
        layout: KeyLayout,
        name: &mut Vec<u8>,
    ) -> Option<Parsed<'a>> {
        let (key, parsed, verbs): (_, _, &[Verb]) = match Hot::parse(words)? {
            Hot::Read(key, read) => (key, Parsed::Read(read), &[Verb::CacheRead]),
            Hot::Write(key, op, shape) => (key, Parsed::Write(op, shape), &[Verb::CacheWrite]),
            Hot::Script { script, is_digest, key, args } => {
                let at = profile.scripts.iter().position(|it| {
                    **(if is_digest { &it.digest } else { &it.source }) == *script
                })?;
                let (shortcut, may_run) = (
                    &profile.scripts[at].shortcut,
                    Need { verbs: Verb::ScriptRun.into(), scope: Scope::Cluster },
                );
                profile.rights.as_ref().is_none_or(|it| it.meets(may_run)).then_some(())?;
                (
                    key,
                    Parsed::Script(at, shortcut, shortcut.plan(args)?),
                    &[Verb::CacheRead, Verb::CacheWrite],
                )
            }
        };
        name.clear();
        name.extend_from_slice(layout.prefix(profile.database));
        name.extend_from_slice(key);
        let is_allowed = profile
            .rights
            .as_ref()
            .is_none_or(|rights| verbs.iter().all(|it| rights.allows(*it, name)));
        (is_allowed && name.len() <= NAME_BYTES_MAX).then_some(parsed)
    }

    #[inline]
    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Parsed::Read(_))
    }
}
