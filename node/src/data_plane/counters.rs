//! The counters, gauges and histograms of a data thread: relaxed atomics that the control plane can
//! read at any time.
//!
//! Each [`Count`] has a single writer, so an increment is a load and a store, not a locked
//! instruction.

use crate::storage::budget::WalWrites;
use engine::timing::{Timing, Trace};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use wire::request::Family;
use wire::{Kind, Request};

/// The number of buckets in a [`Histogram`]. Their upper bounds are 1, 2, 4 and so on, and the last
/// bucket is unbounded.
pub const BUCKETS: usize = 32;
/// The length of [`FAMILIES`].
pub const FAMILY_COUNT: usize = Family::ALL.len() + 1;
/// The names of the frame families, indexed by [`family`]: the request families, then peer traffic.
pub const FAMILIES: [&str; FAMILY_COUNT] = {
    let mut families = ["peer"; FAMILY_COUNT];
    let mut at = 0;
    while at < Family::ALL.len() {
        assert!(Family::ALL[at].index() == at);
        families[at] = Family::ALL[at].slug();
        at += 1;
    }
    families
};

/// A counter or gauge with a single writer.
#[derive(Default, Debug)]
pub struct Count(AtomicU64);

impl Count {
    /// Adds `n`. Only the owning thread may call this.
    #[inline]
    pub fn add(&self, n: u64) {
        self.set(self.get() + n);
    }

    /// Sets the value. Only the owning thread may call this.
    #[inline]
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// The current value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram in which bucket `i` counts the samples in `2^(i-1)..2^i`.
#[derive(Default, Debug)]
pub struct Histogram {
    /// The count of each bucket.
    pub buckets: [Count; BUCKETS],
    /// The sum of all samples.
    pub sum: Count,
}

impl Histogram {
    /// Records a sample.
    #[inline]
    pub fn record(&self, number: u64) {
        let bucket = number.bit_width() as usize;
        self.buckets[bucket.min(BUCKETS - 1)].add(1);
        self.sum.add(number);
    }

    /// Records a duration, in microseconds.
    pub fn record_us(&self, duration: Duration) {
        self.record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX >> 1));
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(Count::get).sum()
    }
}

