//! Read-only queries with which a leader limits each tenant to its [share](crate::share) of the
//! shard's tables.

use super::Machine;
use super::tenancy::{Holder, SharedTable, Tally};
use crate::ids::SessionId;
use crate::share::Fill;
use SharedTable::*;
use wire::auth::PrincipalId;
use wire::message::{
    CacheBatch, CacheConfigure, CacheRequest, CacheSetPolicy, LockAcquire, LockAcquireFor,
    LockAcquireIn, LockGuarded, LockMode, LockRequest, OnFull, QueuePush, QueueRequest, QueueSend,
    SessionRequest,
};
use wire::{Call, Kind, Request, batch};

/// A callback that receives a shared table and the amount by which a request may grow it.
type Add<'a> = &'a mut dyn FnMut(SharedTable, u64);

impl Machine {
    /// The capacity of a table, and its use by all tenants together.
    pub fn fill_of(&self, table: SharedTable) -> Fill {
        match table {
            Sessions | RecentSessions | Leases | WaitingCalls => self.registry.fill_of(table),
            Records => self.registry.records_fill(),
            Locks => self.locks.fill(),
            Grants => self.locks.grants_fill(&self.registry),
            Queues | Partitions | TopicChanges | Schedules | QueueMemory | QueueDisk
            | QueueNamespaces => self.queues.fill_of(table),
            CacheNamespaces => self.cache.namespaces_fill(),
            CacheBudgets => self.cache.budgets_fill(),
        }
    }

    /// Continues an incremental count of a tenant's usage of a table.
    pub fn count(&self, table: SharedTable, holder: Holder<'_>, tally: Tally) -> Tally {
        let (registry, Holder { principal, rights }) = (&self.registry, holder);
        match table {
            Sessions | RecentSessions | Leases | WaitingCalls => {
                registry.count(table, principal, tally)
            }
            Records => registry.count_records(principal, tally),
            Locks => self.locks.count_of(registry, holder, tally),
            Grants => Tally::complete(registry.usage(principal).locks.into()),
            Queues | Partitions | TopicChanges | Schedules | QueueMemory | QueueDisk
            | QueueNamespaces => self.queues.count_of(table, rights, tally),
            CacheNamespaces => Tally::complete(self.cache.managed_budgets(rights).count() as u64),
            CacheBudgets => Tally::complete(self.cache.managed_budgets(rights).sum()),
        }
    }

    /// Calls `add` with the amount by which a principal's write would grow each table. Recursion
    /// into nested requests is bounded, because the permission check has already limited their
    /// depth.
    pub fn growth(&self, principal: PrincipalId, request: &Request<'_>, add: Add<'_>) {
        if request.call().is_some_and(|call| {
            Call::is_in_wait_window(call.sequence) && !self.registry.frees_call(call)
        }) {
            add(WaitingCalls, 1);
        }
        match *request {
            Request::Session(SessionRequest::SessionOpenFor(it))
                if self.lacks_owner(it.session) =>
            {
                add(Sessions, 1);
                add(RecentSessions, 1);
            }
            Request::Lock(request) => self.lock_growth(principal, &request, add),
            Request::Queue(QueueRequest::QueueReceiveAs(it)) => {
                add(Leases, (it.leases > 0 && self.lacks_owner(it.owner)).into());
            }
            Request::Queue(request) => self.queues.growth(&request, add),
            Request::Cache(CacheRequest::CacheOnce(it)) if self.lacks_record(principal, it.key) => {
                add(Records, 1);
                self.enclosed_growth(principal, Kind(it.kind), it.request, add);
            }
            Request::Cache(CacheRequest::CacheBatch(it)) => {
                for (kind, body) in batch::split(it.writes).flatten() {
                    self.enclosed_growth(principal, kind, body, add);
                }
            }
            _ => {
                if let Some((namespace, bytes_max)) = budget_in(request) {
                    let before = self.cache.namespace_budget(namespace).map(|(bytes, _)| bytes);
                    add(CacheNamespaces, before.is_none().into());
                    // A budget that exceeds the whole capacity can never fit. Do not count it, so
                    // that the request passes the leader's check of the tenant's share. The state
                    // machine then refuses it with an error that the client does not retry.
                    if bytes_max <= self.cache.budgets_fill().capacity {
                        add(CacheBudgets, bytes_max.saturating_sub(before.unwrap_or(0)));
                    }
                }
            }
        }
    }

