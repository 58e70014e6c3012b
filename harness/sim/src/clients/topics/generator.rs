//! Generates the topic workload's parameters, policies and messages.

use super::driver::TopicClient;
use wire::queues::{Draft, Header, OnFailure, Policy, Row, Unique, WhenFull};
use wire::random::Random;

/// The groups and their weights.
pub(crate) const GROUPS: [(&[u8], u8); 6] =
    [(b"ash", 1), (b"birch", 3), (b"cedar", 2), (b"elm", 1), (b"fir", 2), (b"oak", 1)];

/// How the band of one seed is.
#[derive(Clone, Copy)]
pub(crate) struct Habits {
    priorities: u8,
    grouped_percent: u32,
    padding_bytes_max: usize,
    /// So many settlements in a hundred are no acknowledgement.
    pub failing_percent: u32,
    /// Consumers rest for so long, then all work, then producers rest: so there are backlogs, and consumers that wait.
    pub tide_millis: u64,
    /// The topic that is deleted now and then. It has no schedule: a plain queue tells no transitions.
    pub fleeting: Option<usize>,
}

pub(crate) fn one_of<T: Copy>(chance: &mut Random, all: &[T]) -> T {
    all[chance.usize(..all.len())]
}

impl Habits {
    pub fn draw(chance: &mut Random) -> Habits {
        Habits {
            priorities: one_of(chance, &[1, 2, 3]),
            grouped_percent: one_of(chance, &[20, 60, 90]),
            padding_bytes_max: one_of(chance, &[20, 100, 400]),
            failing_percent: one_of(chance, &[20, 40, 60]),
            tide_millis: one_of(chance, &[200, 500, 900]),
            fleeting: one_of(chance, &[None, None, Some(0), Some(1)]),
        }
    }
}

/// A policy with the partitions of another one.
pub(crate) fn policy(chance: &mut Random, of: &Policy) -> Policy {
    Policy {
        deliveries_max: one_of(chance, &[0, 1, 2, 3]),
        backoff_ms: 40,
        backoff_ms_max: 150,
        ageing_ms: one_of(chance, &[0, 0, 20, 150]),
        dedup_ms: one_of(chance, &[300, 1_000, 3_000]),
        ttl_ms: one_of(chance, &[0, 0, 0, 900]),
        retain_ms: one_of(chance, &[0, 300, 1_200]),
        group_flights: one_of(chance, &[1, 1, 2, 8]),
        group_gap_us: one_of(chance, &[0, 0, 0, 30_000]),
        on_failure: one_of(chance, &[OnFailure::Block, OnFailure::Skip, OnFailure::Bury]),
        when_full: one_of(chance, &[WhenFull::Reject, WhenFull::Reject, WhenFull::Wait]),
        messages_max: one_of(chance, &[10, 30, 40]),
        bytes_max: one_of(chance, &[3 << 10, 1 << 20, 1 << 20]),
        dead_max: one_of(chance, &[4, 40, 40]),
        breaker_percent: one_of(chance, &[0, 0, 30]),
        breaker_min: 4,
        breaker_window_ms: 600,
        breaker_pause_ms: 250,
        overflow_min: one_of(chance, &[0, 3, 6]),
        trace_one_in: 1,
        ..*of
    }
}

/// A policy under which everything drains.
pub(crate) fn open_policy(of: &Policy) -> Policy {
    Policy { partitions: of.partitions, settled: of.settled, ..Policy::DEFAULT }
}

impl TopicClient {
    pub fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        one_of(&mut self.chance, all)
    }

    /// A payload that no other message has, and that says whose it is.
    pub fn payload(&mut self) -> Vec<u8> {
        self.mind.made += 1;
        let word = format!("{}.{};", self.id, self.mind.made);
        word.repeat(1 + self.chance.usize(..self.habits.padding_bytes_max) / word.len()).into()
    }

    /// The bytes of a [`Draft`].
    pub fn draft(&mut self) -> Vec<u8> {
        let payload = &self.payload();
        let dedup = format!("{}.{}", self.id, self.mind.made);
        let header = Header { name: b"from", value: dedup.as_bytes() }.to_bytes();
        let is_grouped = self.chance.u32(..100) < self.habits.grouped_percent;
        let (group, weight) = if is_grouped { self.one_of(&GROUPS) } else { (&[][..], 1) };
        let unique = match group {
            b"oak" => self.one_of(&[Unique::Refuse, Unique::Replace, Unique::Coalesce, Unique::No]),
            _ => Unique::No,
        };
        let draft = Draft {
            priority: self.chance.u8(..self.habits.priorities),
            weight,
            unique,
            delay_ms: self.one_of(&[0, 0, 0, 0, 0, 0, 0, 0, 60, 400]),
            ttl_ms: self.one_of(&[0, 0, 0, 0, 0, 0, 0, 0, 50, 500]),
            group,
            dedup: self.one_of(&[b"", b"", dedup.as_bytes()]),
            tag: self.one_of(&[&b""[..], b"", b"", b"red"]),
            headers: self.one_of(&[&[][..], &[], &header]),
            payload,
        };
        draft.to_bytes()
    }
}
