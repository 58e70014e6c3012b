//! The properties of each operation that a leader checks before it proposes or serves it.
//!
//! The `match` expressions here have no wildcard arm, so a new operation does not compile until it
//! has a footprint.

use super::*;
use crate::cache::ops::{self, Keyed};
use crate::cache::steps;
use crate::limits::APPLY_OPS_MAX;
use crate::message::*;

/// The objects that an operation touches, and the load that it causes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Footprint<'a> {
    /// The cache keys that near caches must drop before the operation is proposed.
    pub keys: Keys<'a>,
    /// The near cache that sends the operation, which must be the sender's own.
    pub near_cache: Option<[u8; 16]>,
    /// Another session that the operation names, which must be the sender's own.
    pub session: Option<[u8; 16]>,
    /// The message id and delivery number of a delivery that must be the sender's own.
    pub delivery: Option<(u64, u32)>,
    /// The namespace whose quota or budget the operation sets.
    pub limits: Option<&'a [u8]>,
    /// The maximum wait as one of the principal's waiters, in milliseconds.
    pub wait_ms: u32,
    /// True if the operation adds messages to a queue.
    pub pushes: bool,
    /// True if the operation carries a cache value, which a node that is short of memory refuses.
    pub has_value: bool,
    /// True if a client needs the operation to keep what it holds. Its rate is then limited apart
    /// from ordinary requests.
    pub renews: bool,
    /// True if a read may have to scan many keys or messages.
    pub scans: bool,
    /// True if the audit log may record the operation.
    pub is_audited: bool,
    /// True if the operation needs a log entry of its own. It could remove the message that an
    /// earlier reply must carry, or a leader searches its log for it.
    pub is_logged_alone: bool,
}

/// The cache keys of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Keys<'a> {
    /// No key.
    #[default]
    None,
    /// One key.
    One(&'a [u8]),
    /// The keys of an encoded list of [operations](crate::cache::ops). That includes those that the
    /// list only reads: if one was evicted, near caches must first stop serving its old value.
    List(&'a [u8]),
    /// The keys of encoded [steps](crate::cache::steps), again with those that are only read.
    Steps(&'a [u8]),
}

impl<'a> Op<'a> {
    /// Returns the operation's footprint. That of a batch leaves out its writes.
    // Each caller uses one or two fields, and inlining removes the others.
    #[inline(always)]
    pub fn footprint(&self) -> Footprint<'a> {
        match self {
            Op::Connection(request) => of_connection(request),
            Op::Read(read) => read.footprint(),
            Op::Session(SessionOp::RenewOwner) => Footprint { renews: true, ..none() },
            Op::Lock(op) => of_lock(op),
            Op::Queue(op) => op.footprint(),
            Op::Cache(op) => op.footprint(),
            Op::Session(
                SessionOp::Open { .. } | SessionOp::Close { .. } | SessionOp::Cancel { .. },
            )
            | Op::Admin(_)
            | Op::Batch(_)
            | Op::Invalid(_) => none(),
        }
    }
}

#[inline(always)]
fn none<'a>() -> Footprint<'a> {
    Footprint::default()
}

/// The footprint of an operation before which near caches must drop `key`.
#[inline(always)]
fn invalidating(key: &[u8]) -> Footprint<'_> {
    Footprint { keys: Keys::One(key), ..none() }
}

/// The footprint of a request that the near cache `agent` sends.
#[inline(always)]
fn from_near_cache<'a>(agent: [u8; 16]) -> Footprint<'a> {
    Footprint { near_cache: Some(agent), ..none() }
}

#[inline(always)]
fn of_connection<'a>(request: &ConnectionRequest<'a>) -> Footprint<'a> {
    use ConnectionRequest::*;
    match request {
        // A client must find the leaders to renew or release anything.
        Heartbeat(_) | Topology(_) | PushesRead(_) | LayoutFollow(_) => {
            Footprint { renews: true, ..none() }
        }
        Hello(_) | Watch(_) => none(),
    }
}

