//! Checks that a leader renews every session whose heartbeat it received, whatever the client load.
//!
//! The leader may delay the renewal, for example during a leadership transfer or while its WAL is
//! full. But client requests must not starve it: once the leader has applied a request that arrived
//! at least `RENEWAL_DELAY_MAX` after the heartbeat, the renewal must be in its log.
//!
//! Also checks that a leader confirms no session before it has committed an entry in its own term.

use engine::engine::Engine;
use engine::entry::{Entry, is_internal, kind};
use engine::ids::{GroupId, Index, SessionId, Term};
use engine::shard::Shard;
use engine::shard::state::State;
use engine::time::{Duration, Elapsed, Time};
use std::collections::BTreeMap;
use wire::frames::Frame;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{Alive, Heartbeat};

/// A session's renewal must be in the log by the time that the leader applies a client request
/// which arrived at least this long after the heartbeat.
const RENEWAL_DELAY_MAX: Duration = Duration::from_millis(300);

/// A session's oldest heartbeat for which the checker has not yet seen the session renewed.
#[derive(Clone, Copy)]
struct Pending {
    heard: Elapsed,
    term: Term,
    ttl: Duration,
}

/// The heartbeats whose session renewal is still pending, by node, group and session.
#[derive(Default)]
pub(crate) struct Heartbeats(BTreeMap<(u32, GroupId, [u8; 16]), Pending>);

impl Heartbeats {
    /// Records a client's frame if it is a heartbeat. Called before the engine receives the frame.
    pub(crate) fn on_request(&mut self, now: Time, node: u32, engine: &Engine, frame: &Frame<'_>) {
        if frame.header.kind != Heartbeat::KIND {
            return;
        }
        let Ok(Heartbeat { session }) = Heartbeat::view(frame.body) else { return };
        for shard in engine.shards().iter().filter(|shard| serves(shard)) {
            let (raft, ttl) = (shard.raft(), shard.state().session_ttl(SessionId(session)));
            if let Some(ttl) = ttl {
                let pending = Pending { heard: shard.clock(now), term: raft.term(), ttl };
                self.0.entry((node, shard.group(), session)).or_insert(pending);
            }
        }
    }

    /// Checks a node's replies: a leader confirms a session only after it has committed an entry in
    /// its own term.
    pub(crate) fn on_answers(node: u32, engine: &Engine, mut bytes: &[u8]) -> Result<(), String> {
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            let shards = match Alive::view(frame.body) {
                Ok(alive) if frame.header.kind == Alive::KIND => alive.shards.as_chunks::<4>().0,
                _ => continue,
            };
            let groups = shards.iter().map(|id| GroupId::of_shard(u32::from_le_bytes(*id)));
            for group in groups {
                let mut kept = engine.shards().iter().filter(|shard| shard.group() == group);
                let Some(shard) = kept.next() else { continue };
                let raft = shard.raft();
                // A leader must not confirm sessions while its shard is paused for a split. A valid
                // reply from just before the pause cannot fail this check: a leader steps down in
                // the loop iteration in which it applies `SPLIT`, so `is_leader` is then false.
                if raft.is_leader() && !serves(shard) {
                    return Err(format!("group {group}: a paused shard confirms a session"));
                }
                let opened = raft.log().term_at(raft.commit()) == Some(raft.term());
                if raft.is_leader() && !opened {
                    let node = node + 1;
                    return Err(format!(
                        "group {group}: node {node} confirms a heartbeat before its own commit"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks a replica's pending session renewals at the end of an event loop iteration.
    pub(crate) fn on_turn(&mut self, node: u32, shard: &Shard) -> Result<(), String> {
        let (raft, group) = (shard.raft(), shard.group());
        let mut wrong = None;
        let of_group = (node, group, [0; 16])..=(node, group, [0xff; 16]);
        let seen: Vec<_> = self.0.range(of_group).map(|(key, pending)| (*key, *pending)).collect();
        for (key, Pending { heard, term, ttl }) in seen {
            let session = SessionId(key.2);
            let leads = serves(shard) && raft.term() == term;
            let deadline = shard.state().session_deadline(session).filter(|_| leads);
            // Stop tracking the heartbeat if the session has ended, this leader no longer serves,
            // or the session was renewed. A renewal sets the deadline 5/4 of a TTL ahead, and also
            // covers heartbeats that arrive in the next 1/8 of a TTL. So the session counts as
            // renewed if its deadline is at least 5/4 - 1/8 = 9/8 of a TTL after the heartbeat.
            if deadline.is_none_or(|deadline| deadline >= heard + ttl * 9 / 8) {
                self.0.remove(&key);
            } else if overtaken(shard, heard + RENEWAL_DELAY_MAX) && !is_under_way(shard, session) {
                wrong = Some(format!(
                    "group {group}: node {} heard a heartbeat, and forgot it: at {heard:?} the session of {ttl:?} was to last until {deadline:?}",
                    node + 1
                ));
            }
        }
        wrong.map_or(Ok(()), Err)
    }
}

/// True if the replica is the leader, and its shard is not paused for a split.
pub(crate) fn serves(shard: &Shard) -> bool {
    let is_paused = matches!(shard.state(), State::Data(it) if it.is_paused());
    shard.raft().is_leader() && !is_paused && !inherits_cut(shard)
}

/// True if an earlier leader's `SPLIT` entry is not applied yet. Until then, the leader must assume
/// that it pauses the shard.
fn inherits_cut(shard: &Shard) -> bool {
    let mut inherited = unapplied(shard).take_while(|it| it.header.term < shard.raft().term());
    inherited.any(|entry| entry.header.kind == kind::SPLIT)
}

fn unapplied(shard: &Shard) -> impl Iterator<Item = Entry<'_>> {
    let log = shard.raft().log();
    (shard.applied().0 + 1..=log.last_index().0).filter_map(|at| log.entry(Index(at)))
}

/// True if the last applied entry is a client request with a timestamp at or after `since`.
fn overtaken(shard: &Shard, since: Elapsed) -> bool {
    let last = shard.raft().log().entry(shard.applied());
    last.is_some_and(|e| !is_internal(e.header.kind) && e.header.time >= since)
}

/// Whether the session's renewal is in the log, and not applied yet.
fn is_under_way(shard: &Shard, session: SessionId) -> bool {
    let mut renewals = unapplied(shard).filter(|entry| entry.header.kind == kind::RENEW);
    renewals.any(|entry| entry.payload.as_chunks::<16>().0.contains(&session.0))
}
