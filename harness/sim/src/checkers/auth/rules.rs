//! The model of authentication and permissions. It reads a [`Policy`] as plain data, and calls none
//! of its methods.

use crate::workload::auth::{HELD, LEAVES, Names, TENANTS, needs_permission};
use crate::workload::lists::operations;
use wire::auth::{Credential, Policy, Principal, PrincipalId, Quota, Verb};
use wire::cache::ops::Op;
use wire::cache::steps::{self, Action, Step};
use wire::message::*;
use wire::queues::{PolicyAction, SubscriptionAction};
use wire::request::Family;
use wire::{Kind, Request};

const ANY_LOCK: &[Verb] = &[Verb::LockUse, Verb::LockInspect, Verb::LockForce];
const INSPECT_LOCK: &[Verb] = &[Verb::LockInspect, Verb::LockForce];
const USE_QUEUE: &[Verb] = &[Verb::QueuePush, Verb::QueuePop, Verb::QueueManage];
const ANY_QUEUE: &[Verb] =
    &[Verb::QueuePush, Verb::QueuePop, Verb::QueueManage, Verb::QueueInspect, Verb::QueueSubscribe];
const ANY_CACHE: &[Verb] = &[Verb::CacheRead, Verb::CacheWrite, Verb::CacheManage];
const ANY_USAGE: &[Verb] = &[
    Verb::LockUse,
    Verb::LockInspect,
    Verb::LockForce,
    Verb::QueuePush,
    Verb::QueuePop,
    Verb::QueueManage,
    Verb::QueueInspect,
    Verb::QueueSubscribe,
    Verb::CacheRead,
    Verb::CacheWrite,
    Verb::CacheManage,
    Verb::ClusterRead,
];
/// The permissions that are implied by the permission to run scripts.
const SCRIPT_STORAGE: &[(Verb, &[u8])] =
    &[(Verb::CacheRead, b"redis-scripts/"), (Verb::CacheWrite, b"redis-scripts/")];

/// Returns a credential's principal and expiry time, or `None` if the policy does not know the
/// credential.
pub(super) fn identify(policy: &Policy, credential: &Credential) -> Option<(PrincipalId, u64)> {
    let mut principals = policy.principals.iter();
    match credential {
        Credential::Anonymous => Some((PrincipalId::ANONYMOUS, u64::MAX)),
        Credential::Initial(_) => Some((PrincipalId::ADMIN, u64::MAX)),
        Credential::Delegated(id) => principals.any(|it| it.id == *id).then_some((*id, u64::MAX)),
        Credential::Named { name, expires_unix_ms } => {
            principals.find(|it| it.name == *name).map(|it| (it.id, *expires_unix_ms))
        }
        Credential::Token(hash) => principals.find_map(|principal| {
            let expires = principal.tokens.iter().find(|it| it.hash == *hash)?.expires_unix_ms;
            Some((principal.id, if expires > 0 { expires } else { u64::MAX }))
        }),
    }
}

/// A principal under one version of the policy.
#[derive(Clone, Copy)]
pub(super) struct Subject<'p> {
    pub(super) policy: &'p Policy,
    pub(super) id: PrincipalId,
}

