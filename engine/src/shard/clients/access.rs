//! The principals of an engine's connections, with their rights and rate quotas.
//!
//! A credential is authenticated when its connection opens, and again when the policy changes or the credential's time is up. Each
//! connection refers to a [`Tenant`], which all connections of a principal share, so a request needs no search of the policy.
//!
//! # Invariants
//!
//! - The rights of an open connection never shrink: it is closed instead. So a request that was admitted, such as a watch, is
//!   never answered beyond its caller's rights.
//! - A tenant stays as long as the policy has its principal, so reconnecting does not refill its buckets.

use super::rates::{Exceeded, Rates};
use crate::anonymous::{AnonymousClients, Label};
use crate::ids::{ConnId, SessionId};
use crate::share::Fill;
use crate::status::AccessStatus;
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use wire::auth::{
    ANONYMOUS, Credential, Denial, Policy, PrincipalId, Quota, Rights, TokenHash, Verb,
};
use wire::request::Facts;
use wire::{Code, Request};

/// The connections that a session may have beyond its principal's quota. Two, because a broken one is not noticed at once.
const SESSION_CONNECTIONS: usize = 2;
/// The readings of the wall clock after which an engine trusts its stored policy: 3 s, because a node reads it twice at its start.
const POLICY_WAIT_READINGS: u32 = 5;

/// The position of a tenant in its engine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TenantId(u32);

impl TenantId {
    /// The tenant of all connections without a credential.
    pub const ANONYMOUS: TenantId = TenantId(0);
}

/// Says whether a principal is bound by [shares](crate::share), and by the limits that others have set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The principal is bound by them.
    Tenant,
    /// An administrator, or a client without a credential.
    Unrestricted,
}

/// A client's request to open a connection with a credential.
#[derive(Clone, Copy)]
pub struct Applicant<'a> {
    /// Its credential.
    pub credential: &'a Credential,
    /// The session that its hello names.
    pub session: SessionId,
    /// The owner of that session, if a shard of this engine has it.
    pub session_owner: Option<PrincipalId>,
}

/// The reason why a connection is not opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The engine's policy may be out of date.
    AwaitsPolicy,
    /// The credential is not valid.
    Credential(Code),
    /// The principal is at its quota of connections.
    Quota,
    /// The principal is at its share of connections.
    Share,
}

/// The principal of a write, with the quotas that a shard enforces; 0 = unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sender {
    /// The principal.
    pub principal: PrincipalId,
    /// Says whether shares bind the principal.
    pub standing: Standing,
    /// Its quota of locks.
    pub locks_max: u32,
    /// Its quota of waiting calls.
    pub waiters_max: u32,
}

impl Sender {
    /// A client without a credential, for which a shard checks nothing.
    pub const ANONYMOUS: Sender = Sender {
        principal: PrincipalId::ANONYMOUS,
        standing: Standing::Unrestricted,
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
    /// Its number.
    pub principal: PrincipalId,
    /// Its name.
    pub name: String,
    /// Its permissions.
    pub rights: Rights,
    quota: Quota,
    rates: Rates,
    /// Its open connections, except those of gateways.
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
    /// The reason why its credential is no longer valid. `None`: it is valid, but its rights have shrunk.
    pub code: Option<Code>,
}

/// The tenants and logins of an engine.
pub struct Access {
    tenants: Vec<Tenant>,
    by_principal: BTreeMap<PrincipalId, TenantId>,
    /// The positions of removed principals.
    vacant: Vec<TenantId>,
    logins: BTreeMap<ConnId, Login>,
    /// No login expires before this time, in milliseconds since the Unix epoch.
    expiry_unix_ms: u64,
    /// The counters of refusals.
    pub counts: AccessStatus,
    /// The slots for client connections of this engine's thread.
    pub slots: Fill,
    /// The number of wall clock readings for which the engine still waits for the current policy.
    pub policy_wait: u32,
    /// The recent clients without a credential.
    pub anonymous: AnonymousClients,
    /// The labels of the open connections that are listed in `anonymous`.
    labels: BTreeMap<ConnId, Label>,
    /// A table whose shares are computed for a capacity that a test can fill.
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
            expiry_unix_ms: u64::MAX,
            counts: AccessStatus::default(),
            slots: Fill::UNLIMITED,
            policy_wait: POLICY_WAIT_READINGS,
            anonymous: AnonymousClients::default(),
            labels: BTreeMap::new(),
            #[cfg(test)]
            small_table: None,
        }
    }
}

