//! The methods through which the services submit requests to the client's state. Each returns a
//! `Pending`, except those whose outcome nobody waits for.

use super::call::{Answer, CallRequest, Op, Outcome, Recipient, SlotId};
use super::error::Error;
use super::handle::Handle;
use super::io::shared::Shared;
use super::io::state::{BUFFER_SESSION, SESSION};
use super::io::submissions::{NewCall, Target};
use super::pending::{Next, Pending};
use crate::core::{CallId, SessionId};
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{APPLY_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::message::{CacheApply, CacheExecute, CacheHold, QueueSend, QueueSendKeyed};

impl Handle {
    /// Makes a call. `wait` is the request's own wait time, which is added to the deadline.
    pub fn call<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Named, wait, bound, |handle, outcome| {
            finish(handle, outcome).map(Next::Done)
        })
    }

    /// Like [`Handle::call`], but `finish` may start a follow-up call instead of returning the
    /// result.
    pub fn call_then<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Named, wait, None, finish)
    }

    /// As [`Handle::call`], but to a given shard instead of routing by name.
    pub fn call_shard<T>(
        self: &Arc<Handle>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Shard(shard), wait, None, |handle, outcome| {
            finish(handle, outcome).map(Next::Done)
        })
    }

    /// Like [`Handle::call_shard`], but calls the shard that owns `name`. The request itself need
    /// not contain that name.
    pub fn call_for<T>(
        self: &Arc<Handle>,
        op: Op,
        name: &[u8],
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let target = Target::Hash(wire::name::hash(name));
        self.submit(op, target, wait, None, |handle, outcome| {
            finish(handle, outcome).map(Next::Done)
        })
    }

    /// Sends a release in the background, and retries until it is answered or the session ends.
    pub fn send_release(&self, op: Op, bound: SessionId) {
        let request = CallRequest::new(op, Recipient::Nobody);
        self.shared().submit(NewCall::release(request, self.session, bound));
    }

    /// Like [`Handle::send_release`], but first cancels the waiting `call`. The release is sent
    /// once that call has ended.
    pub fn send_release_after(&self, call: CallId, op: Op, bound: SessionId) {
        let release = NewCall::release(op.into(), self.session, bound);
        self.shared().with(|inner, now| inner.give_back_after(now, call, release));
    }

    fn submit<T>(
        self: &Arc<Handle>,
        op: Op,
        target: Target,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }
        Pending::new(Arc::clone(self), self.start(op, target, wait, bound), finish)
    }

    /// Submits a valid request, and returns the slot for its outcome.
    fn start(&self, op: Op, target: Target, wait: Duration, bound: Option<SessionId>) -> SlotId {
        let op = match self.behalf {
            Some(behalf) => op.on_behalf(behalf),
            None => op,
        };

        let slot = self.shared().slots.open();
        let request = CallRequest::new(op, Recipient::Caller(slot));
        let limit = self.shared().config.deadline + wait;
        self.shared().submit(NewCall { request, session: self.session, target, limit, bound });
        slot
    }
}

impl Shared {
    /// Makes an internal call to a shard, which does not keep the client alive. `wait` is the
    /// request's own wait time, which is added to the deadline.
    pub fn ask_shard<T>(
        self: &Arc<Shared>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let slot = self.slots.open();
        let request = CallRequest::own(op, Recipient::Caller(slot));
        let target = Target::Shard(shard);
        let limit = self.config.deadline + wait;
        self.submit(NewCall { request, session: SESSION, target, limit, bound: None });
        Pending::detached(Arc::clone(self), slot, finish)
    }

    /// Like [`Shared::ask_shard`], but routes by the request's name and makes the call in
    /// `BUFFER_SESSION`, the session reserved for near caches' writes.
    pub fn call_for_buffer<T>(
        self: &Arc<Shared>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }

        let slot = self.slots.open();
        let request = CallRequest::new(op, Recipient::Caller(slot));
        let target = Target::Named;
        let limit = self.config.deadline + wait;
        self.submit(NewCall { request, session: BUFFER_SESSION, target, limit, bound: None });
        Pending::detached(Arc::clone(self), slot, finish)
    }
}

/// Checks that a request's name and value are within their limits.
#[inline]
fn check(op: &Op) -> Result<(), Error> {
    // Nearly every request is far smaller than the limit of a value, and need not be decoded.
    if op.has_valid_name() && op.bytes() <= VALUE_BYTES_MAX { Ok(()) } else { check_fully(op) }
}

/// The slow path of `check`, which decodes the request to apply the size limit of its kind.
#[cold]
fn check_fully(op: &Op) -> Result<(), Error> {
    let invalid = |what: String| Err(Error::Invalid { subject: op.to_string(), what });
    if !op.has_valid_name() {
        let length = op.name().len();
        return invalid(format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {length}"));
    }

    let payload = op.value_bytes();
    match op.facts().kind() {
        // Do not check the size of a queue send. Its value includes metadata, so a valid message of
        // the maximum size would exceed `VALUE_BYTES_MAX`. `Topic` validates its messages itself.
        QueueSend::KIND | QueueSendKeyed::KIND => Ok(()),
        CacheApply::KIND | CacheExecute::KIND | CacheHold::KIND if payload <= APPLY_BYTES_MAX => {
            Ok(())
        }
        CacheApply::KIND | CacheExecute::KIND | CacheHold::KIND => invalid(format!(
            "a list of operations must have at most {APPLY_BYTES_MAX} bytes; got {payload}"
        )),
        _ if payload > VALUE_BYTES_MAX => invalid(format!(
            "the value must have at most {VALUE_BYTES_MAX} bytes; got {payload}. Store it elsewhere and keep a reference"
        )),
        _ => Ok(()),
    }
}
