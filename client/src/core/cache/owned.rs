//! The entries that a near cache owns. It writes them in memory, and writes them back to their
//! shards later.
//!
//! # How it works
//! Each entry follows the [transition table](super::mesi). The first write goes to the shard and
//! obtains a lease. Later writes are written back within [`RENEW`], which also renews the lease. An
//! entry that was not written in that time is released.
//!
//! # Invariants
//! - An entry is used only while its lease lasts by the client's clock, counted from before the
//!   request was sent.
//! - An entry is not used once its release has begun.
//! - Each entry has at most one write-back in flight.
//! - Every entry whose writes may be lost is reported ([`OwnedEntries::take_lost`]). Until then it
//!   fails the next call for its key ([`OwnedEntries::take_loss`]).

use super::mesi::{Action, Event, State};
use crate::core::base::time::{Moment, surely};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::Call;
use wire::limits::OWNED_LEASE_MS;
use wire::message::{Back, CacheWriteBack};
use wire::mutant::{self, Mutant};
use wire::text::Readable;

/// How long after its last write to the shard a line is written back, or given up.
const RENEW: Duration = Duration::from_millis(400);
/// How long a line is written through after somebody else wanted it: that one is to get its turn.
const REST: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_millis(OWNED_LEASE_MS as u64);
/// Lines that are owned, and bytes of their values: all of it has to get to the shards well within a lease.
const LINES_MAX: usize = 1024;
const BYTES_MAX: usize = 8 << 20;
/// With so many losses that no call has met, nothing more is claimed.
const UNREPORTED_MAX: usize = 64 * LINES_MAX;

/// All lines that one agent owns. `V` is a value.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct OwnedEntries<V> {
    lines: BTreeMap<Arc<[u8]>, OwnedLine<V>>,
    bytes: usize,
    bytes_max: usize,
    sends: Vec<WriteBack<V>>,
    lost: LostWrites,
    /// The keys of lost lines, and whether a read has failed for that.
    unreported: BTreeMap<Arc<[u8]>, bool>,
}

/// A call of the agent's user for one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It reads the value.
    Get,
    /// It replaces the value and the TTL.
    Put,
    /// It computes the value from the previous one, and keeps the TTL.
    Update,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct OwnedLine<V> {
    state: State,
    /// Under which it is owned.
    version: u64,
    value: V,
    /// When the last request for it was made.
    asked: Moment,
    /// When its lease is over.
    until: Moment,
    /// It is to be given up as soon as no request is on its way.
    is_wanted: bool,
    /// It is not claimed again before then.
    rests_until: Moment,
    /// It was claimed by an update, so its write-backs keep its TTL.
    keeps_ttl: bool,
}

/// What became of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// It is done, in memory.
    Here,
    /// It is to be sent as [`CacheOwn`](wire::message::CacheOwn), and [`OwnedEntries::on_answer`]
    /// told what came of it.
    Claims,
    /// It is to be sent as anybody's write.
    Through,
}

/// What came of a claim or a write-back.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WriteBackOutcome {
    /// It was done: the answer's token.
    Done(u64),
    /// It was refused, or can't be asked any more.
    Refused,
    /// Nobody knows.
    Unanswered,
}

/// What is to be sent. [`OwnedEntries::on_answer`] is to be told what came of it, once.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct WriteBack<V> {
    /// The line's key.
    pub key: Arc<[u8]>,
    /// Under which version it is owned.
    pub version: u64,
    /// What is done with it.
    pub back: Back,
    /// Its value.
    pub value: V,
}

/// Lines that were not written back or given up in time, as far as their owner knows. The cluster removes such a line.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct LostWrites {
    /// How many.
    pub lines: u64,
    /// The keys of the first 1,024.
    pub keys: Vec<Arc<[u8]>>,
}

impl core::fmt::Display for LostWrites {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let first = self.keys.first().map_or(&[][..], |key| key).readable();
        write!(f, "{} write-back key(s) may be lost, first \"{first}\": ", self.lines)?;
        f.write_str(
            "they were not flushed to the cluster in time. Read them, and rewrite those that are missing",
        )
    }
}

impl core::error::Error for LostWrites {}

impl<V: AsRef<[u8]>> WriteBack<V> {
    /// Its request.
    pub fn request(&self) -> CacheWriteBack<'_> {
        let WriteBack { ref key, version, back, ref value } = *self;
        let value = if back == Back::Unchanged { &[] } else { value.as_ref() };
        CacheWriteBack { call: Call::NONE, version, back, key, value }
    }
}

