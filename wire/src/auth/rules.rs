//! The permissions that each kind of request needs.
//!
//! The `match` expressions here have no wildcard arm, so a new request kind does not compile until
//! it has a rule.
//!
//! The public constants are for filtering replies. Each is the set of verbs that lets a caller see
//! a lock, queue or cache entry.
//!
//! Session ownership, quotas and the widening of a filter are not checked here. They depend on
//! state, so the engine checks them.

use super::{Denial, Need, Rights, Scope, Verb, Verbs};
use crate::cache::ops::{IfValue, Keyed, Op};
use crate::limits::APPLY_OPS_MAX;
use crate::message::*;
use crate::queues::subscription::{self, Address};
use crate::queues::{PolicyAction, Row, Subscription, SubscriptionAction};
use crate::{Kind, batch, cache};

const LOCK_USE: Verbs = Verbs::of(&[Verb::LockUse]);
/// The verbs that each let a caller see a lock in listings and in the history.
pub const LOCK_LISTED: Verbs = Verbs::of(&[Verb::LockInspect, Verb::LockForce]);
/// The verbs that each let a caller read a lock's state by name, and see its name in a deadlock
/// error.
pub const LOCK_VISIBLE: Verbs = LOCK_LISTED.union(LOCK_USE);
const QUEUE_PUSH: Verbs = Verbs::of(&[Verb::QueuePush]);
const QUEUE_POP: Verbs = Verbs::of(&[Verb::QueuePop]);
const QUEUE_MANAGE: Verbs = Verbs::of(&[Verb::QueueManage]);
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
const CACHE_MANAGE: Verbs = Verbs::of(&[Verb::CacheManage]);
/// The verbs that each let a caller see a cache namespace's policy, if granted on any name in the
/// namespace.
pub const CACHE_VISIBLE: Verbs = CACHE_READ.union(CACHE_WRITE).union(CACHE_MANAGE);

/// The verbs that permit an operation of a [`CacheApply`]. Any one of them is sufficient.
pub fn verbs_of<V: AsRef<[u8]>>(op: &Op<V>) -> Verbs {
    match op {
        Op::Check(_) | Op::AbsentSince(_) => CACHE_READ.union(CACHE_WRITE),
        _ if op.writes() => CACHE_WRITE,
        _ => CACHE_READ,
    }
}

/// The maximum depth of nested requests. The deepest valid case is a batch of guarded writes with
/// an idempotency key.
const DEPTH_MAX: u8 = 3;

type Checked<'a> = Result<(), Denial<'a>>;

impl Rights {
    /// Checks that these rights permit `request`, and every request nested in it.
    ///
    /// # Errors
    /// The first requirement that is not met.
    #[inline]
    pub fn check<'a>(&self, request: &Request<'a>) -> Checked<'a> {
        Checker { rights: self, depth: 0 }.request(request)
    }
}

#[derive(Clone, Copy)]
struct Checker<'r> {
    rights: &'r Rights,
    depth: u8,
}

