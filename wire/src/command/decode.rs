//! Turns each kind of request into its operation. A kind that is missing here does not compile.

use super::*;
use crate::cache::namespaces::{EvictionPolicy, Policy};
use crate::cache::redis::Epoch;
use crate::message::*;
use crate::request::Route;
#[cfg(feature = "archive")]
use crate::{Kind, bytes::Reader};

impl<'a> Command<'a> {
    /// Decodes and validates a request, like [`Request::view`].
    ///
    /// # Errors
    /// The same as for [`Request::decode`].
    #[cfg(feature = "archive")]
    #[inline(never)]
    pub fn view(kind: Kind, body: &'a [u8]) -> Result<Command<'a>, Code> {
        Request::view_as(kind, body)
    }

    /// Decodes and validates a call in the compact encoding of the log, like [`Request::unpack`].
    #[cfg(feature = "archive")]
    #[inline(never)]
    pub fn unpack(previous: &mut Call, from: &mut Reader<'a>) -> Option<Command<'a>> {
        Request::unpack_as(previous, from)
    }

    #[inline(always)]
    pub(super) fn new(route: Route<'a>, envelope: Option<Envelope<'a>>, op: Op<'a>) -> Command<'a> {
        Command { call: route.call, name: route.name, level: route.level, envelope, op }
    }
}

impl<'a> From<Request<'a>> for Command<'a> {
    #[inline(never)]
    fn from(request: Request<'a>) -> Command<'a> {
        request.convert()
    }
}

impl<'a> Encoded<'a> {
    /// Decodes a read that was validated on arrival.
    ///
    /// # Panics
    /// If the request is not a valid read.
    #[inline(always)]
    pub fn read(self) -> Read<'a> {
        if self.kind == CacheGet::KIND
            && let Ok(CacheGet { key }) = CacheGet::decode(self.body)
        {
            return Read::Entry { key };
        }
        self.read_other()
    }

    #[inline(never)]
    fn read_other(self) -> Read<'a> {
        let command = Request::read_as::<Command<'a>>(self.kind, self.body);
        match command.expect("it was validated on arrival").op {
            Op::Read(read) => read,
            Op::Admin(AdminRequest::AuthRead(_)) => Read::Policy,
            _ => panic!("the request is not a read"),
        }
    }
}

/// Declares the operation of each kind that is not an envelope.
macro_rules! operations {
    ($($family:ident { $($kind:ty: |$operands:pat_param| $op:expr,)* })*) => {$($(
        impl<'a> From<$kind> for Command<'a> {
            #[inline(always)]
            fn from(request: $kind) -> Command<'a> {
                let $operands = request;
                Command::new(request.route(), None, Op::$family($op))
            }
        }
    )*)*};
}