impl Tenant {
    fn new(policy: &Policy, principal: PrincipalId) -> Tenant {
        let (rights, quota) = (policy.rights(principal), policy.quota(principal));
        let name = policy.name_of(principal).unwrap_or(ANONYMOUS).into();
        Tenant { principal, name, rights, quota, rates: Rates::new(&quota), connections: 0 }
    }

    /// Loads the tenant's rights and quota from a new policy. Returns whether it has lost a right.
    fn update(&mut self, policy: &Policy) -> bool {
        let (rights, quota) = (policy.rights(self.principal), policy.quota(self.principal));
        if quota != self.quota {
            (self.quota, self.rates) = (quota, Rates::new(&quota));
        }
        let has_shrunk = !rights.include(&self.rights);
        self.rights = rights;
        has_shrunk
    }

    /// The principal and the quotas that a shard enforces.
    #[inline]
    pub fn sender(&self) -> Sender {
        let Quota { locks, waiters, .. } = self.quota;
        Sender {
            principal: self.principal,
            standing: self.standing(),
            locks_max: locks,
            waiters_max: waiters,
        }
    }

    /// Says whether shares bind this principal.
    #[inline]
    pub fn standing(&self) -> Standing {
        if self.rights.allows_all(Verb::ClusterAdmin) {
            Standing::Unrestricted
        } else {
            Standing::Tenant
        }
    }

    /// Checks a request, and all that it encloses, against the principal's rights.
    ///
    /// # Errors
    /// The first requirement that is not met.
    #[inline]
    pub fn check<'a>(&self, request: &Request<'a>) -> Result<(), Denial<'a>> {
        self.rights.check(request)
    }
}

impl Access {
    /// The tenant at a position.
    #[inline]
    pub fn tenant(&self, id: TenantId) -> &Tenant {
        &self.tenants[id.0 as usize]
    }

    /// The time at which a connection's credential expires, in milliseconds since the Unix epoch; [`u64::MAX`] = never.
    pub fn expiry_of(&self, conn: ConnId) -> u64 {
        self.logins.get(&conn).map_or(u64::MAX, |login| login.expires_unix_ms)
    }

    /// The number of open connections with a credential.
    pub fn logins(&self) -> u32 {
        u32::try_from(self.logins.len()).expect("connections are numbered by a u32")
    }

    /// The token with which a connection was opened.
    pub fn token_of(&self, conn: ConnId) -> Option<TokenHash> {
        self.logins.get(&conn)?.credential.token()
    }

    /// Whether a connection is a gateway's, and this is the session in which that gateway makes its own calls.
    pub fn is_gateway_session(&self, conn: ConnId, session: SessionId) -> bool {
        self.logins
            .get(&conn)
            .is_some_and(|it| it.session == session && !is_counted(&it.credential))
    }

    /// Whether a connected principal is held to shares.
    pub fn is_tenant(&self, principal: PrincipalId) -> bool {
        self.by_principal
            .get(&principal)
            .is_some_and(|id| self.tenant(*id).standing() == Standing::Tenant)
    }

