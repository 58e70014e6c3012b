//! The permissions that each operation needs.
//!
//! The `match` expressions here have no wildcard arm, so a new operation does not compile until it
//! has a rule.
//!
//! The public constants are for filtering replies. Each is the set of verbs that lets a caller see
//! a lock, queue or cache entry.
//!
//! Session ownership, quotas and the widening of a filter are not checked here. They depend on
//! state, so the engine checks them.

use super::{Denial, Need, Rights, Scope, Verb, Verbs};
use crate::cache;
use crate::cache::ops::{self, IfValue, Keyed};
use crate::command::{
    Batch, CacheOp, Command, DirectoryRead, Encoded, Fetch, LockOp, Op, QueueOp, Read, Release,
    SessionOp,
};
use crate::limits::APPLY_OPS_MAX;
use crate::message::*;
use crate::queues::subscription::{self, Address};
use crate::queues::{PolicyAction, Row, Subscription, SubscriptionAction};

const LOCK_USE: Verbs = Verbs::of(&[Verb::LockUse]);
/// The verbs that each let a caller see a lock in listings and in the history.
pub const LOCK_LISTED: Verbs = Verbs::of(&[Verb::LockInspect, Verb::LockForce]);
/// The verbs that each let a caller read a lock's state by name, and see its name in a deadlock
/// error.
pub const LOCK_VISIBLE: Verbs = LOCK_LISTED.union(LOCK_USE);
const QUEUE_PUSH: Verbs = Verbs::of(&[Verb::QueuePush]);
const QUEUE_POP: Verbs = Verbs::of(&[Verb::QueuePop]);
const QUEUE_MANAGE: Verbs = Verbs::of(&[Verb::QueueManage]);
const QUEUE_POP_OR_MANAGE: Verbs = QUEUE_POP.union(QUEUE_MANAGE);
const QUEUE_USED: Verbs = QUEUE_PUSH.union(QUEUE_POP).union(QUEUE_MANAGE);
/// The verbs that each let a caller see a queue in listings and metrics, and read its state.
pub const QUEUE_VISIBLE: Verbs =
    QUEUE_USED.union(Verbs::of(&[Verb::QueueInspect, Verb::QueueSubscribe]));
/// The verbs that each let a caller create a subscription of a topic, or widen its filter, if
/// granted on the topic.
pub const TOPIC_SUBSCRIBED: Verbs = QUEUE_POP.union(Verbs::of(&[Verb::QueueSubscribe]));
/// The verb that lets a caller see a cache entry in listings and watches.
pub const CACHE_READ: Verbs = Verbs::of(&[Verb::CacheRead]);
const CACHE_WRITE: Verbs = Verbs::of(&[Verb::CacheWrite]);
const CACHE_READ_OR_WRITE: Verbs = CACHE_READ.union(CACHE_WRITE);
const CACHE_MANAGE: Verbs = Verbs::of(&[Verb::CacheManage]);
const CACHE_READ_OR_MANAGE: Verbs = CACHE_READ.union(CACHE_MANAGE);
/// The verbs that each let a caller see a cache namespace's policy, if granted on any name in the
/// namespace.
pub const CACHE_VISIBLE: Verbs = CACHE_READ.union(CACHE_WRITE).union(CACHE_MANAGE);
/// The verb that lets a caller receive a channel's messages.
pub const CHANNEL_READ: Verbs = Verbs::of(&[Verb::ChannelSubscribe]);
/// The verbs that each let a caller read a shard's usage, if granted on any name.
const USAGE_VISIBLE: Verbs =
    QUEUE_VISIBLE.union(CACHE_VISIBLE).union(LOCK_VISIBLE).union(Verbs::of(&[Verb::ClusterRead]));

/// The scope that a permission on any name satisfies: a listing with an empty prefix.
const ANY_NAME: Scope<'static> = Scope::Listing(&[]);

