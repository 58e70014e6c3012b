//! The model of owned cache entries. In a write-back namespace, one near cache may *own* an entry:
//! it reads and writes the entry locally, and sends the value to the shard later.
//!
//! - A near cache may use an entry in this way only while the log names it as the owner. It must
//!   read its own last write.
//! - While an entry is owned, the model records the value `HIDDEN`, which nobody writes. Any value
//!   that another client reads meanwhile, from the shard or a near cache, therefore fails the
//!   model's check.
//! - A released entry has its owner's last write. An entry that is not released in time is deleted.

use super::compare::{Answered, during};
use super::{Answer, Id, Model, Span, Token, number};
use crate::workload::calls::Expect;
use engine::time::Time;
use wire::Code;
use wire::cache::ChangeKind;
use wire::limits::OWNED_LEASE_MS;
use wire::message::{
    CacheOwn, CacheState, CacheUpdate, CacheWriteBack, NearCacheMode, WriteBackAction,
};

/// A placeholder that the history records as a key's value while a near cache owns the key. No
/// client writes this value.
const HIDDEN: u64 = u64::MAX;

/// The ownership lease of a cache entry.
#[derive(Clone, Debug)]
pub struct Lease {
    key: Vec<u8>,
    version: Token,
    /// The value that the shard has stored.
    value: u64,
    pub span: Span,
    /// The expiry of the cache entry itself, if write-backs preserve it.
    pub(super) kept: Option<Span>,
}

/// An interval in which one near cache owned a key.
#[derive(Clone, Debug)]
pub(super) struct Ownership {
    key: Vec<u8>,
    cache_id: Id,
    from: Time,
    until: Time,
    /// The value of the owner's last local write.
    value: u64,
    /// The key's value in the shard at the time the owner released the key.
    left: Option<u64>,
}

/// A near cache's local read of an owned key, optionally followed by a local write.
#[derive(Debug)]
pub struct OwnedUse {
    pub cache_id: Id,
    pub key: Vec<u8>,
    pub at: Time,
    pub read: u64,
    pub wrote: Option<u64>,
    /// True if the local write set a TTL.
    pub has_ttl: bool,
}

impl Model {
    /// Checks that a near cache owned a key when it used the key.
    ///
    /// # Errors
    /// The near cache was not the owner, did not read its own last write, or wrote a TTL locally.
    pub fn check_owned_use(&mut self, used: &OwnedUse) -> Result<(), String> {
        let is = |it: &&mut Ownership| {
            (it.cache_id, &it.key) == (used.cache_id, &used.key)
                && (it.from..=it.until).contains(&used.at)
        };
        match self.ownerships.iter_mut().find(is) {
            Some(_) if used.has_ttl => Err(format!("no write-back carries this TTL: {used:?}")),
            Some(owned) if owned.value == used.read => {
                owned.value = used.wrote.unwrap_or(used.read);
                Ok(())
            }
            Some(owned) => Err(format!("an owner did not read its own write: {used:?}, {owned:?}")),
            None => Err(format!("a key was used that was not owned: {used:?}")),
        }
    }

    /// Checks that whenever an owner released a key, the shard had that owner's last write. All
    /// local reads and writes by owners must already have been reported to the model.
    ///
    /// # Errors
    /// A write was lost.
    pub fn check_no_lost_write(&mut self) -> Result<(), String> {
        if let Some(it) =
            self.ownerships.iter().find(|it| it.left.is_some_and(|left| left != it.value))
        {
            return Err(format!("a key was given up without its last write: {it:?}"));
        }
        self.ownerships.retain(|it| it.until == Time::MAX);
        Ok(())
    }

    /// Checks that a key had the reported version and ownership at some moment during the call.
    ///
    /// # Errors
    /// There was no such moment.
    pub fn check_key_state(&self, call: &Answered<'_>) -> Result<(), String> {
        let shown = CacheState::decode(call.body).map_err(|e| e.to_string())?;
        let history = self.history.get(&call.action.name()).map_or(&[][..], |history| history);
        let was_so = |(made, value): (Token, u64)| {
            self.conflict(made, shown.version).is_none()
                && (value == HIDDEN) == (shown.owned_ms > 0)
        };
        let mut were = during(history, None, (call.invoked, call.replied)).into_iter().flatten();
        // Always accept version 0, which means a missing key. An expired key is reported as missing
        // even before its expiry is in the log, and so before it is in `history`.
        match shown.version == 0 || were.any(was_so) {
            true => Ok(()),
            false => Err(format!("a key is shown as {shown:?}, and was {history:?}")),
        }
    }

