//! Locks: shared or exclusive, with a fence.

mod lease;
mod plain;

pub(crate) use self::lease::Grants;
pub(crate) use self::plain::WaitQueues;

use crate::call::{Answer, Given, Guard, Op};
use crate::clock::{Moment, millis};
use crate::core::{CallId, Mode, SessionId, surely};
use crate::error::Error;
use crate::handle::Handle;
use crate::notice::{Awaited, Held, News};
use crate::pending::Pending;
use crate::several::Several;
use crate::token::Token;
use crate::transaction::{Owner, Transaction};
use bytes::Bytes;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use wire::limits::{HOLD_MS_MAX, LEASE_MS_MAX, LOCK_VALUE_BYTES_MAX, NOTE_BYTES_MAX, WAIT_MS_MAX};
use wire::message::{
    LockAcquireFor, LockConvert, LockHandOver, LockReleaseWith, LockResume, LockValue,
};
use wire::text::Readable;
use wire::{Call, Code};

/// A lock that may be acquired. Made by [`Client::lock`](crate::Client::lock).
///
/// Without further words: exclusive, as long as the session, waiting up to the client's deadline.
///
/// Guards exclude each other whoever holds them: another client, or another thread, task or clone of this one. A
/// thread that asks again for what it holds exclusively waits for itself, unless it does so within one
/// [`Transaction`].
#[derive(Clone)]
#[must_use = "it does nothing before it is acquired"]
pub struct Lock {
    handle: Arc<Handle>,
    name: Vec<u8>,
    /// None: each guard is by itself.
    owner: Option<Owner>,
    /// The guards of its [`Transaction`].
    grants: Option<Arc<Grants>>,
    mode: Mode,
    wait: Duration,
    /// The most who may wait for it already.
    ahead_max: u32,
    lease: Option<Duration>,
    hold_min: Duration,
    /// Of a semaphore: how many there are, and how many are asked for.
    permits: u32,
    weight: u32,
    note: String,
}

impl Lock {
    pub(crate) fn new(handle: Arc<Handle>, name: Vec<u8>, owner: Option<Owner>) -> Lock {
        let wait = handle.shared().config.deadline;
        let (mode, lease, hold_min) = (Mode::Exclusive, None, Duration::ZERO);
        let (permits, weight, ahead_max, note) = (0, 0, u32::MAX, String::new());
        let grants = None;
        #[rustfmt::skip]
        let lock = Lock { handle, name, owner, grants, mode, wait, ahead_max, lease, hold_min, permits, weight, note };
        lock
    }

    /// The client that it is of.
    pub(crate) fn handle(&self) -> &Arc<Handle> {
        &self.handle
    }

