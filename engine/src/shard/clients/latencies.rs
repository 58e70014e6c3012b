//! Histograms of an engine's reply latency, by request kind.
//!
//! The clock is read once per loop iteration, so a reply in the iteration of its request has a latency of zero.

use super::caller::Caller;
use crate::status::Latency;
use crate::time::Time;
use alloc::vec::Vec;
use wire::Kind;
use wire::peer::PEER_FIRST;

/// The latencies of one engine.
pub struct Latencies {
    /// When this turn is.
    pub now: Time,
    by_kind: Vec<Latency>,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies { now: Time::ZERO, by_kind: alloc::vec![Latency::default(); PEER_FIRST.0.into()] }
    }
}

impl Latencies {
    /// Somebody is answered.
    #[inline]
    pub fn count(&mut self, caller: &Caller) {
        let Some(Latency { steps, sum }) = self.by_kind.get_mut(usize::from(caller.kind.0)) else {
            return;
        };
        let took_us = self.now.0.saturating_sub(caller.since.0) / 1_000;
        steps[((u64::BITS - took_us.leading_zeros()) as usize).min(steps.len() - 1)] += 1;
        *sum = sum.wrapping_add(took_us);
    }

    /// Those of the kinds that were asked for.
    pub fn status(&self) -> Vec<(Kind, Latency)> {
        let all = (0..).map(Kind).zip(&self.by_kind);
        all.filter(|(_, it)| **it != Latency::default())
            .map(|(kind, it)| (kind, it.clone()))
            .collect()
    }
}
