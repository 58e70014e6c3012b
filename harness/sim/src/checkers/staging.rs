//! Checks that a leader loses no staged request. A request is *staged* while the leader holds it
//! back before proposing it.
//!
//! - A request that is no longer staged must have been answered or proposed. If the leader has
//!   changed, it must have been answered.
//! - Requests that were staged for the same reason are proposed in the order of staging. A write of
//!   several keys may be overtaken, because it can be staged again for its next key. After a loan,
//!   a write of keys may be staged again for room in the cache, so messages may overtake it.
//! - A leader that is deposed also answers every watch.

use engine::engine::Engine;
use engine::ids::{GroupId, Index, Term};
use engine::shard::Awaited;
use engine::shard::Shard;
use engine::shard::{CallId, Caller};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{
    CacheApply, CacheBatch, CacheCommands, CacheExecute, CacheOnce, CacheScripts, LockGuarded,
    SessionRequest,
};
use wire::request::Family;
use wire::{Kind, Request};

/// The requests that may enclose writes of keys as well as messages.
const ENCLOSING: [Kind; 3] = [CacheBatch::KIND, CacheOnce::KIND, LockGuarded::KIND];

/// The requests that were staged in a shard at the end of a loop iteration.
struct Staged {
    term: Term,
    last: Index,
    calls: VecDeque<(Awaited, Caller, CallId)>,
}

/// The requests of one shard that stopped being staged in this loop iteration.
struct Unstaged {
    /// The requests that are no longer staged and have had no reply. Each must have been proposed,
    /// so its call id must be in `logged`.
    ///
    /// `on_answers` removes the requests that get a reply. Otherwise a refused request could be
    /// matched with the log entry of another request that has the same call id.
    calls: Vec<(Awaited, Caller, CallId)>,
    /// The calls that were appended to the log in this iteration. Empty if the leader has changed.
    logged: Vec<CallId>,
}

/// The kind of data that a request writes, if it waits for a loan.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Written {
    Keys,
    Messages,
    /// The request encloses other writes. The field is its id, so that it is compared with no
    /// other.
    Unknown(u64),
}

impl Written {
    fn of(caller: &Caller) -> Written {
        match Request::facts_of(caller.kind).map(|facts| facts.family) {
            _ if ENCLOSING.contains(&caller.kind) => Written::Unknown(caller.request),
            Some(Family::Queue) => Written::Messages,
            _ => Written::Keys,
        }
    }
}

/// The checker of all leaders' staged requests.
#[derive(Default)]
pub(crate) struct Staging {
    /// The staged requests, by node, node incarnation and group.
    seen: BTreeMap<(u32, u64, GroupId), Staged>,
    /// The callers of each leader's watches, by node, node incarnation and group.
    watchers: BTreeMap<(u32, u64, GroupId), Vec<Caller>>,
    /// The requests that must be answered in the current iteration, by connection and request id.
    owed: BTreeSet<(u32, u64)>,
    left: Vec<Unstaged>,
    /// The total number of requests that were staged.
    pub(crate) staged: u64,
}

