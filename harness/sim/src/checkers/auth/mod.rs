//! Checks access control for all clients that authenticate. It inspects the frames that each engine
//! receives and sends, and the committed logs.
//!
//! An engine allows or refuses a request by the latest access policy that it has learned, which can
//! change within a loop iteration. So a decision is accepted if it agrees with any version that the
//! engine had during that iteration: the [`Window`]. The versions come from [`policies`], and their
//! meaning from [`rules`].
//!
//! | file | checks |
//! |---|---|
//! | [`connections`] | hellos, closes, and the time that a revocation takes |
//! | [`requests`] | replies: permissions, listings, session ownership and [`quotas`] |
//! | [`registry`] | committed entries: their senders, the lifetimes of sessions and grants, and the quota of locks |
//! | this file | renewals, and the policy that each engine has |

mod connections;
mod registry;
mod policies;
mod quotas;
mod requests;
mod rules;

use super::{Checker, Observation};
use crate::layout::EngineId;
use crate::model::Model;
use crate::workload::auth::{Id, Names};
use crate::workload::coverage::Coverage;
use connections::Connection;
use engine::engine::Engine;
use engine::entry::{Entry, kind};
use engine::ids::{ConnId, GroupId, Index, Term};
use engine::shard::Shard;
use engine::time::{Duration, Time};
use policies::{Policies, Window};
use quotas::Rates;
use registry::Registry;
use requests::{Attempt, Received, Series};
use std::collections::{BTreeMap, BTreeSet};
use wire::auth::Credential;
use wire::auth::PrincipalId;
use wire::frames::Frame;
use wire::limits::FRAME_BYTES_MAX;

/// The time limit for an engine to learn a committed policy while it can reach the meta shard's
/// leader. That leader resends the policy every second.
const SPREADS_WITHIN: Duration = Duration::from_millis(2_500);
/// The maximum time by which an engine's last wall clock reading may be out of date, in
/// milliseconds.
const CLOCK_BEHIND_MS: u64 = 1_001;
/// The maximum amount by which an engine's wall clock, extrapolated from its last reading, may be
/// ahead, in milliseconds.
const CLOCK_AHEAD_MS: u64 = 60;

/// Checks authentication and authorization in a simulation run that uses principals.
pub(crate) struct AuthChecker {
    names: Names,
    policies: Policies,
    registry: Registry,
    calls: SentCalls,
    /// The number of shards at bootstrap.
    initial_shards: u32,
    /// The highest sequence number of each series of calls that an engine may have proposed.
    highest_calls: BTreeMap<Series, u64>,
    /// The cache namespaces for which some request has forbidden eviction.
    pinned: BTreeSet<Vec<u8>>,
    engines: BTreeMap<EngineId, Observed>,
    pub(crate) cells: Coverage,
}

/// The distinct requests, as kind and body, that each principal has sent with each session id and
/// sequence number.
type SentCalls = BTreeMap<(PrincipalId, Id, u64), BTreeSet<(u16, Vec<u8>)>>;

/// The checker's observations of one engine since that engine started.
struct Observed {
    /// The ranges of policy versions and wall clock times that the engine may have used in its
    /// latest loop iteration.
    window: Window,
    /// The open connections, by connection index.
    connections: BTreeMap<u32, Connection>,
    /// The unanswered requests, by connection index and request id.
    asked: BTreeMap<(u32, u64), Received>,
    /// The ids of the requests that arrived in the current event loop iteration.
    arrived: Vec<(u32, u64)>,
    /// The same requests, in their order of arrival, as the rate quotas see them.
    attempts: Vec<Attempt>,
    /// The requests that a quota refused in the current iteration.
    over_quota: Vec<Received>,
    rates: BTreeMap<PrincipalId, Rates>,
    /// Maps (session id, principal) to the arrival time of that principal's latest request that
    /// referred to the session.
    last_named: BTreeMap<(Id, PrincipalId), Time>,
    /// The last time at which the engine proposed to renew each session, by shard and session id.
    renewals: BTreeMap<(u32, Id), Time>,
    /// For each shard, the term and index of the last log entry that was searched for renewals.
    searched: BTreeMap<GroupId, (Term, Index)>,
    /// A committed policy version that the engine has not learned yet, and the time since which it
    /// could have learned it. The engine must learn it within `SPREADS_WITHIN`. Cleared while the
    /// engine cannot reach the meta shard's leader.
    lacks: Option<(u64, Time)>,
    /// True once the engine has accepted or rejected a credential. Until then it may be waiting for
    /// the current policy.
    has_judged: bool,
}

