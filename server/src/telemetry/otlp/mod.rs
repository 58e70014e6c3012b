//! The export of spans to a collector, using OTLP over HTTP with JSON encoding.
//!
//! The control plane passes the timings of traced requests to a dedicated thread. That thread
//! collects a batch, encodes it (`spans`) and posts it (`post`). It may block on name resolution or
//! a socket, because nothing waits for it.
//!
//! # Invariants
//!
//! - Each span of a traced request is counted once, as exported or as dropped.
//! - An outage of the collector is logged when it begins and when it ends.
//!
//! # Limits
//!
//! A failed batch is not retried. There is no TLS, compression or authentication, so the collector
//! should be nearby. Spans that the collector accepts and later rejects count as exported.
//!
//! Source: OpenTelemetry Protocol Specification 1.x: OTLP/HTTP, JSON Protobuf Encoding.

mod post;
mod spans;

use super::status::Facts;
use crate::config::Collector;
use crossbeam::channel::{Receiver, Sender, bounded};
use engine::timing::Timing;
use node::data_plane::counters::spans_of;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tracing::{info, warn};

/// The maximum number of traced requests queued for the exporter. Further ones are dropped.
const WAITING_MAX: usize = 8192;
/// The maximum number of traced requests in one HTTP POST, which is then about 1 MiB.
const BATCH_MAX: usize = 512;
/// The maximum time spent collecting a batch, counted from its first request.
const BATCH_WITHIN: Duration = Duration::from_millis(500);
/// The maximum time for which a stopping node waits for its remaining spans to be exported.
const FINISH_WITHIN: Duration = Duration::from_millis(200);

/// The numbers of exported and dropped spans.
#[derive(Default, Debug)]
pub struct Tally {
    exported: AtomicU64,
    dropped: AtomicU64,
}

impl Tally {
    /// The number of spans that the collector accepted.
    pub fn exported(&self) -> u64 {
        self.exported.load(Ordering::Relaxed)
    }

    /// The number of spans that the collector did not accept, or that did not fit the queue.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// The handle of the exporting thread.
pub struct Exporter {
    waiting: Sender<(u32, Timing)>,
    /// A channel that closes when the exporting thread ends. Nothing is sent on it.
    ended: Receiver<()>,
    tally: Arc<Tally>,
}

impl Exporter {
    /// Starts the exporting thread.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn start(collector: Collector, facts: &Facts, tally: Arc<Tally>) -> io::Result<Exporter> {
        let (waiting, timings) = bounded(WAITING_MAX);
        let (ending, ended) = bounded(0);
        let encoder = spans::Encoder::new(facts);
        let counted = Arc::clone(&tally);

        std::thread::Builder::new().name("tercet-spans".into()).spawn(move || {
            export(&collector, encoder, &timings, &counted);
            drop(ending);
        })?;
        Ok(Exporter { waiting, ended, tally })
    }

    /// Exports the spans of an engine's request, if it is traced. Never waits.
    pub fn send(&self, engine: u32, timing: Timing) {
        let spans = spans_of(&timing);
        if spans == 0 {
            return;
        }

        let queued = self.waiting.try_send((engine, timing));
        if queued.is_err() {
            self.tally.dropped.fetch_add(spans, Ordering::Relaxed);
        }
    }

    /// Waits briefly for the queued spans to be exported.
    pub fn finish(self) {
        drop(self.waiting);
        // Ignore a timeout: the shutdown must continue even if some spans were not exported.
        let _ = self.ended.recv_timeout(FINISH_WITHIN);
    }
}

/// Collects timings into batches and posts each batch, until the `Exporter` is dropped or finished.
fn export(
    collector: &Collector,
    mut encoder: spans::Encoder,
    timings: &Receiver<(u32, Timing)>,
    tally: &Tally,
) {
    let mut was_failing = false;
    while let Ok(first) = timings.recv() {
        // A batch ends `BATCH_WITHIN` after its first timing, or when it is full.
        let batch_deadline = Instant::now() + BATCH_WITHIN;
        let others = std::iter::from_fn(|| timings.recv_deadline(batch_deadline).ok());
        let batch: Vec<_> = [first].into_iter().chain(others).take(BATCH_MAX).collect();

        let posted = post::post(collector, &encoder.json(&batch));

        // Log only the beginning and the end of an outage.
        match &posted {
            Err(why) if !was_failing => warn!(
                "spans are dropped until the collector at {collector} accepts them: {why}. Check the collector and --otlp"
            ),
            Ok(()) if was_failing => info!("the collector at {collector} takes spans again"),
            Ok(()) | Err(_) => {}
        }
        was_failing = posted.is_err();

        let spans = batch.iter().map(|(_, timing)| spans_of(timing)).sum();
        let counter = if posted.is_ok() { &tally.exported } else { &tally.dropped };
        counter.fetch_add(spans, Ordering::Relaxed);
    }
}
