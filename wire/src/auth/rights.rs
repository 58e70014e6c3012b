//! A principal's permissions, converted to the form that is used to authorize requests.

use super::{Permission, Verb, Verbs};
use crate::Code;
use crate::bytes::u64_at;
use crate::cache::redis;
use crate::text::Readable;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

/// The names that a request touches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope<'a> {
    /// The whole cluster.
    Cluster,
    /// One name.
    Name(&'a [u8]),
    /// All names of a namespace.
    Namespace(&'a [u8]),
    /// A request to list the names with this prefix. It is allowed if the caller has permission for
    /// at least one name with the prefix. The reply must therefore be filtered to the names that
    /// the caller may see.
    Listing(&'a [u8]),
}

/// A permission that a request requires: at least one of `verbs` must be granted on `scope`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Need<'a> {
    /// The verbs of which any one is sufficient.
    pub verbs: Verbs,
    /// The names on which the verb must be granted.
    pub scope: Scope<'a>,
}

/// The reason why a request is denied. It is displayed as a message for the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial<'a> {
    /// The principal lacks a permission.
    Lacks(Need<'a>),
    /// The caller has no credential. This request needs one even if the node otherwise accepts
    /// anonymous clients.
    Anonymous,
    /// The request is reserved for nodes, or it encloses a write that cannot be decoded.
    Invalid,
}

impl Denial<'_> {
    /// The error code to answer with.
    pub fn code(&self) -> Code {
        match self {
            Denial::Lacks(_) => Code::NotAllowed,
            Denial::Anonymous => Code::CredentialMissing,
            Denial::Invalid => Code::BadMessage,
        }
    }
}

impl fmt::Display for Denial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Denial::Lacks(Need { verbs, scope }) = self else {
            return f.write_str(self.code().advice());
        };

        write!(f, "not allowed: the request needs the permission {verbs}")?;
        match scope {
            Scope::Cluster | Scope::Listing([]) => Ok(()),
            Scope::Name(name) => write!(f, " on \"{}\"", name.readable()),
            Scope::Namespace(name) => write!(f, " on the namespace \"{}\"", name.readable()),
            Scope::Listing(prefix) => write!(f, " on a name under \"{}\"", prefix.readable()),
        }
    }
}

/// The permissions of one principal. The default value permits nothing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Rights {
    /// The permission verbs that are granted on all names, or on the cluster itself.
    everywhere: Verbs,
    prefixes: Vec<Prefix>,
    pub(super) is_anonymous: bool,
}

/// A name prefix, and the permission verbs granted on the names that start with it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Prefix {
    verbs: Verbs,
    bytes: Box<[u8]>,
    /// The prefix's first 8 bytes as one word, so that most prefixes are compared without a call to
    /// `memcmp`.
    head: u64,
    /// The bits of `head` that belong to the prefix.
    mask: u64,
}

const HEAD_BYTES: usize = size_of::<u64>();

impl Prefix {
    fn new(verbs: Verbs, bytes: &[u8]) -> Prefix {
        let mask = head_of(&[u8::MAX; HEAD_BYTES][..bytes.len().min(HEAD_BYTES)]);
        Prefix { verbs, bytes: bytes.into(), head: head_of(bytes), mask }
    }

    /// True if `name` starts with this prefix. `head` must be `head_of(name)`.
    #[inline]
    fn covers(&self, name: &[u8], head: u64) -> bool {
        head & self.mask == self.head
            && name.len() >= self.bytes.len()
            && (self.bytes.len() <= HEAD_BYTES || name.starts_with(&self.bytes))
    }
}

/// The first bytes of a name as a little-endian word. A short name is padded with zeros.
#[inline]
fn head_of(name: &[u8]) -> u64 {
    match name.first_chunk::<HEAD_BYTES>() {
        Some(head) => u64_at(head, 0),
        None => name.iter().rev().fold(0, |head, byte| head << u8::BITS | u64::from(*byte)),
    }
}

impl Rights {
    /// The rights of a client without a credential: everything except access to the policy.
    pub fn anonymous() -> Rights {
        Rights { everywhere: Verbs::ALL, prefixes: Vec::new(), is_anonymous: true }
    }

    /// Builds the rights that `permissions` grant.
    pub fn of<'a>(permissions: impl IntoIterator<Item = &'a Permission>) -> Rights {
        let mut rights = Rights::default();
        for permission in permissions {
            let verbs = permission.verbs();
            let prefix = &permission.prefix[..];
            match rights.prefixes.iter_mut().find(|it| *it.bytes == *prefix) {
                _ if prefix.is_empty() => rights.everywhere = rights.everywhere.union(verbs),
                Some(held) => held.verbs = held.verbs.union(verbs),
                None => rights.prefixes.push(Prefix::new(verbs, prefix)),
            }
        }

        let storage = Verbs::of(&[Verb::CacheRead, Verb::CacheWrite]);
        if rights.allows_all(Verb::ScriptRun) && rights.everywhere != Verbs::ALL {
            rights.prefixes.push(Prefix::new(storage, redis::SCRIPTS));
        }
        rights
    }

    /// True if one of the verbs is allowed on all names, or on the cluster. A listing then needs no
    /// filtering.
    #[inline]
    pub fn allows_all(&self, verbs: impl Into<Verbs>) -> bool {
        self.everywhere.intersects(verbs.into())
    }

    /// True if one of the verbs is allowed on this name.
    #[inline]
    pub fn allows(&self, verbs: impl Into<Verbs>, name: &[u8]) -> bool {
        self.allows_name(verbs.into(), name)
    }

    #[inline(never)]
    fn allows_name(&self, verbs: Verbs, name: &[u8]) -> bool {
        let head = head_of(name);
        self.everywhere.intersects(verbs)
            || self.prefixes.iter().any(|it| it.verbs.intersects(verbs) && it.covers(name, head))
    }

    /// The prefixes of the names on which one of the verbs is allowed. They may overlap.
    pub fn prefixes(&self, verbs: Verbs) -> impl Iterator<Item = &[u8]> {
        let everywhere = self.allows_all(verbs).then_some(&[][..]);
        let granted = self.prefixes.iter().filter(move |it| it.verbs.intersects(verbs));
        everywhere.into_iter().chain(granted.map(|it| &*it.bytes))
    }

    /// True if these rights satisfy the requirement.
    #[inline(always)]
    pub fn meets(&self, Need { verbs, scope }: Need<'_>) -> bool {
        match scope {
            Scope::Cluster | Scope::Namespace([]) => self.allows_all(verbs),
            Scope::Name(name) => self.allows(verbs, name),
            Scope::Namespace(name) => self.any(verbs, |prefix| {
                name.starts_with(prefix) || prefix.strip_suffix(b"/") == Some(name)
            }),
            Scope::Listing(asked) => {
                self.any(verbs, |prefix| asked.starts_with(prefix) || prefix.starts_with(asked))
            }
        }
    }

    /// True if these rights allow everything that `other` allows.
    pub fn include(&self, other: &Rights) -> bool {
        let covers = |verbs: Verbs, prefix| verbs.iter().all(|verb| self.allows(verb, prefix));
        covers(other.everywhere, &[]) && other.prefixes.iter().all(|it| covers(it.verbs, &it.bytes))
    }

    #[inline]
    fn any(&self, verbs: Verbs, matches: impl Fn(&[u8]) -> bool) -> bool {
        self.everywhere.intersects(verbs)
            || self.prefixes.iter().any(|it| it.verbs.intersects(verbs) && matches(&it.bytes))
    }
}
