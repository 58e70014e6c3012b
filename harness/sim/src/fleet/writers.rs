//! The clients of a simulated fleet. Each client has its own session, and writes one key
//! repeatedly, one call at a time. It retries each call until the call is acknowledged.

use super::nodes::Nodes;
use engine::ids::GroupId;
use engine::machine::View;
use engine::shard::state::State;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use wire::Call;
use wire::limits::SESSION_TTL_MS_MAX;
use wire::message::{CachePut, Done, Expect, SessionOpen};

const VALUE_BYTES: usize = 128;
const RETRY_AFTER: Duration = Duration::from_millis(50);

struct Writer {
    key: String,
    /// The sequence number of the call in flight, or else of the next call. Call 0 opens the
    /// session.
    sequence: u32,
    /// The time at which the call in flight was first sent.
    open_since: Option<Time>,
    /// The time at which the last acknowledged call was first sent.
    written_at: Time,
    send_at: Time,
}

pub(super) struct Writers {
    /// One writer for each shard that the cluster has after the split, in shard order.
    writers: Vec<Writer>,
    /// The interval between each writer's writes. If it is `None`, the writers start no new writes.
    pace: Option<Duration>,
    pub(super) acknowledged: u64,
}

fn value(sequence: u32) -> Vec<u8> {
    sequence.to_be_bytes().repeat(VALUE_BYTES / 4)
}

impl Writers {
    pub(super) fn new(shards: u32, pace: Duration) -> Writers {
        let (mut keys, mut names) = (BTreeMap::new(), (0..).map(|n| format!("key-{n:08}")));
        while keys.len() < shards as usize {
            let key = names.next().expect("there is always another number");
            keys.entry(wire::name::shard(key.as_bytes(), shards)).or_insert(key);
        }
        let writer = |key| {
            let (written_at, send_at) = (Time::ZERO, Time::ZERO);
            Writer { key, sequence: 0, open_since: None, written_at, send_at }
        };
        let writers = keys.into_values().map(writer).collect();
        Writers { writers, pace: Some(pace), acknowledged: 0 }
    }

    /// Sets the interval between each writer's calls, and staggers the next calls over one
    /// interval. `None` stops new calls.
    pub(super) fn set_pace(&mut self, now: Time, pace: Option<Duration>) {
        self.pace = pace;
        let count = self.writers.len() as u32;
        for (nth, writer) in (0..).zip(&mut self.writers) {
            writer.send_at = now + pace.unwrap_or_default() / count * nth;
        }
    }

    /// Sends the calls and the retries that are due.
    pub(super) fn send(&mut self, nodes: &mut Nodes) {
        for (nth, writer) in (1_u64..).zip(&mut self.writers) {
            if writer.send_at > nodes.now || self.pace.is_none() && writer.open_since.is_none() {
                continue;
            }
            writer.open_since.get_or_insert(nodes.now);
            writer.send_at = nodes.now + RETRY_AFTER;
            let (key, sequence) = (writer.key.as_bytes(), u64::from(writer.sequence));
            let group = GroupId::of_shard(nodes.layout.shard(key));
            let (session, value) = (u128::from(nth).to_be_bytes(), &value(writer.sequence));
            let call = Call { session, sequence, answered_below: sequence };
            let request = match sequence {
                0 => SessionOpen { session, ttl_ms: SESSION_TTL_MS_MAX }.into(),
                _ => {
                    CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Any, key, value }.into()
                }
            };
            nodes.send(group, nth << 32 | sequence, &request);
        }
    }

    pub(super) fn receive(&mut self, nodes: &mut Nodes) {
        for (request, _) in nodes.replies.drain(..).filter(|(_, kind)| *kind == Done::KIND) {
            let writer = &mut self.writers[(request >> 32) as usize - 1];
            if let Some(since) = writer.open_since.take_if(|_| writer.sequence == request as u32) {
                (writer.sequence, writer.written_at) = (writer.sequence + 1, since);
                writer.send_at = since + self.pace.unwrap_or_default();
                self.acknowledged += 1;
            }
        }
    }

    /// True if every writer has received an acknowledgement for a write that it began after `time`.
    pub(super) fn have_all_written_since(&self, time: Time) -> bool {
        self.writers.iter().all(|writer| writer.written_at > time)
    }

    /// Checks that every replica has its writer's last value.
    pub(super) fn check(&self, nodes: &Nodes) -> Result<(), String> {
        for replica in nodes.replicas() {
            let (State::Data(machine), Some(shard)) = (replica.state(), replica.group().shard())
            else {
                continue;
            };
            let Writer { key, sequence, .. } = &self.writers[shard as usize];
            let (seen, last) = (machine.get(key.as_bytes(), machine.clock()), value(sequence - 1));
            hold!(
                matches!(seen, View::Entry { value, .. } if value == last),
                "a replica of shard {shard} lacks write {} of {key}: {seen:?}",
                sequence - 1
            );
        }
        Ok(())
    }
}
