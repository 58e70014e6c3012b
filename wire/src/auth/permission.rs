//! Verbs (kinds of action) and permissions. A permission allows one verb on all names with a given
//! prefix.

use crate::text::Readable;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

macro_rules! verbs {
    ($($(#[$doc:meta])* $number:literal $name:ident $slug:literal,)*) => {
        /// An action that a permission allows. The numbers are stored, so they never change.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        #[repr(u8)]
        pub enum Verb { $($(#[$doc])* $name = $number,)* }

        impl Verb {
            /// Every verb.
            pub const ALL: &[Verb] = &[$(Verb::$name,)*];

            /// The verb's user-facing name, such as `queue:push`.
            pub fn slug(self) -> &'static str {
                match self { $(Verb::$name => $slug,)* }
            }
        }
    };
}

verbs! {
    /// Acquire, convert and release locks.
    0 LockUse "lock:use",
    /// List locks, and read their history.
    1 LockInspect "lock:inspect",
    /// Revoke another holder's lock.
    2 LockForce "lock:force",
    /// Add messages to a queue.
    3 QueuePush "queue:push",
    /// Read, receive and acknowledge messages.
    4 QueuePop "queue:pop",
    /// Configure a queue, and change or remove its messages.
    5 QueueManage "queue:manage",
    /// Read, list and watch cache entries.
    6 CacheRead "cache:read",
    /// Write and delete cache entries.
    7 CacheWrite "cache:write",
    /// Configure a cache namespace.
    8 CacheManage "cache:manage",
    /// Read status, metrics and the console.
    9 ClusterRead "cluster:read",
    /// Change the cluster and its policy. This verb includes all others.
    10 ClusterAdmin "cluster:admin",
    /// Download a backup of all data.
    11 ClusterBackup "cluster:backup",
    /// List queues, and read their state and metrics, but not their messages.
    12 QueueInspect "queue:inspect",
    /// Load and run Lua scripts at the Redis port. A script has its caller's other permissions.
    13 ScriptRun "script:run",
    /// Create subscriptions of a topic, without the right to take the messages of its other
    /// subscriptions.
    14 QueueSubscribe "queue:subscribe",
    /// Publish to channels at the Redis port.
    15 ChannelPublish "channel:publish",
    /// Subscribe to channels at the Redis port, and list them.
    16 ChannelSubscribe "channel:subscribe",
}

impl Verb {
    /// True if the verb applies to names, false if it applies to the whole cluster.
    pub fn takes_prefix(self) -> bool {
        !matches!(
            self,
            Verb::ClusterRead | Verb::ClusterAdmin | Verb::ClusterBackup | Verb::ScriptRun
        )
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.slug())
    }
}

impl FromStr for Verb {
    type Err = String;

    fn from_str(text: &str) -> Result<Verb, String> {
        let found = Verb::ALL.iter().find(|verb| verb.slug().eq_ignore_ascii_case(text.trim()));
        found.copied().ok_or_else(|| {
            format!("\"{}\" is not a verb. Use {}", text.as_bytes().readable(), Verbs::ALL)
        })
    }
}

/// A set of verbs. It is displayed as alternatives: `a or b`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Verbs(u32);

impl Verbs {
    /// Every verb.
    pub const ALL: Verbs = Verbs::of(Verb::ALL);

    /// The set of these verbs.
    pub const fn of(verbs: &[Verb]) -> Verbs {
        match verbs {
            [] => Verbs(0),
            [first, rest @ ..] => Verbs(1 << *first as u8 | Verbs::of(rest).0),
        }
    }

    /// The verbs that are in either set.
    #[must_use]
    pub const fn union(self, other: Verbs) -> Verbs {
        Verbs(self.0 | other.0)
    }

    /// True if the sets have a verb in common.
    #[inline]
    pub const fn intersects(self, other: Verbs) -> bool {
        self.0 & other.0 != 0
    }

    /// The verbs of the set, in order.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL.iter().copied().filter(move |verb| self.intersects((*verb).into()))
    }
}

impl From<Verb> for Verbs {
    #[inline]
    fn from(verb: Verb) -> Verbs {
        Verbs(1 << verb as u8)
    }
}

impl fmt::Display for Verbs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, verb) in self.iter().enumerate() {
            write!(f, "{}{verb}", if index == 0 { "" } else { " or " })?;
        }
        Ok(())
    }
}

/// The right to use one verb on all names that start with a prefix. It is written `VERB` or
/// `VERB=PREFIX`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permission {
    /// The allowed action.
    pub verb: Verb,
    /// The prefix; empty = all names.
    pub prefix: Vec<u8>,
}

impl Permission {
    /// The permission for `verb` on all names that start with `prefix`.
    pub fn new(verb: Verb, prefix: impl AsRef<[u8]>) -> Permission {
        Permission { verb, prefix: prefix.as_ref().to_vec() }
    }

    /// Returns the verbs that this permission allows. `cluster:admin` allows all verbs.
    pub fn verbs(&self) -> Verbs {
        if self.verb == Verb::ClusterAdmin { Verbs::ALL } else { self.verb.into() }
    }

    /// True if this permission allows `verb` on `name`.
    pub fn allows(&self, verb: Verb, name: &[u8]) -> bool {
        self.verbs().intersects(verb.into()) && name.starts_with(&self.prefix)
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if !self.verb.takes_prefix() && !self.prefix.is_empty() {
            return Err(format!("{} applies to the whole cluster, and takes no prefix", self.verb));
        }
        match crate::limits::NAME_BYTES_MAX {
            max if self.prefix.len() > max => Err(format!("a prefix has at most {max} bytes")),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.prefix[..] {
            [] => self.verb.fmt(f),
            prefix => write!(f, "{}={}", self.verb, prefix.readable()),
        }
    }
}

impl FromStr for Permission {
    type Err = String;

    fn from_str(text: &str) -> Result<Permission, String> {
        let (verb, prefix) = text.split_once('=').unwrap_or((text, ""));
        let verb: Verb = verb.parse()?;

        // Reject `VERB=`. It can result from an unset shell variable, and its empty prefix would
        // grant the verb on all names.
        if prefix.is_empty() && text.contains('=') {
            return Err(format!("the prefix is empty. To allow all names, write {verb} alone"));
        }
        if prefix.ends_with('*') {
            let hint = "it matches every name that starts with it, so leave the * out";
            return Err(format!("a prefix is not a pattern: {hint}"));
        }

        let permission = Permission::new(verb, prefix);
        permission.validate().map(|()| permission)
    }
}
