//! The principals of an engine's connections, with their rights and rate quotas.
//!
//! A credential is authenticated when its connection opens, and again when the access policy
//! changes or the credential is due to expire. Each connection refers to a [`Tenant`], which caches
//! one principal's rights and quotas for all of its connections. So a request needs no search of
//! the policy.
//!
//! # Invariants
//!
//! - The rights of an open connection never shrink: it is closed instead. So a long-running
//!   request, such as a watch, never returns data that its caller has since lost the right to see.
//! - A tenant stays as long as the policy has its principal, so reconnecting does not refill the
//!   token buckets of its rate quotas.

use super::caller::Caller;
use super::rates::{Admitted, Charge, Class, Exceeded, Rates, Reply};
use crate::anonymous::{AnonymousClients, Label};
use crate::ids::{ConnId, SessionId};
use crate::share::Fill;
use crate::status::AccessStatus;
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::{
    ANONYMOUS, Credential, Denial, Policy, PrincipalId, Quota, Rights, TokenHash, Verb,
};
use wire::command::Command;
use wire::request::Facts;

/// The number of connections that a session may have even when its principal's connection quota is
/// used up. It is two so that a client can reconnect while the server has not yet noticed that the
/// old connection is broken.
const SESSION_CONNECTIONS: usize = 2;
/// Limits how long a starting engine rejects credentials while it waits for the current access
/// policy. After the node has reported the wall clock this many times, the engine uses its stored
/// policy. The node reports twice at startup and then once a second, so five reports take 3 s.
const POLICY_WAIT_READINGS: u32 = 5;

/// An index into an engine's table of tenants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TenantId(u32);

impl TenantId {
    /// The tenant of all connections without a credential.
    pub const ANONYMOUS: TenantId = TenantId(0);
}

/// Says whether a principal is restricted to its [share](crate::share) of each shared resource, and
/// must respect limits that other principals have set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShareLimit {
    /// An ordinary principal. It is restricted to its share of each resource, and must respect
    /// limits that others have set.
    Restricted,
    /// Like `Restricted`, for one write that may claim no more of the cache.
    Reached,
    /// An administrator, or a client without a credential.
    Unrestricted,
}

/// A client's request to open a connection with a credential.
#[derive(Clone, Copy)]
pub struct Applicant<'a> {
    /// The credential that the client presented.
    pub credential: &'a Credential,
    /// The session id in the client's `Hello`.
    pub session: SessionId,
    /// The principal that owns `session`, if a shard of this engine has that session.
    pub session_owner: Option<PrincipalId>,
}

/// The reason for rejecting a client's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The engine is still waiting for the current access policy, because its stored copy may be
    /// out of date.
    AwaitsPolicy,
    /// The credential is not valid.
    Credential(Code),
    /// The principal is at its quota of connections.
    Quota,
    /// The principal has used up its share of the available connections.
    Share,
}

/// The principal that sent a write, with its per-shard quotas. A quota of 0 means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sender {
    /// The principal.
    pub principal: PrincipalId,
    /// Says whether the principal is restricted to a share of the shard's tables.
    pub share_limit: ShareLimit,
    /// The maximum number of locks that the principal may hold in one shard.
    pub locks_max: u32,
    /// The maximum number of waiting calls that the principal may have in one shard.
    pub waiters_max: u32,
}

impl Sender {
    /// The sender for a client without a credential. No quotas or shares apply to it.
    pub const ANONYMOUS: Sender = Sender {
        principal: PrincipalId::ANONYMOUS,
        share_limit: ShareLimit::Unrestricted,
        locks_max: 0,
        waiters_max: 0,
    };

    /// Whether the client has a credential.
    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.principal != PrincipalId::ANONYMOUS
    }
}

/// A principal that has connected to this engine.
pub struct Tenant {
    /// The principal's id.
    pub principal: PrincipalId,
    /// The principal's name.
    pub name: String,
    /// The principal's permissions.
    pub rights: Rights,
    quota: Quota,
    rates: Rates,
    /// The number of the principal's open connections, excluding those of gateways.
    connections: u32,
}