impl<'p> Subject<'p> {
    fn principal(self) -> Option<&'p Principal> {
        self.policy.principals.iter().find(|it| it.id == self.id)
    }

    pub(super) fn quota(self) -> Quota {
        self.principal().map(|it| it.quota).unwrap_or_default()
    }

    fn permissions(self) -> impl Iterator<Item = (Verb, &'p [u8])> {
        let held = self.principal().map_or(&[][..], |it| &it.roles);
        let roles = self.policy.roles.iter().filter(|role| held.contains(&role.name));
        roles.flat_map(|role| &role.permissions).flat_map(|it| {
            let implied = if it.verb == Verb::ScriptRun { SCRIPT_STORAGE } else { &[] };
            implied.iter().copied().chain([(it.verb, &it.prefix[..])])
        })
    }

    fn has(self, verbs: &[Verb], fits: impl Fn(&[u8]) -> bool) -> bool {
        let permits =
            |(verb, prefix)| verb == Verb::ClusterAdmin || verbs.contains(&verb) && fits(prefix);
        self.id <= PrincipalId::ADMIN || self.permissions().any(permits)
    }

    fn may(self, verbs: &[Verb], name: &[u8]) -> bool {
        self.has(verbs, |prefix| name.starts_with(prefix))
    }

    fn may_apply(self, ops: &[u8]) -> bool {
        operations(ops).all(|it| self.may(verbs_of_op(it.op), it.key))
    }

    /// Whether the subject may take steps. Only the actions that the workload uses are described.
    fn may_take_all(self, encoded: &[u8]) -> bool {
        let may_take = |Step { key, action, .. }: Step<'_>| match action {
            Action::Script(_) => self.has(&[Verb::ScriptRun], |_| true),
            Action::Publish { channel, .. } => self.may(&[Verb::ChannelPublish], channel),
            action if action.writes() => self.may(&[Verb::CacheWrite], key.name),
            _ => self.may(&[Verb::CacheRead], key.name),
        };
        steps::each(encoded).all(|step| step.is_ok_and(may_take))
    }

    fn may_see_databases(self, set: u32) -> bool {
        let mut databases = (0..16).filter(|at| set >> at & 1 == 1);
        databases.all(|at| self.may_some_under(ANY_CACHE, format!("redis{at}/").as_bytes()))
    }

    fn may_some_under(self, verbs: &[Verb], asked: &[u8]) -> bool {
        self.has(verbs, |prefix| prefix.iter().zip(asked).all(|(a, b)| a == b))
    }

    /// Whether this subject lacks a permission that `earlier` has.
    pub(super) fn has_less_than(self, earlier: Subject<'_>) -> bool {
        earlier.permissions().any(|(verb, prefix)| !self.may(&[verb], prefix))
    }

    /// Returns true if the principal's permissions allow the request. Session ownership is checked
    /// separately.
    pub(super) fn allows(self, request: &Request<'_>) -> bool {
        use {CacheRequest as C, LockRequest as L, QueueRequest as Q};
        let (kind, verbs) = (request.facts().kind(), verbs_of(request));
        let name = request.name().unwrap_or_default();
        let encloses = |kind: u16, body| {
            Request::read(Kind(kind), body).is_ok_and(|inner| self.allows(&inner))
        };
        match *request {
            _ if kind == SessionOpenFor::KIND => false,
            _ if [AuthRead::KIND, AuthWrite::KIND].contains(&kind) => self.id == PrincipalId::ADMIN,
            Request::Cache(C::CacheOnce(it)) => encloses(it.kind, it.request),
            Request::Cache(C::CacheBatch(it)) => {
                wire::batch::read(it.writes).all(|write| write.is_ok_and(|it| self.allows(&it)))
            }
            Request::Cache(C::CacheApply(it)) => self.may_apply(it.ops),
            // The workload's conditions are on the first operation.
            Request::Cache(C::CacheExecute(it)) => {
                self.may_apply(it.ops)
                    && (it.conditions.is_empty() || self.may(&[Verb::CacheRead], name))
            }
            _ if let Some(steps) = steps_of(request) => self.may_take_all(steps),
            Request::Cache(C::CacheHold(it)) => {
                self.may(&[Verb::CacheRead, Verb::CacheWrite], name) && self.may_apply(it.ops)
            }
            Request::Cache(C::CacheUsage(it)) => self.may_see_databases(it.databases),
            _ if verbs.is_empty() => true,
            Request::Lock(L::LockGuarded(LockGuarded { kind, request, .. })) => {
                self.may(verbs, name) && encloses(kind, request)
            }
            Request::Lock(L::LockAcquireAs(it)) => {
                self.may(verbs, name) && encloses(LockAcquireFor::KIND.0, it.request)
            }
            Request::Queue(Q::QueueReceiveAs(it)) => {
                self.may(verbs, name) && encloses(QueueReceive::KIND.0, it.request)
            }
            Request::Queue(Q::QueueSettleAs(it)) => {
                self.may(verbs, name) && encloses(QueueSettle::KIND.0, it.request)
            }
            Request::Queue(Q::QueueSchedule(it)) => {
                self.may(verbs, name) && (it.when.is_empty() || self.may(&[Verb::QueuePush], name))
            }
            Request::Cache(
                C::CacheRead(CacheRead { more, .. })
                | C::CacheFetch(CacheFetch { more, .. })
                | C::CacheFetchIn(CacheFetchIn { more, .. }),
            ) => {
                let more = wire::cache::read_keys(more).unwrap_or_default();
                self.may(verbs, name) && more.iter().all(|key| self.may(verbs, key))
            }
            Request::Lock(L::LockJournal(LockJournal { told: HistoryReport::Lock, lock })) => {
                self.may(verbs, lock)
            }
            Request::Lock(L::LockList(LockList { prefix, .. }))
            | Request::Queue(Q::QueueList(QueueList { prefix, .. }))
            | Request::Queue(Q::SubscriptionList(SubscriptionList { prefix, .. }))
            | Request::Cache(C::CacheList(CacheList { prefix, .. }))
            | Request::Cache(C::CacheWatch(CacheWatch { prefix, .. })) => {
                self.may_some_under(verbs, prefix)
            }
            Request::Queue(Q::QueueQuota(QueueQuota { namespace, .. }))
            | Request::Cache(C::CacheConfigure(CacheConfigure { namespace, .. }))
            | Request::Cache(C::CacheSetAutoEviction(CacheSetAutoEviction { namespace, .. }))
            | Request::Cache(C::CacheSetPolicy(CacheSetPolicy { namespace, .. })) => {
                self.may(verbs, &[namespace, b"/"].concat())
            }
            _ if name.is_empty() => self.may_some_under(verbs, b""),
            _ => self.may(verbs, name),
        }
    }

    /// Returns true if the reply to `request` may reveal `name` to this principal. If the request
    /// lists cache namespaces, `name` is a namespace.
    pub(super) fn sees(self, request: &Request<'_>, name: &[u8]) -> bool {
        match request.facts().family {
            _ if lists_namespaces(request) => {
                self.may_some_under(ANY_CACHE, &[name, b"/"].concat())
            }
            _ if request.facts().kind() == UsageList::KIND => self.may(ANY_QUEUE, name),
            _ if request.facts().reads => self.may(verbs_of(request), name),
            Family::Lock => self.may(ANY_LOCK, name),
            // A refusal for lack of room names the largest queue.
            Family::Queue => self.may(ANY_QUEUE, name),
            _ => false,
        }
    }
}

