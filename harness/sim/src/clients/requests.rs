//! A simulated client's call, in the form that the client core stores and encodes.

use crate::workload::calls::{Action, Stamp, batch_writes, guarded_put, other_keys, payload};
use client::core::{Reply, SessionId, ShardRequest};
use wire::request::Facts;
use wire::{Call, Request};

/// The TTL in an explicit request to reopen a session, in milliseconds.
const REOPENED_TTL_MS: u32 = 2_000;

/// An action, and the data needed to encode its request.
#[derive(Clone, Debug)]
pub(crate) struct ClientRequest {
    pub action: Action,
    name: Vec<u8>,
    value_bytes_max: usize,
    /// The session that the request opens or closes, if that is not the calling session.
    of: Option<SessionId>,
}

impl ClientRequest {
    pub fn new(action: Action, value_bytes_max: usize) -> ClientRequest {
        let name = action.name();
        let of = match action {
            Action::Reopen { session, .. } => Some(session),
            _ => None,
        };
        ClientRequest { action, name, value_bytes_max, of }
    }

    fn request<'a>(&'a self, call: Call, carried: &'a [u8]) -> Request<'a> {
        let Call { session, sequence, answered_below } = call;
        let session = self.of.unwrap_or(session);
        let session_ttl_ms = REOPENED_TTL_MS;
        self.action.request(
            Stamp { session, sequence, answered_below, session_ttl_ms },
            &self.name,
            carried,
        )
    }

    fn carried(&self) -> Vec<u8> {
        match self.action {
            Action::Put { value, .. } | Action::Push { value, .. } => {
                payload(value, self.value_bytes_max)
            }
            Action::Release { fence, leaves: true, .. } => payload(fence, 0),
            Action::Own { value, .. }
            | Action::WriteBack { value, .. }
            | Action::Overtake { value: Some(value), .. } => payload(value, 0),
            Action::Read { key, .. } => {
                let mut more = Vec::new();
                other_keys(key).for_each(|key| wire::cache::put_key(&mut more, &key));
                more
            }
            Action::Apply { ref ops, .. } => ops.clone(),
            Action::Fetch { ref keys, .. } => {
                let mut more = Vec::new();
                keys[1..].iter().for_each(|key| wire::cache::put_key(&mut more, key));
                more
            }
            Action::ForceRelease { reason, .. } => payload(reason, 0),
            Action::GuardedPut { lock, value, .. } => guarded_put(lock, value),
            Action::Batch { pair, value, second, expect } => {
                batch_writes(pair, value, second, expect)
            }
            _ => Vec::new(),
        }
    }
}

impl ShardRequest for ClientRequest {
    fn facts(&self) -> &'static Facts {
        let none = Call { session: [0; 16], sequence: 0, answered_below: 0 };
        self.request(none, &[]).facts()
    }

    fn name(&self) -> &[u8] {
        &self.name
    }

    fn is_for_any_replica(&self) -> bool {
        matches!(self.action, Action::Read { at_least: 1.., .. })
    }

    fn wait_ms(&self) -> u32 {
        match self.action {
            Action::Acquire { wait_ms, .. }
            | Action::Convert { wait_ms, .. }
            | Action::Watch { wait_ms, .. }
            | Action::Poll { wait_ms, .. }
            | Action::Changes { wait_ms, .. }
            | Action::Pop { wait_ms, .. } => wait_ms,
            _ => 0,
        }
    }

    fn set_wait_ms(&mut self, to_ms: u32) {
        if let Action::Acquire { wait_ms, .. }
        | Action::Convert { wait_ms, .. }
        | Action::Watch { wait_ms, .. }
        | Action::Poll { wait_ms, .. }
        | Action::Changes { wait_ms, .. }
        | Action::Pop { wait_ms, .. } = &mut self.action
        {
            *wait_ms = to_ms;
        }
    }

    fn bytes(&self) -> usize {
        self.name.len() + self.carried().len()
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        self.request(call, &self.carried()).encode(out);
    }

    fn undo(&self, reply: &Reply<'_>) -> Option<ClientRequest> {
        let action = match (&self.action, reply) {
            (
                Action::Acquire { lock, .. }
                | Action::Resume { lock, .. }
                | Action::Convert { lock, .. },
                Reply::Done { token: fence, .. },
            ) => Action::Release { lock: *lock, fence: *fence, leaves: false },
            (Action::Pop { queue, .. }, Reply::Delivery { id, delivery, .. }) => {
                Action::Nack { queue: *queue, id: *id, delivery: *delivery, delay_ms: 0 }
            }
            _ => return None,
        };
        Some(ClientRequest::new(action, self.value_bytes_max))
    }

    fn cancel_call(sequence: u64) -> ClientRequest {
        // The shard number `u32::MAX` is a placeholder, because the client core routes this
        // request.
        ClientRequest::new(Action::Cancel { shard: u32::MAX, sequence }, 0)
    }

    fn close_session(session: SessionId) -> ClientRequest {
        // The shard number `u32::MAX` below is a placeholder, because the client core routes this
        // request.
        let of = Some(session);
        let action = Action::Close { shard: u32::MAX };
        ClientRequest { action, name: Vec::new(), value_bytes_max: 0, of }
    }
}
