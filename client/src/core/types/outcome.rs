//! The core's outputs: the outcomes of calls, and events for the driver. They are plain data; the
//! `display` module formats them as text.

use super::request::Reply;
use crate::core::base::time::Moment;
use crate::core::{CallId, LinkId, SessionId, SessionKey, SubscriptionId, Tried};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::message::DetailedError as Refusal;
use wire::{Code, Detail, Kind, WireError};

/// A call that has finished from its caller's point of view.
#[derive(Clone, Debug)]
pub struct Finished<'f, A> {
    /// The call's id.
    pub call: CallId,
    /// The call's request.
    pub ask: A,
    /// The call's result.
    pub outcome: Outcome<'f>,
}

/// The result of a call.
#[derive(Clone, Debug)]
pub enum Outcome<'f> {
    /// The call succeeded.
    Done {
        /// The node's decoded reply.
        reply: Reply<'f>,
        /// The session's lease in the shard, if the call had a sequence number.
        standing: Option<SessionLease>,
        /// The time when the call was first sent. No grant in the reply can be older than this.
        granted_at: Moment,
    },
    /// A node refused the call.
    Refused {
        /// The error code, or [`Code::UnknownKind`] if this client version does not know the code.
        code: Code,
        /// The address of the node.
        by: Arc<str>,
        /// The node's error.
        said: NodeError<'f>,
    },
    /// The call ended without a definite reply.
    Failed(Failure),
}

/// A session's lease in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionLease {
    /// The id of the session that has the lease.
    pub session: SessionId,
    /// The number of the shard that granted the lease.
    pub shard: u32,
    /// The time until which the session is guaranteed to be alive in the shard.
    pub until: Moment,
}

/// The reason why a call ended without a definite reply.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The deadline passed, and the call was certainly not applied.
    Deadline {
        /// The time spent on the call.
        waited: Duration,
        /// The most recent reason why the call could not complete.
        last: Obstacle,
    },
    /// The call may or may not have been applied.
    Unknown(UnknownReason),
    /// The session ended, and the call was not applied.
    SessionLost(SessionLoss),
    /// The call was rejected because too many calls are open.
    TooManyCalls {
        /// The maximum number of open calls.
        calls_max: usize,
    },
    /// The call was rejected because the total size of the open calls would exceed the limit.
    TooManyBytes,
    /// The client was closed, or the caller abandoned the call.
    Closed,
}

/// The reason why it is unknown whether a call was applied.
#[derive(Clone, Debug)]
pub enum UnknownReason {
    /// No reply arrived in time.
    NoAnswer {
        /// The time spent on the call.
        waited: Duration,
        /// The most recent reason why the call could not complete.
        last: Obstacle,
        /// Indicates whether the core keeps retrying the call after its deadline.
        after: AfterDeadline,
    },
    /// The session ended before the call was answered.
    SessionEnded(SessionEnd),
    /// A node replied with an error that does not reveal whether the call was applied.
    Told(Obstacle),
    /// The client was closed.
    Closed,
}

/// Specifies what happens to a call after its deadline has passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterDeadline {
    /// The core no longer tries to make the call take effect.
    Nothing,
    /// The core retries the call until it is answered or the session ends.
    GoesOn,
}

/// The way in which a call found that its session had ended.
#[derive(Clone, Debug)]
pub enum SessionLoss {
    /// The session ended before the call was sent.
    Before,
    /// A shard reported that it does not know the session.
    Told(Obstacle),
}

/// The reason why a session ended.
#[derive(Clone, Debug)]
pub enum SessionEnd {
    /// The session's lease expired because a shard did not confirm a heartbeat in time.
    Silent {
        /// The number of the shard that confirmed no heartbeat.
        shard: u32,
        /// The duration of the lease.
        tenure: Duration,
    },
    /// A node reported that it does not know the session.
    Told(Obstacle),
    /// The client was closed.
    Closed,
}