fn lists_namespaces(request: &Request<'_>) -> bool {
    request.facts().answer == CachePolicies::KIND
}

/// The verbs that permit a request; any one of them is enough. Empty if the request needs no
/// permission.
fn verbs_of(request: &Request<'_>) -> &'static [Verb] {
    let facts = request.facts();
    match (facts.family, facts.kind()) {
        _ if !needs_permission(facts) => &[],
        (_, LockValue::KIND | LockShow::KIND | LockListOwned::KIND) => ANY_LOCK,
        (_, LockList::KIND | LockJournal::KIND) => INSPECT_LOCK,
        (_, LockTake::KIND) => &[Verb::LockForce],
        (Family::Lock, _) => &[Verb::LockUse],
        (_, QueuePush::KIND | QueueSend::KIND | QueueSendKeyed::KIND) => &[Verb::QueuePush],
        (
            _,
            QueueShow::KIND | QueueList::KIND | SubscriptionShow::KIND | SubscriptionList::KIND,
        ) => ANY_QUEUE,
        // The workload's names are not those of subscriptions, so no right on a topic is needed
        // too.
        (_, QueueSubscribe::KIND) if only_waits(request) => USE_QUEUE,
        (_, QueueSubscribe::KIND) => &[Verb::QueueManage],
        (_, UsageList::KIND) => ANY_USAGE,
        (_, QueuePeek::KIND) => &[Verb::QueuePop, Verb::QueueManage],
        (_, QueueConfigure::KIND) if only_opens(request) => USE_QUEUE,
        (_, QueueConfigure::KIND | QueueChange::KIND | QueueSchedule::KIND | QueueQuota::KIND) => {
            &[Verb::QueueManage]
        }
        (Family::Queue, _) => &[Verb::QueuePop],
        (_, ChannelWatch::KIND) => &[Verb::ChannelSubscribe],
        (_, CacheCheck::KIND) => &[Verb::CacheRead, Verb::CacheWrite],
        (_, CacheShow::KIND | CacheAskOwner::KIND) => &[Verb::CacheRead, Verb::CacheManage],
        (_, CacheConfigure::KIND | CacheSetPolicy::KIND | CacheSetAutoEviction::KIND) => {
            &[Verb::CacheManage]
        }
        (_, CacheFollow::KIND | CacheAnnounce::KIND | CacheReport::KIND) => ANY_CACHE,
        _ if lists_namespaces(request) => ANY_CACHE,
        (Family::Cache, _) if facts.reads => &[Verb::CacheRead],
        (Family::Cache, _) => &[Verb::CacheWrite],
        (_, Status::KIND | ClusterRead::KIND | ClientList::KIND) => &[Verb::ClusterRead],
        (_, BackupBegin::KIND | BackupRead::KIND) => &[Verb::ClusterBackup],
        _ => &[Verb::ClusterAdmin],
    }
}

/// The encoded steps of a request, if it has some.
pub(super) fn steps_of<'a>(request: &Request<'a>) -> Option<&'a [u8]> {
    match *request {
        Request::Cache(
            CacheRequest::CacheCommands(CacheCommands { steps, .. })
            | CacheRequest::CacheQueries(CacheQueries { steps, .. })
            | CacheRequest::CacheAwait(CacheAwait { steps, .. })
            | CacheRequest::CacheScripts(CacheScripts { steps, .. }),
        ) => Some(steps),
        _ => None,
    }
}

