//! Hidden aliases for the type and method names that released versions of the core export. They
//! keep existing applications compiling. New code does not use them.

use super::{
    CachedEntries, CallId, ConnectionError, Core, Moment, Numbering, SessionId, SessionKey,
    ShardRequest, SubscriptionId, Watermarks,
};
use core::time::Duration;
use wire::WireError;
use wire::message::CacheNews;

#[doc(hidden)]
pub use super::{
    AfterDeadline as After, CachedEntries as Copies, CachedEntry as LineCopy, ClusterMap as Map,
    ConnectionError as Trouble, LostWrites as Lost, MultiLock as Together, NodeError as Said,
    OwnedEntries as Owned, SessionEnd as End, SessionLease as Standing, SessionLoss as Loss,
    ShardRequest as Ask, Submission as Order, UnknownReason as Doubt, Watermarks as Marks,
    WriteBackOutcome as Backed, WriteOutcome as Wrote,
};

#[doc(hidden)]
impl<A: ShardRequest> Core<A> {
    pub fn ask_again(&mut self, now: Moment, id: CallId) {
        self.resend(now, id);
    }

    pub fn ask(&self, call: CallId) -> Option<&A> {
        self.request(call)
    }

    pub fn asks(&self) -> impl Iterator<Item = &A> {
        self.open_requests()
    }

    pub fn leave(&mut self, now: Moment, limit: Duration) {
        self.begin_shutdown(now, limit);
    }

    pub fn vanish(&mut self, now: Moment) {
        self.abort(now);
    }

    pub fn read_pushes(&mut self, now: Moment, id: SubscriptionId, cursor: u64) {
        self.ack_notifications(now, id, cursor);
    }

    pub fn believe(&mut self, now: Moment, shard: u32, node: u32) {
        self.set_leader(now, shard, node);
    }

    pub fn on_calendar(&mut self, now: Moment, node: u32, ms: u64) {
        self.on_wall_clock(now, node, ms);
    }

    pub fn host(&mut self, now: Moment, id: SessionId, numbering: Numbering) -> SessionKey {
        self.attach_session(now, id, numbering)
    }

    pub fn dismiss(&mut self, now: Moment, key: SessionKey) {
        self.detach_session(now, key);
    }

    pub fn beat(&mut self, now: Moment) {
        self.send_heartbeats(now);
    }

    pub fn is_beaten_since(&self, since: Moment) -> bool {
        self.is_confirmed_since(since)
    }

    pub fn beat_soon(&mut self, at: Moment) {
        self.schedule_heartbeats(at);
    }
}

#[doc(hidden)]
impl<V: AsRef<[u8]>> CachedEntries<V> {
    pub fn agent(&self) -> SessionId {
        self.id()
    }

    pub fn on_news(
        &mut self,
        now: Moment,
        request: (u32, u64, Moment),
        invalidations: &CacheNews<'_>,
    ) -> Result<(), WireError> {
        self.on_invalidations(now, request, invalidations)
    }
}

#[doc(hidden)]
impl Watermarks {
    pub fn on_marked(&mut self, asked: Moment, shard: u32, mark: u64) {
        self.on_watermark(asked, shard, mark);
    }
}

#[doc(hidden)]
impl ConnectionError {
    pub fn world(what: &str) -> ConnectionError {
        Self::io(what)
    }
}