    /// Its name.
    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// Why it can't be acquired together with others, or in place of them.
    pub(crate) fn stands_alone(&self) -> Option<&'static str> {
        if !self.hold_min.is_zero() {
            return Some(
                "one that is held for a time at least stays closed if the others can't be had",
            );
        }
        self.owner.is_some().then_some("they are one transaction: name none that is of another")
    }

    /// As a [semaphore](crate::Semaphore): so many permits, of so many.
    pub fn counted(self, weight: u32, permits: u32) -> Lock {
        Lock { mode: Mode::Counted, weight, permits, ..self }
    }

    /// Of a semaphore: how many permits.
    pub(crate) fn with_weight(self, weight: u32) -> Lock {
        Lock { weight, ..self }
    }

    /// To be held by a transaction.
    pub(crate) fn within(self, transaction: &Transaction) -> Lock {
        Lock { owner: Some(transaction.owner()), grants: Some(transaction.grants()), ..self }
    }

    /// To be held beside others that hold it shared.
    pub fn shared(mut self) -> Lock {
        self.mode = Mode::Shared;
        self
    }

    /// To be held by nobody else.
    pub fn exclusive(mut self) -> Lock {
        self.mode = Mode::Exclusive;
        self
    }

    /// How long to wait for it, at most 10 min. Whoever asked first gets it first.
    pub fn wait(mut self, wait: Duration) -> Lock {
        self.wait = wait;
        self
    }

    /// Not to wait: it is free, or the answer is [`wire::Code::LockHeld`].
    pub fn try_once(mut self) -> Lock {
        self.wait = Duration::ZERO;
        self
    }

    /// Not to wait behind more than so many others: then the answer is [`wire::Code::WaitersFull`] at once. With 0 whoever
    /// comes first waits, and all others are refused.
    pub fn behind_at_most(mut self, others: u32) -> Lock {
        self.ahead_max = others;
        self
    }

    /// To be held for at most this long, up to 12 hours, however long the session lives.
    ///
    /// The lease begins with the grant, however long that was waited for. Within a [`Transaction`], acquiring the lock again
    /// with a longer lease extends it for all guards of the grant.
    pub fn lease(mut self, lease: Duration) -> Lock {
        self.lease = Some(lease);
        self
    }

    /// Nobody else gets the lock for so long after its grant, up to 30 days, even if it is released earlier or its holder
    /// dies. For what is to run once in a period, however quickly it is done. Only for exclusive locks.
    ///
    /// More than 12 hours need feature level 14. [`Locks::reopen`](crate::locks::Locks::reopen) ends the time early.
    pub fn hold_at_least(mut self, hold_min: Duration) -> Lock {
        self.hold_min = hold_min;
        self
    }

    /// What it is for. People see that beside the machine and the process when they ask who holds the lock or waits for it:
    /// 128 bytes in all.
    pub fn note(mut self, note: impl AsRef<str>) -> Lock {
        self.note = String::from(note.as_ref());
        self
    }

    /// Acquires it.
    ///
    /// Fails with [`Error::Refused`] and the code `LockHeld` or `LockTimeout` when somebody else
    /// holds it. When the pending call is dropped, the lock is released as soon as it is granted.
    pub fn acquire(self) -> Pending<LockGuard> {
        let owner = self.owner.unwrap_or_else(|| by_itself(&self.handle));
        let Some(lease) = self.lease.filter(|_| !self.wait.is_zero()) else {
            return self.ask(owner);
        };
        let asked = Lock { owner: Some(owner), ..self.clone() };
        let granted = self.ask(owner);
        let guard = async move { Ok(lease::recount(granted.await?, asked, lease).await) };
        Pending::of_steps(Several::new(guard))
    }

    /// Sends the acquire.
    fn ask(self, Owner { transaction, begun_ms }: Owner) -> Pending<LockGuard> {
        let Lock { handle, name, owner, grants, mode, wait, ahead_max, lease, .. } = self;
        let Lock { hold_min, permits, weight, .. } = self;
        let (wait_ms, lease_ms) = (millis(wait), lease.map_or(0, millis));
        let note = full_note(&handle.shared().whoami, &self.note);
        let subject = || format!("acquire lock \"{}\"", name.readable());
        if wait_ms > WAIT_MS_MAX {
            let what = format!("the wait is at most {WAIT_MS_MAX} ms, not {wait_ms}");
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }
        if let Some(what) = wrong_lease(lease) {
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }
        let hold_min_ms = millis(hold_min);
        if hold_min_ms > HOLD_MS_MAX || (hold_min_ms > 0 && mode != Mode::Exclusive) {
            let got = crate::words::span(hold_min);
            let what =
                format!("a minimum hold time needs an exclusive lock and at most 30d; got {got}");
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }
        let stands_alone = owner.is_none();
        let op = Op::new(LockAcquireFor {
            call: Call::NONE,
            transaction,
            begun_ms,
            wait_ms,
            lease_ms,
            hold_min_ms,
            ahead_max,
            permits,
            weight,
            mode,
            name: &name,
            note: note.as_bytes(),
        });
        let is_plain = mode != Mode::Counted && hold_min_ms == 0 && ahead_max == u32::MAX;
        if is_plain && stands_alone && !handle.is_guest() {
            return plain::Plain { name, mode, wait, lease }.acquire(&handle, op);
        }
        handle.call(op, wait, None, move |handle, outcome| {
            Ok(LockGuard::new(handle, outcome?, name, lease, (mode, stands_alone)).among(grants))
        })
    }

    /// Goes on with a lock that a session of before holds: who was restarted has it again at once, and nobody in line gets
    /// between. `token` is what [`LockGuard::resume_token`] gave. The guard has another fence. Whoever still uses the one of
    /// before is refused with the code `Taken`.
    ///
    /// Fails with [`Error::Refused`] and the code `NotHolder`, `StaleFence` or `Taken` when that session does not hold the lock
    /// any more: acquire it as others do. The same holds after a deadline: if the resuming came to pass after it, the lock is
    /// released to who is next. Of what was said of the lock only the lease, the note and the transaction count.
    pub fn resume(self, token: impl AsRef<str>) -> Pending<LockGuard> {
        let Lock { handle, name, owner, grants, lease, .. } = self;
        let subject = || format!("resume lock \"{}\"", name.readable());
        let Some(Token { session: from, fence, mode }) = Token::read(token.as_ref()) else {
            let what = String::from("this is no token that a guard gave");
            return Pending::failed(Error::Invalid { subject: subject(), what });
        };
        if let Some(what) = wrong_lease(lease) {
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }
        let note = full_note(&handle.shared().whoami, &self.note);
        let stands_alone = owner.is_none();
        let Owner { transaction, begun_ms } = owner.unwrap_or_else(|| by_itself(&handle));
        let op = Op::new(LockResume {
            call: Call::NONE,
            from,
            fence,
            transaction,
            begun_ms,
            lease_ms: lease.map_or(0, millis),
            name: &name,
            note: note.as_bytes(),
        });
        handle.call(op, Duration::ZERO, None, move |handle, outcome| {
            Ok(LockGuard::new(handle, outcome?, name, lease, (mode, stands_alone)).among(grants))
        })
    }
}

