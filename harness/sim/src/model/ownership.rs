//! The model's owned cache entries (write-back mode).
//!
//! - A near cache uses an entry only while the log says that it is the owner, and reads its own last write.
//! - While an entry is owned, the model gives it a value that nobody wrote, so any other read or cached copy fails the check.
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

/// The value of a line that is owned, to everybody else.
const HIDDEN: u64 = u64::MAX;

/// The lease on a line.
#[derive(Clone, Debug)]
pub struct Lease {
    key: Vec<u8>,
    version: Token,
    /// What the shard has.
    value: u64,
    pub span: Span,
    /// The line's own span, if write-backs keep it.
    pub(super) kept: Option<Span>,
}

/// A stretch in which one agent owned a line.
#[derive(Clone, Debug)]
pub(super) struct Ownership {
    key: Vec<u8>,
    agent: Id,
    from: Time,
    until: Time,
    /// What the agent wrote last.
    value: u64,
    /// What the shard had when the line was given up.
    left: Option<u64>,
}

/// An agent read a line in its own memory, and perhaps wrote it then.
#[derive(Debug)]
pub struct OwnedUse {
    pub agent: Id,
    pub key: Vec<u8>,
    pub at: Time,
    pub read: u64,
    pub wrote: Option<u64>,
    /// True if that write had a TTL.
    pub has_ttl: bool,
}

impl Model {
    /// Whether an agent owned a line when it used it.
    ///
    /// # Errors
    /// It did not, or read something else than it wrote.
    pub fn owns(&mut self, used: &OwnedUse) -> Result<(), String> {
        let is = |it: &&mut Ownership| {
            (it.agent, &it.key) == (used.agent, &used.key)
                && (it.from..=it.until).contains(&used.at)
        };
        match self.ownerships.iter_mut().find(is) {
            Some(_) if used.has_ttl => Err(format!("no write-back carries this TTL: {used:?}")),
            Some(owned) if owned.value == used.read => {
                owned.value = used.wrote.unwrap_or(used.read);
                Ok(())
            }
            Some(owned) => Err(format!("an owner did not read its own write: {used:?}, {owned:?}")),
            None => Err(format!("a line was used that was not owned: {used:?}")),
        }
    }

    /// Whether each line that was given up had its owner's last write. All uses so far were told.
    ///
    /// # Errors
    /// One had not.
    pub fn lost_no_write(&mut self) -> Result<(), String> {
        if let Some(it) =
            self.ownerships.iter().find(|it| it.left.is_some_and(|left| left != it.value))
        {
            return Err(format!("a line was given up without its last write: {it:?}"));
        }
        self.ownerships.retain(|it| it.until == Time::MAX);
        Ok(())
    }

    /// Whether a line had the version and the owner that are shown, between the question and the answer.
    ///
    /// # Errors
    /// It had not.
    pub fn explain_standing(&self, call: &Answered<'_>) -> Result<(), String> {
        let shown = CacheState::decode(call.body).map_err(|e| e.to_string())?;
        let past = self.past.get(&call.did.name()).map_or(&[][..], |past| past);
        let was_so = |(made, value): (Token, u64)| {
            self.doubt(made, shown.version).is_none() && (value == HIDDEN) == (shown.owned_ms > 0)
        };
        let mut were = during(past, None, (call.invoked, call.replied)).into_iter().flatten();
        // A line whose time is over shows no version before its end is in the log.
        match shown.version == 0 || were.any(was_so) {
            true => Ok(()),
            false => Err(format!("a line is shown as {shown:?}, and was {past:?}")),
        }
    }

    /// Forgets the owners of the keys that a split gives to the other half.
    pub(super) fn keep_owners(&mut self, range: wire::layout::Range) {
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
                self.begin_ownership(m.key, m.agent, (version, number(m.value)), None)
            }
            Answer::Done(_) => Answer::Done(None),
            refused => refused,
        }
    }

    pub(super) fn update(&mut self, m: &CacheUpdate<'_>) -> Answer {
        let (kept, expect) =
            (self.line_of(m.key).map(|line| line.span), Expect::of(m.expect, m.version));
        let version = match self.put_until(m.key, m.value, (0, kept), expect) {
            Answer::Done(Some(version)) => version,
            refused => return refused,
        };
        let kept = self.line_of(m.key).map(|line| line.span);
        let may_own =
            self.policy(m.key).sharing == NearCacheMode::WriteBack && self.outlasts(kept, 2);
        match m.claims > 0 && may_own {
            true => self.begin_ownership(m.key, m.agent, (version, number(m.value)), kept),
            false => Answer::Done(None),
        }
    }

    /// Whether a span that is kept lasts for more than so many leases from now.
    fn outlasts(&self, kept: Option<Span>, leases: u64) -> bool {
        kept.is_none_or(|it| {
            it.deadline > self.clock + leases * u64::from(OWNED_LEASE_MS) * 1_000_000
        })
    }

    fn begin_ownership(
        &mut self,
        key: &[u8],
        agent: Id,
        (version, value): (Token, u64),
        kept: Option<Span>,
    ) -> Answer {
        let (from, until) = (self.now, Time::MAX);
        self.ownerships.push(Ownership {
            key: key.to_vec(),
            agent,
            from,
            until,
            value,
            left: None,
        });
        self.lease(key, (version, value), kept)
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
            (version, value) = match self.put_until(m.key, m.value, (0, kept), Expect::Any) {
                Answer::Done(Some(version)) => (version, number(m.value)),
                refused => return refused,
            };
        }
        self.leases.remove(at);
        if m.back == WriteBackAction::Kept {
            return self.lease(m.key, (version, value), kept);
        }
        if self.lines.iter().any(|line| line.key == m.key) {
            self.past.entry(m.key.to_vec()).or_default().push((self.now, Some((version, value))));
        }
        self.end_ownership(m.key, Some(value));
        Answer::Done(None)
    }

    /// A lease ran out.
    pub(super) fn lose(&mut self, at: usize) {
        let Lease { key, .. } = self.leases.remove(at);
        self.end_ownership(&key, None);
        if let Some(at) = self.lines.iter().position(|line| line.key == key) {
            self.lines.remove(at);
            self.note_end(&key, ChangeKind::Lost);
        }
    }

    fn lease(&mut self, key: &[u8], (version, value): (Token, u64), kept: Option<Span>) -> Answer {
        let span = self.span(OWNED_LEASE_MS);
        self.leases.push(Lease { key: key.to_vec(), version, value, span, kept });
        let written = self.past.get_mut(key).and_then(|past| past.last_mut());
        written.expect("it was just written").1 = Some((version, HIDDEN));
        Answer::Done(Some(version))
    }

    fn end_ownership(&mut self, key: &[u8], left: Option<u64>) {
        let owned = self.ownerships.iter_mut().rfind(|it| it.key == key).expect("it had a lease");
        (owned.until, owned.left) = (self.now, left);
    }
}