impl<V: AsRef<[u8]> + Clone> OwnedEntries<V> {
    /// No lines, whose values may take so many bytes.
    pub fn new(bytes_max: usize) -> OwnedEntries<V> {
        let (lines, sends, lost) = (BTreeMap::new(), Vec::new(), LostWrites::default());
        let (bytes_max, unreported) = (bytes_max.min(BYTES_MAX), BTreeMap::new());
        OwnedEntries { lines, bytes: 0, bytes_max, sends, lost, unreported }
    }

    /// What a line is to this agent.
    pub fn state(&self, key: &[u8]) -> State {
        self.lines.get(key).map_or(State::Unowned, |line| line.state)
    }

    /// A line's value, if it is owned now; and the last version that its shard is known to have.
    pub fn get(&self, now: Moment, key: &[u8]) -> Option<(u64, &V)> {
        let line = self.lines.get(key).filter(|line| line.state.is_usable() && now < line.until)?;
        Some((line.version, &line.value))
    }

    /// Whether a call has to wait until the line is given up or renewed. Before that it is not known whether the line is lost.
    /// A put also waits for a line that would keep its TTL. [`OwnedEntries::want`] hastens both.
    pub fn must_wait(&self, now: Moment, key: &[u8], access: Access) -> bool {
        self.lines.get(key).is_some_and(|line| match line.state {
            State::Unowned | State::Claimed => false,
            state if state.is_usable() && now < line.until => {
                access == Access::Put && line.keeps_ttl
            }
            _ => true,
        })
    }

    /// Whether a call has to fail because its line was lost: the first one for the key does. The first update does so even after a
    /// read, which may have been another thread's: it would go on from a value that is gone.
    pub fn take_loss(&mut self, key: &[u8], access: Access) -> bool {
        let Some(was_read) = self.unreported.get_mut(key) else { return false };
        let fails = !core::mem::replace(was_read, true) || access == Access::Update;
        if access != Access::Get {
            self.unreported.remove(key);
        }
        fails
    }

    /// As [`OwnedEntries::write`], for a write that keeps the TTL: a claim is to be sent as
    /// [`CacheUpdate`](wire::message::CacheUpdate).
    pub fn update(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let wrote = self.write(now, key, value);
        if wrote == WriteOutcome::Claims {
            self.lines.get_mut(key).expect("it was just claimed").keeps_ttl = true;
        }
        wrote
    }

    /// Handles a write with a TTL. Claims and write-backs carry no TTL, so it is never buffered.
    pub fn write_with_ttl(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        if mutant::on(Mutant::TtlWriteBuffered) && self.get(now, key).is_some() {
            return self.write(now, key, value);
        }
        self.want(key);
        WriteOutcome::Through
    }

    /// Returns whether a key is owned or is being released. A write that cannot be buffered waits
    /// until it is not. [`OwnedEntries::want`] starts the release.
    pub fn is_held(&self, key: &[u8]) -> bool {
        !matches!(self.state(key), State::Unowned | State::Claimed)
    }

    /// The agent's user writes a line.
    pub fn write(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let before = self.lines.get(key).map_or(0, |line| line.value.as_ref().len());
        let bytes = self.bytes - before + value.as_ref().len();
        let has_room = bytes <= self.bytes_max;
        let may_claim = self.lines.len() < LINES_MAX && self.unreported.len() < UNREPORTED_MAX;
        if has_room && !self.lines.contains_key(key) && may_claim {
            self.lines.insert(key.into(), OwnedLine::new(now, value.clone()));
        } else if !has_room || self.get(now, key).is_none() {
            // The write waits in its shard until the line is given up.
            self.want(key);
            return WriteOutcome::Through;
        }
        let line = self.lines.get_mut(key).expect("it is owned, or was just made");
        if keeps_write(line.state) {
            (line.value, self.bytes) = (value.clone(), bytes);
        }
        match self.step(now, key, Event::Write) {
            Action::Claim => WriteOutcome::Claims,
            Action::Keep => WriteOutcome::Here,
            other => unreachable!("no write is followed by {other:?}"),
        }
    }

    /// A shard's news named a line.
    pub fn on_recalled(&mut self, now: Moment, key: &[u8]) {
        // Of a line that is claimed it is the agent's own copy that has to go.
        if let Some(line) = self.lines.get_mut(key).filter(|line| line.state.is_usable()) {
            (line.is_wanted, line.rests_until) = (true, now + REST);
        }
    }

    /// A line is to be given up.
    pub fn want(&mut self, key: &[u8]) {
        if let Some(line) = self.lines.get_mut(key) {
            line.is_wanted = true;
        }
    }

    /// All are.
    pub fn want_all(&mut self) {
        self.lines.values_mut().for_each(|line| line.is_wanted = true);
    }

