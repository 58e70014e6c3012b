//! Simulated gateway callers that acquire locks: one lock under a lease, one in a session, or
//! several in a transaction.

use super::caller::{Caller, Response, at_least, millis};
use super::front::{Answer, Order};
use crate::checkers::gateways::locks::{ClaimId, Hold};
use crate::clients::encoded::Encoded;
use crate::workload::gateways::{PERMITS, SEMAPHORE, TRANSACTION_LOCKS, lock_names};
use client::core::gateway::{Granted, LockOrder, cancellation};
use engine::time::Time;
use wire::locks::read_rows;
use wire::message::{
    LockAcquireFor, LockConvert, LockListOwned, LockMode, LockReleaseAs, LockWatch, OwnerRenew,
    ReleaseScope,
};
use wire::{Call, Code};

/// For one of every `CRASHES_ONE_IN` locks, the caller crashes instead of releasing it.
const CRASHES_ONE_IN: u32 = 12;

/// The parameters of an acquire, which all of its retries share.
#[derive(Clone)]
struct Acquire {
    claim: ClaimId,
    lock: usize,
    name: Vec<u8>,
    order: LockOrder,
    /// The number and start time of the acquire's transaction, or zeros if it has no transaction.
    transaction: (u64, u64),
    mode: LockMode,
    weight: u32,
    wait_ms: u32,
}

/// A lock grant that a caller holds. For a lease, `hold.until` is the time until which the grant is
/// guaranteed.
struct Held {
    want: Acquire,
    hold: Hold,
}

impl Acquire {
    fn request(&self) -> Order {
        let (note, (transaction, begun_ms)) = (self.claim.to_string(), self.transaction);
        let ask = Encoded::of(LockAcquireFor {
            call: Call::NONE,
            transaction,
            begun_ms,
            wait_ms: self.wait_ms,
            lease_ms: 0,
            hold_min_ms: 0,
            ahead_max: u32::MAX,
            permits: if self.weight > 0 { PERMITS } else { 0 },
            weight: self.weight,
            mode: self.mode,
            name: &self.name,
            note: note.as_bytes(),
        });
        Order::Lock { claim: self.claim, order: self.order, ask }
    }

    fn is_lease(&self) -> bool {
        self.order.ttl_ms > 0
    }

    fn is_single(&self) -> bool {
        self.transaction.1 == 0
    }

    /// The name of this acquire's row in the coverage table.
    fn kind(&self) -> &'static str {
        match (self.is_lease(), self.is_single(), self.order.key.is_some()) {
            _ if self.order.keep_ms > 0 => "poll",
            (true, _, false) => "acquire with lease",
            (true, _, true) => "keyed acquire with lease",
            (false, true, false) => "acquire in session",
            (false, true, true) => "keyed acquire in session",
            (false, false, false) => "acquire in transaction",
            (false, false, true) => "keyed acquire in transaction",
        }
    }
}

impl Caller {
    pub(super) async fn lock_with_leases(self) -> Result<(), String> {
        while self.works() {
            let ttl_ms = if self.one_in(4) { 3_000 } else { 1_000 };
            self.use_lock(self.new_id(), ttl_ms).await?;
            self.sleep(1..100).await;
        }
        Ok(())
    }

    pub(super) async fn lock_in_sessions(self, has_transactions: bool) -> Result<(), String> {
        while self.works() {
            match self.open_session().await {
                Some(owner) if has_transactions => self.use_transaction(owner).await?,
                Some(owner) => self.use_lock(owner, 0).await?,
                None => {}
            }
            match self.draw(0..12) {
                0 => self.close_session().await,
                1..6 => self.release_lost_grants().await?,
                _ => {}
            }
            self.sleep(1..100).await;
        }
        self.close_session().await;
        Ok(())
    }

    /// Builds an acquire request for `lock`, with random options.
    fn want(&self, lock: usize, owner: [u8; 16], ttl_ms: u32, transaction: (u64, u64)) -> Acquire {
        let key = self.one_in(2).then(|| self.new_id());
        let polls = key.is_some() && transaction.1 == 0 && self.one_in(2);
        let keep_ms = if polls { self.draw(200..1_200) } else { 0 };
        let wait_ms = match self.draw(0..4) {
            _ if polls => self.draw(0..300),
            0 => 0,
            1 => self.draw(1..500),
            _ => self.draw(500..8_000),
        };
        let (mode, weight) = match lock {
            SEMAPHORE => (LockMode::Counted, self.draw(1..PERMITS)),
            _ if lock < SEMAPHORE && self.one_in(2) => (LockMode::Shared, 0),
            _ => (LockMode::Exclusive, 0),
        };
        let (claim, name) =
            (self.report(|it| it.locks.new_claim(lock)), lock_names(self.shards).swap_remove(lock));
        let order = LockOrder { owner, ttl_ms, key, keep_ms };
        Acquire { claim, lock, name, order, transaction, mode, weight, wait_ms }
    }