impl Checker<'_> {
    // The scope is a constant at each call, so inlining removes the match on it.
    #[inline(always)]
    fn need<'a>(self, verbs: impl Into<Verbs>, scope: Scope<'a>) -> Checked<'a> {
        let need = Need { verbs: verbs.into(), scope };
        if self.rights.meets(need) { Ok(()) } else { Err(Denial::Lacks(need)) }
    }

    #[inline(never)]
    fn enclosed<'a>(self, kind: Kind, body: &'a [u8]) -> Checked<'a> {
        match Request::read(kind, body) {
            Ok(request) if self.depth < DEPTH_MAX => {
                Checker { depth: self.depth + 1, ..self }.request(&request)
            }
            _ => Err(Denial::Invalid),
        }
    }

    #[inline]
    fn request<'a>(self, request: &Request<'a>) -> Checked<'a> {
        use {ConnectionRequest as C, SessionRequest as S};
        match request {
            Request::Connection(
                C::Hello(_)
                | C::Heartbeat(_)
                | C::Topology(_)
                | C::Watch(_)
                | C::PushesRead(_)
                | C::LayoutFollow(_),
            )
            | Request::Session(
                S::SessionOpen(_) | S::SessionClose(_) | S::CallCancel(_) | S::OwnerRenew(_),
            ) => Ok(()),
            Request::Session(S::SessionOpenFor(_)) => Err(Denial::Invalid),
            Request::Lock(request) => self.lock(request),
            Request::Queue(request) => self.queue(request),
            Request::Cache(request) => self.cache(request),
            Request::Admin(request) => self.admin(request),
        }
    }

    #[inline]
    fn lock<'a>(self, request: &LockRequest<'a>) -> Checked<'a> {
        use {LockRequest as L, Scope::*};
        match *request {
            L::LockAcquire(LockAcquire { name, .. })
            | L::LockAcquireIn(LockAcquireIn { name, .. })
            | L::LockAcquireFor(LockAcquireFor { name, .. })
            | L::LockConvert(LockConvert { name, .. })
            | L::LockConvertAs(LockConvertAs { name, .. })
            | L::LockRelease(LockRelease { name, .. })
            | L::LockReleaseWith(LockReleaseWith { name, .. })
            | L::LockReleaseAs(LockReleaseAs { name, .. })
            | L::LockCancelAs(LockCancelAs { name, .. })
            | L::LockWatch(LockWatch { name, .. })
            | L::LockResume(LockResume { name, .. })
            | L::LockHandOver(LockHandOver { name, .. }) => self.need(LOCK_USE, Name(name)),
            L::LockAcquireAs(LockAcquireAs { name, request, .. }) => {
                self.need(LOCK_USE, Name(name))?;
                self.enclosed(LockAcquireFor::KIND, request)
            }
            L::LockGuarded(LockGuarded { name, kind, request, .. }) => {
                self.need(LOCK_USE, Name(name))?;
                self.enclosed(Kind(kind), request)
            }
            L::LockValue(LockValue { name }) | L::LockShow(LockShow { name }) => {
                self.need(LOCK_VISIBLE, Name(name))
            }
            L::LockList(LockList { prefix, .. }) => self.need(LOCK_LISTED, Listing(prefix)),
            L::LockJournal(LockJournal { told: HistoryReport::Lock, lock }) => {
                self.need(LOCK_LISTED, Name(lock))
            }
            L::LockJournal(_) => self.need(LOCK_LISTED, Listing(&[])),
            L::LockListOwned(_) => self.need(LOCK_VISIBLE, Listing(&[])),
            L::LockTake(LockTake { name, .. }) => self.need(Verb::LockForce, Name(name)),
        }
    }

    #[inline]
    fn queue<'a>(self, request: &QueueRequest<'a>) -> Checked<'a> {
        use {QueueRequest as Q, Scope::*};
        match *request {
            Q::QueuePush(QueuePush { name, .. })
            | Q::QueueSend(QueueSend { name, .. })
            | Q::QueueSendKeyed(QueueSendKeyed { name, .. }) => self.need(QUEUE_PUSH, Name(name)),
            Q::QueuePop(QueuePop { name, .. })
            | Q::QueueAck(QueueAck { name, .. })
            | Q::QueueNack(QueueNack { name, .. })
            | Q::QueueReceive(QueueReceive { name, .. })
            | Q::QueueSettle(QueueSettle { name, .. })
            | Q::QueueMark(QueueMark { name, .. }) => self.need(QUEUE_POP, Name(name)),
            Q::QueueReceiveAs(QueueReceiveAs { name, request, .. }) => {
                self.need(QUEUE_POP, Name(name))?;
                self.enclosed(QueueReceive::KIND, request)
            }
            Q::QueueSettleAs(QueueSettleAs { name, request, .. }) => {
                self.need(QUEUE_POP, Name(name))?;
                self.enclosed(QueueSettle::KIND, request)
            }
            Q::QueuePeek(QueuePeek { name, .. }) => {
                self.need(QUEUE_POP.union(QUEUE_MANAGE), Name(name))
            }
            Q::QueueShow(QueueShow { name, .. }) => self.need(QUEUE_VISIBLE, Name(name)),
            Q::QueueConfigure(QueueConfigure { name, how: PolicyAction::Open, .. }) => {
                self.need(QUEUE_USED, Name(name))
            }
            Q::QueueConfigure(QueueConfigure { name, .. })
            | Q::QueueChange(QueueChange { name, .. })
            | Q::QueueSchedule(QueueSchedule { name, when: [], .. }) => {
                self.need(QUEUE_MANAGE, Name(name))
            }
            Q::QueueSchedule(QueueSchedule { name, .. }) => {
                self.need(QUEUE_MANAGE, Name(name))?;
                self.need(QUEUE_PUSH, Name(name))
            }
            Q::QueueSubscribe(it) => self.subscribe(it),
            Q::SubscriptionShow(SubscriptionShow { name }) => {
                self.need(QUEUE_VISIBLE, Name(queue_of(name)))
            }
            Q::QueueList(QueueList { prefix, .. })
            | Q::SubscriptionList(SubscriptionList { prefix, .. }) => {
                self.need(QUEUE_VISIBLE, Listing(prefix))
            }
            Q::QueueQuota(QueueQuota { namespace, .. }) => {
                self.need(QUEUE_MANAGE, Namespace(namespace))
            }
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
            _ if is_own => QUEUE_POP.union(QUEUE_MANAGE),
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

    #[inline]
    fn cache<'a>(self, request: &CacheRequest<'a>) -> Checked<'a> {
        use {CacheRequest as C, Scope::*};
        match *request {
            C::CacheGet(CacheGet { key })
            | C::CacheFill(CacheFill { key, .. })
            | C::CacheLookup(CacheLookup { key, .. }) => self.need(CACHE_READ, Name(key)),
            C::CacheRead(CacheRead { key, more, .. })
            | C::CacheFetch(CacheFetch { key, more })
            | C::CacheFetchIn(CacheFetchIn { key, more, .. }) => {
                self.need(CACHE_READ, Name(key))?;
                let more = cache::read_keys(more).map_err(|_| Denial::Invalid)?;
                more.into_iter().try_for_each(|key| self.need(CACHE_READ, Name(key)))
            }
            C::CachePut(CachePut { key, .. })
            | C::CacheDelete(CacheDelete { key, .. })
            | C::CacheTouch(CacheTouch { key, .. })
            | C::CacheIncrement(CacheIncrement { key, .. })
            | C::CacheAppend(CacheAppend { key, .. })
            | C::CacheOwn(CacheOwn { key, .. })
            | C::CacheUpdate(CacheUpdate { key, .. })
            | C::CacheWriteBack(CacheWriteBack { key, .. }) => self.need(CACHE_WRITE, Name(key)),
            C::CacheCheck(CacheCheck { key, .. }) => {
                self.need(CACHE_READ.union(CACHE_WRITE), Name(key))
            }
            C::CacheShow(CacheShow { key }) | C::CacheAskOwner(CacheAskOwner { key }) => {
                self.need(CACHE_READ.union(CACHE_MANAGE), Name(key))
            }
            C::CacheList(CacheList { prefix, .. }) | C::CacheWatch(CacheWatch { prefix, .. }) => {
                self.need(CACHE_READ, Listing(prefix))
            }
            // Check each enclosed write. The batch's own name needs no permission, because it only
            // selects the shard.
            C::CacheBatch(CacheBatch { writes, .. }) => {
                batch::split(writes).try_for_each(|write| {
                    let (kind, body) = write.map_err(|_| Denial::Invalid)?;
                    self.enclosed(kind, body)
                })
            }
            C::CacheApply(CacheApply { ops, .. }) => self.operations(ops),
            C::CacheExecute(CacheExecute { ops, conditions, .. }) => {
                self.operations(ops)?;
                self.conditions(ops, conditions)
            }
            C::CacheHold(CacheHold { name, ops, .. }) => {
                self.need(CACHE_READ.union(CACHE_WRITE), Name(name))?;
                if ops.is_empty() { Ok(()) } else { self.operations(ops) }
            }
            C::CacheUsage(CacheUsage { databases }) => (0..cache::redis::DATABASES)
                .filter(|it| databases >> it & 1 == 1)
                .try_for_each(|it| self.need(CACHE_VISIBLE, Listing(cache::redis::prefix(it)))),
            C::CacheOnce(CacheOnce { kind, request, .. }) => self.enclosed(Kind(kind), request),
            C::CacheFollow(_)
            | C::CacheAnnounce(_)
            | C::CacheReport(_)
            | C::CacheNamespaces(_)
            | C::CacheNeverEvicting(_) => self.need(CACHE_VISIBLE, Listing(&[])),
            C::CacheConfigure(CacheConfigure { namespace, .. })
            | C::CacheSetPolicy(CacheSetPolicy { namespace, .. }) => {
                self.need(CACHE_MANAGE, Namespace(namespace))
            }
        }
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
