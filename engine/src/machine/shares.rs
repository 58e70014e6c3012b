//! Read-only queries with which a leader limits each tenant to its [share](crate::share) of the
//! shard's tables.

use super::Machine;
use super::tenancy::{Holder, SharedTable, Tally};
use crate::ids::SessionId;
use crate::share::Fill;
use SharedTable::*;
use wire::Call;
use wire::auth::PrincipalId;
use wire::command::{CacheOp, Command, Configure, LockOp, Op, QueueOp, SessionOp};
use wire::message::{LockMode, OnFull};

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

    /// Continues an incremental count of a tenant's usage of a table. Queue memory and disk space
    /// are counted by [`Machine::count_queues`] instead.
    pub fn count(&self, table: SharedTable, holder: Holder<'_>, tally: Tally) -> Tally {
        let registry = &self.registry;
        let Holder { principal, rights } = holder;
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

    /// Calls `add` with the amount by which a principal's write would grow each table.
    ///
    /// The `match` expressions that this reaches have no wildcard arm, so a new operation does not
    /// compile until it has a cost.
    pub fn growth(&self, principal: PrincipalId, command: &Command<'_>, add: Add<'_>) {
        if command.call.is_some_and(|call| self.grows_wait_window(call)) {
            add(WaitingCalls, 1);
        }

        if let Some(owner_id) = lease_to_create(command) {
            add(Leases, self.lacks_session_or_lease(owner_id).into());
        }

        match command.key() {
            Some(idempotency_key) if is_recorded(command) => {
                self.recorded_write_growth(principal, idempotency_key, command, add)
            }
            _ => self.growth_of_each_op(command, add),
        }
    }

    /// Calls `add` for a write that stores its result in a record, where a retry finds it. The
    /// record counts if it is new, and the operations count if they may run.
    fn recorded_write_growth(
        &self,
        principal: PrincipalId,
        idempotency_key: [u8; 16],
        command: &Command<'_>,
        add: Add<'_>,
    ) {
        let is_first_attempt = self.lacks_record(principal, idempotency_key);
        add(Records, is_first_attempt.into());

        // A retry without an owner is answered from its record. A retry with an owner may run again
        // in spite of the record (`apply/proxied.rs`).
        let may_run = is_first_attempt || command.owner().is_some();
        if may_run {
            self.growth_of_each_op(command, add);
        }
    }

    /// Calls `add` for the command's operation, or for each operation of a batch.
    fn growth_of_each_op(&self, command: &Command<'_>, add: Add<'_>) {
        let Ok(()) = command.try_each_op(|op| {
            self.op_growth(command, op, add);
            Ok::<_, !>(())
        });
    }

    /// Calls `add` with the rows that one operation of `command` would add to each table that
    /// tenants share. A batch itself adds nothing, because its operations are counted one by one.
    fn op_growth(&self, command: &Command<'_>, op: &Op<'_>, add: Add<'_>) {
        match op {
            // Only an `Open` that names a principal counts. Any other opens an anonymous session.
            Op::Session(SessionOp::Open { session, principal: Some(_), .. }) => {
                let is_new_session = self.lacks_session_or_lease(*session);
                add(Sessions, is_new_session.into());
                add(RecentSessions, is_new_session.into());
            }
            Op::Session(
                SessionOp::Open { .. }
                | SessionOp::Close { .. }
                | SessionOp::Cancel { .. }
                | SessionOp::RenewOwner,
            ) => {}
            Op::Lock(LockOp::Acquire(_)) => {
                let is_new_lock = self.locks.lacks(command.name.expect("a lock has a name"));
                add(Locks, is_new_lock.into());
                add(Grants, 1);
            }
            Op::Lock(
                LockOp::CancelAcquire { .. }
                | LockOp::Convert(_)
                | LockOp::Release(_)
                | LockOp::Revoke(_)
                | LockOp::HandOver(_)
                | LockOp::Resume(_),
            ) => {}
            Op::Queue(op) => self.queues.growth(op, add),
            Op::Cache(op) => self.cache_growth(op, add),
            Op::Connection(_) | Op::Admin(_) | Op::Read(_) | Op::Batch(_) | Op::Invalid(_) => {}
        }
    }

    /// Calls `add` with what a cache operation would add to the tables that tenants share. Only a
    /// namespace's policy adds anything: a row, and bytes of budget.
    fn cache_growth(&self, op: &CacheOp<'_>, add: Add<'_>) {
        match op {
            CacheOp::Configure(Configure { namespace, policy, .. }) => {
                let old_budget = self.cache.namespace_budget(namespace).map(|(bytes, _)| bytes);
                let is_new_namespace = old_budget.is_none();
                add(CacheNamespaces, is_new_namespace.into());

                // A budget that exceeds the whole capacity can never fit. Do not count it, so that
                // the request passes the leader's check of the tenant's share. The state machine
                // then refuses it with an error that the client does not retry.
                if policy.bytes_max <= self.cache.budgets_fill().capacity {
                    add(CacheBudgets, policy.bytes_max.saturating_sub(old_budget.unwrap_or(0)));
                }
            }
            // Entries are limited by their namespace's budget, and by eviction.
            CacheOp::Put(_)
            | CacheOp::Delete(_)
            | CacheOp::Touch(_)
            | CacheOp::Increment(_)
            | CacheOp::Append(_)
            | CacheOp::Check(_)
            | CacheOp::Own(_)
            | CacheOp::Update(_)
            | CacheOp::WriteBack(_)
            | CacheOp::Execute(_)
            | CacheOp::Commands(_)
            | CacheOp::Scripts(_)
            | CacheOp::Hold(_) => {}
        }
    }

    /// True if a call takes a place in its session's window of calls that may wait, and does not
    /// free the place of an earlier call.
    #[inline]
    fn grows_wait_window(&self, call: Call) -> bool {
        Call::is_in_wait_window(call.sequence) && !self.registry.frees_call(call)
    }

    fn lacks_session_or_lease(&self, id: [u8; 16]) -> bool {
        self.registry.find_session(SessionId(id)).is_none()
    }

    fn lacks_record(&self, principal: PrincipalId, key: [u8; 16]) -> bool {
        self.registry.recorded(principal, key).is_none()
    }

    /// True if a write raises or removes a queue quota or a cache budget that a principal other
    /// than `tenant` has set.
    pub fn raises_foreign_limit(&self, tenant: PrincipalId, op: &Op<'_>) -> bool {
        let setter = match op {
            Op::Queue(QueueOp::Quota(quota)) => self.queues.setter_of_raised(quota),
            Op::Cache(CacheOp::Configure(it)) if self.pins_beyond_budget(it) => return true,
            Op::Cache(CacheOp::Configure(Configure { namespace, policy, .. })) => {
                let is_raised =
                    |before: u64| before > 0 && !(1..=before).contains(&policy.bytes_max);
                let budget = self.cache.namespace_budget(namespace);
                budget.filter(|(before, _)| is_raised(*before)).map(|(_, setter)| setter)
            }
            _ => None,
        };
        setter.is_some_and(|it| !it.lets_raise(tenant))
    }

    /// True if a change makes a namespace forbid eviction without a budget, or with one far below
    /// the keys that it has. Either lets it take most of the cache.
    fn pins_beyond_budget(&self, change: &Configure<'_>) -> bool {
        let before = self.cache.on_full(change.namespace);
        let after = change.eviction.map_or(before, |eviction| eviction.on_full());
        let budget = self.cache.namespace_budget(change.namespace);
        let had_budget = budget.is_some_and(|(bytes, _)| bytes > 0);
        match change.policy.bytes_max {
            _ if after != OnFull::Refuse => false,
            0 => had_budget || before != after,
            budget => {
                before != after && self.cache.estimate_bytes(change.namespace) > budget + budget / 4
            }
        }
    }
}

/// The id of the owner that a command creates as a lease, should that owner be missing. Only an
/// acquire or a receive does so, and only if it gives a TTL for the lease.
fn lease_to_create(command: &Command<'_>) -> Option<[u8; 16]> {
    let is_acquire_or_receive =
        matches!(command.op, Op::Lock(LockOp::Acquire(_)) | Op::Queue(QueueOp::Receive(_)));
    let owner = command.owner()?;
    (owner.lease_ms > 0 && is_acquire_or_receive).then_some(owner.id)
}

/// True if the idempotency key of a command may be stored in a record.
fn is_recorded(command: &Command<'_>) -> bool {
    match &command.op {
        Op::Lock(LockOp::Acquire(acquire)) => {
            acquire.begun_ms > 0 || command.owner().is_some_and(|owner| owner.has_callers_key)
        }
        Op::Lock(LockOp::Convert(convert)) => convert.mode != LockMode::Shared,
        _ => true,
    }
}