operations! {
    Connection {
        Hello<'a>: |it| ConnectionRequest::Hello(it),
        Heartbeat: |it| ConnectionRequest::Heartbeat(it),
        Topology: |it| ConnectionRequest::Topology(it),
        Watch: |it| ConnectionRequest::Watch(it),
        PushesRead: |it| ConnectionRequest::PushesRead(it),
        LayoutFollow: |it| ConnectionRequest::LayoutFollow(it),
    }

    Admin {
        Status: |it| AdminRequest::Status(it),
        NodeAdd<'a>: |it| AdminRequest::NodeAdd(it),
        NodeDrain: |it| AdminRequest::NodeDrain(it),
        NodeForget: |it| AdminRequest::NodeForget(it),
        LeaderMove: |it| AdminRequest::LeaderMove(it),
        BackupBegin: |it| AdminRequest::BackupBegin(it),
        BackupRead: |it| AdminRequest::BackupRead(it),
        AuthRead: |it| AdminRequest::AuthRead(it),
        AuthWrite<'a>: |it| AdminRequest::AuthWrite(it),
        AuthWho: |it| AdminRequest::AuthWho(it),
        ClusterRead: |it| AdminRequest::ClusterRead(it),
        ClusterConfigure<'a>: |it| AdminRequest::ClusterConfigure(it),
        ClusterSplit: |it| AdminRequest::ClusterSplit(it),
        ClusterPreview<'a>: |it| AdminRequest::ClusterPreview(it),
        SplitPause: |it| AdminRequest::SplitPause(it),
        ZoneNodes<'a>: |it| AdminRequest::ZoneNodes(it),
        ClientList: |it| AdminRequest::ClientList(it),
    }

    Session {
        SessionOpen: |SessionOpen { session, ttl_ms }| {
            SessionOp::Open { session, ttl_ms, principal: None }
        },
        SessionOpenFor: |SessionOpenFor { session, ttl_ms, principal }| {
            SessionOp::Open { session, ttl_ms, principal: Some(principal) }
        },
        SessionClose: |it| SessionOp::Close { session: it.session },
        CallCancel: |it| SessionOp::Cancel { sequence: it.waits },
    }

    Lock {
        LockAcquire<'a>: |it| LockOp::Acquire(with_default_options(without_transaction(it))),
        LockAcquireIn<'a>: |it| LockOp::Acquire(with_default_options(it)),
        LockAcquireFor<'a>: |it| LockOp::Acquire(it),
        LockConvert<'a>: |it| LockOp::Convert(it),
        LockRelease<'a>: |it| release(it.name, it.fence, None),
        LockReleaseWith<'a>: |it| release(it.name, it.fence, Some(it.value)),
        LockTake<'a>: |it| LockOp::Revoke(it),
        LockHandOver<'a>: |it| LockOp::HandOver(it),
        LockResume<'a>: |it| LockOp::Resume(it),
    }

    Queue {
        QueuePush<'a>: |it| QueueOp::Push(it),
        QueueSend<'a>: |it| QueueOp::Send(it, None),
        QueueSendKeyed<'a>: |QueueSendKeyed { call, version, name, prefix, key, drafts }| {
            QueueOp::Send(QueueSend { call, version, name, drafts }, Some(SendKey { prefix, key }))
        },
        QueuePop<'a>: |it| QueueOp::Pop(it),
        QueueReceive<'a>: |it| QueueOp::Receive(it),
        QueueAck<'a>: |it| QueueOp::Ack(it),
        QueueNack<'a>: |it| QueueOp::Nack(it),
        QueueSettle<'a>: |it| QueueOp::Settle(it),
        QueueChange<'a>: |it| QueueOp::Change(it),
        QueueConfigure<'a>: |it| QueueOp::Configure(it),
        QueueSubscribe<'a>: |it| QueueOp::Subscribe(it),
        QueueSchedule<'a>: |it| QueueOp::Schedule(it),
        QueueMark<'a>: |it| QueueOp::Mark(it),
        QueueQuota<'a>: |it| QueueOp::Quota(it),
    }

    Cache {
        CachePut<'a>: |it| CacheOp::Put(it),
        CacheDelete<'a>: |it| CacheOp::Delete(it),
        CacheTouch<'a>: |it| CacheOp::Touch(it),
        CacheIncrement<'a>: |it| CacheOp::Increment(it),
        CacheAppend<'a>: |it| CacheOp::Append(it),
        CacheCheck<'a>: |it| CacheOp::Check(it),
        CacheOwn<'a>: |it| CacheOp::Own(it),
        CacheUpdate<'a>: |it| CacheOp::Update(it),
        CacheWriteBack<'a>: |it| CacheOp::WriteBack(it),
        CacheConfigure<'a>: |it| configure(it.call, it.namespace, Policy::of(&it), None),
        CacheSetPolicy<'a>: |it| {
            let eviction = EvictionPolicy::fixed(it.eviction, it.on_full);
            configure(it.call, it.namespace, Policy::set_by(&it), Some(eviction))
        },
        CacheSetAutoEviction<'a>: |it| {
            configure(it.call, it.namespace, Policy::set_by_auto(&it), Some(EvictionPolicy::Auto))
        },
        CacheApply<'a>: |CacheApply { ops, .. }| {
            CacheOp::Execute(Execute { ops, conditions: &[], epoch: None, after: 0 })
        },
        CacheExecute<'a>: |CacheExecute { ops, conditions, epoch, after, .. }| {
            CacheOp::Execute(Execute { ops, conditions, epoch: Some(Epoch(epoch)), after })
        },
        CacheHold<'a>: |it| CacheOp::Hold(it),
        CacheCommands<'a>: |it| CacheOp::Commands(it),
        CacheScripts<'a>: |it| CacheOp::Scripts(it),
    }

    Batch {
        CacheBatch<'a>: |CacheBatch { name, writes, .. }| Batch { name, writes },
    }

    Read {
        CacheGet<'a>: |it| Read::Entry { key: it.key },
        CacheFill<'a>: |fill| Read::Fill { fill, keeps_absence: false },
        CacheLookup<'a>: |CacheLookup { agent, epoch, key }| {
            Read::Fill { fill: CacheFill { agent, epoch, key }, keeps_absence: true }
        },
        CacheRead<'a>: |it| Read::Entries(it),
        CacheFetch<'a>: |CacheFetch { key, more }| {
            Read::Fetch(Fetch { key, more, epoch: None, hold: 0 })
        },
        CacheFetchIn<'a>: |CacheFetchIn { key, more, epoch, hold }| {
            Read::Fetch(Fetch { key, more, epoch: Some(Epoch(epoch)), hold })
        },
        CacheQueries<'a>: |it| Read::Queries(it),
        CacheAwait<'a>: |it| Read::Ready(it),
        ChannelWatch: |it| Read::Channels(it),
        CacheList<'a>: |it| Read::Keys(it),
        CacheWatch<'a>: |it| Read::Changes(it),
        CacheNamespaces: |_| Read::Namespaces { only: None },
        CacheNeverEvicting: |_| Read::Namespaces { only: Some(EvictionPolicy::Never) },
        CacheAutoEvicting: |_| Read::Namespaces { only: Some(EvictionPolicy::Auto) },
        CacheUsage: |it| Read::Usage { databases: it.databases },
        CacheFollow: |it| Read::Directory(DirectoryRead::Follow(it)),
        CacheAnnounce: |it| Read::Directory(DirectoryRead::Announce(it)),
        CacheShow<'a>: |it| Read::Directory(DirectoryRead::Show { key: it.key }),
        CacheAskOwner<'a>: |it| Read::Directory(DirectoryRead::AskOwner { key: it.key }),
        CacheReport<'a>: |it| Read::Directory(DirectoryRead::Report(it)),
        LockValue<'a>: |it| Read::LockValue { name: it.name },
        LockShow<'a>: |it| Read::Lock { name: it.name },
        LockList<'a>: |it| Read::Locks(it),
        LockListOwned: |it| Read::OwnedLocks(it),
        LockJournal<'a>: |it| Read::LockHistory(it),
        LockWatch<'a>: |it| Read::LockNotice(it),
        QueueShow<'a>: |it| Read::Queue(it),
        QueuePeek<'a>: |it| Read::Messages(it),
        QueueList<'a>: |it| Read::Queues(it),
        SubscriptionShow<'a>: |it| Read::Subscription { name: it.name },
        SubscriptionList<'a>: |it| Read::Subscriptions(it),
        UsageList: |it| Read::UsageList { cursor: it.cursor },
    }
}

