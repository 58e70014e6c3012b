//! The gateway API, with which a front end such as the HTTP server makes calls for users who do not
//! run this library. Needs feature level 15.
//!
//! [`core::gateway`](crate::core::gateway) decides which requests to send, and this module sends
//! them. On a cluster below level 15, use [`proxy`](crate::proxy) instead.

use super::Batch;
pub use super::ops::{Fetched, Results, Snapshot};
use crate::core::SessionId;
use crate::core::gateway::{Acquisition, Behalf, Progress, cancellation};
pub use crate::core::gateway::{Fingerprint, Granted, LockOrder};
use crate::locks::Listed;
use crate::queues::topic::Topic;
use crate::runtime::call::{Answer, Op, OwnedReply};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::paging;
use crate::runtime::pending::Pending;
use crate::{Cache, Client};
use std::sync::Arc;
use std::time::Duration;
use wire::auth::{AT_LOCK_QUOTA, AT_WAITER_QUOTA};
use wire::message::{
    LockAcquireFor, LockConvert, LockListOwned, LockReleaseAs, LockWatch, OwnerRenew, ReleaseScope,
    SessionClose, SessionOpen,
};
use wire::{Call, Code};

/// A client handle with which a gateway makes calls on behalf of its callers' sessions and leases.
/// Created by [`Client::delegate`].
#[derive(Clone)]
pub struct Delegate {
    pub(super) handle: Arc<Handle>,
}

impl Client {
    /// Makes this client a gateway. It must not acquire locks or receive messages for itself
    /// afterwards.
    pub fn delegate(&self) -> Delegate {
        self.handle.shared().with(|inner, now| inner.core.use_wait_sessions(now));
        Delegate { handle: Arc::clone(&self.handle) }
    }
}

impl Delegate {
    /// Returns 128 unpredictable bits, for the id of a session or a lease.
    pub fn random(&self) -> [u8; 16] {
        self.handle.shared().with(|inner, _| inner.core.new_id())
    }

    /// Returns the present number of shards.
    pub fn shards(&self) -> u32 {
        self.handle.shards()
    }

    /// Opens a session in all shards, or renews it if it is open.
    pub fn open(&self, session: SessionId, ttl: Duration) -> Operation<()> {
        self.in_all_shards(&Op::new(SessionOpen { session, ttl_ms: millis(ttl) }))
    }

    /// Renews a session in all shards. If the session has ended in any shard, closes it in all of
    /// them and fails with `OwnerUnknown`.
    pub fn renew(&self, owner: SessionId) -> Operation<()> {
        let renewed = self.in_all_shards(&Op::new(OwnerRenew { call: Call::NONE, owner }));
        let delegate = self.clone();

        Operation::new(async move {
            let renewed = renewed.await;
            if renewed.as_ref().is_err_and(has_ended) {
                // Ignore errors: in any shard where closing fails, the session expires by its TTL.
                let _closed = delegate.close(owner).await;
            }
            renewed
        })
    }

    /// Renews the lease `owner`, which exists only in the shard of the lock `name`.
    pub fn renew_lease(&self, owner: SessionId, name: &[u8]) -> Pending<()> {
        let op = Op::new(OwnerRenew { call: Call::NONE, owner });
        self.handle.call_for(op, name, Duration::ZERO, |_, outcome| outcome.map(drop))
    }

    /// Closes a session in all shards, which releases everything that it holds.
    pub fn close(&self, session: SessionId) -> Operation<()> {
        self.in_all_shards(&Op::new(SessionClose { session }))
    }

    /// Acquires a lock. The request's note is prefixed with this host's name and process id.
    ///
    /// Dropping the future ends the wait. If the lock is granted anyway, it is released, unless
    /// `order` has an idempotency key.
    pub async fn acquire(
        &self,
        order: LockOrder,
        acquire: &LockAcquireFor<'_>,
    ) -> Result<Granted, Error> {
        self.acquire_for(&self.handle.shared().whoami, order, acquire).await
    }

    /// Like [`Delegate::acquire`], but prefixes the grant's note with `holder` instead of this
    /// client's identity.
    pub async fn acquire_for(
        &self,
        holder: &str,
        order: LockOrder,
        acquire: &LockAcquireFor<'_>,
    ) -> Result<Granted, Error> {
        let note = crate::locks::full_note(holder, &String::from_utf8_lossy(acquire.note));
        let acquire = LockAcquireFor { note: note.as_bytes(), ..*acquire };
        self.run(Acquisition::acquire(Moment::now(), order, &acquire, self.random())).await
    }

    /// Converts an owner's grant to another mode. A failed conversion leaves the grant as it was.
    pub async fn convert(
        &self,
        order: LockOrder,
        convert: &LockConvert<'_>,
    ) -> Result<Granted, Error> {
        self.run(Acquisition::convert(Moment::now(), order, convert, self.random())).await
    }