/// An open connection with a credential.
struct Login {
    credential: Credential,
    session: SessionId,
    tenant: TenantId,
    expires_unix_ms: u64,
}

/// A connection that must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lapsed {
    /// The connection.
    pub conn: ConnId,
    /// The reason why the connection's credential is no longer valid, or `None` if the credential
    /// is valid but has lost some rights.
    pub code: Option<Code>,
}

/// The tenants and logins of an engine.
pub struct Access {
    tenants: Vec<Tenant>,
    by_principal: BTreeMap<PrincipalId, TenantId>,
    /// Reusable indexes in `tenants`, whose principals have been removed.
    vacant: Vec<TenantId>,
    logins: BTreeMap<ConnId, Login>,
    /// A lower bound on the expiry times of all logins, in milliseconds since the Unix epoch.
    earliest_expiry_unix_ms: u64,
    /// The counts of refused connections and requests.
    pub counts: AccessStatus,
    /// The used and total numbers of client connection slots on this engine's thread.
    pub slots: Fill,
    /// The number of wall-clock reports that remain until the engine stops waiting for the current
    /// access policy. Logins with a credential are rejected while it is above zero.
    pub policy_wait_readings: u32,
    /// The recent clients without a credential.
    pub anonymous: AnonymousClients,
    /// The labels of the open connections that are listed in `anonymous`.
    labels: BTreeMap<ConnId, Label>,
    /// For tests: makes the share checks assume this small capacity for this table, so that a test
    /// can fill it.
    #[cfg(test)]
    pub small_table: Option<(crate::machine::SharedTable, u64)>,
}

impl Default for Access {
    fn default() -> Access {
        Access {
            tenants: alloc::vec![Tenant::new(&Policy::default(), PrincipalId::ANONYMOUS)],
            by_principal: BTreeMap::new(),
            vacant: Vec::new(),
            logins: BTreeMap::new(),
            earliest_expiry_unix_ms: u64::MAX,
            counts: AccessStatus::default(),
            slots: Fill::UNLIMITED,
            policy_wait_readings: POLICY_WAIT_READINGS,
            anonymous: AnonymousClients::default(),
            labels: BTreeMap::new(),
            #[cfg(test)]
            small_table: None,
        }
    }
}

impl Tenant {
    fn new(policy: &Policy, principal: PrincipalId) -> Tenant {
        let rights = policy.rights(principal);
        let quota = policy.quota(principal);
        let name = policy.name_of(principal).unwrap_or(ANONYMOUS).into();
        Tenant { principal, name, rights, quota, rates: Rates::new(&quota), connections: 0 }
    }

    /// Loads the tenant's rights and quota from a new policy. Returns whether it has lost a right.
    fn update(&mut self, policy: &Policy) -> bool {
        let rights = policy.rights(self.principal);
        let quota = policy.quota(self.principal);
        if quota != self.quota {
            self.quota = quota;
            self.rates = Rates::new(&quota);
        }

        let has_shrunk = !rights.include(&self.rights);
        self.rights = rights;
        has_shrunk
    }

    /// Returns this tenant's principal with its per-shard quotas.
    #[inline]
    pub fn sender(&self) -> Sender {
        let Quota { locks, waiters, .. } = self.quota;
        Sender {
            principal: self.principal,
            share_limit: self.share_limit(),
            locks_max: locks,
            waiters_max: waiters,
        }
    }

    /// `Unrestricted` for a principal with full cluster administration rights, and `Restricted` for
    /// any other.
    #[inline]
    pub fn share_limit(&self) -> ShareLimit {
        if self.rights.allows_all(Verb::ClusterAdmin) {
            ShareLimit::Unrestricted
        } else {
            ShareLimit::Restricted
        }
    }