/// Puts an acquire into transaction 0, which stands for the session itself.
#[inline(always)]
fn without_transaction(acquire: LockAcquire<'_>) -> LockAcquireIn<'_> {
    let LockAcquire { call, wait_ms, lease_ms, mode, name } = acquire;
    LockAcquireIn {
        call,
        transaction: 0,
        begun_ms: 0,
        wait_ms,
        lease_ms,
        ahead_max: u32::MAX,
        mode,
        name,
    }
}

/// Gives an acquire no minimum hold time, no permits and no note.
#[inline(always)]
fn with_default_options(acquire: LockAcquireIn<'_>) -> LockAcquireFor<'_> {
    LockAcquireFor {
        call: acquire.call,
        transaction: acquire.transaction,
        begun_ms: acquire.begun_ms,
        wait_ms: acquire.wait_ms,
        lease_ms: acquire.lease_ms,
        hold_min_ms: 0,
        ahead_max: acquire.ahead_max,
        permits: 0,
        weight: 0,
        mode: acquire.mode,
        name: acquire.name,
        note: &[],
    }
}

#[inline(always)]
fn release<'a>(name: &'a [u8], fence: u64, value: Option<&'a [u8]>) -> LockOp<'a> {
    LockOp::Release(Release { name, fence, value, scope: ReleaseScope::Acquire })
}

fn configure(
    call: Call,
    namespace: &[u8],
    policy: Policy,
    eviction: Option<EvictionPolicy>,
) -> CacheOp<'_> {
    CacheOp::Configure(Configure { call, namespace, policy, eviction })
}