/// The owner of a guard that stands alone.
fn by_itself(handle: &Handle) -> Owner {
    let transaction = handle.shared().with(|inner, _| inner.core.new_transaction());
    Owner { transaction, begun_ms: 0 }
}

fn wrong_lease(lease: Option<Duration>) -> Option<String> {
    let wrong = lease.filter(|lease| lease.is_zero() || millis(*lease) > LEASE_MS_MAX)?;
    Some(format!("a lease lasts 1 to {LEASE_MS_MAX} ms, not {}", millis(wrong)))
}

/// Who asks, and what for: as much of it as a note takes.
fn full_note(whoami: &str, what_for: &str) -> String {
    let mut note = format!("{whoami} {what_for}");
    let mut whole = (0..=note.len().min(NOTE_BYTES_MAX)).rev();
    note.truncate(whole.find(|end| note.is_char_boundary(*end)).unwrap_or(0));
    note.truncate(note.trim_end().len());
    note
}

/// A lock that is held, until it is released, dropped, or lost.
///
/// The lock can be lost while the guard lives: when no heartbeat was confirmed for the session's time
/// to live, when the session ended, when the lease ran out. The guard notices by its own clock, never
/// later than the cluster. That somebody [took the lock away](crate::locks::Locks::take) it hears at once if it was asked
/// for [`LockGuard::until_lost`]; else when it is released or writes something. Between a look at
/// [`LockGuard::is_valid`] and the next step of a program any time may pass, though: what must be safe gives the
/// [fence](LockGuard::fence) along, and the resource refuses a fence lower than one it has seen.
#[must_use = "dropping it releases the lock"]
pub struct LockGuard {
    handle: Arc<Handle>,
    held: Arc<Held>,
    mode: Mode,
    /// Whether no other guard can be of the same grant.
    stands_alone: bool,
    /// What releases it; none: it is being released, or is to stay.
    back: Option<Op>,
    /// The guards of its [`Transaction`], this one among them.
    grants: Option<Arc<Grants>>,
    /// Its conversion that is under way, if other guards can be of the same grant.
    converting: Option<Arc<OnceLock<CallId>>>,
    /// Below feature level 6: its place in the client's own wait queue. It is dropped after the release was sent.
    place: Option<Arc<plain::Place>>,
}

