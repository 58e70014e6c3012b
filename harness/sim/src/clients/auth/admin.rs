//! The simulated administrator, which repeatedly reads the access policy, changes it and writes it
//! back.
//!
//! It also manages a principal for each other feature whose clients are a tenant. Their quotas and
//! shares hold them up as a fault does, so the administrator lifts those limits when the faults
//! end.

use super::Shared;
use super::links::{Place, Route};
use crate::workload::auth::{GREEDY, GREEN, INTRUDER, RED, TENANTS};
use crate::workload::names::{BYSTANDER, BYSTANDER_PINNED, HOG, TIGHT, TIGHT_PINNED, namespaces};
use crate::{Feature, Features};
use engine::ids::GroupId;
use engine::time::Time;
use wire::auth::{Credential, Permission, Policy, Principal, Quota, Token, TokenHash, Verb};
use wire::message::{AuthPolicy, AuthRead, AuthWrite};
use wire::{Code, Request};

/// The administrator's number among the actors.
pub(super) const ACTOR: usize = 0;
const CREDENTIAL: Credential = Credential::Initial(TokenHash([0xad; 32]));
/// The role that gives the intruder permissions on other tenants' names.
const CROSS_TENANT: &str = "guest";
/// The role that exempts a principal from the shares of tables.
const UNRESTRICTED: &str = "unrestricted";
const FAMILIES: [[Verb; 3]; 3] = [
    [Verb::LockUse, Verb::LockInspect, Verb::LockForce],
    [Verb::QueuePush, Verb::QueuePop, Verb::QueueManage],
    [Verb::CacheRead, Verb::CacheWrite, Verb::CacheManage],
];
/// A quota that a well-behaved tenant does not reach.
const AMPLE: Quota =
    Quota { connections: 0, requests_per_second: 500, bytes_per_second: 0, locks: 0, waiters: 0 };

pub(super) struct Admin {
    /// The other features whose clients are tenants.
    features: Features,
    read_at: Time,
    change_at: Time,
    /// A second policy document, sent right after the last policy write so that the two writes
    /// conflict: both are based on the same policy version. This document is resent whenever a
    /// policy write is refused as `Busy`.
    rival: Option<Vec<u8>>,
}

impl Admin {
    pub(super) fn new(features: Features) -> Admin {
        Admin { features, read_at: Time(0), change_at: Time(0), rival: None }
    }

    pub(super) fn step(&mut self, shared: &mut Shared) {
        for answer in shared.links.take_answers(ACTOR) {
            match (answer.kind, answer.result) {
                (AuthRead::KIND, Ok(body)) => self.on_policy(shared, &body),
                (AuthWrite::KIND, Ok(_)) => {
                    shared.cells.add("policy write", "done");
                    self.read_at = Time(0);
                }
                (AuthWrite::KIND, Err(Some(Code::VersionMismatch))) => {
                    shared.cells.add("policy write", "version-mismatch");
                    self.rival = None;
                }
                (AuthWrite::KIND, Err(Some(Code::Busy))) => {
                    if let Some(policy) = &self.rival {
                        send(shared, AuthWrite { policy }.into());
                    }
                }
                _ => {}
            }
        }
        if shared.cluster.now >= self.read_at {
            self.read_at = shared.soon(40..120);
            send(shared, AuthRead { reserved: 0 }.into());
        }
    }

    fn on_policy(&mut self, shared: &mut Shared, body: &[u8]) {
        let policy = AuthPolicy::decode(body).and_then(|it| Policy::decode(it.policy));
        let policy = policy.expect("the checker has read it");
        if !shared.cluster.is_faulty {
            self.rival = None;
            if !are_limits_lifted(&policy) {
                send(
                    shared,
                    AuthWrite { policy: &self.lift_limits(policy.clone()).to_bytes() }.into(),
                );
            }
        } else if shared.cluster.now >= self.change_at {
            self.change_at = shared.soon(if policy.version == 0 { 20..40 } else { 30..200 });
            let write = self.changed(shared, policy.clone()).to_bytes();
            self.rival = shared.one_in(4).then(|| self.changed(shared, policy.clone()).to_bytes());
            for policy in self.rival.iter().chain([&write]).rev() {
                send(shared, AuthWrite { policy }.into());
            }
        }
        if policy.version > shared.policy.version {
            shared.policy = policy;
        }
    }

