//! Checks the requests that a leader stages before proposing them. Each is either proposed in order or answered.
//!
//! - A request that leaves the stage was answered, or is in the log after those staged earlier for the same reason.
//!   A write of several keys may come later, because it can go on to wait for its next key.
//! - It is in the log only if the leader did not change.
//! - A leader that is deposed also answers every watch.

use engine::engine::Engine;
use engine::ids::{GroupId, Index, Term};
use engine::shard::Awaited;
use engine::shard::Shard;
use engine::shard::{CallId, Caller};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wire::Request;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{CacheApply, CacheBatch, SessionRequest};

/// What waited in a shard at the end of a turn.
struct Seen {
    term: Term,
    last: Index,
    calls: VecDeque<(Awaited, Caller, CallId)>,
}

/// What waits in all leaders.
#[derive(Default)]
pub(crate) struct Staging {
    /// By node, its life, and group.
    seen: BTreeMap<(u32, u64, GroupId), Seen>,
    /// The callers of each leader's watches, by the same key.
    watchers: BTreeMap<(u32, u64, GroupId), Vec<Caller>>,
    /// Requests that have to be answered in the turn that is under way.
    owed: BTreeSet<(u32, u64)>,
    /// How many waited.
    pub(crate) staged: u64,
}

impl Staging {
    /// A turn of a node ended; its answers are not sent yet.
    pub(crate) fn on_turn(&mut self, node: (u32, u64), engine: &Engine) -> Result<(), String> {
        for shard in engine.shards() {
            let (raft, group) = (shard.raft(), shard.group());
            let key = (node.0, node.1, group);
            let calls: VecDeque<_> = shard.staged().collect();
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
                self.on_left(engine, shard, before, &calls)?;
            }
            if !calls.is_empty() {
                let (term, last) = (raft.term(), raft.last_index());
                self.seen.insert(key, Seen { term, last, calls });
            }
        }
        Ok(())
    }

    /// What waited and waits no more is in the log, in order, or is to be answered.
    fn on_left(
        &mut self,
        engine: &Engine,
        shard: &Shard,
        before: Seen,
        now: &VecDeque<(Awaited, Caller, CallId)>,
    ) -> Result<(), String> {
        let raft = shard.raft();
        let stayed = raft.is_leader() && raft.term() == before.term;
        let (mut logged, mut last) = (Vec::new(), None);
        for (place, &(awaited, caller, call)) in before.calls.iter().enumerate() {
            if last.replace(awaited) != Some(awaited) {
                logged = entries_behind(shard, before.last);
            }
            if now.iter().any(|(_, still, _)| *still == caller) {
                continue;
            }
            // Behind one that waited less, it is there because it was refused and asked again.
            let waited_less = |other: &CallId| {
                before
                    .calls
                    .range(place + 1..)
                    .any(|(what, _, call)| (*what, call) == (awaited, other))
            };
            let at = logged.iter().position(|logged| *logged == call).filter(|_| stayed);
            let may_wait_again = [CacheApply::KIND, CacheBatch::KIND].contains(&caller.kind);
            match at.filter(|&at| may_wait_again || !logged[..at].iter().any(waited_less)) {
                Some(at) if may_wait_again => drop(logged.remove(at)),
                Some(at) => drop(logged.drain(..=at)),
                // Nobody is owed an answer over a connection that is gone.
                None if !engine.is_connected(caller.conn) => {}
                None => {
                    self.owed.insert((caller.conn.index, caller.request));
                }
            }
        }
        Ok(())
    }

    /// A node answers a client.
    pub(crate) fn on_answers(&mut self, conn: u32, mut bytes: &[u8]) {
        while !self.owed.is_empty()
            && let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX)
        {
            bytes = &bytes[frame.used..];
            self.owed.remove(&(conn, frame.header.request));
        }
    }

    /// A node's answers of a turn were sent.
    pub(crate) fn on_answered(&mut self, node: u32) -> Result<(), String> {
        let node = node + 1;
        match self.owed.pop_first() {
            None => Ok(()),
            Some((conn, request)) => Err(format!(
                "node {node} neither proposed nor answered request {request} of connection {conn}, which waited"
            )),
        }
    }
}

/// The calls in the log behind an index.
fn entries_behind(shard: &Shard, last: Index) -> Vec<CallId> {
    let log = shard.raft().log();
    let entries = (last.0 + 1..=log.last_index().0).filter_map(|index| log.entry(Index(index)));
    let calls = entries.filter_map(|entry| {
        let request = Request::view(entry.header.kind, entry.payload).ok()?;
        let (session, sequence) = match (request.call(), &request) {
            (Some(call), _) => (call.session, call.sequence),
            (None, Request::Session(SessionRequest::SessionOpen(it))) => (it.session, 0),
            (None, Request::Session(SessionRequest::SessionOpenFor(it))) => (it.session, 0),
            (None, Request::Session(SessionRequest::SessionClose(it))) => (it.session, 0),
            (None, _) => ([0; 16], 0),
        };
        Some(CallId { session: engine::ids::SessionId(session), sequence })
    });
    calls.collect()
}
