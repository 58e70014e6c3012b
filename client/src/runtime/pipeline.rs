//! Runs any number of independent calls, with a bounded number in flight.

use super::call::{Op, Outcome};
use super::clock::Moment;
use super::error::Error;
use super::handle::Handle;
use super::pending::Pending;
use crate::limits::CALL_BYTES_MAX;
use foldhash::HashSet;
use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use wire::layout::Layout;

/// The total size of the requests in flight at which the next one waits, in bytes.
const BYTES_IN_FLIGHT: usize = CALL_BYTES_MAX / 16;

/// The calls of one bulk operation.
pub(crate) struct Pipeline {
    handle: Arc<Handle>,
    layout: Layout,
    begun: Moment,
    /// The shards in which a call has timed out, each with that call's error. They get no further
    /// calls, because each window of calls would wait for another deadline.
    unavailable: BTreeMap<u32, Error>,
}

struct InFlight<T> {
    call: Pending<T>,
    shard: u32,
    bytes: usize,
    /// The hash of the name that the call writes, or `None` for a read.
    written_name: Option<u64>,
}

impl Pipeline {
    pub fn new(handle: Arc<Handle>) -> Pipeline {
        let layout = handle.layout();
        let begun = Moment::now();
        Pipeline { handle, layout, begun, unavailable: BTreeMap::new() }
    }

    /// Makes a call for each of `ops`, at most `window` at a time, and returns their results in
    /// order. Writes to one name run one after another, because a retry could reorder them.
    pub async fn run<T>(
        &mut self,
        ops: Vec<Op>,
        window: usize,
        finish: impl Fn(Outcome) -> Result<T, Error> + Copy + Send + 'static,
    ) -> Vec<Result<T, Error>> {
        let mut results = Vec::with_capacity(ops.len());
        let mut in_flight = VecDeque::<InFlight<T>>::new();
        let mut bytes_in_flight = 0;
        // The name hashes of the writes in flight.
        let mut names_being_written = HashSet::<u64>::default();

        for op in ops {
            // The protocol's "calls" are the requests that a shard applies exactly once.
            let is_write = op.facts().is_call;
            let written_name = is_write.then(|| names_being_written.hasher().hash_one(op.name()));

            // Collect the oldest results until there is room, and no earlier write to this name is
            // in flight.
            while in_flight.len() >= window
                || bytes_in_flight >= BYTES_IN_FLIGHT
                || written_name.is_some_and(|name| names_being_written.contains(&name))
            {
                let oldest = in_flight.pop_front().expect("only an open call delays another");
                bytes_in_flight -= oldest.bytes;
                if let Some(name) = oldest.written_name {
                    names_being_written.remove(&name);
                }
                results.push(self.result_of(oldest).await);
            }

            if let Some(name) = written_name {
                names_being_written.insert(name);
            }
            let started = self.start(op, written_name, finish);
            bytes_in_flight += started.bytes;
            in_flight.push_back(started);
        }

        for call in in_flight {
            results.push(self.result_of(call).await);
        }
        results
    }

    /// Starts the call for `op`. If its shard has timed out before, the call fails without being
    /// sent.
    #[inline]
    fn start<T>(
        &self,
        op: Op,
        written_name: Option<u64>,
        finish: impl Fn(Outcome) -> Result<T, Error> + Send + 'static,
    ) -> InFlight<T> {
        let shard = self.layout.shard(op.name());
        let bytes = op.bytes();

        let call = match self.unavailable.get(&shard) {
            // An invalid name still gets its own error from `Handle::call`.
            Some(cause) if op.has_valid_name() => {
                Pending::failed(not_sent(op.to_string(), self.begun, cause))
            }
            _ => {
                let extra_wait = Duration::ZERO;
                let bound_session = None;
                self.handle.call(op, extra_wait, bound_session, move |_, it| finish(it))
            }
        };
        InFlight { call, shard, bytes, written_name }
    }

    async fn result_of<T>(&mut self, sent: InFlight<T>) -> Result<T, Error> {
        let result = sent.call.await;
        if let Err(error) = &result
            && is_timeout(error)
        {
            self.unavailable.entry(sent.shard).or_insert_with(|| error.clone());
        }
        result
    }
}

/// Returns whether a call has ended without a definite reply.
pub(crate) fn is_timeout(error: &Error) -> bool {
    matches!(error, Error::Deadline { .. } | Error::OutcomeUnknown { .. })
}

/// Returns the error for an item that a bulk operation did not send, because an earlier one timed
/// out with `cause`.
pub(crate) fn not_sent(subject: String, begun: Moment, cause: &Error) -> Error {
    let last = format!("an earlier request of the same operation failed ({cause})");
    Error::Deadline { subject, waited: Moment::now().since(begun), last }
}