    /// Whether all that was to be given up is.
    pub fn is_flushed(&self) -> bool {
        self.lines.values().all(|line| !line.is_wanted || line.state == State::Unowned)
    }

    /// The request for a line came to its end.
    pub fn on_answer(&mut self, now: Moment, key: &[u8], answer: WriteBackOutcome) {
        let line = self.lines.get_mut(key).expect("a line stays while it is asked for");
        let event = match answer {
            WriteBackOutcome::Done(0) => Event::Released,
            WriteBackOutcome::Done(version) => {
                (line.version, line.until) = (version, line.asked + lease());
                Event::Owned
            }
            WriteBackOutcome::Unanswered
                if line.state == State::Claimed || now < line.until + LEASE =>
            {
                Event::Unanswered
            }
            WriteBackOutcome::Unanswered | WriteBackOutcome::Refused => Event::Refused,
        };
        // An answer that does not fit its request says nothing good.
        let event = if line.state.on(event).is_some() { event } else { Event::Refused };
        self.step(now, key, event);
    }

    /// What is to be sent now.
    pub fn take_sends(&mut self, now: Moment) -> Vec<WriteBack<V>> {
        let due = self.lines.iter().filter(|(_, line)| line.due_at() <= now);
        let due: Vec<_> = due.map(|(key, line)| (Arc::clone(key), line.is_wanted)).collect();
        for (key, is_wanted) in due {
            self.step(now, &key, if is_wanted { Event::Wanted } else { Event::Due });
        }
        core::mem::take(&mut self.sends)
    }

    /// When [`OwnedEntries::take_sends`] has something to do.
    pub fn wake_at(&self) -> Moment {
        let due = self.lines.values().map(OwnedLine::due_at).min().unwrap_or(Moment::MAX);
        if self.sends.is_empty() { due } else { Moment(0) }
    }

    /// Like [`OwnedEntries::wake_at`], but ignores the timers of all other keys.
    pub fn wake_at_for(&self, key: &[u8]) -> Moment {
        let due = self.lines.get(key).map_or(Moment::MAX, OwnedLine::due_at);
        if self.sends.is_empty() { due } else { Moment(0) }
    }

    /// What may have been lost since this was last asked.
    pub fn take_lost(&mut self) -> Option<LostWrites> {
        self.unreported.clear();
        (self.lost.lines > 0).then(|| core::mem::take(&mut self.lost))
    }

    /// Does what the table says.
    fn step(&mut self, now: Moment, key: &[u8], event: Event) -> Action {
        let line = self.lines.get_mut(key).expect("the caller found it");
        let (next, action) = line.state.on(event).unwrap_or((line.state, Action::Nothing));
        line.state = next;
        match action {
            Action::Nothing | Action::Keep | Action::Claim => {}
            Action::Send(back) => {
                line.asked = now;
                let (version, value) = (line.version, line.value.clone());
                self.sends.push(WriteBack { key: key.into(), version, back, value });
            }
            Action::Mourn => {
                self.lost.lines += 1;
                self.unreported.insert(key.into(), false);
                self.lost.keys.extend((self.lost.keys.len() < LINES_MAX).then(|| key.into()));
            }
        }
        if next == State::Unowned && line.rests_until <= now {
            self.bytes -= line.value.as_ref().len();
            self.lines.remove(key);
        }
        action
    }
}

impl<V> OwnedLine<V> {
    fn new(asked: Moment, value: V) -> OwnedLine<V> {
        let (state, until, rests_until) = (State::Unowned, Moment(0), Moment(0));
        let (is_wanted, keeps_ttl) = (false, false);
        OwnedLine { state, version: 0, value, asked, until, is_wanted, rests_until, keeps_ttl }
    }

    /// When something happens to it by itself.
    fn due_at(&self) -> Moment {
        match self.state {
            State::Unowned => self.rests_until,
            State::Exclusive | State::Modified if self.is_wanted => Moment(0),
            State::Exclusive | State::Modified => self.asked + RENEW,
            _ => Moment::MAX,
        }
    }
}

/// A lease ends here before it does in the shard.
fn lease() -> Duration {
    if mutant::on(Mutant::OwnedTooLong) { LEASE * 2 } else { surely(LEASE) }
}