    /// Makes a random change to the policy, and sometimes gives a feature's principal another
    /// quota.
    fn changed(&self, shared: &mut Shared, policy: Policy) -> Policy {
        let mut policy = change_tenants(shared, policy);
        for feature in self.features.iter() {
            let is_new = policy.named(feature.name()).is_none();
            if is_new || shared.one_in(8) {
                principal_of(&mut policy, feature).quota = quota_of(shared, feature);
            }
        }
        policy
    }

    fn lift_limits(&self, mut policy: Policy) -> Policy {
        policy.set_role(UNRESTRICTED, vec![Permission::new(Verb::ClusterAdmin, "")]);
        for feature in self.features.iter() {
            let principal = principal_of(&mut policy, feature);
            principal.quota = Quota::default();
            principal.roles.push(UNRESTRICTED.into());
        }

        // These two begin only now, and keep their shares.
        if self.features.has(Feature::Tight) {
            tenant(&mut policy, HOG, &[TIGHT, TIGHT_PINNED]);
            tenant(&mut policy, BYSTANDER, &[BYSTANDER, BYSTANDER_PINNED]);
        }
        policy
    }
}

pub(super) fn are_limits_lifted(policy: &Policy) -> bool {
    policy.role(UNRESTRICTED).is_some()
}

/// Returns the principal of a feature's clients.
fn principal_of(policy: &mut Policy, feature: Feature) -> &mut Principal {
    tenant(policy, feature.name(), namespaces(feature))
}

/// Returns a principal. A missing one is created, with all rights on its namespaces.
fn tenant<'a>(policy: &'a mut Policy, name: &str, namespaces: &[&str]) -> &'a mut Principal {
    if policy.named(name).is_none() {
        let permissions = namespaces.iter().flat_map(|namespace| own_permissions(namespace, None));
        policy.set_role(name, permissions.collect());
        policy.add_principal(name).expect("the name is free").roles.push(name.into());
    }
    policy.named_mut(name).expect("it exists")
}

/// Draws a quota that a feature's clients sometimes reach.
fn quota_of(shared: &mut Shared, feature: Feature) -> Quota {
    let mut one_of = |values: [u32; 3]| values[shared.rng.usize(..3)];
    // Each operation of a list counts as a request.
    let factor = if feature == Feature::Redis { 10 } else { 1 };
    Quota {
        connections: 0,
        requests_per_second: factor * one_of([0, 60, 300]),
        bytes_per_second: one_of([0, 0, 100_000]).into(),
        locks: one_of([0, 0, 3]),
        waiters: one_of([0, 0, 3]),
    }
}

fn send(shared: &mut Shared, request: Request<'_>) {
    if let Some(to) = shared.leader(GroupId::META.0) {
        shared.links.send(Route { actor: ACTOR, to, nth: 0 }, &CREDENTIAL, Place::NONE, &request);
    }
}