/// The verbs that permit an operation of a [`CacheApply`]. Any one of them is sufficient.
pub fn verbs_of<V: AsRef<[u8]>>(op: &ops::Op<V>) -> Verbs {
    match op {
        ops::Op::Check(_) | ops::Op::AbsentSince(_) => CACHE_READ_OR_WRITE,
        _ if op.writes() => CACHE_WRITE,
        _ => CACHE_READ,
    }
}

/// The maximum depth to which misplaced requests are checked inside each other.
const DEPTH_MAX: u8 = 2;

type Checked<'a> = Result<(), Denial<'a>>;

impl Rights {
    /// Checks that these rights permit `request`, and every request nested in it.
    ///
    /// # Errors
    /// The first requirement that is not met.
    #[inline]
    pub fn check<'a>(&self, request: &Request<'a>) -> Checked<'a> {
        self.check_command(&Command::from(*request))
    }

    /// Like [`Rights::check`], for a request that is already decoded.
    ///
    /// # Errors
    /// The first requirement that is not met.
    #[doc(hidden)]
    #[inline]
    pub fn check_command<'a>(&self, command: &Command<'a>) -> Checked<'a> {
        Checker { rights: self, depth: 0 }.command(command)
    }
}

#[derive(Clone, Copy)]
struct Checker<'r> {
    rights: &'r Rights,
    depth: u8,
}