    /// Checks a command against the principal's rights.
    ///
    /// # Errors
    /// The first requirement that is not met.
    #[inline]
    pub fn check<'a>(&self, command: &Command<'a>) -> Result<(), Denial<'a>> {
        self.rights.check_command(command)
    }
}

impl Access {
    /// True until the engine stops waiting for the current access policy.
    #[inline]
    pub fn awaits_policy(&self) -> bool {
        self.policy_wait_readings > 0
    }

    /// Returns the tenant with this id.
    #[inline]
    pub fn tenant(&self, id: TenantId) -> &Tenant {
        &self.tenants[id.0 as usize]
    }

    /// The time at which a connection's credential expires, in milliseconds since the Unix epoch;
    /// [`u64::MAX`] = never.
    pub fn expiry_of(&self, conn: ConnId) -> u64 {
        self.logins.get(&conn).map_or(u64::MAX, |login| login.expires_unix_ms)
    }

    /// The number of open connections with a credential.
    pub fn logins(&self) -> u32 {
        u32::try_from(self.logins.len()).expect("connections are numbered by a u32")
    }

    /// Returns the hash of the access token with which a connection authenticated, if it used one.
    pub fn token_of(&self, conn: ConnId) -> Option<TokenHash> {
        self.logins.get(&conn)?.credential.token()
    }

    /// True if `conn` belongs to a gateway, and `session` is the session in which that gateway
    /// makes its own calls.
    pub fn is_gateway_session(&self, conn: ConnId, session: SessionId) -> bool {
        self.logins
            .get(&conn)
            .is_some_and(|it| it.session == session && !counts_towards_quota(&it.credential))
    }

    /// True if the principal has connected to this engine and is limited to a share of each shared
    /// table.
    pub fn is_tenant(&self, principal: PrincipalId) -> bool {
        self.by_principal
            .get(&principal)
            .is_some_and(|id| self.tenant(*id).share_limit() == ShareLimit::Restricted)
    }

    /// Handles a client's announcement of its label (its name and host). If the connection has no
    /// credential, adds the label to the list of anonymous clients.
    pub(super) fn on_named(&mut self, conn: ConnId, label: Label) {
        if !self.logins.contains_key(&conn) && self.anonymous.open(&label) {
            self.labels.insert(conn, label);
        }
    }

    /// Authenticates a new connection.
    pub(super) fn log_in(
        &mut self,
        conn: ConnId,
        applicant: Applicant<'_>,
        policy: &Policy,
        unix_ms: u64,
    ) -> Result<TenantId, Rejection> {
        let Applicant { credential, session, .. } = applicant;
        if *credential == Credential::Anonymous {
            return Ok(TenantId::ANONYMOUS);
        }

        // A credential is not judged while the engine still waits for the current access policy.
        if self.awaits_policy() {
            return Err(Rejection::AwaitsPolicy);
        }

        let (principal, expires_unix_ms) =
            policy.authenticate(credential, unix_ms).map_err(Rejection::Credential)?;
        let id = self.find_or_add(policy, principal);
        assert!(
            self.tenant(id).principal == principal,
            "a connection gets its own principal's rights"
        );

        if counts_towards_quota(credential) {
            self.check_connection_limits(id, applicant)?;
            self.tenants[id.0 as usize].connections += 1;
        }

        self.earliest_expiry_unix_ms = self.earliest_expiry_unix_ms.min(expires_unix_ms);
        let login = Login { credential: credential.clone(), session, tenant: id, expires_unix_ms };
        let previous = self.logins.insert(conn, login);
        assert!(previous.is_none(), "a connection logs in once");
        Ok(id)
    }