/// The reason why a call has not completed.
#[derive(Clone, Debug)]
pub enum Obstacle {
    /// The call has not been sent yet.
    Unsent,
    /// There is no known obstacle: the call was sent and awaits its reply.
    Nothing,
    /// The session already has the maximum number of outstanding calls in this shard.
    WindowFull,
    /// The client does not know the cluster's topology yet.
    NoMap,
    /// The shard's leader is not known.
    NoLeader {
        /// The number of the shard without a known leader.
        shard: u32,
    },
    /// The leader's address failed recently, and reconnection is backing off.
    Resting(Arc<str>),
    /// The connection to an address was lost.
    Lost(Arc<(Arc<str>, ConnectionError)>),
    /// The node at this address refused the call.
    Refused(Arc<(Arc<str>, NodeError<'static>)>),
    /// A node refused to open the session.
    Unopened(Arc<NodeError<'static>>),
}

impl Obstacle {
    /// Creates the obstacle for a refusal by the node at `address`.
    pub(in crate::core) fn refused(address: &Arc<str>, refusal: &Refusal<'_>) -> Obstacle {
        let said = NodeError::of(refusal).into_owned();
        Obstacle::Refused(Arc::new((Arc::clone(address), said)))
    }

    /// True for a `Busy` refusal. It names a limit, and so explains a timeout better than the fate
    /// of the attempt that the deadline has cut short.
    #[inline]
    pub(in crate::core) fn is_busy(&self) -> bool {
        matches!(self, Obstacle::Refused(refused) if refused.1.code == Code::Busy.number())
    }
}

/// The reason why a connection failed or was closed.
#[derive(Clone, Debug)]
pub enum ConnectionError {
    /// An I/O error, as described by the driver.
    World(Arc<str>),
    /// A node refused the connection.
    Said(NodeError<'static>),
    /// Nothing was received for this long while a reply was due.
    Silent(Duration),
    /// The address did not answer within this time.
    NoAnswer(Duration),
    /// The node belongs to another cluster.
    OtherCluster,
    /// The node does not know its cluster's topology yet.
    NoCluster,
    /// The connection reached a different engine than the requested one.
    OtherEngine {
        /// The requested engine.
        wanted: u32,
        /// The engine that answered.
        got: u32,
    },
    /// The received bytes could not be decoded.
    Malformed(WireError),
    /// The node sent more notifications than the subscription's credit allows.
    PushedTooMuch,
    /// The node replied with this message kind, which is not a valid reply to the request.
    NoSuchAnswer(Kind),
    /// The connection is no longer needed.
    Unwanted,
}

impl ConnectionError {
    /// Creates an I/O error from its description.
    pub fn io(what: &str) -> ConnectionError {
        ConnectionError::World(Arc::from(what))
    }
}

/// An error that a node reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeError<'f> {
    /// The numeric value of the error's [`Code`].
    pub code: u16,
    /// The human-readable message, in UTF-8. It may be empty.
    pub text: Cow<'f, [u8]>,
    /// Details of what caused the refusal, if the node reported any.
    pub detail: Option<Detail<'f>>,
}

impl<'f> NodeError<'f> {
    /// Converts an error reply, borrowing its bytes.
    pub fn of(refusal: &Refusal<'f>) -> NodeError<'f> {
        // A detail that cannot be decoded is treated as absent.
        let detail = Detail::decode(refusal.detail).unwrap_or_default();
        NodeError { code: refusal.code, text: Cow::Borrowed(refusal.text), detail }
    }

    /// Copies any borrowed bytes, so that the error can outlive its frame.
    pub fn into_owned(self) -> NodeError<'static> {
        let text = Cow::Owned(self.text.into_owned());
        NodeError { code: self.code, text, detail: self.detail.map(Detail::into_owned) }
    }
}

/// A command or a notification for the driver. Finished calls are reported separately.
#[derive(Clone, Debug)]
pub enum Event {
    /// The driver must open a connection and send a hello on it.
    Connect {
        /// The id of the new connection.
        link: LinkId,
        /// The node's address, as `host:port`.
        address: Arc<str>,
        /// The engine to request in the hello.
        engine: u32,
    },
    /// The driver must close a connection. The core ignores any further input from it.
    Close {
        /// The connection to close.
        link: LinkId,
    },
    /// The first topology has arrived, so calls can be submitted.
    Ready,
    /// Startup failed: no topology arrived in time, the credential was refused, or the seed
    /// addresses belong to different clusters.
    Unreached {
        /// The seed addresses, each with its error.
        tried: Tried,
    },
    /// A node has accepted a subscription, and sends its notifications from now on.
    Subscribed {
        /// The subscription's id.
        subscription: SubscriptionId,
        /// The node's id.
        node: u32,
        /// The node's address.
        address: Arc<str>,
    },
    /// A notification has arrived.
    Pushed {
        /// The subscription's id.
        subscription: SubscriptionId,
        /// The cursor to pass to [`Core::ack_notifications`](crate::core::Core::ack_notifications)
        /// after reading the notification.
        cursor: u64,
        /// The encoded notification. The feed determines its message type.
        body: Box<[u8]>,
    },
    /// A subscription cannot reach any node that serves it. The core keeps retrying, and reports
    /// this once per outage.
    Untold {
        /// The subscription's id.
        subscription: SubscriptionId,
        /// The seed addresses, each with its error.
        tried: Tried,
    },
    /// A session's lease in a shard was confirmed or extended.
    Renewed {
        /// The session's key.
        session: SessionKey,
        /// The session's current lease.
        standing: SessionLease,
    },
    /// A session has ended, and everything that it held is lost. A new session replaces it, unless
    /// the core is shutting down.
    Ended {
        /// The session's key.
        session: SessionKey,
        /// The id of the ended session.
        id: SessionId,
        /// The reason why the session ended.
        why: SessionEnd,
    },
    /// Shutdown is complete: each session was closed, or the attempt failed or timed out. The
    /// driver may now stop the core.
    Left,
}

/// The outputs that the driver has yet to collect.
pub(in crate::core) struct Out<A> {
    pub finished: alloc::collections::VecDeque<Finished<'static, A>>,
    pub events: alloc::collections::VecDeque<Event>,
    /// Connections with bytes to be sent.
    pub dirty: Vec<LinkId>,
}

impl<A> Default for Out<A> {
    fn default() -> Out<A> {
        Out { finished: Default::default(), events: Default::default(), dirty: Vec::new() }
    }
}