impl Staging {
    /// Inspects an engine at the end of an iteration, before its replies are sent.
    pub(crate) fn on_turn(&mut self, node: (u32, u64), engine: &Engine) {
        for shard in engine.shards() {
            let (raft, group) = (shard.raft(), shard.group());
            let key = (node.0, node.1, group);
            // Scripts leave the stage to run, and are answered later.
            let calls =
                shard.staged().filter(|(awaited, ..)| !matches!(awaited, Awaited::Round(_)));
            let calls = VecDeque::from_iter(calls);
            let watchers = self.watchers.remove(&key).filter(|_| !raft.is_leader());
            let connected = watchers.iter().flatten().filter(|it| engine.is_connected(it.conn));
            self.owed.extend(connected.map(|caller| (caller.conn.index, caller.request)));
            let watchers: Vec<Caller> = shard.watchers().collect();
            if !watchers.is_empty() {
                self.watchers.insert(key, watchers);
            }
            let before = self.seen.remove(&key);
            let known = before.as_ref().map_or(0, |before| before.calls.len());
            self.staged += calls.len().saturating_sub(known) as u64;
            if let Some(before) = before {
                let stayed = raft.is_leader() && raft.term() == before.term;
                let logged = if stayed { calls_after(shard, before.last) } else { Vec::new() };
                // Collect the requests that are no longer staged. Skip those on closed connections,
                // which need no answer.
                let left = before.calls.into_iter().filter(|(_, caller, _)| {
                    engine.is_connected(caller.conn) && calls.iter().all(|it| it.1 != *caller)
                });
                self.left.push(Unstaged { calls: left.collect(), logged });
            }
            if !calls.is_empty() {
                let (term, last) = (raft.term(), raft.last_index());
                self.seen.insert(key, Staged { term, last, calls });
            }
        }
    }

    /// Records the replies that a node sends to a client.
    pub(crate) fn on_answers(&mut self, conn: u32, mut bytes: &[u8]) {
        while !(self.owed.is_empty() && self.left.is_empty())
            && let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX)
        {
            bytes = &bytes[frame.used..];
            let answered = (conn, frame.header.request);
            self.owed.remove(&answered);
            for left in &mut self.left {
                left.calls.retain(|(_, caller, _)| (caller.conn.index, caller.request) != answered);
            }
        }
    }

    /// Checks that a node sent every reply that was due in this event loop iteration.
    pub(crate) fn on_answered(&mut self, node: u32) -> Result<(), String> {
        let node = node + 1;
        let missing = self.left.drain(..).filter_map(|left| left.first_missing());
        self.owed.extend(missing.map(|caller| (caller.conn.index, caller.request)));
        match self.owed.pop_first() {
            None => Ok(()),
            Some((conn, request)) => Err(format!(
                "node {node} neither proposed nor answered request {request} of connection {conn}, which waited"
            )),
        }
    }
}

impl Unstaged {
    /// Returns the caller of the first request that is missing from the log or out of order in it.
    /// Requests that were staged for the same reason must be logged in the order of staging.
    fn first_missing(&self) -> Option<Caller> {
        let mut sequences = BTreeMap::<_, Vec<_>>::new();
        for (awaited, caller, call) in &self.calls {
            let written = (*awaited == Awaited::Loan).then(|| Written::of(caller));
            sequences.entry((awaited, written)).or_default().push((caller, call));
        }

        for sequence in sequences.into_values() {
            let mut logged = self.logged.clone();
            for (caller, call) in sequence {
                let Some(at) = logged.iter().position(|it| it == call) else {
                    return Some(*caller);
                };
                let may_wait_again = [
                    CacheApply::KIND,
                    CacheExecute::KIND,
                    CacheBatch::KIND,
                    CacheCommands::KIND,
                    CacheScripts::KIND,
                ]
                .contains(&caller.kind);
                logged.drain(if may_wait_again { at } else { 0 }..=at);
            }
        }
        None
    }
}

/// The calls in the log after the index `last`.
fn calls_after(shard: &Shard, last: Index) -> Vec<CallId> {
    let log = shard.raft().log();
    let entries = (last.0 + 1..=log.last_index().0).filter_map(|index| log.entry(Index(index)));
    let calls = entries.flat_map(|entry| entry.requests()).map(|request| {
        let (session, sequence) = match (request.call(), &request) {
            (Some(call), _) => (call.session, call.sequence),
            (None, Request::Session(SessionRequest::SessionOpen(it))) => (it.session, 0),
            (None, Request::Session(SessionRequest::SessionOpenFor(it))) => (it.session, 0),
            (None, Request::Session(SessionRequest::SessionClose(it))) => (it.session, 0),
            (None, _) => ([0; 16], 0),
        };
        CallId { session: engine::ids::SessionId(session), sequence }
    });
    calls.collect()
}