    /// Lists the client of an open connection, if it has no credential.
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
        let Applicant { credential, session, session_owner } = applicant;
        if *credential == Credential::Anonymous {
            return Ok(TenantId::ANONYMOUS);
        }
        if self.policy_wait > 0 {
            return Err(Rejection::AwaitsPolicy);
        }
        let (principal, expires_unix_ms) =
            policy.authenticate(credential, unix_ms).map_err(Rejection::Credential)?;
        let id = self.find_or_add(policy, principal);
        let tenant = &mut self.tenants[id.0 as usize];
        assert!(tenant.principal == principal, "a connection gets its own principal's rights");
        if is_counted(credential) {
            // A failover moves clients to an engine at which their quota may be used up, and they must still renew their locks.
            let of_session =
                || self.logins.values().filter(|it| (it.tenant, it.session) == (id, session));
            let renews =
                || session_owner == Some(principal) && of_session().count() < SESSION_CONNECTIONS;
            if (1..=tenant.connections).contains(&tenant.quota.connections) && !renews() {
                return Err(Rejection::Quota);
            }
            let own = tenant.connections.into();
            let has_room = self.slots.room(own) > 0 || (self.slots.admits_renewal(own) && renews());
            if tenant.standing() == Standing::Tenant && !has_room {
                return Err(Rejection::Share);
            }
            tenant.connections += 1;
        }
        self.expiry_unix_ms = self.expiry_unix_ms.min(expires_unix_ms);
        let login = Login { credential: credential.clone(), session, tenant: id, expires_unix_ms };
        assert!(self.logins.insert(conn, login).is_none(), "a connection logs in once");
        Ok(id)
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
        if let Some(login) = self.logins.remove(&conn).filter(|it| is_counted(&it.credential)) {
            let tenant = &mut self.tenants[login.tenant.0 as usize];
            assert!(tenant.connections > 0, "the connection was counted");
            tenant.connections -= 1;
        }
    }

    /// Charges a request to a tenant's rates. Returns whether its reply must be charged too.
    ///
    /// # Errors
    /// The rate that is used up.
    #[inline]
    pub fn admit(
        &mut self,
        now: Time,
        id: TenantId,
        request: &Request<'_>,
        facts: &Facts,
        bytes: u32,
    ) -> Result<bool, Exceeded> {
        let rates = &mut self.tenants[id.0 as usize].rates;
        if !rates.is_limited() {
            return Ok(false);
        }
        rates.admit(now, facts, bytes).inspect(|_| rates.charge_list(now, request))
    }

    /// Charges a reply to a tenant's rate of bytes.
    pub(super) fn on_reply(&mut self, now: Time, id: TenantId, bytes: usize) {
        self.tenants[id.0 as usize].rates.on_reply(now, bytes);
    }

    /// Applies a new policy. The caller must close the returned connections before any other one opens.
    pub fn on_policy(&mut self, policy: &Policy, unix_ms: u64) -> Vec<Lapsed> {
        // Each credential is looked up in its own principal, because there may be thousands of both.
        let mut parts = BTreeMap::new();
        for (principal, id) in &self.by_principal {
            let part = part_of(policy, *principal);
            parts.insert(*id, (self.tenants[id.0 as usize].update(policy), part));
        }
        let mut lapsed = Vec::new();
        for (&conn, login) in &mut self.logins {
            let (has_shrunk, part) = &parts[&login.tenant];
            match part.authenticate(&login.credential, unix_ms) {
                Ok(_) if *has_shrunk => lapsed.push(Lapsed { conn, code: None }),
                Ok((_, expires_unix_ms)) => login.expires_unix_ms = expires_unix_ms,
                Err(code) => lapsed.push(Lapsed { conn, code: Some(code) }),
            }
            self.expiry_unix_ms = self.expiry_unix_ms.min(login.expires_unix_ms);
        }
        self.by_principal.retain(|principal, id| {
            let stays = parts[id].1.name_of(*principal).is_some();
            self.vacant.extend((!stays).then_some(*id));
            stays
        });
        let placed = 1 + self.by_principal.len() + self.vacant.len();
        assert!(placed == self.tenants.len(), "each position is anonymous, in use or vacant");
        lapsed
    }

    /// Returns the connections whose credentials have expired. The caller must close them.
    pub fn expired(&mut self, unix_ms: u64) -> Vec<Lapsed> {
        if unix_ms < self.expiry_unix_ms {
            return Vec::new();
        }
        let times = self.logins.values().map(|login| login.expires_unix_ms);
        self.expiry_unix_ms = times.filter(|at| *at > unix_ms).min().unwrap_or(u64::MAX);
        let expired = self.logins.iter().filter(|(_, login)| login.expires_unix_ms <= unix_ms);
        expired.map(|(&conn, _)| Lapsed { conn, code: Some(Code::CredentialExpired) }).collect()
    }
}

/// A policy that authenticates only the credentials of one principal.
fn part_of(policy: &Policy, principal: PrincipalId) -> Policy {
    let mut part = Policy::default();
    part.principals.extend(policy.principal(principal).cloned());
    if principal == PrincipalId::ADMIN {
        part.revoked_initial.clone_from(&policy.revoked_initial);
    }
    part
}

/// True if a connection counts towards its principal's quota. A gateway applies that quota to its HTTP clients instead.
fn is_counted(credential: &Credential) -> bool {
    !matches!(credential, Credential::Delegated(_))
}