    /// Acquires one lock, holds it, and usually releases it.
    async fn use_lock(&self, owner: [u8; 16], ttl_ms: u32) -> Result<(), String> {
        let lock = self.draw(0..SEMAPHORE as u32 + 1) as usize;
        let want = self.want(lock, owner, ttl_ms, (0, 0));
        let Some(mut held) = self.acquire(want.clone()).await? else {
            return self.give_up(&want).await;
        };
        if self.one_in(CRASHES_ONE_IN) {
            self.end_hold(&held, Time::MAX);
            self.session.set(None);
            self.count("grant", "left to expire");
            return Ok(());
        }
        self.acquire_again(&held).await?;
        for _ in 0..if self.one_in(10) { self.draw(4..16) } else { self.draw(0..2) } {
            self.sleep(1..250).await;
            self.renew(&mut held).await?;
        }
        if held.hold.mode == LockMode::Shared && self.one_in(2) {
            self.upgrade(&mut held).await;
        }
        self.release(&held).await
    }

    /// Acquires two locks in random order within one transaction, so concurrent callers may
    /// deadlock.
    async fn use_transaction(&self, owner: [u8; 16]) -> Result<(), String> {
        let transaction = (self.draw(1..u32::MAX).into(), 1 + self.now().0 / 1_000_000);
        let (mut locks, mut all) = (Vec::from_iter(TRANSACTION_LOCKS), Vec::new());
        self.front.borrow_mut().rng.shuffle(&mut locks);
        for lock in locks.into_iter().take(2) {
            let want = self.want(lock, owner, 0, transaction);
            let Some(held) = self.acquire(want.clone()).await? else {
                self.give_up(&want).await?;
                break;
            };
            self.acquire_again(&held).await?;
            all.push(held);
            self.sleep(1..80).await;
        }
        for held in &all {
            self.release(held).await?;
        }
        Ok(())
    }

    /// Sends an acquire. Returns the grant, or `None` if the acquire is refused or the caller gives
    /// up.
    ///
    /// An acquire with an idempotency key is usually retried after a lost answer. If `keep_ms` is
    /// set, the acquire keeps its position in the wait queue after a timeout, so it is usually
    /// repeated then too.
    async fn acquire(&self, want: Acquire) -> Result<Option<Held>, String> {
        let (asked, request, keep_ms) = (self.now(), want.request(), want.order.keep_ms);
        loop {
            let Response { sent, answer, .. } = self.send(&request).await;
            self.count_answer(want.kind(), &answer);
            let now = self.now();
            match answer {
                Answer::Granted(Granted { fence, held_for }) => {
                    hold!(held_for.is_some() == want.is_lease(), "only a lease has a hold time");
                    if sent > asked {
                        self.count(want.kind(), "done on retry");
                    }
                    let Acquire { lock, mode, weight, .. } = want;
                    let until = sent + held_for.unwrap_or_default();
                    let hold = Hold { lock, fence, mode, weight, asked, from: now, until };
                    return Ok(Some(Held { want, hold }));
                }
                Answer::Refused(Code::LockTimeout) if keep_ms > 0 => {
                    let until = sent + at_least(keep_ms);
                    let until =
                        if want.is_lease() { until } else { until.min(self.session_until()) };
                    self.report(|it| it.locks.on_polled(now, want.claim, until))?;
                    // Pause before repeating the acquire. One pause in 8 may exceed `keep_ms`, so
                    // that the acquire's position in the wait queue, or a grant made to it
                    // meanwhile, can expire.
                    let pause_ms = if self.one_in(8) { keep_ms * 2 } else { keep_ms / 2 };
                    self.sleep(0..pause_ms).await;
                }
                Answer::Refused(Code::OwnerUnknown) => {
                    let lasts = sent + millis(want.order.ttl_ms);
                    let until = if want.is_lease() { lasts } else { self.session_until() };
                    hold!(now >= until, "the owner of claim {} ended early", want.claim);
                    return Ok(None);
                }
                Answer::Lost if want.order.key.is_some() => self.sleep(0..5).await,
                Answer::Lost
                | Answer::Refused(
                    Code::LockHeld
                    | Code::LockTimeout
                    | Code::Deadlock
                    | Code::KeyUsed
                    | Code::LevelTooLow
                    | Code::UnknownKind
                    | Code::StateFull,
                ) => return Ok(None),
                other => return Err(format!("claim {} is answered with {other:?}", want.claim)),
            }
            if !self.works() || self.one_in(8) {
                return Ok(None);
            }
        }
    }