#[inline(always)]
fn of_lock<'a>(op: &LockOp<'a>) -> Footprint<'a> {
    match op {
        LockOp::Acquire(it) => Footprint { wait_ms: it.wait_ms, ..none() },
        LockOp::Convert(it) => Footprint { wait_ms: it.wait_ms, ..none() },
        LockOp::CancelAcquire { .. } | LockOp::HandOver(_) => Footprint { renews: true, ..none() },
        LockOp::Revoke(_) => Footprint { is_audited: true, ..none() },
        LockOp::Resume(it) => Footprint { session: Some(it.from), ..none() },
        LockOp::Release(_) => none(),
    }
}

impl<'a> QueueOp<'a> {
    /// Returns the operation's footprint.
    #[inline(always)]
    pub fn footprint(&self) -> Footprint<'a> {
        let administrative = Footprint { is_audited: true, is_logged_alone: true, ..none() };
        match self {
            QueueOp::Push(_) | QueueOp::Send(..) => Footprint { pushes: true, ..none() },
            QueueOp::Pop(it) => Footprint { wait_ms: it.wait_ms, ..none() },
            QueueOp::Receive(it) => Footprint { wait_ms: it.wait_ms, ..none() },
            QueueOp::Ack(it) => Footprint { delivery: Some((it.id, it.delivery)), ..none() },
            QueueOp::Nack(it) => Footprint { delivery: Some((it.id, it.delivery)), ..none() },
            QueueOp::Change(_) | QueueOp::Configure(_) => administrative,
            QueueOp::Quota(it) => Footprint { limits: Some(it.namespace), ..administrative },
            QueueOp::Schedule(_) => Footprint { is_audited: true, ..none() },
            QueueOp::Settle(_) | QueueOp::Subscribe(_) | QueueOp::Mark(_) => none(),
        }
    }
}

impl<'a> CacheOp<'a> {
    /// The key of a write that has one key, and that must wait for the near caches that have it.
    #[inline]
    pub fn key(&self) -> Option<&'a [u8]> {
        let Keys::One(key) = self.footprint().keys else { return None };
        Some(key)
    }

    /// Returns the operation's footprint.
    #[inline(always)]
    pub fn footprint(&self) -> Footprint<'a> {
        match *self {
            CacheOp::Put(CachePut { key, .. }) | CacheOp::Append(CacheAppend { key, .. }) => {
                Footprint { has_value: true, ..invalidating(key) }
            }
            CacheOp::Delete(CacheDelete { key, .. })
            | CacheOp::Touch(CacheTouch { key, .. })
            | CacheOp::Increment(CacheIncrement { key, .. }) => invalidating(key),
            // A check changes nothing. But if its key was evicted, near caches must stop serving
            // the old value before the check can find the key missing.
            CacheOp::Check(CacheCheck { key, .. }) => invalidating(key),
            CacheOp::Own(it) => Footprint { near_cache: Some(it.agent), ..invalidating(it.key) },
            CacheOp::Update(it) => {
                Footprint { near_cache: Some(it.agent), has_value: true, ..invalidating(it.key) }
            }
            // An owned key is in no other near cache, so it needs no invalidation.
            //
            // `renews` charges a request to the rate limiter's reserve, which a client can still
            // use when it has reached its quota. A write-back is not a renewal, but it gets the
            // reserve too, because other calls may be waiting for it.
            CacheOp::WriteBack(_) => Footprint { renews: true, ..none() },
            CacheOp::Configure(it) => Footprint {
                limits: Some(it.namespace),
                is_audited: true,
                is_logged_alone: true,
                ..none()
            },
            CacheOp::Execute(Execute { ops, .. }) | CacheOp::Hold(CacheHold { ops, .. }) => {
                Footprint { keys: Keys::List(ops), ..none() }
            }
            CacheOp::Commands(CacheCommands { steps, .. })
            | CacheOp::Scripts(CacheScripts { steps, .. }) => {
                Footprint { keys: Keys::Steps(steps), ..none() }
            }
        }
    }
}