    fn lock_growth(&self, principal: PrincipalId, request: &LockRequest<'_>, add: Add<'_>) {
        let is_new_key = |key| key != [0; 16] && self.lacks_record(principal, key);
        let name = match *request {
            LockRequest::LockAcquire(LockAcquire { name, .. })
            | LockRequest::LockAcquireIn(LockAcquireIn { name, .. })
            | LockRequest::LockAcquireFor(LockAcquireFor { name, .. }) => name,
            LockRequest::LockAcquireAs(it) => {
                let has_several =
                    LockAcquireFor::decode(it.request).is_ok_and(|it| it.begun_ms > 0);
                add(Leases, (it.ttl_ms > 0 && self.lacks_owner(it.owner)).into());
                add(Records, ((it.is_callers_key > 0 || has_several) && is_new_key(it.key)).into());
                it.name
            }
            LockRequest::LockConvertAs(it) if it.mode != LockMode::Shared => {
                return add(Records, is_new_key(it.key).into());
            }
            LockRequest::LockCancelAs(it) => return add(Records, is_new_key(it.key).into()),
            LockRequest::LockGuarded(it) => {
                return self.enclosed_growth(principal, Kind(it.kind), it.request, add);
            }
            _ => return,
        };
        add(Locks, self.locks.lacks(name).into());
        add(Grants, 1);
    }

    /// Like `growth`, for a write that is nested in another request. Among nested writes, only
    /// pushes grow a shared table.
    fn enclosed_growth(&self, principal: PrincipalId, kind: Kind, body: &[u8], add: Add<'_>) {
        let may_push =
            [QueuePush::KIND, QueueSend::KIND, LockGuarded::KIND, CacheBatch::KIND].contains(&kind);
        if may_push && let Ok(request) = Request::read(kind, body) {
            self.growth(principal, &request, add);
        }
    }

    fn lacks_owner(&self, id: [u8; 16]) -> bool {
        self.registry.find_session(SessionId(id)).is_none()
    }

    fn lacks_record(&self, principal: PrincipalId, key: [u8; 16]) -> bool {
        self.registry.recorded(principal, key).is_none()
    }

    /// True if a write raises or removes a queue quota or a cache budget that a principal other
    /// than `tenant` has set.
    pub fn raises_foreign_limit(&self, tenant: PrincipalId, request: &Request<'_>) -> bool {
        let setter = match request {
            _ if self.pins_without_budget(request) => return true,
            Request::Queue(QueueRequest::QueueQuota(it)) => self.queues.setter_of_raised(it),
            _ => budget_in(request).and_then(|(namespace, bytes_max)| {
                let (before, setter) = self.cache.namespace_budget(namespace)?;
                (before > 0 && !(1..=before).contains(&bytes_max)).then_some(setter)
            }),
        };
        setter.is_some_and(|it| !it.lets_raise(tenant))
    }

    /// True if a write makes a namespace forbid eviction without a budget, which lets it take most
    /// of the cache.
    fn pins_without_budget(&self, request: &Request<'_>) -> bool {
        let Some((namespace, 0)) = budget_in(request) else { return false };
        let before = self.cache.on_full(namespace);
        let after = match request {
            Request::Cache(CacheRequest::CacheSetPolicy(it)) => it.on_full,
            _ => before,
        };
        let had_budget = self.cache.namespace_budget(namespace).is_some_and(|(bytes, _)| bytes > 0);
        after == OnFull::Refuse && (had_budget || before != after)
    }
}

/// If the request configures a cache namespace, returns that namespace and its new budget in bytes.
fn budget_in<'a>(request: &Request<'a>) -> Option<(&'a [u8], u64)> {
    match *request {
        Request::Cache(
            CacheRequest::CacheConfigure(CacheConfigure { namespace, bytes_max, .. })
            | CacheRequest::CacheSetPolicy(CacheSetPolicy { namespace, bytes_max, .. }),
        ) => Some((namespace, bytes_max)),
        _ => None,
    }
}
