//! Access control before a request reaches a shard. Connections are authenticated here, and each
//! request is checked against its principal's rate limits and rights. Checks that need a shard's
//! state are made by the shard's leader.
//!
//! An anonymous connection skips all of this. It has every right except access to the policy, and
//! may use any session.

use super::Engine;
use super::shards::Shards;
use crate::effects::Effects;
use crate::health::WallClock;
use crate::ids::{ConnId, GroupId, SessionId};
use crate::machine::Machine;
use crate::shard::Caller;
use crate::shard::clients::access::{Applicant, Lapsed, Rejection, Sender, TenantId};
use crate::shard::clients::rates::Exceeded;
use crate::shard::clients::responder::{Hint, Limit};
use crate::shard::state::State;
use crate::share::Fill;
use crate::status::AccessStatus;
use crate::time::Time;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::Credential;
use wire::command::{CacheOp, Command, Op, Read, SessionOp};
use wire::layout::SHARDS_MAX;
use wire::message::HoldStep;
use wire::request::Facts;

/// The retry delay suggested to a client that has reached its connection quota, in milliseconds.
const CONNECTION_RETRY_MS: u32 = 500;

/// The retry delay suggested to a gateway whose principal is not in this engine's copy of the
/// access policy yet, in milliseconds.
const NEW_PRINCIPAL_RETRY_MS: u32 = 20;

const AWAITS_POLICY: &str = "the node has just started, and is fetching the current access policy. Try another node, or retry";

/// A client's hello with a credential.
pub(super) struct Greeting<'a> {
    pub hello: Caller,
    pub version: u8,
    pub credential: &'a Credential,
    pub session: SessionId,
}

/// A request on an authenticated connection.
#[derive(Clone, Copy)]
pub(super) struct TenantRequest<'a> {
    pub tenant: TenantId,
    /// The shard that the request's header names, which may not exist.
    pub shard: u32,
    pub command: &'a Command<'a>,
    pub facts: &'a Facts,
}

impl Engine {
    /// Records how many of the thread's client connection slots are in use. Call it before opening
    /// a connection.
    pub fn set_client_slots(&mut self, slots: Fill) {
        self.shared.conns.access.slots = slots;
    }

    /// Authenticates a new client connection by its credential, and either sends the welcome or
    /// refuses and closes the connection.
    pub(super) fn on_opened_as(
        &mut self,
        now: Time,
        greeting: &Greeting<'_>,
        effects: &mut Effects,
    ) {
        let &Greeting { hello, version, credential, session } = greeting;

        // A credential is rejected while the engine waits for the current access policy, so check
        // first whether that wait is over.
        self.review_policy_wait();

        // Until the engine's first wall clock reading, the time counts as the Unix epoch.
        let unix_ms = self.shared.unix_ms(now).unwrap_or(0);

        // A session's owner may exceed its connection limits, so that it can still renew its locks.
        let session_owner = self.shards.iter().find_map(|shard| match shard.state() {
            State::Data(machine) => machine.principal_of(session),
            _ => None,
        });
        let applicant = Applicant { credential, session, session_owner };

        self.shared.conns.open(hello.conn, version);
        let login = self.shared.conns.log_in(hello.conn, applicant, self.meta.policy(), unix_ms);
        match login {
            Ok(()) => self.welcome(hello, version, effects),
            Err(rejection) => self.refuse_hello(greeting, rejection, effects),
        }
    }