/// Makes one random change to the policy, creates any missing principals, and replaces some tokens
/// that are no longer valid.
fn change_tenants(shared: &mut Shared, mut policy: Policy) -> Policy {
    let tenant = [RED, RED, INTRUDER, GREEDY][shared.rng.usize(..4)];
    // If the intruder has lost all of its permissions, restore them soon.
    if policy.role(INTRUDER).is_some_and(|it| it.permissions.is_empty()) && shared.one_in(2) {
        policy.set_role(INTRUDER, own_permissions(INTRUDER, None));
    }
    match shared.rng.u32(..17) {
        _ if policy.version == 0 => policy.set_role(CROSS_TENANT, Vec::new()),
        0..=2 => policy.set_role(CROSS_TENANT, cross_tenant_permissions(shared)),
        3..=5 => {
            let is_narrow = shared.one_in(if tenant == INTRUDER { 2 } else { 6 });
            let lacks = shared.rng.choice(&FAMILIES).filter(|_| is_narrow);
            policy.set_role(tenant, own_permissions(tenant, lacks));
        }
        16 => {
            [INTRUDER, CROSS_TENANT].into_iter().for_each(|role| policy.set_role(role, Vec::new()))
        }
        6 if tenant == INTRUDER => policy.principals.retain(|it| it.name != INTRUDER),
        change => {
            if let Some(principal) = policy.named_mut(tenant) {
                change_principal(shared, principal, change);
            }
        }
    }
    for tenant in TENANTS {
        let is_new = policy.named(tenant).is_none();
        if is_new {
            policy.set_role(tenant, own_permissions(tenant, None));
            let principal = policy.add_principal(tenant).expect("the name is free");
            principal.roles.push(tenant.into());
            principal.roles.extend((tenant == INTRUDER).then(|| CROSS_TENANT.into()));
            principal.quota = quota(shared, tenant);
        }
        let principal = policy.named_mut(tenant).expect("it was added");
        let now = shared.cluster.unix_ms;
        let has_token =
            principal.tokens.last().is_some_and(|it| !(1..now).contains(&it.expires_unix_ms));
        if tenant != GREEN && !has_token && (is_new || shared.one_in(3)) {
            principal.tokens.push(new_token(shared));
        }
    }
    // Give the `stamp` role a random prefix, so that no two written policies are equal.
    policy.set_role("stamp", vec![Permission::new(Verb::CacheRead, shared.rng.id())]);
    policy
}

fn change_principal(shared: &mut Shared, principal: &mut Principal, change: u32) {
    let tokens = &mut principal.tokens;
    match change {
        6..=7 => principal.quota = quota(shared, &principal.name),
        8 => tokens.clear(),
        9..=10 => {
            let expires = shared.cluster.unix_ms + shared.rng.u64(100..1_500);
            tokens.iter_mut().for_each(|token| token.expires_unix_ms = expires);
        }
        // A token rotation takes two changes: one adds a token, and a later one revokes the older
        // tokens.
        _ if tokens.len() > 1 => drop(tokens.drain(..tokens.len() - 1)),
        _ => tokens.push(new_token(shared)),
    }
}

fn new_token(shared: &mut Shared) -> Token {
    Token { hash: TokenHash([0; 32].map(|_| shared.rng.u8(..))), expires_unix_ms: 0 }
}

fn own_permissions(tenant: &str, lacks: Option<&[Verb; 3]>) -> Vec<Permission> {
    let verbs = FAMILIES.iter().filter(|family| Some(*family) != lacks).flatten();
    verbs.map(|verb| Permission::new(*verb, format!("{tenant}/"))).collect()
}

/// Generates a few permissions on other tenants' names. None of them allows revoking a holder's
/// lock.
fn cross_tenant_permissions(shared: &mut Shared) -> Vec<Permission> {
    let mut permissions = Vec::new();
    let verbs = FAMILIES.into_iter().flatten().chain([Verb::QueueInspect]);
    for verb in verbs.filter(|verb| *verb != Verb::LockForce) {
        let prefix = match shared.rng.u32(..12) {
            0 => Vec::new(),
            1 => format!("{RED}/").into_bytes(),
            2 => format!("{GREEN}/").into_bytes(),
            3 => shared.names.name(RED, 0, "a"),
            _ => continue,
        };
        permissions.push(Permission::new(verb, prefix));
    }
    permissions.extend(shared.one_in(3).then(|| Permission::new(Verb::ClusterRead, "")));
    permissions.extend(shared.one_in(2).then(|| Permission::new(Verb::ScriptRun, "")));
    permissions
}

fn quota(shared: &mut Shared, tenant: &str) -> Quota {
    let mut one_of = |values: [u32; 3]| values[shared.rng.usize(..3)];
    match tenant {
        GREEDY => Quota {
            connections: one_of([2, 2, 3]),
            requests_per_second: one_of([40, 80, 0]),
            bytes_per_second: one_of([0, 0, 20_000]).into(),
            locks: one_of([2, 3, 5]),
            waiters: one_of([0, 1, 2]),
        },
        INTRUDER => Quota { requests_per_second: one_of([0, 0, 100]), ..Quota::default() },
        _ => AMPLE,
    }
}