/// The parts of `AuthChecker` that are borrowed to check one engine: that engine's observations,
/// and the state common to all engines.
struct Scope<'c> {
    now: Time,
    engine: &'c mut Observed,
    names: &'c Names,
    policies: &'c mut Policies,
    registry: &'c mut Registry,
    calls: &'c mut SentCalls,
    initial_shards: u32,
    highest_calls: &'c mut BTreeMap<Series, u64>,
    pinned: &'c mut BTreeSet<Vec<u8>>,
    cells: &'c mut Coverage,
}

impl AuthChecker {
    /// `shards` is the number of shards at bootstrap.
    pub(crate) fn new(names: Names, shards: u32) -> AuthChecker {
        AuthChecker {
            names,
            policies: Policies::new(),
            registry: Registry::new(shards),
            calls: BTreeMap::new(),
            initial_shards: shards,
            highest_calls: BTreeMap::new(),
            pinned: BTreeSet::new(),
            engines: BTreeMap::new(),
            cells: Coverage::default(),
        }
    }

    fn scope(&mut self, now: Time, at: EngineId) -> Scope<'_> {
        Scope {
            now,
            engine: self.engines.get_mut(&at).expect("the engine has started"),
            names: &self.names,
            policies: &mut self.policies,
            registry: &mut self.registry,
            calls: &mut self.calls,
            initial_shards: self.initial_shards,
            highest_calls: &mut self.highest_calls,
            pinned: &mut self.pinned,
            cells: &mut self.cells,
        }
    }

    /// Checks that an engine learns each policy in time while it can reach the meta shard's leader.
    pub(crate) fn check_spread(
        &mut self,
        now: Time,
        at: EngineId,
        is_reachable: bool,
    ) -> Result<(), String> {
        let Scope { engine, policies, cells, .. } = self.scope(now, at);
        let (has, latest) = (*engine.window.versions.end(), policies.latest());
        if !is_reachable && has < latest && !engine.connections.is_empty() {
            cells.add("policy", "outdated at an engine that is cut off");
        }
        let lacks = engine.lacks.filter(|(version, _)| has < *version);
        engine.lacks = lacks.or((has < latest).then_some((latest, now))).filter(|_| is_reachable);
        if let Some((version, since)) = engine.lacks {
            let (node, late) = (at.node + 1, now.since(since));
            hold!(late <= SPREADS_WITHIN, "node {node} lacks policy {version} after {late:?}");
        }
        Ok(())
    }

    /// Checks that an engine of the converged cluster has the last committed policy.
    pub(crate) fn check_final_policy(&self, engine: &Engine) -> Result<(), String> {
        let (has, latest) = (engine.nodes().policy().version, self.policies.latest());
        hold!(has == latest, "an engine ends with policy {has} of {latest}");
        Ok(())
    }
}

impl Checker for AuthChecker {
    /// Begins to observe an engine that has just started. Its initial access policy comes from its
    /// manifest or its snapshot.
    fn on_start(&mut self, Observation { at, engine, .. }: Observation<'_>) -> Result<(), String> {
        let policy = engine.nodes().policy();
        self.policies.verify(policy, "the policy of a restarted engine")?;
        if policy.version > 0 {
            self.cells.add("policy", "restored at a start");
        }
        let observed = Observed {
            window: Window { versions: policy.version..=policy.version, unix_ms: 0..=0 },
            connections: BTreeMap::new(),
            asked: BTreeMap::new(),
            arrived: Vec::new(),
            attempts: Vec::new(),
            over_quota: Vec::new(),
            rates: BTreeMap::new(),
            last_named: BTreeMap::new(),
            renewals: BTreeMap::new(),
            searched: BTreeMap::new(),
            lacks: None,
            has_judged: false,
        };
        self.engines.insert(at, observed);
        Ok(())
    }

    /// Checks an engine's policy and session renewals at the end of a loop iteration, and records
    /// the policy versions that it had in that iteration. This runs after the check of its
    /// committed entries, and before the check of its replies.
    fn on_turn(
        &mut self,
        Observation { now, at, engine }: Observation<'_>,
        unix_ms: u64,
    ) -> Result<(), String> {
        let mut scope = self.scope(now, at);
        let (before, policy) = (*scope.engine.window.versions.end(), engine.nodes().policy());
        hold!(policy.version >= before, "an engine goes back from version {before} of the policy");
        if policy.version > before {
            scope.policies.verify(policy, "the policy of an engine")?;
        }
        let unix_ms = unix_ms - CLOCK_BEHIND_MS..=unix_ms + CLOCK_AHEAD_MS;
        scope.engine.window = Window { versions: before..=policy.version, unix_ms };
        scope.identify_connections();
        scope.classify_requests();
        engine.shards().iter().try_for_each(|shard| scope.check_renewals(shard))
    }