impl<'a> Read<'a> {
    /// Returns the read's footprint.
    #[inline(always)]
    pub fn footprint(&self) -> Footprint<'a> {
        use DirectoryRead::{Announce, AskOwner, Follow, Report, Show};
        match *self {
            Read::Fill { fill: CacheFill { agent, .. }, .. } => from_near_cache(agent),
            Read::Directory(Report(CacheReport { agent, .. })) => from_near_cache(agent),
            // A near cache needs these to stay in use: `Follow` renews its lease, and `Announce`
            // registers it with a new leader.
            Read::Directory(
                Follow(CacheFollow { agent, .. }) | Announce(CacheAnnounce { agent, .. }),
            ) => Footprint { renews: true, ..from_near_cache(agent) },
            // A gateway reads a lock notice to confirm that a renewed lock is still held.
            Read::LockNotice(it) => Footprint { session: Some(it.session), renews: true, ..none() },
            Read::OwnedLocks(it) => Footprint { session: Some(it.owner), ..none() },
            Read::Keys(_)
            | Read::Changes(_)
            | Read::Namespaces { .. }
            | Read::Queue(_)
            | Read::Messages(_)
            | Read::Queues(_)
            | Read::UsageList { .. }
            | Read::Subscriptions(_) => Footprint { scans: true, ..none() },
            Read::Entry { .. }
            | Read::Entries(_)
            | Read::Fetch(_)
            | Read::Queries(_)
            | Read::Ready(_)
            | Read::Channels(_)
            | Read::Usage { .. }
            | Read::Directory(Show { .. } | AskOwner { .. })
            | Read::LockValue { .. }
            | Read::Lock { .. }
            | Read::Locks(_)
            | Read::LockHistory(_)
            | Read::Subscription { .. }
            | Read::Policy => none(),
        }
    }
}

impl<'a> Command<'a> {
    /// True if the command may add messages to a queue. Every batch and guarded write counts.
    #[inline]
    pub fn may_push(&self) -> bool {
        self.op.footprint().pushes || self.guard().is_some() || matches!(self.op, Op::Batch(_))
    }

    /// True if the command may carry a value or a message.
    pub fn carries_data(&self) -> bool {
        let footprint = self.op.footprint();
        match footprint.keys {
            Keys::List(list) => {
                let mut list = Keyed::each(list).map_while(Result::ok);
                list.any(|keyed| matches!(keyed.op, ops::Op::Put(..) | ops::Op::Append(_)))
            }
            Keys::Steps(encoded) => {
                let mut actions = steps::each(encoded).map_while(Result::ok).map(|it| it.action);
                actions.any(|it| match it {
                    steps::Action::Add(_) => false,
                    steps::Action::Publish { .. } => true,
                    other => other.grows(),
                })
            }
            Keys::None | Keys::One(_) => footprint.has_value || self.may_push(),
        }
    }

    /// The cache keys that the command may write, including those of a batch.
    pub fn keys_written(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut single = None;
        let mut list: &[u8] = &[];
        let mut encoded_steps: &[u8] = &[];
        let mut batch = None;
        match (&self.op, self.op.footprint().keys) {
            _ if self.is_keyless_cache_write() => single = self.name,
            (Op::Batch(writes), _) => batch = Some(writes.writes()),
            (_, Keys::One(key)) => single = Some(key),
            (_, Keys::List(ops)) => list = ops,
            (_, Keys::Steps(encoded)) => encoded_steps = encoded,
            (_, Keys::None) => {}
        }

        let listed = Keyed::each(list).take(APPLY_OPS_MAX).map_while(Result::ok).map(|it| it.key);
        let batched = batch.into_iter().flatten().filter_map(|write| {
            let Op::Cache(op) = write.op else { return None };
            op.key()
        });

        // A message's key only selects the shard, and needs no permission.
        let steps = steps::each(encoded_steps).map_while(Result::ok);
        let on_keys = steps.filter(|it| !matches!(it.action, steps::Action::Publish { .. }));
        let stepped = on_keys.flat_map(|it| it.names());
        single.into_iter().chain(batched).chain(listed).chain(stepped)
    }

    /// True for an empty batch or list, and for an invalid write with an idempotency key. Such a
    /// command counts as a write of the name by which it was routed.
    fn is_keyless_cache_write(&self) -> bool {
        match self.op {
            Op::Batch(batch) => batch.is_empty(),
            Op::Cache(CacheOp::Execute(execute)) => execute.ops.is_empty(),
            Op::Invalid(_) => {
                self.key().is_some() && self.owner().is_none() && self.guard().is_none()
            }
            _ => false,
        }
    }
}
