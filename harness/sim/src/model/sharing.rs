//! How the model shares a shard with the features that it does not implement.
//!
//! Gateways, the tenants of the access workload, the Redis port and the workers of a tight run have
//! their own sessions, names and checkers. The model ignores their calls, and takes from the shadow
//! state machine the two things that it cannot ignore:
//!
//! - Their locks, messages, keys and sessions, which the replicas' counts include.
//! - Refusals for lack of room. Once they use the cache, or a node runs short of memory or disk
//!   space, the model cannot tell whether a write fits. It then accepts the shadow's decision, and
//!   still checks that a refused write has no effect.

use super::topics::capacity::Room;
use super::{Id, Model};
use crate::workload::auth::own_session;
use crate::workload::names::is_modelled;
use engine::budget::node::Shortage;
use engine::entry::Entry;
use engine::ids::SessionId;
use engine::machine::{Applied, Outcome, View};
use engine::status::MachineStatus;
use std::collections::BTreeSet;
use wire::cache::namespaces::read_rows;
use wire::cache::ops::{self, Failure};
use wire::message::{CacheNamespaces, CachePolicies, QueuePush, SessionOpen, SessionOpenFor};
use wire::{Code, Request};

/// The kind of client whose call a log entry contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A client whose replies the model predicts, or a leader that proposed the entry by itself.
    Modelled,
    /// A client of a feature that has its own checker.
    Other,
}

#[derive(Clone, Default)]
pub(super) struct Sharing {
    /// True once another feature's client has made a call in the shard.
    has_others: bool,
    /// True once the room in the cache has depended on another feature, or on a node's shortage.
    is_room_shared: bool,
    /// The sessions of other features that may still be alive.
    sessions: BTreeSet<Id>,
    /// The room of the queue to which the current entry pushes, before that push.
    queue_room: Option<Room>,
}

impl Model {
    /// Notes what an entry shares with other features. The shadow has fired its timers, and has yet
    /// to apply the request.
    pub(super) fn note_sharing(&mut self, entry: &Entry<'_>, origin: Origin) {
        let shadow = &self.topics.shadow;
        let sharing = &mut self.sharing;
        let kind = entry.header.kind;
        sharing.is_room_shared |= shadow.shortage() != Shortage::NONE;
        if origin == Origin::Modelled && kind != QueuePush::KIND {
            return;
        }

        let Ok(request) = Request::read(kind, entry.payload) else { return };
        if origin == Origin::Modelled {
            sharing.queue_room = request.name().map(|name| Room::of(shadow, name));
            return;
        }

        sharing.has_others = true;
        sharing.is_room_shared |= !matches!(request, Request::Session(_) | Request::Queue(_));
        if [SessionOpen::KIND, SessionOpenFor::KIND].contains(&kind) {
            sharing.sessions.retain(|id| shadow.session_deadline(SessionId(*id)).is_some());
            sharing.sessions.extend(own_session(&request));
        }
    }

    /// Notes that another feature's namespace may have reserved room in the cache.
    pub(super) fn share_room(&mut self) {
        self.sharing.is_room_shared = true;
    }

    /// True if the model cannot compute the room in the shard's cache.
    pub fn is_room_shared(&self) -> bool {
        self.sharing.is_room_shared
    }

    /// The bytes of the shard's cache that a new namespace cannot take: reserved budgets, and all
    /// entries.
    pub fn cache_claims(&self) -> u64 {
        self.assigned() as u64 + self.shadow().status().cache_bytes
    }

    /// The room that the queue of the current entry's push had before it.
    pub(super) fn queue_room(&self) -> Room {
        self.sharing.queue_room.expect("the entry is a push")
    }

    /// The error with which the shadow has refused the current call for lack of shared room, if it
    /// has.
    pub(super) fn lack_of_room(&self) -> Option<Code> {
        let Applied::Done(Outcome::Refused { code, .. }) = self.topics.applied else { return None };
        let lacks_room = matches!(code, Code::StateFull | Code::OverBudget | Code::BudgetUnfit);
        (lacks_room && self.is_room_shared()).then_some(code)
    }

    /// True if the shadow has refused the operation at `position` in the current call's list with
    /// `failure`.
    pub(super) fn operation_fails(&self, position: usize, failure: Failure) -> bool {
        let Applied::Done(Outcome::Receipts(receipts)) = &self.topics.applied else { return false };
        receipts.iter().nth(position).and_then(ops::from_receipt) == Some(Err(failure))
    }

    /// True if the shadow has a policy for the namespace.
    pub(super) fn shadow_has_policy(&self, namespace: &[u8]) -> bool {
        let mut body = Vec::new();
        CacheNamespaces { reserved: 0 }.encode(&mut body);
        let View::Answer { body, .. } = self.shadow().ask(CacheNamespaces::KIND, &body) else {
            unreachable!("a shard that applies calls lists its policies")
        };

        let rows = CachePolicies::decode(&body).and_then(|all| read_rows(all.rows));
        rows.expect("a machine wrote them").iter().any(|row| row.name == namespace)
    }

    /// Counts the sessions, locks, waiters, messages and keys of the other features.
    pub(super) fn others(&self) -> MachineStatus {
        if !self.sharing.has_others {
            return MachineStatus::default();
        }

        // A session does not open if a lease has its id.
        let shadow = self.shadow();
        let is_open =
            |id: &SessionId| shadow.session_deadline(*id).is_some() && !shadow.is_lease(*id);
        let ids = self.sharing.sessions.iter().map(|id| SessionId(*id));
        let sessions = ids.filter(is_open).count() as u64;
        MachineStatus { sessions, ..shadow.holdings(|name| !is_modelled(name)) }
    }
}