    /// Answers a hello with the error for `rejection`, and closes the connection.
    fn refuse_hello(
        &mut self,
        greeting: &Greeting<'_>,
        rejection: Rejection,
        effects: &mut Effects,
    ) {
        let &Greeting { hello, credential, .. } = greeting;
        let policy = self.meta.policy();

        // The hello takes flow-control credit like any request, because its reply gives it back.
        // It is refused whether or not there was credit left.
        let request_facts = None;
        self.shared.conns.admit(hello, request_facts);

        let mut responder = self.shared.responder(effects);
        match (rejection, credential) {
            (Rejection::AwaitsPolicy, _) => responder.explain(hello, Code::NotReady, AWAITS_POLICY),
            (Rejection::Quota, _) => {
                responder.over_quota(hello, Limit::Connections, CONNECTION_RETRY_MS)
            }
            (Rejection::Share, _) => {
                responder.over_share(hello, "connections", CONNECTION_RETRY_MS)
            }
            // The gateway names a principal that this engine's copy of the access policy does not
            // have yet, so ask it to retry.
            (Rejection::Credential(_), Credential::Delegated(id)) if *id > policy.last_id => {
                responder.error(hello, Code::Unavailable, Hint::retry(NEW_PRINCIPAL_RETRY_MS));
            }
            (Rejection::Credential(code), _) => {
                responder.refuse_credential(hello, credential, code)
            }
        }

        self.disconnect(hello.conn, effects);
    }

    /// True while a restarted node waits for the current access policy, because its stored copy may
    /// lack a revocation made while it was down.
    ///
    /// The wait ends once the node knows the meta shard's leader. It then has the current policy,
    /// because a peer sends its policy first on each new link. The wait also ends when
    /// `policy_wait_readings` runs out, and a single-node cluster never waits.
    fn awaits_policy(&self) -> bool {
        self.shared.conns.access.awaits_policy()
            && self.meta.nodes().nth(1).is_some()
            && self.known_groups[GroupId::META.0 as usize].leader.is_none()
            && !self.follows_meta_leader()
    }

    /// Ends the engine's wait for an up-to-date access policy once `awaits_policy` is false. The
    /// wait never resumes, so that clients are not refused during a later election in the meta
    /// shard.
    #[cold]
    pub(super) fn review_policy_wait(&mut self) {
        if !self.awaits_policy() {
            self.shared.conns.access.policy_wait_readings = 0;
        }
    }

    /// Checks an authenticated request against its principal's rate limits and permissions. Returns
    /// `None` if the request was refused.
    #[inline]
    pub(super) fn authorize(
        &mut self,
        now: Time,
        caller: &mut Caller,
        request: TenantRequest<'_>,
        effects: &mut Effects,
    ) -> Option<Sender> {
        let TenantRequest { tenant, shard, command, facts } = request;
        let conns = &mut self.shared.conns;
        let is_repeated = || repeats_applied_call(&self.shards, shard, command);
        let mut admitted =
            conns.access.admit(now, tenant, command, facts, caller.bytes, is_repeated);
        if admitted.is_err() && continues_hold(&self.shards, shard, command) {
            admitted = Ok(conns.access.admit_in_debt(now, tenant, command, caller.bytes));
        }

        match admitted {
            Ok(admitted) => {
                *caller = caller.with(admitted.flags);
                if let Some(requests) = admitted.list_requests {
                    *caller = caller.with(conns.on_list_charged(*caller, requests));
                }
            }
            Err(exceeded) => {
                let (limit, retry_ms) = match exceeded {
                    Exceeded::Requests(retry_ms) => (Limit::Requests, retry_ms),
                    Exceeded::Bytes(retry_ms) => (Limit::Bytes, retry_ms),
                };
                self.shared.responder(effects).over_quota(*caller, limit, retry_ms);
                return None;
            }
        }

        let tenant = conns.access.tenant(tenant);
        if let Err(denial) = tenant.check(command) {
            self.shared.responder(effects).deny(*caller, &denial);
            return None;
        }
        Some(tenant.sender())
    }

    /// Records a wall clock reading, which arrives about once a second, and does the periodic work
    /// of access control.
    pub(super) fn on_calendar(&mut self, now: Time, unix_ms: u64, effects: &mut Effects) {
        self.shared.wall_clock = Some(WallClock { at: now, unix_ms });
        self.agree_on_wall_clock(now);
        if self.follows_meta_leader() {
            self.meta_heard_at = now;
        }

        let wait = &mut self.shared.conns.access.policy_wait_readings;
        *wait = wait.saturating_sub(1);
        self.shared.conns.trail.flush(now);

        let expired = self.shared.conns.access.expired(unix_ms);
        self.close_lapsed(expired, effects);

        self.store_progress(now);
        self.scrub(now, effects);
    }