/// The next read sees a write.
fn keeps_write(state: State) -> bool {
    state != State::Modified || !mutant::on(Mutant::OwnWriteUnseen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    /// The line "k" is Modified, claimed at 0 ms.
    fn modified() -> OwnedEntries<&'static str> {
        let mut owned = OwnedEntries::new(10);
        assert_eq!(owned.write(at(0), b"k", &"one"), WriteOutcome::Claims);
        owned.on_answer(at(300), b"k", WriteBackOutcome::Done(7));
        assert_eq!(owned.write(at(300), b"k", &"two"), WriteOutcome::Here);
        owned
    }

    fn sent(owned: &mut OwnedEntries<&'static str>, ms: u64) -> Option<(Back, &'static str)> {
        owned.take_sends(at(ms)).pop().map(|send| (send.back, send.value))
    }

    #[test]
    fn an_owner_that_is_cut_off_stops_by_its_own_clock_and_tells_of_the_loss() {
        let mut owned = modified();
        assert_eq!(
            (sent(&mut owned, 399), sent(&mut owned, 400)),
            (None, Some((Back::Kept, "two")))
        );
        assert_eq!(
            (owned.get(at(1_899), b"k"), owned.get(at(1_900), b"k")),
            (Some((7, &"two")), None)
        );
        assert_eq!(owned.write(at(1_900), b"k", &"late"), WriteOutcome::Through);
        owned.on_answer(at(5_000), b"k", WriteBackOutcome::Unanswered);
        assert_eq!(owned.take_lost().map(|lost| lost.lines), Some(1));
        assert_eq!((owned.lines.len(), owned.bytes), (0, 0));
    }

    /// The process stood still for longer than the lease of "k".
    fn paused() -> OwnedEntries<&'static str> {
        let mut owned = modified();
        assert!(owned.must_wait(at(2_800), b"k", Access::Update), "it may be lost");
        assert_eq!(sent(&mut owned, 2_800), Some((Back::Kept, "two")));
        assert!(owned.must_wait(at(2_800), b"k", Access::Get));
        owned.on_answer(at(2_801), b"k", WriteBackOutcome::Refused);
        assert!(!owned.must_wait(at(2_801), b"k", Access::Update));
        owned
    }

    #[test]
    fn a_loss_fails_the_next_call_for_its_key_and_the_next_update() {
        use Access::{Get, Put, Update};
        for (calls, fail) in [
            ([Update, Update, Get], [true, false, false]),
            ([Get, Get, Update], [true, false, true]),
            ([Get, Put, Update], [true, false, false]),
            ([Put, Put, Update], [true, false, false]),
        ] {
            let mut owned = paused();
            assert!(!owned.take_loss(b"other", Update));
            assert_eq!(calls.map(|access| owned.take_loss(b"k", access)), fail, "{calls:?}");
            assert!(owned.take_lost().is_some(), "a flush reports it too");
        }
        let mut owned = paused();
        assert!(owned.take_lost().is_some() && !owned.take_loss(b"k", Update));
    }

    #[test]
    fn a_put_does_not_stay_in_a_line_whose_write_backs_keep_the_ttl() {
        let mut owned = OwnedEntries::new(10);
        assert_eq!(owned.update(at(0), b"k", &"one"), WriteOutcome::Claims);
        owned.on_answer(at(1), b"k", WriteBackOutcome::Done(7));
        assert!(owned.must_wait(at(2), b"k", Access::Put));
        assert!(!owned.must_wait(at(2), b"k", Access::Update));
        assert!(!modified().must_wait(at(301), b"k", Access::Put));
    }

    #[test]
    fn a_claim_that_may_have_been_done_is_told_as_a_loss() {
        let mut owned = OwnedEntries::new(10);
        owned.write(at(0), b"k", &"one");
        owned.on_answer(at(9_000), b"k", WriteBackOutcome::Unanswered);
        assert_eq!(owned.take_lost().map(|lost| lost.lines), Some(1));
    }

    #[test]
    fn a_line_that_somebody_else_wanted_is_given_up_at_once_and_not_claimed_for_a_while() {
        let mut owned = modified();
        owned.on_recalled(at(310), b"k");
        assert_eq!(sent(&mut owned, 310), Some((Back::Written, "two")));
        owned.on_answer(at(311), b"k", WriteBackOutcome::Done(0));
        assert_eq!(owned.write(at(312), b"k", &"3"), WriteOutcome::Through);
        assert_eq!((owned.wake_at(), sent(&mut owned, 1_310)), (at(1_310), None));
        assert_eq!(owned.write(at(1_310), b"k", &"4"), WriteOutcome::Claims);
    }

    #[test]
    fn what_has_no_room_is_written_through_behind_what_was_written_before() {
        let mut owned = modified();
        assert_eq!(owned.write(at(301), b"k", &"far too long"), WriteOutcome::Through);
        assert_eq!(sent(&mut owned, 301), Some((Back::Written, "two")));
    }
}
