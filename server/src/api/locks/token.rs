//! The text forms of a lock's token and of a transaction's id.

use crate::api::sessions::SessionId;
use crate::api::values::{Decimal, textual};
use std::fmt;
use std::str::FromStr;

/// The token that renews and releases a grant at any node: `owner.fence.holder`.
#[derive(Clone, Copy)]
pub struct Token {
    /// The session or lease that owns the grant.
    pub session: SessionId,
    pub fence: u64,
    pub holder: Holder,
}
textual!(Token, {
    "pattern": "^[0-9a-f]{32}\\.[0-9]{1,20}\\.[lsk]$",
    "examples": ["687474709b3d4c2e8a6f7b1d0e9c3a45.42.l"],
});

/// The kind of a grant's owner.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Holder {
    /// A lease, which exists only for this lock.
    Lease = b'l',
    /// The caller's session. Acquires are reentrant, so each one needs its own release.
    Session = b's',
    /// The caller's session, for an acquire with an `Idempotency-Key` and no transaction. One
    /// release undoes the acquire and all its retries.
    Keyed = b'k',
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Token, String> {
        let (session, fence, holder) = match text.split('.').collect::<Vec<_>>()[..] {
            [session, fence, "l"] => (session, fence, Holder::Lease),
            [session, fence, "s"] => (session, fence, Holder::Session),
            [session, fence, "k"] => (session, fence, Holder::Keyed),
            _ => return Err("invalid token. Pass the one that the acquire returned".into()),
        };
        Ok(Token { session: session.parse()?, fence: fence.parse::<Decimal>()?.0, holder })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.session, self.fence, char::from(self.holder as u8))
    }
}

/// The ID of a lock transaction. Nodes issue the form `begun_ms.number`; a single number sets both
/// fields.
#[derive(Clone, Copy)]
pub struct TransactionId {
    /// The start time in Unix milliseconds. It is used only to choose the victim of a deadlock.
    pub begun_ms: u64,
    /// The transaction's number, unique within its session.
    pub number: u64,
}
textual!(TransactionId, { "pattern": "^[0-9]{1,20}(\\.[0-9]{1,20})?$", "examples": ["1766000000000.8273648123"] });

impl FromStr for TransactionId {
    type Err = String;

    fn from_str(text: &str) -> Result<TransactionId, String> {
        let (begun, number) = text.split_once('.').unwrap_or((text, text));
        Ok(TransactionId {
            begun_ms: begun.parse::<Decimal>()?.0,
            number: number.parse::<Decimal>()?.0,
        })
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.begun_ms, self.number)
    }
}