    /// Gives up on an acquire that has not succeeded. If the acquire has an idempotency key,
    /// sometimes also sends a cancel request.
    async fn give_up(&self, want: &Acquire) -> Result<(), String> {
        self.report(|it| it.locks.give_up_place(want.claim));
        let Some(key) = want.order.key.filter(|_| self.one_in(3)) else { return Ok(()) };
        let cancel = cancellation(want.order.owner, key, want.transaction.0, &want.name);
        let answer = self.send_with_retries(&self.call(&want.name, None, cancel)).await.answer;
        self.count_answer("cancel acquire", &answer);
        match answer {
            Answer::Done(0) => {
                self.report(|it| it.locks.on_cancelled(want.claim))?;
                self.acquire_late(want, "acquire after cancel").await
            }
            Answer::Done(fence) => {
                self.count("grant", "found by cancelling");
                let scope = if want.is_lease() { ReleaseScope::Owner } else { ReleaseScope::Grant };
                self.release_grant(want.order.owner, (want.lock, fence), scope).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Sometimes repeats a successful acquire with the same idempotency key. The repeat must return
    /// the same grant.
    async fn acquire_again(&self, held: &Held) -> Result<(), String> {
        if held.want.order.key.is_none() || !self.one_in(3) {
            return Ok(());
        }
        let answer = self.send(&held.want.request()).await.answer;
        if answer != Answer::Lost && self.now() < self.promised(held) {
            let is_same = matches!(answer, Answer::Granted(it) if it.fence == held.hold.fence);
            hold!(is_same, "a repeated acquire of {:?} gets {answer:?}", held.hold);
            self.count("repeated acquire", "same grant");
        }
        Ok(())
    }

    /// Returns the time until which a lock grant is guaranteed to last.
    fn promised(&self, held: &Held) -> Time {
        if held.want.is_lease() { held.hold.until } else { self.session_until() }
    }

    /// Reports to the checker the interval during which this caller held the lock. The interval
    /// ends at `end`, or earlier if the grant's lease or session may have expired by then.
    fn end_hold(&self, held: &Held, end: Time) {
        let until = self.promised(held).min(end);
        self.report(|it| it.locks.on_hold(Hold { until, ..held.hold }));
    }

    /// For a grant with a lease: renews the lease and confirms that the grant still exists, as the
    /// HTTP API does. For a grant in a session: only checks that `LockListOwned` lists it.
    async fn renew(&self, held: &mut Held) -> Result<(), String> {
        let (LockOrder { owner, ttl_ms, .. }, name, fence) =
            (held.want.order, &held.want.name, held.hold.fence);
        if !held.want.is_lease() {
            let listed = self.list(owner, name).await?;
            let is_missing = listed.is_some_and(|all| !all.contains(&(held.want.lock, fence)));
            hold!(
                !is_missing || self.now() >= self.promised(held),
                "{:?} is not listed",
                held.hold
            );
            return Ok(());
        }
        let renewed = self
            .send_with_retries(&self.call(name, None, OwnerRenew { call: Call::NONE, owner }))
            .await;
        self.count_answer("renew lease", &renewed.answer);
        let check = LockWatch { session: owner, fence, waiters_min: u32::MAX, wait_ms: 0, name };
        if let Answer::Done(_) = renewed.answer
            && let Answer::Done(_) =
                self.send_with_retries(&self.call(name, None, check)).await.answer
        {
            held.hold.until = held.hold.until.max(renewed.sent + millis(ttl_ms));
        }
        Ok(())
    }

    /// Tries to make a shared grant exclusive. The request is retried only if it has an idempotency
    /// key.
    async fn upgrade(&self, held: &mut Held) {
        let Held { want: Acquire { claim, order, ref name, .. }, hold } = *held;
        let order = LockOrder {
            ttl_ms: 0,
            key: self.one_in(2).then(|| self.new_id()),
            keep_ms: 0,
            ..order
        };
        let (mode, wait_ms, asked) = (LockMode::Exclusive, self.draw(0..1_500), self.now());
        let ask =
            Encoded::of(LockConvert { call: Call::NONE, fence: hold.fence, wait_ms, mode, name });
        let request = Order::Lock { claim, order, ask };
        let response = match order.key {
            Some(_) => self.send_with_retries(&request).await,
            None => self.send(&request).await,
        };
        self.count_answer("upgrade", &response.answer);
        match response.answer {
            Answer::Granted(Granted { fence, .. }) => {
                self.end_hold(held, asked);
                held.hold = Hold { fence, mode, asked, from: self.now(), ..hold };
            }
            // If the first attempt was refused (`sent == asked`), nothing changed and the hold
            // continues. After a retry or any other answer, an attempt may have upgraded the lock
            // and changed its fencing token without the caller's knowledge. In that case, end the
            // hold and forget the old token. That includes `OwnerUnknown`: the owner may have
            // expired after the upgrade, and before the gateway resent the request.
            Answer::Refused(code) if response.sent == asked && code != Code::OwnerUnknown => {}
            _ => {
                self.end_hold(held, asked);
                held.hold.fence = 0;
            }
        }
    }

    async fn release(&self, held: &Held) -> Result<(), String> {
        let Held { want, hold: Hold { lock, fence, .. } } = held;
        if *fence == 0 {
            return Ok(());
        }
        let (asked, promised) = (self.now(), self.promised(held));
        self.end_hold(held, asked);
        let scope = match want.order.key {
            _ if want.is_lease() => ReleaseScope::Owner,
            Some(_) if want.is_single() => ReleaseScope::Grant,
            _ => ReleaseScope::Acquire,
        };
        let response = self.release_grant(want.order.owner, (*lock, *fence), scope).await?;
        if let Answer::Refused(code) = response.answer {
            let is_excused = response.sent > asked || self.now() >= promised;
            hold!(is_excused, "the release of {:?} is refused: {}", held.hold, code.slug());
        }
        if want.order.key.is_some() && response.answer == Answer::Done(0) && self.one_in(2) {
            self.acquire_late(want, "acquire after release").await?;
        }
        Ok(())
    }

    /// Resends a finished acquire with its idempotency key, as a stalled gateway would. The
    /// duplicate must be refused.
    async fn acquire_late(&self, want: &Acquire, what: &str) -> Result<(), String> {
        let answer = self.send(&want.request()).await.answer;
        self.count_answer(what, &answer);
        let is_refused =
            matches!(answer, Answer::Lost | Answer::Refused(Code::KeyUsed | Code::OwnerUnknown));
        hold!(is_refused, "claim {}: an {what} gets {answer:?}", want.claim);
        Ok(())
    }

    async fn release_grant(
        &self,
        owner: [u8; 16],
        (lock, fence): (usize, u64),
        scope: ReleaseScope,
    ) -> Result<Response, String> {
        let name = &lock_names(self.shards)[lock];
        let release =
            LockReleaseAs { call: Call::NONE, owner, fence, scope, stores: 0, name, value: &[] };
        let response = self.send_with_retries(&self.call(name, None, release)).await;
        self.count_answer("release", &response.answer);
        if let Answer::Done(_) = response.answer {
            self.report(|it| it.locks.on_released(lock, fence))?;
        }
        Ok(response)
    }

    /// Lists an owner's grants in the shard that has `name`, as pairs of lock index and fencing
    /// token.
    async fn list(
        &self,
        owner: [u8; 16],
        name: &[u8],
    ) -> Result<Option<Vec<(usize, u64)>>, String> {
        let list = self.call(name, None, LockListOwned { owner, cursor: 0 });
        let Answer::Rows(rows) = self.send(&list).await.answer else { return Ok(None) };
        let (rows, names) =
            (read_rows(&rows).map_err(|why| why.to_string())?, lock_names(self.shards));
        let lock = |name| names.iter().position(|it| it == name).expect("there are no other locks");
        Ok(Some(rows.iter().map(|row| (lock(row.name), row.party.number)).collect()))
    }

    /// Lists the session's grants and releases them. The caller believes that it holds no lock at
    /// this point, so any listed grant is one whose answer was lost.
    async fn release_lost_grants(&self) -> Result<(), String> {
        let Some(session) = self.session.get() else { return Ok(()) };
        for name in &lock_names(self.shards)[..2] {
            for grant in self.list(session.id, name).await?.unwrap_or_default() {
                self.count("grant", "found by listing");
                self.release_grant(session.id, grant, ReleaseScope::Grant).await?;
            }
        }
        Ok(())
    }
}