impl LockGuard {
    /// Of a lock that was granted.
    fn new(
        handle: Arc<Handle>,
        answer: Answer,
        name: Vec<u8>,
        lease: Option<Duration>,
        (mode, stands_alone): (Mode, bool),
    ) -> LockGuard {
        let Given::Token(fence) = answer.given else {
            unreachable!("a grant is answered with a token")
        };
        let (back, _) = answer.undo.expect("what was granted can be given back");
        let tenure = answer.tenure.expect("a grant is stamped");
        let until = lease.map_or(Moment::MAX, |lease| answer.granted_at + surely(lease));
        let held = Held::new(name, fence, tenure, until);
        LockGuard {
            handle,
            held,
            mode,
            stands_alone,
            back: Some(back),
            grants: None,
            converting: None,
            place: None,
        }
    }

    /// The same, as one of a transaction's guards.
    fn among(mut self, grants: Option<Arc<Grants>>) -> LockGuard {
        self.grants = grants.inspect(|grants| grants.add(&self.held));
        self
    }

    /// The fencing token: higher than that of any earlier grant of this lock.
    pub fn fence(&self) -> u64 {
        self.held.fence
    }

    /// What a write says that is done only while this guard holds the lock.
    pub(crate) fn guard(&self) -> Guard {
        Guard { lock: self.held.name.clone(), fence: self.held.fence }
    }

    /// The lock's name.
    pub fn name(&self) -> &[u8] {
        &self.held.name
    }

    /// The session that holds it.
    pub fn session(&self) -> SessionId {
        self.held.tenure.life.id
    }

    /// With this another process of the same owner [goes on](Lock::resume) with the lock, as long as this one's session lives: after
    /// a crash that is up to the session's time to live. Who ends in peace and leaves locks to a successor calls
    /// [`LockGuard::leave`] and [`Client::detach`](crate::Client::detach).
    ///
    /// Keep it as a secret: whoever has it may do all that this client may do with what it holds. After an upgrade or a
    /// downgrade it is another one.
    pub fn resume_token(&self) -> String {
        let (session, fence, mode) = (self.session(), self.fence(), self.mode);
        Token { session, fence, mode }.to_string()
    }

    /// Whether the lock is surely still held, as far as the last confirmed heartbeat says.
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// How long the lock is surely held from now on if no further heartbeat is confirmed.
    pub fn remaining(&self) -> Duration {
        let now = Moment::now();
        match self.held.lost(now) {
            Some(_) => Duration::ZERO,
            None => self.held.until().min(self.held.tenure.until()).since(now),
        }
    }

    /// Why the lock is lost; `None` while it is held.
    pub fn lost(&self) -> Option<Error> {
        self.held.lost(Moment::now())
    }

    /// Waits until the lock is lost, for whatever reason, and gives that: the session ended or was not confirmed in time, the
    /// lease ran out, or somebody took the lock away, which is told at once. Of a guard that was released or upgraded it is
    /// [`Error::Refused`] with the code `NotHolder`, in a minute at most.
    ///
    /// Dropping the pending call costs nothing, and a later one goes on with it: so it may stand in a loop of `select!`.
    /// From the first one on [`LockGuard::lost`] knows at once, too, when the lock is taken away. A cluster below feature
    /// level 7 does not tell that.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let guard = client.lock("jobs/nightly").acquire().wait()?;
    /// let lost = guard.until_lost();
    /// std::thread::spawn(move || {
    ///     if let Ok(why) = lost.wait() {
    ///         eprintln!("stop: {why}");
    ///     }
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn until_lost(&self) -> Pending<Error> {
        self.handle.watch(&self.held, News::Loss, |outcome| match outcome {
            Err(why @ (Error::SessionLost { .. } | Error::Refused { .. })) => Ok(why),
            Err(error) => Err(error),
            Ok(_) => unreachable!("a loss is an error"),
        })
    }