    async fn run(&self, mut acquisition: Acquisition) -> Result<Granted, Error> {
        loop {
            let request = acquisition.request();
            let wait = Duration::from_millis(request.wait_ms().into());
            let op = Op::new(request);
            let name = acquisition.name();
            let answer = self.handle.call_for(op, name, wait, |_, it| it.map(token)).await;

            let progress = acquisition
                .on_answer(Moment::now(), answer.as_ref().copied().map_err(code_for_wait));
            match progress {
                Progress::Next => {}
                Progress::Granted(granted) => return Ok(granted),
                Progress::Failed => return Err(answer.expect_err("only an error fails it")),
            }
        }
    }

    /// Cancels the acquire with this owner, idempotency key and transaction. Needs feature
    /// level 19.
    ///
    /// If the acquire has already succeeded, the lock stays held and the result is its fencing
    /// token.
    pub fn cancel(
        &self,
        owner: SessionId,
        key: Fingerprint,
        transaction: u64,
        name: &[u8],
    ) -> Pending<Option<u64>> {
        let op = Op::new(cancellation(owner, key, transaction, name));
        self.handle.call(op, Duration::ZERO, None, |_, outcome| {
            outcome.map(token).map(|fence| (fence > 0).then_some(fence))
        })
    }

    /// Releases an owner's grant. If `value` is given, stores it with the lock.
    pub fn release(
        &self,
        owner: SessionId,
        (name, fence): (&[u8], u64),
        scope: ReleaseScope,
        value: Option<&[u8]>,
    ) -> Pending<()> {
        let stores = value.is_some().into();
        let value = value.unwrap_or_default();
        let op =
            Op::new(LockReleaseAs { call: Call::NONE, owner, fence, scope, stores, name, value });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Checks that `session` holds the lock `name` with fencing token `fence`. Otherwise fails with
    /// the same error as a release would.
    pub fn holds(&self, session: SessionId, (name, fence): (&[u8], u64)) -> Pending<()> {
        let check = LockWatch { session, fence, waiters_min: u32::MAX, wait_ms: 0, name };
        self.handle.call(Op::new(check), Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Lists one page of an owner's grants in a shard. Returns the grants and the next page's
    /// cursor, which is 0 if this is the last page.
    pub fn locks(&self, owner: SessionId, shard: u32, cursor: u64) -> Pending<(Vec<Listed>, u64)> {
        paging::ask_resumed(
            Arc::clone(&self.handle),
            Op::new(LockListOwned { owner, cursor }),
            shard,
            |_, outcome| {
                let OwnedReply::Rows { cursor, rows } = outcome?.reply else {
                    unreachable!("a listing is answered with rows")
                };
                let rows = wire::locks::read_rows(&rows).expect("the core has validated them");
                Ok((rows.iter().map(Listed::of).collect(), cursor))
            },
        )
    }

    /// Returns a topic handle that receives messages on behalf of `owner`, an existing session or
    /// lease.
    pub fn topic(&self, owner: SessionId, name: &[u8]) -> Topic {
        Topic::new(self.handle.on_behalf(Behalf::Owner(owner)), name)
    }

    /// Returns a topic handle for a caller that has no session. The messages that it receives are
    /// held by `lease`, an owner that the shard creates on demand and keeps while it holds
    /// messages. The deliveries therefore remain valid after this client stops.
    pub fn leased_topic(&self, lease: SessionId, name: &[u8]) -> Topic {
        Topic::new(self.handle.on_behalf(Behalf::Lease(lease)), name)
    }

    /// Returns a cache handle for a single write. The write is applied only once, however many
    /// gateways send it with this idempotency key.
    pub fn cache_once(&self, key: Fingerprint) -> Cache {
        Cache::new(self.handle.on_behalf(Behalf::Once(key)))
    }

    /// Like [`Delegate::cache_once`], for a batch of cache writes.
    pub fn batch_once(&self, key: Fingerprint) -> Batch {
        Batch::new(self.handle.on_behalf(Behalf::Once(key)))
    }

    /// Sends a request to all shards at once. If several fail, `OwnerUnknown` is returned in
    /// preference to other errors.
    fn in_all_shards(&self, op: &Op) -> Operation<()> {
        let outcomes = paging::in_all_shards(&self.handle, op.clone());
        Operation::new(async move {
            let mut all = Ok(());
            for outcome in outcomes.await {
                match outcome {
                    Err(ended) if has_ended(&ended) => all = Err(ended),
                    outcome => all = all.and(outcome),
                }
            }
            all
        })
    }
}

fn has_ended(error: &Error) -> bool {
    error.code() == Some(Code::OwnerUnknown)
}

/// Returns an error's code. A quota of locks or waiters counts as a held lock, so that an acquire
/// goes on to its wait.
fn code_for_wait(error: &Error) -> Option<Code> {
    match error {
        Error::Deadline { last, .. }
            if last.ends_with(AT_LOCK_QUOTA) || last.ends_with(AT_WAITER_QUOTA) =>
        {
            Some(Code::LockHeld)
        }
        _ => error.code(),
    }
}

fn token(answer: Answer) -> u64 {
    let OwnedReply::Token(token) = answer.reply else {
        unreachable!("the core has checked the answer's kind")
    };
    token
}
