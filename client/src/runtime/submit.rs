//! The methods by which services make calls. They pass a request to the client's state, and return
//! a `Pending` unless nobody waits for the outcome.

use super::call::{Answer, Errand, Op, Outcome, Slot, To};
use super::error::Error;
use super::handle::Handle;
use super::io::shared::Shared;
use super::io::state::{SESSION, Target};
use super::pending::{Next, Pending};
use crate::core::{CallId, SessionId};
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{APPLY_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::message::{CacheApply, QueueSend, QueueSendKeyed};

impl Handle {
    /// Makes a call. `wait` is the time that it asks to wait, on top of the deadline.
    pub fn call<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Named, wait, bound, |handle, came| {
            finish(handle, came).map(Next::Done)
        })
    }

    /// As [`Handle::call`], but further calls may follow from the outcome.
    pub fn call_then<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Named, wait, None, finish)
    }

    /// Asks something of a shard that no name leads to. `wait` as in [`Handle::call`].
    pub fn call_shard<T>(
        self: &Arc<Handle>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Shard(shard), wait, None, |it, came| {
            finish(it, came).map(Next::Done)
        })
    }

    /// As [`Handle::call_shard`], in the shard of `name`, which the request need not contain.
    pub fn call_for<T>(
        self: &Arc<Handle>,
        op: Op,
        name: &[u8],
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let target = Target::Hash(wire::name::hash(name));
        self.submit(op, target, wait, None, |it, came| finish(it, came).map(Next::Done))
    }

    /// Gives something back, and goes on trying until that is done or the session has ended.
    pub fn send_off(&self, op: Op, bound: SessionId) {
        self.shared().with(|inner, now| {
            let errand = (self.session, Errand::new(op, To::Nobody));
            inner.submit(now, errand, Target::Named, Duration::MAX, Some(bound));
        });
    }

    /// As [`Handle::send_off`], once another call is over. That one waits no longer.
    pub fn send_off_after(&self, call: CallId, op: Op, bound: SessionId) {
        self.shared()
            .with(|inner, now| inner.give_back_after(now, call, (self.session, op, bound)));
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
        let slot = Arc::<Slot>::default();
        let op = match self.behalf {
            Some(behalf) => op.on_behalf(behalf),
            None => op,
        };
        let errand = Errand::new(op, To::Caller(Arc::clone(&slot)));
        let limit = self.shared().config.deadline + wait;
        let errand = (self.session, errand);
        let call = self.shared().with(|inner, now| inner.submit(now, errand, target, limit, bound));
        Pending::new(Arc::clone(self), slot, Some(call), finish)
    }
}

impl Shared {
    /// Asks something of a shard for the client itself: that keeps no client alive. `wait` is the time that it asks to wait, on
    /// top of the deadline.
    pub fn ask_shard<T>(
        self: &Arc<Shared>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let slot = Arc::<Slot>::default();
        let errand = Errand::own(op, To::Caller(Arc::clone(&slot)));
        let limit = self.config.deadline + wait;
        self.with(|inner, now| {
            inner.submit(now, (SESSION, errand), Target::Shard(shard), limit, None)
        });
        Pending::of_news(Arc::clone(self), slot, finish)
    }

    /// Makes a call in the session reserved for write buffers. Otherwise like
    /// [`Shared::ask_shard`].
    pub fn call_for_buffer<T>(
        self: &Arc<Shared>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }
        let slot = Arc::<Slot>::default();
        let errand = Errand::new(op, To::Caller(Arc::clone(&slot)));
        self.with(|inner, now| inner.submit_for_buffer(now, errand, self.config.deadline + wait));
        Pending::of_news(Arc::clone(self), slot, finish)
    }
}

/// Whether its name and its value are within their limits.
fn check(op: &Op) -> Result<(), Error> {
    let invalid = |what: String| Err(Error::Invalid { subject: op.to_string(), what });
    if !op.has_valid_name() {
        let length = op.name().len();
        return invalid(format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {length}"));
    }
    // The cheap bound comes first: nearly every request is far smaller.
    let payload = if op.bytes() > VALUE_BYTES_MAX { op.value_bytes() } else { 0 };
    match op.facts().kind() {
        // Drafts are measured where they are made: the largest payload fits with all that is said of it.
        QueueSend::KIND | QueueSendKeyed::KIND => Ok(()),
        CacheApply::KIND if payload <= APPLY_BYTES_MAX => Ok(()),
        CacheApply::KIND => invalid(format!(
            "a list of operations must have at most {APPLY_BYTES_MAX} bytes; got {payload}"
        )),
        _ if payload > VALUE_BYTES_MAX => invalid(format!(
            "the value must have at most {VALUE_BYTES_MAX} bytes; got {payload}. Store it elsewhere and keep a reference"
        )),
        _ => Ok(()),
    }
}