    /// Checks one more connection against a tenant's connection quota, and against its share of the
    /// connection slots.
    fn check_connection_limits(
        &self,
        id: TenantId,
        applicant: Applicant<'_>,
    ) -> Result<(), Rejection> {
        let tenant = self.tenant(id);

        // A failover can move clients to an engine at which their quota or share is used up, and
        // they must still renew their locks. So both limits make an exception for renewals.
        let is_for_renewal = || self.is_needed_by_session(id, applicant);

        // A quota of 0 means no limit.
        let quota = tenant.quota.connections;
        let is_at_quota = quota != 0 && tenant.connections >= quota;
        if is_at_quota && !is_for_renewal() {
            return Err(Rejection::Quota);
        }

        // An administrator is not limited to a share of the slots.
        if tenant.share_limit() == ShareLimit::Unrestricted {
            return Ok(());
        }

        // A renewal may exceed the share only while enough slots remain for other tenants.
        let slots_used = tenant.connections.into();
        let is_share_used_up = self.slots.room(slots_used) == 0;
        let may_exceed_share = || self.slots.admits_renewal(slots_used) && is_for_renewal();
        if is_share_used_up && !may_exceed_share() {
            return Err(Rejection::Share);
        }
        Ok(())
    }

    /// True if the applicant names an existing session of tenant `id`, and that session has fewer
    /// than `SESSION_CONNECTIONS` connections.
    fn is_needed_by_session(&self, id: TenantId, applicant: Applicant<'_>) -> bool {
        let Applicant { session, session_owner, .. } = applicant;
        let is_of_session = |login: &&Login| login.tenant == id && login.session == session;
        session_owner == Some(self.tenant(id).principal)
            && self.logins.values().filter(is_of_session).count() < SESSION_CONNECTIONS
    }

    fn find_or_add(&mut self, policy: &Policy, principal: PrincipalId) -> TenantId {
        *self.by_principal.entry(principal).or_insert_with(|| {
            let tenant = Tenant::new(policy, principal);
            if let Some(id) = self.vacant.pop() {
                assert!(id != TenantId::ANONYMOUS, "the anonymous tenant is never removed");
                assert!(
                    self.tenants[id.0 as usize].connections == 0,
                    "its connections were closed"
                );
                self.tenants[id.0 as usize] = tenant;
                return id;
            }

            self.tenants.push(tenant);
            TenantId(u32::try_from(self.tenants.len() - 1).expect("a policy is limited"))
        })
    }

    /// Forgets a closed connection.
    pub(super) fn log_out(&mut self, now: Time, conn: ConnId) {
        if let Some(label) = self.labels.remove(&conn) {
            self.anonymous.close(now, &label);
        }
        if let Some(login) =
            self.logins.remove(&conn).filter(|it| counts_towards_quota(&it.credential))
        {
            let tenant = &mut self.tenants[login.tenant.0 as usize];
            assert!(tenant.connections > 0, "the connection was counted");
            tenant.connections -= 1;
        }
    }

    /// Charges a request to a tenant's rate quotas. `is_repeated` returns true if the request
    /// repeats an applied call.
    ///
    /// # Errors
    /// The rate quota that is exhausted.
    #[inline]
    pub fn admit(
        &mut self,
        now: Time,
        id: TenantId,
        command: &Command<'_>,
        facts: &Facts,
        bytes: u32,
        is_repeated: impl FnOnce() -> bool,
    ) -> Result<Admitted, Exceeded> {
        let rates = &mut self.tenants[id.0 as usize].rates;
        if !rates.is_limited() {
            return Ok(Admitted::FREE);
        }
        rates.admit(now, Class::of(command, facts), Charge::of(command, bytes), is_repeated)
    }

    /// Charges a request to a tenant's rate quotas although one of them is exhausted.
    #[cold]
    pub fn admit_in_debt(
        &mut self,
        now: Time,
        id: TenantId,
        command: &Command<'_>,
        bytes: u32,
    ) -> Admitted {
        self.tenants[id.0 as usize].rates.admit_in_debt(now, Charge::of(command, bytes))
    }

    /// Charges a reply to a tenant's rate quotas, or refunds its request.
    #[inline]
    pub(super) fn on_reply(&mut self, now: Time, id: TenantId, reply: &Reply) {
        self.tenants[id.0 as usize].rates.on_reply(now, reply);
    }