    /// Checks the bytes that an engine sends on a connection with a credential.
    fn on_output(
        &mut self,
        Observation { now, at, .. }: Observation<'_>,
        index: u32,
        mut bytes: &[u8],
    ) -> Result<(), String> {
        let mut scope = self.scope(now, at);
        if !scope.engine.connections.contains_key(&index) {
            return Ok(());
        }

        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            if !scope.on_connection_frame(index, &frame)? {
                scope.on_reply(index, &frame)?;
            }
        }
        Ok(())
    }

    /// Checks quotas and connections after an iteration's replies were sent. `closes` lists the
    /// connections that the engine has asked to close.
    fn on_answered(
        &mut self,
        Observation { now, at, .. }: Observation<'_>,
        closes: &[ConnId],
    ) -> Result<(), String> {
        let mut scope = self.scope(now, at);
        scope.check_quota_refusals()?;
        scope.charge_attempts()?;
        closes.iter().try_for_each(|conn| scope.on_close(*conn))?;
        scope.check_open_connections()
    }

    fn on_hello(
        &mut self,
        seen: Observation<'_>,
        conn: ConnId,
        request: u64,
        credential: &Credential,
    ) {
        self.on_opened(seen.now, seen.at, seen.engine, conn, request, credential);
    }

    fn on_closed(&mut self, Observation { now, at, .. }: Observation<'_>, conn: ConnId) {
        self.scope(now, at).engine.forget(conn);
    }

    fn on_request(&mut self, seen: Observation<'_>, conn: ConnId, frame: &Frame<'_>) -> bool {
        self.record_request(seen.now, seen.at, seen.engine, conn, frame)
    }

    fn on_meta_entry(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        self.policies.on_entry(entry)
    }

    fn on_entry(&mut self, now: Time, entry: &Entry<'_>, model: &Model) -> Result<(), String> {
        self.registry.on_entry(now, entry, model, &self.names, &mut self.cells)
    }

    fn on_split(&mut self, parent: u32, _: wire::layout::Layout) {
        self.registry.fork(parent);
    }
}

impl Observed {
    /// Forgets a connection that has ended, and its unanswered requests. A later connection may
    /// reuse their ids.
    fn forget(&mut self, conn: ConnId) -> Option<Connection> {
        self.connections.get(&conn.index).filter(|open| open.id == conn)?;
        self.allow_refunds(conn);

        let arrived = &self.arrived;
        self.asked.retain(|id, _| id.0 != conn.index || arrived.contains(id));
        self.connections.remove(&conn.index)
    }
}

impl Scope<'_> {
    /// Checks the `RENEW` entries that a leader has appended since the last call. A session may be
    /// renewed only if the principal that owns it has sent a request for it since its previous
    /// renewal.
    fn check_renewals(&mut self, replica: &Shard) -> Result<(), String> {
        let (raft, group) = (replica.raft(), replica.group());
        let Some(shard) = group.shard().filter(|_| raft.is_leader()) else { return Ok(()) };
        let (term, last) = (raft.term(), raft.last_index());
        let searched = self.engine.searched.insert(group, (term, last));
        let searched = searched.filter(|it| it.0 == term).map_or(Index::ZERO, |it| it.1);
        let new = (searched.0 + 1..=last.0).rev().map(Index);
        let new = new.take_while(|index| raft.log().term_at(*index) == Some(term));
        let entries = new.filter_map(|index| raft.log().entry(index));
        for entry in entries.filter(|entry| entry.header.kind == kind::RENEW) {
            // Deduplicate the session ids, because a `RENEW` entry that waited for space in the log
            // may list a session twice.
            for session in BTreeSet::from_iter(entry.payload.as_chunks::<16>().0) {
                let previous = self.engine.renewals.insert((shard, *session), self.now);
                let Some(owner) = self.registry.owner(shard, *session) else { continue };
                let named_at = self.engine.last_named.get(&(*session, owner));
                hold!(
                    named_at.is_some_and(|named_at| Some(*named_at) >= previous),
                    "group {group}: a session is renewed without a request of its principal {}",
                    owner.0
                );
            }
        }
        Ok(())
    }
}