fn verbs_of_op(op: Op<&[u8]>) -> &'static [Verb] {
    match op {
        Op::Check(_) | Op::AbsentSince(_) => &[Verb::CacheRead, Verb::CacheWrite],
        Op::Ttl | Op::Length => &[Verb::CacheRead],
        _ => &[Verb::CacheWrite],
    }
}

fn only_waits(request: &Request<'_>) -> bool {
    matches!(request, Request::Queue(QueueRequest::QueueSubscribe(it)) if it.how == SubscriptionAction::Await)
}

fn only_opens(request: &Request<'_>) -> bool {
    matches!(request, Request::Queue(QueueRequest::QueueConfigure(it)) if it.how == PolicyAction::Open)
}

/// Returns the workload's lock, queue, key or namespace names that occur in a reply. It searches
/// the raw bytes, so that a leaked name is found in any field, including error texts.
pub(super) fn names_shown(request: &Request<'_>, reply: &[u8], names: &Names) -> Vec<Vec<u8>> {
    if lists_namespaces(request) {
        let row = |tenant: &str| [&(tenant.len() as u16).to_le_bytes(), tenant.as_bytes()].concat();
        let listed = TENANTS.into_iter().filter(|tenant| contains(reply, &row(tenant)));
        return listed.map(Vec::from).collect();
    }
    // Exempt `CacheFollow`: a near cache receives invalidations for keys that it has read, even if
    // it has since lost the right to read them.
    if request.facts().kind() == CacheFollow::KIND || !contains(reply, b"}/") {
        return Vec::new();
    }
    let leaves = || LEAVES.into_iter().chain([HELD]);
    let all = TENANTS.into_iter().flat_map(|it| leaves().map(move |leaf| (it, leaf)));
    let all = all.flat_map(|(tenant, leaf)| {
        (0..names.slots()).map(move |slot| names.name(tenant, slot, leaf))
    });
    all.filter(|name| contains(reply, name)).collect()
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