    /// Authenticates every connection again, because the policy has changed.
    pub(super) fn on_policy(&mut self, effects: &mut Effects) {
        let unix_ms = self.shared.wall_clock.map_or(0, |clock| clock.unix_ms);
        let lapsed = self.shared.conns.access.on_policy(self.meta.policy(), unix_ms);
        self.close_lapsed(lapsed, effects);
    }

    /// Closes connections whose credential or rights are no longer valid. Their sessions are left
    /// to expire. Ending a session now would release its locks while the client may still be using
    /// the resources that the locks protect.
    fn close_lapsed(&mut self, lapsed: Vec<Lapsed>, effects: &mut Effects) {
        for Lapsed { conn, code } in lapsed {
            if let Some(code) = code {
                let whole = Caller::of(conn, 0);
                self.shared.conns.admit(whole, None);
                self.shared.responder(effects).end_credential(whole, code);
            }
            self.disconnect(conn, effects);
        }
    }

    /// Drops a connection's state immediately and asks the node to close it, so that it gets no
    /// further reply and renews no session.
    fn disconnect(&mut self, conn: ConnId, effects: &mut Effects) {
        self.on_closed(conn);
        effects.closes.push(conn);
    }

    /// True if this engine has a replica of the meta shard that knows a leader. The replica forgets
    /// a leader that is silent for an election timeout.
    fn follows_meta_leader(&self) -> bool {
        self.position_of(GroupId::META).is_some_and(|at| self.shards[at].raft().leader().is_some())
    }

    pub(super) fn access_status(&self, now: Time) -> AccessStatus {
        let heard_at = if self.follows_meta_leader() { now } else { self.meta_heard_at };
        let access = &self.shared.conns.access;
        AccessStatus {
            policy_version: self.meta.policy().version,
            policy_silence: self.belongs_to_this_engine(GroupId::META).then(|| now.since(heard_at)),
            awaits_policy: self.awaits_policy(),
            anonymous: access.anonymous.list(now),
            authenticated: access.logins(),
            ..access.counts
        }
    }
}

/// True if this engine's replica of `shard` has applied the command's call, which therefore cannot
/// run again.
#[inline(never)]
fn repeats_applied_call(shards: &Shards, shard: u32, command: &Command<'_>) -> bool {
    let machine = machine_of(shards, shard).filter(|_| command.call.is_some());
    let Some(machine) = machine else { return false };

    // A new acquire of a lock that its owner holds adds nothing either, but is a call of its own.
    // So ask about the call's identity alone, with an operation that names no lock.
    let identity = Command { op: Op::Session(SessionOp::RenewOwner), ..*command };
    machine.adds_nothing(&identity)
}

/// True if the command belongs to a hold that this engine's replica of `shard` has. Other clients
/// wait for it, so no quota may delay it.
#[cold]
fn continues_hold(shards: &Shards, shard: u32, command: &Command<'_>) -> bool {
    let (hold, key) = match &command.op {
        Op::Cache(CacheOp::Hold(it)) if it.step != HoldStep::Begin => (it.hold, it.name),
        Op::Read(Read::Fetch(it)) => (it.hold, it.key),
        _ => return false,
    };
    machine_of(shards, shard).is_some_and(|machine| machine.has_open_hold(hold, key))
}

fn machine_of(shards: &Shards, shard: u32) -> Option<&Machine> {
    if shard >= SHARDS_MAX {
        return None;
    }
    match shards[shards.position_of(GroupId::of_shard(shard))?].state() {
        State::Data(machine) => Some(machine),
        _ => None,
    }
}
