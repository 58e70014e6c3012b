//! Histograms of an engine's reply latency, by request kind.
//!
//! The clock is read once per loop iteration, so a reply in the iteration of its request has a
//! latency of zero.

use super::caller::Caller;
use crate::status::Latency;
use crate::time::Time;
use alloc::vec::Vec;
use wire::Kind;
use wire::peer::PEER_FIRST;

/// One engine's request latency histograms, by request kind.
pub struct Latencies {
    /// The time of the current loop iteration.
    pub now: Time,
    by_kind: Vec<Latency>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies { now: Time::ZERO, by_kind: alloc::vec![Latency::default(); PEER_FIRST.0.into()] }
    }
}

impl Latencies {
    /// Records the latency of a request that is answered now.
    #[inline]
    pub fn count(&mut self, caller: &Caller) {
        let Some(Latency { buckets, sum }) = self.by_kind.get_mut(usize::from(caller.kind.0))
        else {
            return;
        };

        // The bucket's number is the bit length of the latency in microseconds.
        let took_us = self.now.0.saturating_sub(caller.since.0) / 1_000;
        let bits = took_us.bit_width() as usize;
        buckets[bits.min(buckets.len() - 1)] += 1;
        *sum = sum.wrapping_add(took_us);
    }

    /// Returns the latency histogram of each request kind that has samples.
    pub fn status(&self) -> Vec<(Kind, Latency)> {
        let all = (0..).map(Kind).zip(&self.by_kind);
        all.filter(|(_, it)| **it != Latency::default())
            .map(|(kind, it)| (kind, it.clone()))
            .collect()
    }
}