    /// Waits until somebody waits for what this guard holds: at once, if it is so already. Whoever can do without the lock may
    /// then release it, and acquire it again behind the others.
    ///
    /// Fails as soon as the lock is lost, with what [`LockGuard::until_lost`] gives. Needs feature level 7.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let guard = client.lock("scan").acquire().wait()?;
    /// let others = guard.awaited().wait()?;
    /// println!("{} wait, the next for {:?}", others.waiters, others.since);
    /// guard.release().wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn awaited(&self) -> Pending<Awaited> {
        self.handle.watch(&self.held, News::Waiters, |outcome| match outcome?.given {
            Given::Notice(awaited) => Ok(awaited),
            _ => unreachable!("who watches a lock is answered with a notice"),
        })
    }

    /// Holds the lock alone that this guard shares, as soon as all others have released it. Whoever waits for the lock
    /// waits behind that. The guard has another fence then.
    ///
    /// If it can't be, the lock is released, and the error is [`Error::Refused`] with the code `LockTimeout`, or `Deadlock`
    /// when another one waits for the same: what was read under this guard may change before the lock is held again.
    pub fn upgrade(self, wait: Duration) -> Pending<LockGuard> {
        self.convert(Mode::Exclusive, wait)
    }

    /// Lets others share the lock that this guard holds alone, without releasing it.
    pub fn downgrade(self) -> Pending<LockGuard> {
        self.convert(Mode::Shared, Duration::ZERO)
    }

    fn convert(mut self, mode: Mode, wait: Duration) -> Pending<LockGuard> {
        let wait_ms = millis(wait);
        if wait_ms > WAIT_MS_MAX {
            let subject = format!("convert lock \"{}\"", self.held.name.readable());
            let what = format!("the wait is at most {WAIT_MS_MAX} ms, not {wait_ms}");
            return Pending::failed(Error::Invalid { subject, what });
        }
        let (call, fence, name) = (Call::NONE, self.held.fence, &self.held.name[..]);
        if let Some(place) = &self.place {
            place.make_exclusive();
        }
        let op = Op::new(LockConvert { call, fence, wait_ms, mode, name });
        let (handle, bound) = (Arc::clone(&self.handle), Some(self.held.tenure.life.id));
        let converting = (!self.stands_alone).then(Arc::<OnceLock<CallId>>::default);
        self.converting = converting.clone();
        // If it comes to nothing the guard is dropped, which releases the lock.
        let pending = handle.call(op, wait, bound, move |_, outcome| {
            let answer = outcome?;
            self.converting = None;
            let Given::Token(fence) = answer.given else {
                unreachable!("a conversion is answered with a token")
            };
            self.mode = mode;
            // Under the same fence it is the same grant: what it is released by, and who waits for news of it, stay.
            if let Some((back, _)) = answer.undo {
                let Held { name, tenure, .. } = &*self.held;
                let held = Held::new(name.clone(), fence, Arc::clone(tenure), self.held.until());
                if let Some(grants) = &self.grants {
                    grants.remove(&self.held);
                    grants.add(&held);
                }
                std::mem::replace(&mut self.held, held).leave();
                self.back = Some(back);
            }
            Ok(self)
        });
        if let (Some(converting), Some(call)) = (converting, pending.call()) {
            converting.get_or_init(|| call);
        }
        pending
    }

    /// Releases the lock, and says whether it was held to the end: otherwise
    /// [`Error::SessionLost`], or [`Error::Refused`] with `NotHolder`, `StaleFence`, or `Taken` and the reason.
    ///
    /// After [`Error::OutcomeUnknown`], and when the pending call is dropped, the client goes on trying for as
    /// long as its session lives.
    pub fn release(mut self) -> Pending<()> {
        let op = self.back.take().expect("a guard is released once");
        let bound = Some(self.held.tenure.life.id);
        self.handle.call(op, Duration::ZERO, bound, |_, outcome| outcome.map(|_| ()))
    }

    /// Releases the lock to one of those who wait for it, ahead of all others. `to` is the [`owner`](crate::locks::Party::owner) of a
    /// waiter that [`Locks::show`](crate::locks::Locks::show) shows.
    ///
    /// If that one does not wait any more, the guard comes back, and the lock is still held. Only who holds it exclusively,
    /// may, and not by a [`Transaction`], which may hold it several times. After any other error the lock is released to who is
    /// next.
    pub fn hand_over(self, to: u64) -> Pending<Option<LockGuard>> {
        let (call, fence, name) = (Call::NONE, self.held.fence, &self.held.name[..]);
        if !self.stands_alone {
            let subject = format!("hand lock \"{}\" over", name.readable());
            let what = String::from("what a transaction holds is released, not handed over");
            return Pending::failed(Error::Invalid { subject, what });
        }
        let op = Op::new(LockHandOver { call, fence, to, name });
        let (handle, bound) = (Arc::clone(&self.handle), Some(self.session()));
        // If it comes to nothing the guard is dropped, which releases the lock.
        handle.call(op, Duration::ZERO, bound, move |_, outcome| match outcome {
            Ok(_) => {
                self.leave();
                Ok(None)
            }
            Err(error) if error.code() == Some(Code::NotWaiting) => Ok(Some(self)),
            Err(error) => Err(error),
        })
    }

    /// The value that the last exclusive holder left with the lock; empty if none did. It stays as it is while this guard
    /// holds the lock.
    pub fn value(&self) -> Pending<Bytes> {
        let op = Op::new(LockValue { name: &self.held.name });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Value { value, .. } => Ok(value),
            _ => unreachable!("a read of a value is answered with one"),
        })
    }

    /// Releases the lock, and leaves a value of up to 256 bytes with it for whoever holds it next. Only who holds it
    /// exclusively may; none takes away the one before.
    ///
    /// If the lock was lost, no value is left: that is the error, as of [`LockGuard::release`]. Whoever shares the lock is
    /// refused with `HeldShared`, and the lock is released without a value.
    pub fn release_with(mut self, value: impl AsRef<[u8]>) -> Pending<()> {
        let (call, fence, value) = (Call::NONE, self.held.fence, value.as_ref());
        if value.len() > LOCK_VALUE_BYTES_MAX {
            let subject = format!("release lock \"{}\" with a value", self.held.name.readable());
            let what = format!("it has at most {LOCK_VALUE_BYTES_MAX} bytes, not {}", value.len());
            return Pending::failed(Error::Invalid { subject, what });
        }
        let op = Op::new(LockReleaseWith { call, fence, name: &self.held.name, value });
        let (handle, bound) = (Arc::clone(&self.handle), Some(self.held.tenure.life.id));
        // The client goes on trying, whoever waits for it. A release beside that could come first, and the value were lost.
        let back = self.back.take();
        if self.mode != Mode::Exclusive {
            // A node would take it if another guard of the transaction holds the lock exclusively.
            let code = if self.mode == Mode::Shared { Code::HeldShared } else { Code::HeldCounted };
            let (subject, node) = (op.to_string(), String::from("this client"));
            let text = String::from(code.advice());
            let refused = Error::Refused { code, subject, node, text, detail: None };
            let back = back.expect("a guard is released once");
            return handle
                .call(back, Duration::ZERO, bound, |_, outcome| outcome.and(Err(refused)));
        }
        handle.call(op, Duration::ZERO, bound, move |_, outcome| match outcome {
            Ok(_) => {
                self.leave();
                Ok(())
            }
            Err(error) => {
                if !error.is_outcome_unknown() {
                    self.release_when_dropped(back);
                }
                Err(error)
            }
        })
    }

    /// What it was to be released by was refused for good: it is released without a value.
    fn release_when_dropped(&mut self, back: Option<Op>) {
        self.back = self.back.take().or(back);
    }

    /// Keeps the lock held without this guard: until its lease or its session ends, or somebody
    /// releases it with [`Client::release_lock`](crate::Client::release_lock).
    pub fn leave(mut self) {
        self.back = None;
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.held.leave();
        if let Some(grants) = &self.grants {
            grants.remove(&self.held);
        }
        let life = &self.held.tenure.life;
        let Some(back) = self.back.take().filter(|_| life.ended.get().is_none()) else { return };
        // The release must not overtake a conversion that was given up:
        // 1. Guards A and B are of one grant. A's conversion is lost with its connection.
        // 2. A's release arrives, and the grant is B's alone.
        // 3. The conversion is sent again. It converts B's grant, and its new fence is released.
        match self.converting.as_ref().and_then(|call| call.get()) {
            Some(call) => self.handle.send_off_after(*call, back, life.id),
            None => self.handle.send_off(back, life.id),
        }
    }
}

impl std::fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.held.name.readable();
        f.debug_struct("LockGuard").field("name", &name).field("fence", &self.held.fence).finish()
    }
}