/// The metrics of one data thread since its start.
#[derive(Default, Debug)]
pub struct Counters {
    /// Iterations of the event loop.
    pub turns: Count,
    /// Completion events received from the I/O ring.
    pub completions: Count,
    /// System calls made by the I/O ring.
    pub enters: Count,
    /// System calls made by the I/O ring that were allowed to block.
    pub sleeps: Count,
    /// Frames that came in, by family.
    pub frames_in: [Count; FAMILY_COUNT],
    /// Bytes that came in.
    pub bytes_in: Count,
    /// Bytes that went out.
    pub bytes_out: Count,
    /// Sends that were submitted.
    pub sends: Count,
    /// Receives that failed because no buffer was free.
    pub buffers_exhausted: Count,
    /// Client connections that are open (a gauge).
    pub connections: Count,
    /// The memory of the clients' incomplete frames, in bytes (a gauge).
    pub input_bytes: Count,
    /// The output that is queued for clients, in bytes (a gauge).
    pub output_bytes: Count,
    /// Connections that were accepted or handed over to this thread.
    pub connections_opened: Count,
    /// Connections that were refused because too many were open.
    pub connections_refused: Count,
    /// Failed `accept` calls. The most likely cause is a lack of file descriptors.
    pub accepts_failed: Count,
    /// Clients that were disconnected because they were silent for too long.
    pub connections_idle: Count,
    /// Peer links that were closed, to be reopened, because the peer was silent.
    pub links_silent: Count,
    /// Connections that were closed because they sent invalid data.
    pub connections_bad: Count,
    /// Connections that were closed because the remote end read too slowly.
    pub connections_slow: Count,
    /// TLS handshakes that completed, in either direction.
    pub tls_handshakes: Count,
    /// TLS handshakes that failed or timed out.
    pub tls_handshakes_failed: Count,
    /// TLS handshakes that are queued for a later loop iteration, because each iteration limits its
    /// time for handshakes (a gauge).
    pub tls_handshakes_waiting: Count,
    /// Plain-text connections that were refused because TLS is required.
    pub plain_text_refused: Count,
    /// Connections that were refused for their credential or certificate before they reached an
    /// engine.
    pub credentials_refused: Count,
    /// Peer links without TLS (a gauge).
    pub links_plain: Count,
    /// Peer links that are up (a gauge).
    pub links_up: Count,
    /// Outgoing peer bytes that were dropped because the link was down or too slow.
    pub peer_bytes_dropped: Count,
    /// The durations of WAL syncs, in microseconds.
    pub sync_us: Histogram,
    /// The sizes of WAL writes, in bytes.
    pub write_bytes: Histogram,
    /// Frames received per loop iteration. Iterations that received no frames are not recorded.
    pub batch_frames: Histogram,
    /// The CPU time of each incremental step of creating, installing or freeing a snapshot, in
    /// microseconds.
    pub snapshot_us: Histogram,
    /// The largest sample of `snapshot_us` (a gauge).
    pub snapshot_us_max: Count,
    /// Snapshot bytes that this thread has passed to the control plane for writing.
    pub snapshot_bytes_sent: Count,
    /// The part of `snapshot_bytes_sent` that has been written. Only the control plane updates this
    /// counter.
    pub snapshot_bytes_written: Count,
    /// Log and telemetry events (`Note`) that were dropped, because the control plane did not keep
    /// up.
    pub notes_dropped: Count,
    /// Audit events that were dropped, because the control plane did not keep up.
    pub audit_dropped: Count,
    /// Requests that exceeded the slow-request threshold.
    pub requests_slow: Count,
    /// Spans that were dropped, because the control plane did not keep up.
    pub spans_dropped: Count,
}

/// Sums the WAL writes that these data threads have made since their start.
pub fn wal_writes(threads: &[Arc<Counters>]) -> WalWrites {
    let mut total = WalWrites::default();
    for counters in threads {
        total.count += counters.sync_us.count();
        total.bytes += counters.write_bytes.sum.get();
        total.duration += Duration::from_micros(counters.sync_us.sum.get());
    }
    total
}

/// The index in [`FAMILIES`] of a frame kind. A kind that is neither a request nor a peer message
/// counts as `connection`.
pub fn family(kind: Kind) -> usize {
    match Request::facts_of(kind) {
        Some(facts) => facts.family.index(),
        None if kind.0 >= wire::peer::PEER_FIRST.0 => FAMILY_COUNT - 1,
        None => Family::Connection.index(),
    }
}

/// Returns the number of trace spans to export for a request, or 0 if the request is not traced.
pub fn spans_of(timing: &Timing) -> u64 {
    if timing.trace == Trace::None { 0 } else { 1 + timing.parts().count() as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_counted_in_the_bucket_of_the_next_power_of_two() {
        let histogram = Histogram::default();
        for number in [0, 1, 2, 3, 1000, u64::MAX >> 8] {
            histogram.record(number);
        }
        let at = |bucket: usize| histogram.buckets[bucket].get();
        assert_eq!([at(0), at(1), at(2), at(10), at(BUCKETS - 1)], [1, 1, 2, 1, 1]);
        assert_eq!(histogram.count(), 6);
    }

    #[test]
    fn every_kind_has_a_family() {
        assert_eq!(FAMILIES[family(wire::message::LockAcquire::KIND)], "lock");
        assert_eq!(FAMILIES[family(wire::message::CachePut::KIND)], "cache");
        assert_eq!(FAMILIES[family(wire::message::NodeAdd::KIND)], "admin");
        assert_eq!(FAMILIES[family(wire::message::BackupRead::KIND)], "admin");
        assert_eq!(FAMILIES[family(wire::peer::Append::KIND)], "peer");
        assert_eq!(FAMILIES[family(wire::Kind(0x7f))], "connection");
    }
}