    /// Refunds a request to a tenant's rate quotas. Returns false if it stays charged.
    pub(super) fn refund(
        &mut self,
        now: Time,
        id: TenantId,
        caller: Caller,
        list_requests: Option<u32>,
    ) -> bool {
        self.tenants[id.0 as usize].rates.refund(now, caller, list_requests)
    }

    /// Applies a new access policy, and returns the connections to close. The caller must close
    /// them before it opens any new connection, because a removed principal's `TenantId` may be
    /// reused.
    pub fn on_policy(&mut self, policy: &Policy, unix_ms: u64) -> Vec<Lapsed> {
        // Update each tenant, and extract its principal's part of the policy. A credential is
        // checked against only that part, because there may be thousands of connections and
        // thousands of principals.
        let mut updates = BTreeMap::new();
        for (principal, id) in &self.by_principal {
            let part = part_of(policy, *principal);
            let has_shrunk = self.tenants[id.0 as usize].update(policy);
            updates.insert(*id, TenantUpdate { has_shrunk, part });
        }

        // A connection lapses if it has lost a right, or if its credential is no longer valid. Only
        // the second case has an error code.
        let mut lapsed = Vec::new();
        for (&conn, login) in &mut self.logins {
            let TenantUpdate { has_shrunk, part } = &updates[&login.tenant];
            match part.authenticate(&login.credential, unix_ms) {
                Ok(_) if *has_shrunk => lapsed.push(Lapsed { conn, code: None }),
                Ok((_, expires_unix_ms)) => login.expires_unix_ms = expires_unix_ms,
                Err(code) => lapsed.push(Lapsed { conn, code: Some(code) }),
            }
            self.earliest_expiry_unix_ms = self.earliest_expiry_unix_ms.min(login.expires_unix_ms);
        }

        // Vacate the tenants whose principals the policy no longer has.
        self.by_principal.retain(|principal, id| {
            let part = &updates[id].part;
            let stays = part.name_of(*principal).is_some();
            if !stays {
                self.vacant.push(*id);
            }
            stays
        });

        let anonymous_tenants = 1;
        let positions = anonymous_tenants + self.by_principal.len() + self.vacant.len();
        assert!(positions == self.tenants.len(), "each position is anonymous, in use or vacant");
        lapsed
    }

    /// Returns the connections whose credentials have expired. The caller must close them.
    pub fn expired(&mut self, unix_ms: u64) -> Vec<Lapsed> {
        if unix_ms < self.earliest_expiry_unix_ms {
            return Vec::new();
        }

        let times = self.logins.values().map(|login| login.expires_unix_ms);
        self.earliest_expiry_unix_ms = times.filter(|at| *at > unix_ms).min().unwrap_or(u64::MAX);

        let expired = self.logins.iter().filter(|(_, login)| login.expires_unix_ms <= unix_ms);
        expired.map(|(&conn, _)| Lapsed { conn, code: Some(Code::CredentialExpired) }).collect()
    }
}

/// The effect of a new access policy on one tenant.
struct TenantUpdate {
    /// True if the tenant has lost a right.
    has_shrunk: bool,
    /// The part of the policy that is needed to authenticate the tenant's principal.
    part: Policy,
}

/// Extracts the part of `policy` that is needed to authenticate one principal.
fn part_of(policy: &Policy, principal: PrincipalId) -> Policy {
    let mut part = Policy::default();
    part.principals.extend(policy.principal(principal).cloned());
    if principal == PrincipalId::ADMIN {
        part.revoked_initial.clone_from(&policy.revoked_initial);
    }
    part
}

/// True if a connection with this credential counts towards its principal's connection quota. A
/// gateway's delegated connections do not, because the gateway applies the quota to its own HTTP
/// clients.
fn counts_towards_quota(credential: &Credential) -> bool {
    !matches!(credential, Credential::Delegated(_))
}
