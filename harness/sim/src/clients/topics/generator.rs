//! Generates the topic workload's parameters, policies and messages.

use super::driver::TopicClient;
use wire::queues::{Draft, Header, OnFailure, Policy, Row, Unique, WhenFull};
use wire::random::Random;

/// The message groups and their weights.
pub(crate) const GROUPS: [(&[u8], u8); 6] =
    [(b"ash", 1), (b"birch", 3), (b"cedar", 2), (b"elm", 1), (b"fir", 2), (b"oak", 1)];

/// The parameters of one seed's topic workload.
#[derive(Clone, Copy)]
pub(crate) struct Parameters {
    priorities: u8,
    grouped_percent: u32,
    padding_bytes_max: usize,
    /// The percentage of deliveries that consumers do not ack.
    pub failing_percent: u32,
    /// The length of each workload phase. In the first phase consumers pause, in the second all
    /// clients work, and in the third producers pause. This creates both backlogs and waiting
    /// consumers.
    pub phase_millis: u64,
    /// The index of the topic that the operator sometimes deletes, if any. No schedule is created
    /// for this topic. A schedule would keep sending after the deletion, when the name refers to a
    /// plain queue. The model could not follow those messages, because a plain queue does not
    /// report their state changes.
    pub deleted_topic: Option<usize>,
    pub has_subscriptions: bool,
}

pub(crate) fn one_of<T: Copy>(rng: &mut Random, all: &[T]) -> T {
    all[rng.usize(..all.len())]
}

impl Parameters {
    pub fn draw(rng: &mut Random, has_subscriptions: bool) -> Parameters {
        Parameters {
            priorities: one_of(rng, &[1, 2, 3]),
            grouped_percent: one_of(rng, &[20, 60, 90]),
            padding_bytes_max: one_of(rng, &[20, 100, 400]),
            failing_percent: one_of(rng, &[20, 40, 60]),
            phase_millis: one_of(rng, &[200, 500, 900]),
            deleted_topic: one_of(rng, &[None, None, Some(0), Some(1)]),
            has_subscriptions,
        }
    }
}

/// Generates a random policy with the same number of partitions as `of`.
pub(crate) fn policy(rng: &mut Random, of: &Policy) -> Policy {
    Policy {
        deliveries_max: one_of(rng, &[0, 1, 2, 3]),
        backoff_ms: 40,
        backoff_ms_max: 150,
        ageing_ms: one_of(rng, &[0, 0, 20, 150]),
        dedup_ms: one_of(rng, &[300, 1_000, 3_000]),
        ttl_ms: one_of(rng, &[0, 0, 0, 900]),
        retain_ms: one_of(rng, &[0, 300, 1_200]),
        group_flights: one_of(rng, &[1, 1, 2, 8]),
        group_gap_us: one_of(rng, &[0, 0, 0, 30_000]),
        on_failure: one_of(rng, &[OnFailure::Block, OnFailure::Skip, OnFailure::Bury]),
        when_full: one_of(rng, &[WhenFull::Reject, WhenFull::Reject, WhenFull::Wait]),
        messages_max: one_of(rng, &[10, 30, 40]),
        bytes_max: one_of(rng, &[3 << 10, 1 << 20, 1 << 20]),
        dead_max: one_of(rng, &[4, 40, 40]),
        breaker_percent: one_of(rng, &[0, 0, 30]),
        breaker_min: 4,
        breaker_window_ms: 600,
        breaker_pause_ms: 250,
        overflow_min: one_of(rng, &[0, 3, 6]),
        trace_one_in: 1,
        ..*of
    }
}

/// Returns the default policy, but with the same partitions as `of`. The returned policy lets
/// consumers receive every message.
pub(crate) fn open_policy(of: &Policy) -> Policy {
    Policy { partitions: of.partitions, settled: of.settled, ..Policy::DEFAULT }
}

impl TopicClient {
    pub fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        one_of(&mut self.rng, all)
    }

    /// Generates a unique payload that identifies its producer.
    pub fn payload(&mut self) -> Vec<u8> {
        self.state.made += 1;
        let word = format!("{}.{};", self.id, self.state.made);
        word.repeat(1 + self.rng.usize(..self.parameters.padding_bytes_max) / word.len()).into()
    }

    /// Generates a random message, encoded as a [`Draft`].
    pub fn draft(&mut self) -> Vec<u8> {
        let payload = &self.payload();
        let dedup = format!("{}.{}", self.id, self.state.made);
        let mut header = Header { name: b"from", value: dedup.as_bytes() }.to_bytes();
        if self.parameters.has_subscriptions {
            let value = self.one_of(&[&b"order"[..], b"order.paid", b"refund"]);
            Header { name: b"type", value }.write(&mut header);
        }
        let is_grouped = self.rng.u32(..100) < self.parameters.grouped_percent;
        let (group, weight) = if is_grouped { self.one_of(&GROUPS) } else { (&[][..], 1) };
        let unique = match group {
            b"oak" => self.one_of(&[Unique::Refuse, Unique::Replace, Unique::Coalesce, Unique::No]),
            _ => Unique::No,
        };
        let draft = Draft {
            priority: self.rng.u8(..self.parameters.priorities),
            weight,
            unique,
            delay_ms: self.one_of(&[0, 0, 0, 0, 0, 0, 0, 0, 60, 400]),
            ttl_ms: self.one_of(&[0, 0, 0, 0, 0, 0, 0, 0, 50, 500]),
            group,
            dedup: self.one_of(&[b"", b"", dedup.as_bytes()]),
            tag: self.one_of(&[&b""[..], b"", b"", b"red"]),
            headers: self.one_of(&[
                &[][..],
                if self.parameters.has_subscriptions { &header } else { &[] },
                &header,
            ]),
            payload,
        };
        draft.to_bytes()
    }
}