    /// Forgets the owners of the keys outside `range`, which a split has given to the other shard.
    pub(super) fn retain_owners(&mut self, range: wire::layout::Range) {
        self.leases.retain(|it| range.contains(&it.key));
        self.ownerships.retain(|it| range.contains(&it.key));
    }

    pub(super) fn is_owned(&self, key: &[u8]) -> bool {
        self.leases.iter().any(|lease| lease.key == key)
    }

    pub(super) fn own(&mut self, m: &CacheOwn<'_>) -> Answer {
        match self.put(m.key, m.value, 0, Expect::of(m.expect, m.version)) {
            Answer::Done(Some(version))
                if self.policy(m.key).sharing == NearCacheMode::WriteBack =>
            {
                self.begin_ownership(m.key, m.agent, version, number(m.value), None)
            }
            Answer::Done(_) => Answer::Done(None),
            refused => refused,
        }
    }

    pub(super) fn update(&mut self, m: &CacheUpdate<'_>) -> Answer {
        let (kept, expect) =
            (self.entry_of(m.key).map(|entry| entry.span), Expect::of(m.expect, m.version));
        let version = match self.put_until(m.key, m.value, 0, kept, expect) {
            Answer::Done(Some(version)) => version,
            refused => return refused,
        };
        let kept = self.entry_of(m.key).map(|entry| entry.span);
        let may_own =
            self.policy(m.key).sharing == NearCacheMode::WriteBack && self.outlasts(kept, 2);
        match m.claims > 0 && may_own {
            true => self.begin_ownership(m.key, m.agent, version, number(m.value), kept),
            false => Answer::Done(None),
        }
    }

    /// True if the entry's expiry time `kept` is `None`, or is more than `leases` lease periods
    /// away.
    fn outlasts(&self, kept: Option<Span>, leases: u64) -> bool {
        kept.is_none_or(|it| {
            it.deadline > self.clock + leases * u64::from(OWNED_LEASE_MS) * 1_000_000
        })
    }

    fn begin_ownership(
        &mut self,
        key: &[u8],
        cache_id: Id,
        version: Token,
        value: u64,
        kept: Option<Span>,
    ) -> Answer {
        let (from, until) = (self.now, Time::MAX);
        self.ownerships.push(Ownership {
            key: key.to_vec(),
            cache_id,
            from,
            until,
            value,
            left: None,
        });
        self.lease(key, version, value, kept)
    }

    pub(super) fn write_back(&mut self, m: &CacheWriteBack<'_>) -> Answer {
        let is = |lease: &Lease| lease.key == m.key && self.is(lease.version, m.version);
        let Some(at) = self.leases.iter().position(is) else {
            return Answer::Refused(Code::NotOwner, None);
        };
        let Lease { mut version, mut value, kept, .. } = self.leases[at];
        if m.back == WriteBackAction::Kept && !self.outlasts(kept, 1) {
            return Answer::Refused(Code::NotOwner, None);
        }
        if m.back != WriteBackAction::Unchanged {
            (version, value) = match self.put_until(m.key, m.value, 0, kept, Expect::Any) {
                Answer::Done(Some(version)) => (version, number(m.value)),
                refused => return refused,
            };
        }
        self.leases.remove(at);
        if m.back == WriteBackAction::Kept {
            return self.lease(m.key, version, value, kept);
        }
        if self.entries.iter().any(|entry| entry.key == m.key) {
            self.history
                .entry(m.key.to_vec())
                .or_default()
                .push((self.now, Some((version, value))));
        }
        self.end_ownership(m.key, Some(value));
        Answer::Done(None)
    }

    /// Deletes a key whose ownership lease has expired.
    pub(super) fn expire_ownership(&mut self, at: usize) {
        let Lease { key, .. } = self.leases.remove(at);
        self.end_ownership(&key, None);
        if let Some(at) = self.entries.iter().position(|entry| entry.key == key) {
            self.entries.remove(at);
            self.note_end(&key, ChangeKind::Lost);
        }
    }

    fn lease(&mut self, key: &[u8], version: Token, value: u64, kept: Option<Span>) -> Answer {
        let span = self.span(OWNED_LEASE_MS);
        self.leases.push(Lease { key: key.to_vec(), version, value, span, kept });
        let written = self.history.get_mut(key).and_then(|history| history.last_mut());
        written.expect("it was just written").1 = Some((version, HIDDEN));
        Answer::Done(Some(version))
    }

    fn end_ownership(&mut self, key: &[u8], left: Option<u64>) {
        let owned = self.ownerships.iter_mut().rfind(|it| it.key == key).expect("it had a lease");
        (owned.until, owned.left) = (self.now, left);
    }
}