impl Checker<'_> {
    /// Requires at least one of `verbs` on `scope`.
    // The scope is a constant at each call, so inlining removes the match on it.
    #[inline(always)]
    fn need<'a>(self, verbs: impl Into<Verbs>, scope: Scope<'a>) -> Checked<'a> {
        let need = Need { verbs: verbs.into(), scope };
        if self.rights.meets(need) { Ok(()) } else { Err(Denial::Lacks(need)) }
    }

    #[inline]
    fn command<'a>(self, command: &Command<'a>) -> Checked<'a> {
        if command.envelope.is_some() {
            self.envelope(command)?;
        }

        match &command.op {
            Op::Connection(request) => self.connection(request),
            Op::Admin(request) => self.admin(request),
            Op::Read(read) => self.read(read),
            Op::Session(op) => self.session(op),
            Op::Lock(op) => self.lock(op),
            Op::Queue(op) => self.queue(op),
            Op::Cache(op) => self.cache(op),
            Op::Batch(batch) => self.batch(batch),
            Op::Invalid(request) => self.misplaced(*request),
        }
    }

    #[inline(never)]
    fn envelope<'a>(self, command: &Command<'a>) -> Checked<'a> {
        if let Some(guard) = command.guard() {
            self.need(LOCK_USE, Scope::Name(guard.lock))?;
        }

        // An acquire, a receive or a settlement for an owner repeats its name. The state machine
        // refuses two different names, and both need the permission here.
        let Some(name) = command.name.filter(|_| command.owner().is_some()) else { return Ok(()) };
        let verbs = match command.op {
            Op::Lock(_) | Op::Invalid(Encoded { kind: LockAcquireFor::KIND, .. }) => LOCK_USE,
            _ => QUEUE_POP,
        };
        self.need(verbs, Scope::Name(name))
    }

    /// The batch's own name needs no permission, because it only selects the shard.
    #[inline(never)]
    fn batch<'a>(self, batch: &Batch<'a>) -> Checked<'a> {
        batch.writes().try_for_each(|write| self.command(&write))
    }

    /// Checks a request that its envelope may not enclose. If it is permitted, the state machine
    /// refuses it, and names its place in a batch.
    #[cold]
    fn misplaced(self, request: Encoded<'_>) -> Checked<'_> {
        match Request::read(request.kind, request.body) {
            Ok(request) if self.depth < DEPTH_MAX => {
                Checker { depth: self.depth + 1, ..self }.command(&request.into())
            }
            _ => Err(Denial::Invalid),
        }
    }

    fn connection<'a>(self, request: &ConnectionRequest<'a>) -> Checked<'a> {
        use ConnectionRequest::*;
        match request {
            Hello(_) | Heartbeat(_) | Topology(_) | Watch(_) | PushesRead(_) | LayoutFollow(_) => {
                Ok(())
            }
        }
    }

    fn session(self, op: &SessionOp) -> Checked<'static> {
        match op {
            SessionOp::Open { principal: Some(_), .. } => Err(Denial::Invalid),
            SessionOp::Open { .. }
            | SessionOp::Close { .. }
            | SessionOp::Cancel { .. }
            | SessionOp::RenewOwner => Ok(()),
        }
    }

    #[inline]
    fn lock<'a>(self, op: &LockOp<'a>) -> Checked<'a> {
        match *op {
            LockOp::Acquire(LockAcquireFor { name, .. })
            | LockOp::CancelAcquire { name, .. }
            | LockOp::Convert(LockConvert { name, .. })
            | LockOp::Release(Release { name, .. })
            | LockOp::Resume(LockResume { name, .. })
            | LockOp::HandOver(LockHandOver { name, .. }) => self.need(LOCK_USE, Scope::Name(name)),
            LockOp::Revoke(LockTake { name, .. }) => self.need(Verb::LockForce, Scope::Name(name)),
        }
    }

    #[inline]
    fn queue<'a>(self, op: &QueueOp<'a>) -> Checked<'a> {
        use {QueueOp as Q, Scope::*};
        match *op {
            Q::Push(QueuePush { name, .. }) | Q::Send(QueueSend { name, .. }, _) => {
                self.need(QUEUE_PUSH, Name(name))
            }
            Q::Pop(QueuePop { name, .. })
            | Q::Ack(QueueAck { name, .. })
            | Q::Nack(QueueNack { name, .. })
            | Q::Receive(QueueReceive { name, .. })
            | Q::Settle(QueueSettle { name, .. })
            | Q::Mark(QueueMark { name, .. }) => self.need(QUEUE_POP, Name(name)),
            // Opening only applies the namespace's policy, so any user of the queue may do it.
            Q::Configure(QueueConfigure { name, how: PolicyAction::Open, .. }) => {
                self.need(QUEUE_USED, Name(name))
            }
            // An empty `when` removes a schedule, which needs no permission to push.
            Q::Configure(QueueConfigure { name, .. })
            | Q::Change(QueueChange { name, .. })
            | Q::Schedule(QueueSchedule { name, when: [], .. }) => {
                self.need(QUEUE_MANAGE, Name(name))
            }
            // A schedule pushes messages.
            Q::Schedule(QueueSchedule { name, .. }) => {
                self.need(QUEUE_MANAGE, Name(name))?;
                self.need(QUEUE_PUSH, Name(name))
            }
            Q::Subscribe(request) => self.subscribe(request),
            Q::Quota(QueueQuota { namespace, .. }) => self.need(QUEUE_MANAGE, Namespace(namespace)),
        }
    }

    /// A new subscription gets the topic's messages, so it needs a permission on the topic. So does
    /// a wider filter, which the shard's leader checks, because that depends on state. A consumer
    /// may manage its own session's subscriptions, provided that they cannot block a producer.
    #[inline(never)]
    fn subscribe(self, request: QueueSubscribe<'_>) -> Checked<'_> {
        let queue = queue_of(request.name);
        let is_own = queue == request.name
            && Subscription::only(request.subscription)
                .is_ok_and(|it| it.is_temporary && it.drops_oldest);
        let verbs = match request.how {
            SubscriptionAction::Await => QUEUE_USED,
            _ if is_own => QUEUE_POP_OR_MANAGE,
            _ => QUEUE_MANAGE,
        };
        self.need(verbs, Scope::Name(queue))?;
        let is_change = request.version > 0 && queue == request.name;
        match Address::parse(request.name) {
            Some(it) if request.how == SubscriptionAction::Set && !is_change => {
                self.need(TOPIC_SUBSCRIBED, Scope::Name(it.topic))
            }
            _ => Ok(()),
        }
    }

    /// Checks a cache operation against the keys or the namespace that it names.
    #[inline]
    fn cache<'a>(self, op: &CacheOp<'a>) -> Checked<'a> {
        use {CacheOp as C, Scope::*};
        match *op {
            C::Put(CachePut { key, .. })
            | C::Delete(CacheDelete { key, .. })
            | C::Touch(CacheTouch { key, .. })
            | C::Increment(CacheIncrement { key, .. })
            | C::Append(CacheAppend { key, .. })
            | C::Own(CacheOwn { key, .. })
            | C::Update(CacheUpdate { key, .. })
            | C::WriteBack(CacheWriteBack { key, .. }) => self.need(CACHE_WRITE, Name(key)),
            C::Check(CacheCheck { key, .. }) => self.need(CACHE_READ_OR_WRITE, Name(key)),
            C::Execute(list) => {
                self.operations(list.ops)?;
                self.conditions(list.ops, list.conditions)
            }
            C::Hold(CacheHold { name, ops, .. }) => {
                self.need(CACHE_READ_OR_WRITE, Name(name))?;
                // A hold is an atomic group that spans several requests. Those that carry no writes
                // have an empty `ops`, which `operations` would refuse.
                if ops.is_empty() { Ok(()) } else { self.operations(ops) }
            }
            C::Commands(CacheCommands { steps, .. }) | C::Scripts(CacheScripts { steps, .. }) => {
                self.steps(steps)
            }
            C::Configure(it) => self.need(CACHE_MANAGE, Namespace(it.namespace)),
        }
    }

    /// Checks a read of the cache, the locks, the queues or the access policy. A listing needs a
    /// permission on only one name under its prefix, because its reply is filtered.
    #[inline]
    fn read<'a>(self, read: &Read<'a>) -> Checked<'a> {
        use DirectoryRead::{Announce, AskOwner, Follow, Report, Show};
        use Scope::*;
        match *read {
            Read::Entry { key } | Read::Fill { fill: CacheFill { key, .. }, .. } => {
                self.need(CACHE_READ, Name(key))
            }
            Read::Entries(CacheRead { key, more, .. }) | Read::Fetch(Fetch { key, more, .. }) => {
                self.need(CACHE_READ, Name(key))?;
                let other_keys = cache::read_keys(more).map_err(|_| Denial::Invalid)?;
                other_keys.into_iter().try_for_each(|key| self.need(CACHE_READ, Name(key)))
            }
            Read::Queries(CacheQueries { steps, .. }) | Read::Ready(CacheAwait { steps, .. }) => {
                self.steps(steps)
            }
            Read::Channels(_) => self.need(CHANNEL_READ, ANY_NAME),
            Read::Directory(Show { key } | AskOwner { key }) => {
                self.need(CACHE_READ_OR_MANAGE, Name(key))
            }
            Read::Keys(CacheList { prefix, .. }) | Read::Changes(CacheWatch { prefix, .. }) => {
                self.need(CACHE_READ, Listing(prefix))
            }
            Read::Usage { databases } => self.redis_databases(databases),
            Read::Directory(Follow(_) | Announce(_) | Report(_)) | Read::Namespaces { .. } => {
                self.need(CACHE_VISIBLE, ANY_NAME)
            }

            Read::LockNotice(LockWatch { name, .. }) => self.need(LOCK_USE, Name(name)),
            Read::LockValue { name } | Read::Lock { name } => self.need(LOCK_VISIBLE, Name(name)),
            Read::Locks(LockList { prefix, .. }) => self.need(LOCK_LISTED, Listing(prefix)),
            // The history of one lock needs a permission on that lock, unlike the other reports.
            Read::LockHistory(LockJournal { told: HistoryReport::Lock, lock }) => {
                self.need(LOCK_LISTED, Name(lock))
            }
            Read::LockHistory(_) => self.need(LOCK_LISTED, ANY_NAME),
            Read::OwnedLocks(_) => self.need(LOCK_VISIBLE, ANY_NAME),

            Read::Messages(QueuePeek { name, .. }) => self.need(QUEUE_POP_OR_MANAGE, Name(name)),
            Read::Queue(QueueShow { name, .. }) => self.need(QUEUE_VISIBLE, Name(name)),
            Read::Subscription { name } => self.need(QUEUE_VISIBLE, Name(queue_of(name))),
            Read::Queues(QueueList { prefix, .. })
            | Read::Subscriptions(SubscriptionList { prefix, .. }) => {
                self.need(QUEUE_VISIBLE, Listing(prefix))
            }

            Read::UsageList { .. } => self.need(USAGE_VISIBLE, ANY_NAME),

            // The rule is that of the request `AuthRead`, whose only field is unused.
            Read::Policy => self.admin(&AdminRequest::AuthRead(AuthRead { reserved: 0 })),
        }
    }

    /// Checks that the caller may see some key of each Redis database in the bit set `databases`.
    #[inline]
    fn redis_databases(self, databases: u32) -> Checked<'static> {
        let mut selected = (0..cache::redis::DATABASES).filter(|it| databases >> it & 1 == 1);
        selected.try_for_each(|database| {
            self.need(CACHE_VISIBLE, Scope::Listing(cache::redis::prefix(database)))
        })
    }

    #[inline(never)]
    fn operations(self, ops: &[u8]) -> Checked<'_> {
        // Reject an empty list, which would otherwise let a caller without any permission append to
        // the Raft log.
        if ops.is_empty() {
            return Err(Denial::Invalid);
        }
        Keyed::each(ops).try_for_each(|keyed| {
            let Keyed { key, op, .. } = keyed.map_err(|_| Denial::Invalid)?;
            self.need(verbs_of(&op), Scope::Name(key))
        })
    }

    /// Checks steps. The commands that a script calls are checked when it runs.
    #[inline(never)]
    fn steps(self, encoded: &[u8]) -> Checked<'_> {
        // As with a list, a caller without any permission must not be able to append to the log.
        if encoded.is_empty() {
            return Err(Denial::Invalid);
        }
        for step in cache::steps::each(encoded) {
            let step = step.map_err(|_| Denial::Invalid)?;
            step.requirements().try_for_each(|it| self.need(it.verbs, it.scope))?;
        }
        Ok(())
    }

    /// A condition reveals whether an entry has a value, so it needs the permission to read.
    #[inline(never)]
    fn conditions<'a>(self, ops: &'a [u8], conditions: &[u8]) -> Checked<'a> {
        let conditions = IfValue::read_all(conditions, APPLY_OPS_MAX).ok_or(Denial::Invalid)?;
        let mut ops = Keyed::each(ops).map_while(Result::ok).enumerate();
        conditions.iter().try_for_each(|it| {
            let (_, keyed) = ops.find(|(at, _)| *at == it.index.into()).ok_or(Denial::Invalid)?;
            self.need(CACHE_READ, Scope::Name(keyed.key))
        })
    }

    /// Checks a request about the cluster. An anonymous caller may never read or write the policy.
    fn admin<'a>(self, request: &AdminRequest<'a>) -> Checked<'a> {
        use AdminRequest as A;
        let verbs: &[Verb] = match request {
            A::AuthWho(_) | A::ZoneNodes(_) => return Ok(()),
            A::AuthRead(_) | A::AuthWrite(_) if self.rights.is_anonymous => {
                return Err(Denial::Anonymous);
            }
            A::Status(_) | A::ClusterRead(_) | A::ClientList(_) => &[Verb::ClusterRead],
            A::BackupBegin(_) | A::BackupRead(_) => &[Verb::ClusterBackup],
            A::AuthRead(_)
            | A::AuthWrite(_)
            | A::ClusterConfigure(_)
            | A::ClusterSplit(_)
            | A::ClusterPreview(_)
            | A::SplitPause(_)
            | A::NodeAdd(_)
            | A::NodeDrain(_)
            | A::NodeForget(_)
            | A::LeaderMove(_) => &[Verb::ClusterAdmin],
        };
        self.need(Verbs::of(verbs), Scope::Cluster)
    }
}

/// The name whose permissions apply to a subscription's partition. The default subscription has its
/// topic's.
fn queue_of(name: &[u8]) -> &[u8] {
    let default = Address::parse(name).filter(|it| it.subscription == subscription::DEFAULT);
    default.map_or(name, |it| it.topic)
}
