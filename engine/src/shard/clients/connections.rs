//! An engine's client connections, and their flow control in both directions.
//!
//! *Credit* limits the number and total size of a connection's unanswered requests. A request takes
//! credit, and its reply returns it. Requests that may wait for a long time have separate credit.
//! Requests that release a resource, such as a lock, may also use reserved credit, so they are
//! accepted when the ordinary credit is used up.
//!
//! A large reply is sent only while its client keeps reading and the engine's output budgets allow
//! it.

use super::access::{Access, Applicant, Rejection, ShareLimit, Tenant, TenantId};
use super::caller::{Caller, CallerFlags};
use super::followers::Followers;
use super::latencies::Latencies;
use super::rates::{Reply, count_answered};
use super::refusals::{Reason, Refusals};
use super::timings::Timings;
use super::trail::AuditTrail;
use crate::anonymous::Label;
use crate::ids::{ConnId, GroupId, SessionId};
use crate::limits::{
    ANSWER_SMALL_BYTES_MAX, ANSWERS_CLIENT_BYTES_MAX, ANSWERS_TURN_BYTES_MAX, CREDIT_BYTES,
    CREDIT_BYTES_RESERVED, CREDIT_FRAMES, CREDIT_FRAMES_RESERVED,
};
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::Policy;
use wire::bytes::u32_at;
use wire::limits::{CREDIT_NEAR_BYTES, CREDIT_NEAR_FRAMES, WINDOW_WAITS_MAX};
use wire::request::Facts;

/// The first protocol version in which an error may carry a detail.
const DETAILS_FROM: u8 = 2;
/// The minimum interval at which a session's calls to a shard count as heartbeats, and so renew the
/// session.
const TOUCH_EVERY: Duration = Duration::from_millis(200);
/// The size of each connection's hash table of `Touch` records, which limit how often a session's
/// calls count as heartbeats. Two sessions that collide overwrite each other's record. They are
/// then renewed more often than necessary, which is harmless.
const TOUCHES: usize = 1 << TOUCHES_BITS;
const TOUCHES_BITS: u32 = 3;

/// One connection.
#[derive(Clone)]
struct Conn {
    generation: u32,
    open: Open,
    /// The credit in use by unanswered ordinary requests.
    unanswered: Unanswered,
    /// The credit in use by unanswered requests that may wait for a long time. Such requests have a
    /// separate limit.
    unanswered_long_wait: Unanswered,
    /// The times at which calls last counted as heartbeats, by shard and session.
    touches: Box<[Touch; TOUCHES]>,
    /// True if the client must read its pending output before it gets another large reply.
    is_full: bool,
    /// The negotiated protocol version.
    version: u8,
    tenant: TenantId,
    /// What a listing of clients shows. An operator's connection has none.
    client: Option<Box<Client>>,
    /// The unanswered lists whose charge may be refunded, oldest first. The credit bounds their
    /// number.
    lists: VecDeque<ChargedList>,
}

/// A request that a rate quota has counted as several. A [`Caller`] has no room for the number.
#[derive(Clone, Copy)]
struct ChargedList {
    /// The request's id.
    request: u64,
    /// The number of requests that it has counted as.
    requests: u32,
}

#[derive(Clone)]
struct Client {
    label: Label,
    /// The session whose heartbeat last came over the connection.
    session: Option<SessionId>,
}

/// An open connection of a client, in a listing.
pub struct Listed<'a> {
    /// The cursor at which a listing continues with this connection.
    pub index: u64,
    /// The client's name and address.
    pub label: &'a Label,
    /// The principal that the connection acts for.
    pub tenant: &'a Tenant,
    /// The session whose heartbeat last came over the connection.
    pub session: Option<SessionId>,
}

/// The number and total size of a connection's unanswered request frames.
#[derive(Clone, Copy, Default)]
struct Unanswered {
    frames: u32,
    /// The total size of the unanswered request frames, in bytes.
    bytes: u64,
}

/// The time at which a session's call to a shard last counted as a heartbeat.
#[derive(Clone, Copy)]
struct Touch {
    key: (GroupId, SessionId),
    at: Time,
}

impl Touch {
    const NONE: Touch = Touch { key: (GroupId(0), SessionId([0; 16])), at: Time::ZERO };

    /// The slot for a shard and session.
    fn slot((GroupId(group), SessionId(session)): (GroupId, SessionId)) -> usize {
        let session = u32_at(&session, 0);
        // Mix the bits, because the groups of one engine have similar low bits.
        let mixed = (group ^ session).wrapping_mul(0x9E37_79B9);
        (mixed >> (u32::BITS - TOUCHES_BITS)) as usize
    }
}

impl Conn {
    /// The credit account to which a request is charged until it is answered.
    #[inline]
    fn unanswered_of(&mut self, from: Caller) -> &mut Unanswered {
        if from.has(CallerFlags::LONG_WAIT) {
            &mut self.unanswered_long_wait
        } else {
            &mut self.unanswered
        }
    }

    /// Forgets a request that ends, and returns the number of requests that it has counted as, if
    /// it is a recorded list.
    #[inline]
    fn take_list(&mut self, from: Caller) -> Option<u32> {
        if !from.has(CallerFlags::LISTED) {
            return None;
        }

        let at = self.lists.iter().position(|list| list.request == from.request)?;
        self.lists.remove(at).map(|list| list.requests)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Open {
    Open,
    Closed,
}

/// All connections of an engine.
#[derive(Default)]
pub struct Conns {
    conns: Vec<Conn>,
    open: u32,
    /// True if the unsent output of all connections together is over its limit.
    is_congested: bool,
    /// The total size of the large replies sent in this loop iteration, in bytes.
    answered: usize,
    /// Histograms of reply latency.
    pub(crate) latencies: Latencies,
    /// The requests that were refused for lack of room.
    pub(crate) refusals: Refusals,
    /// The time breakdown of slow and traced requests.
    pub(crate) timings: Timings,
    /// The principal that each connection acts as.
    pub(crate) access: Access,
    /// The audit events of the connections' requests.
    pub(crate) trail: AuditTrail,
    /// Tracks which clients have subscribed to shard layout changes, and which assume a fixed shard
    /// count.
    pub(crate) followers: Followers,
}

impl Conns {
    /// Counts `count` refusals, if their reason is a lack of room.
    pub(in crate::shard) fn count_refusals(&mut self, reason: Reason, count: u64) {
        self.refusals.count(self.latencies.now, reason, count);
    }

    /// Registers a new connection with its negotiated protocol version.
    pub fn open(&mut self, id: ConnId, version: u8) {
        let closed = Conn {
            generation: 0,
            open: Open::Closed,
            unanswered: Unanswered::default(),
            unanswered_long_wait: Unanswered::default(),
            touches: Box::new([Touch::NONE; TOUCHES]),
            is_full: false,
            version,
            tenant: TenantId::ANONYMOUS,
            client: None,
            lists: VecDeque::new(),
        };

        // The table is indexed by the connection's id. Any gap is filled with closed connections.
        let at = id.index as usize;
        if at >= self.conns.len() {
            self.conns.resize(at + 1, closed.clone());
        }

        assert!(self.conns[at].open == Open::Closed, "a connection's place is used once at a time");
        self.conns[at] = Conn { generation: id.generation, open: Open::Open, ..closed };
        self.open += 1;
    }

    /// Unregisters a closed connection.
    pub fn close(&mut self, id: ConnId) {
        if self.get(id).is_some() {
            self.conns[id.index as usize].open = Open::Closed;
            self.conns[id.index as usize].client = None;
            self.open -= 1;
            self.timings.on_closed(id);
            self.access.log_out(self.latencies.now, id);
            self.followers.on_closed(id);
        }
    }

    /// Authenticates a connection that has just been opened.
    ///
    /// # Errors
    /// The reason why it must be closed.
    pub fn log_in(
        &mut self,
        id: ConnId,
        applicant: Applicant<'_>,
        policy: &Policy,
        unix_ms: u64,
    ) -> Result<(), Rejection> {
        assert!(self.is_open(id), "a closed connection would never log out");
        self.conns[id.index as usize].tenant =
            self.access.log_in(id, applicant, policy, unix_ms)?;
        Ok(())
    }

    /// Returns a connection's principal. A closed connection counts as anonymous, and is sent
    /// nothing.
    pub fn tenant_of(&self, id: ConnId) -> &Tenant {
        let conn = self.conns.get(id.index as usize).filter(|_| self.is_open(id));
        self.access.tenant(conn.map_or(TenantId::ANONYMOUS, |conn| conn.tenant))
    }

    /// Records the name and host of a connection's client.
    pub fn on_named(&mut self, id: ConnId, name: &str, host: &str) {
        if self.is_open(id) {
            self.followers.on_named(id, name, host);
            let label = Label { name: name.into(), address: host.into() };
            self.access.on_named(id, label.clone());
            self.conns[id.index as usize].client = Some(Box::new(Client { label, session: None }));
        }
    }

    /// Records the session that a connection keeps alive.
    pub fn on_heartbeat(&mut self, id: ConnId, session: SessionId) {
        if let Some(client) = self.get(id).and_then(|conn| conn.client.as_mut()) {
            client.session = Some(session);
        }
    }

    /// Lists the connections of clients, from the one with this index.
    pub fn listed_from(&self, index: u64) -> impl Iterator<Item = Listed<'_>> {
        let later = (0..).zip(&self.conns).skip(usize::try_from(index).unwrap_or(usize::MAX));
        later.filter_map(|(index, conn)| {
            let Client { label, session } = conn.client.as_deref()?;
            Some(Listed {
                index,
                label,
                tenant: self.access.tenant(conn.tenant),
                session: *session,
            })
        })
    }

    /// True if a connection's principal may add a row to a table that all principals use, without
    /// exceeding its share of the table's capacity. `rows` gives the number of rows that each
    /// connection has in the table.
    pub fn is_within_share(
        &self,
        id: ConnId,
        fill: Fill,
        rows: impl Iterator<Item = (ConnId, usize)>,
    ) -> bool {
        let tenant = self.tenant_of(id);
        let own = rows.filter(|(conn, _)| self.tenant_of(*conn).principal == tenant.principal);
        tenant.share_limit() == ShareLimit::Unrestricted
            || fill.admits(1, || own.map(|(_, count)| count as u64).sum())
    }

    /// Records that a list has counted as `requests` requests, so that they can be refunded.
    /// Returns the flags that its caller must then carry.
    #[inline(never)]
    pub fn on_list_charged(&mut self, from: Caller, requests: u32) -> CallerFlags {
        let Some(conn) = self.get(from.conn) else { return CallerFlags::NONE };

        // A client that reuses the id of an unanswered list could get the wrong list refunded.
        if conn.lists.iter().any(|list| list.request == from.request) {
            return CallerFlags::NONE;
        }

        conn.lists.push_back(ChargedList { request: from.request, requests });
        CallerFlags::REFUNDABLE.and(CallerFlags::LISTED)
    }

    /// Refunds an attempt that arrived before an earlier attempt of its call was applied. Returns
    /// the caller with the flags that its reply then needs.
    #[cold]
    pub fn on_repeat(&mut self, from: Caller) -> Caller {
        let conn = self.get(from.conn).filter(|_| from.has(CallerFlags::REFUNDABLE));
        let Some(conn) = conn else { return from };

        let tenant = conn.tenant;
        let list_requests = conn.take_list(from);
        let is_refunded = self.access.refund(self.latencies.now, tenant, from, list_requests);

        let caller = from.without(CallerFlags::REFUNDABLE.and(CallerFlags::LISTED));
        if is_refunded { caller.with(CallerFlags::REPEATED) } else { caller }
    }

    /// Refunds the steps of a request that have no row among `rows`, because its sender repeats
    /// them.
    #[cold]
    pub fn refund_unanswered(&mut self, to: Caller, rows: &[u8]) {
        let Some(conn) = self.get(to.conn) else { return };
        let list = conn.lists.iter().find(|it| it.request == to.request);
        let charged = list.filter(|_| to.has(CallerFlags::LISTED)).map_or(1, |it| it.requests);
        let tenant = conn.tenant;

        let unanswered = charged.saturating_sub(count_answered(rows) as u32);
        if unanswered > 0 {
            let bytes = u64::from(to.bytes) * u64::from(unanswered) / u64::from(charged);
            let rest = Caller { bytes: bytes as u32, ..to };
            self.access.refund(self.latencies.now, tenant, rest, Some(unanswered));
        }
    }

    /// Records a reply in the audit trail and charges it to the tenant, as the caller's flags
    /// require. Called for requests that have a flag in [`CallerFlags::OBSERVED`].
    #[inline(never)]
    pub(super) fn audit_and_meter(&mut self, to: Caller, refusal: Option<Code>, bytes: usize) {
        if to.has(CallerFlags::AUDITED) {
            self.trail.end(to, refusal);
        }

        if to.has(CallerFlags::METERED.and(CallerFlags::REFUNDABLE))
            && let Some(conn) = self.get(to.conn)
        {
            let tenant = conn.tenant;
            let reply = Reply { to, list_requests: conn.take_list(to), refusal, bytes };
            self.access.on_reply(self.latencies.now, tenant, &reply);
        }
    }

    /// True if the connection's protocol version supports errors with a detail.
    pub fn reads_details(&mut self, id: ConnId) -> bool {
        self.get(id).is_some_and(|conn| conn.version >= DETAILS_FROM)
    }

    /// Translates `code` into an error code that the caller's protocol version knows.
    pub fn code_for(&mut self, to: Caller, code: Code) -> Code {
        self.get(to.conn).map_or(code, |conn| code.for_client(conn.version, to.kind))
    }

    /// The number of open connections.
    pub fn open_count(&self) -> u32 {
        self.open
    }

    /// Takes credit for a request. False if the credit is used up; the request must then be
    /// answered with an error.
    ///
    /// Requests that release something may also use reserved credit. Otherwise a client could
    /// deadlock, with all of its credit taken by acquires that wait for its own release.
    pub fn admit(&mut self, from: Caller, facts: Option<&Facts>) -> bool {
        let (is_admitted, _) = self.charge_credit(from, facts);
        is_admitted
    }

    /// Charges a request to its connection's flow-control credit. Returns whether it is within the
    /// credit, as [`Conns::admit`] does, and the connection's tenant.
    #[inline]
    pub fn charge_credit(&mut self, from: Caller, facts: Option<&Facts>) -> (bool, TenantId) {
        let Some(conn) = self.get(from.conn) else { return (false, TenantId::ANONYMOUS) };
        let tenant = conn.tenant;

        // A refused request takes credit too, because its error reply gives the credit back.
        let unanswered = conn.unanswered_of(from);
        unanswered.frames += 1;
        unanswered.bytes += u64::from(from.bytes);

        let (frames_max, bytes_max) = credit_limits(from, facts);
        let is_admitted =
            unanswered.frames <= frames_max && unanswered.bytes <= u64::from(bytes_max);
        (is_admitted, tenant)
    }

    /// Gives back the flow-control credit of a request that is being answered. Returns false if the
    /// connection has closed.
    pub fn return_credit(&mut self, from: Caller) -> bool {
        let Some(conn) = self.get(from.conn) else { return false };
        let bytes = u64::from(from.bytes);
        let unanswered = conn.unanswered_of(from);
        assert!(unanswered.frames > 0, "a frame is answered once");
        assert!(unanswered.bytes >= bytes, "an answer gives back what its frame took");

        unanswered.frames -= 1;
        unanswered.bytes -= bytes;
        true
    }

    /// Gives back the flow-control credit of a request that will never be answered, and ends the
    /// request's audit and timing records.
    pub fn abandon(&mut self, from: Caller) {
        self.return_credit(from);
        if let Some(conn) = self.get(from.conn) {
            conn.take_list(from);
        }
        if from.has(CallerFlags::AUDITED) {
            self.trail.end(from, Some(Code::Unavailable));
        }
        self.timings.on_abandoned(from);
    }

    /// Marks a connection's output buffer as full, so that large replies to it are deferred.
    pub fn mark_full(&mut self, id: ConnId) {
        if let Some(conn) = self.get(id) {
            conn.is_full = true;
        }
    }

    /// Records that a client has read its pending output. Returns false if the connection has
    /// closed.
    pub fn on_drained(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.get(id) else { return false };
        conn.is_full = false;
        true
    }

    /// Records whether the unsent output of all connections together is over its limit.
    pub fn set_congested(&mut self, is_congested: bool) {
        self.is_congested = is_congested;
    }

    /// Resets the budget for large replies at the end of a loop iteration.
    pub fn end_turn(&mut self) {
        self.answered = 0;
    }

    /// True if the connection is open, its output buffer is not full, and the engine's total output
    /// is not congested. Unlike `admits_reply`, this ignores the budgets that reset with each loop
    /// iteration.
    pub fn accepts_large_replies(&mut self, id: ConnId) -> bool {
        let is_congested = self.is_congested;
        self.get(id).is_some_and(|conn| !conn.is_full && !is_congested)
    }

    /// True if a reply with a value of `bytes` may be sent now; it is then charged to this
    /// iteration's budget. `waiting` is the output already queued for the connection in this
    /// iteration.
    pub fn admits_reply(&mut self, to: ConnId, waiting: usize, bytes: usize) -> bool {
        if bytes <= ANSWER_SMALL_BYTES_MAX {
            return true;
        }

        let over_budget = self.is_congested || self.answered >= ANSWERS_TURN_BYTES_MAX;
        // A reply to a closed connection is dropped, so it need not be deferred.
        let Some(conn) = self.get(to) else { return true };
        if over_budget || conn.is_full || waiting >= ANSWERS_CLIENT_BYTES_MAX {
            return false;
        }

        self.answered += bytes;
        true
    }

    /// True if a session's call to a shard should count as a heartbeat. About one call per
    /// `TOUCH_EVERY` does.
    pub fn counts_as_heartbeat(
        &mut self,
        id: ConnId,
        key: (GroupId, SessionId),
        now: Time,
    ) -> bool {
        let Some(conn) = self.get(id) else { return false };
        let touch = &mut conn.touches[Touch::slot(key)];
        let due = touch.key != key || now.since(touch.at) >= TOUCH_EVERY;
        if due {
            *touch = Touch { key, at: now };
        }
        due
    }

    /// True if the connection is still open.
    pub fn is_open(&self, id: ConnId) -> bool {
        let conn = self.conns.get(id.index as usize);
        conn.is_some_and(|conn| conn.generation == id.generation && conn.open == Open::Open)
    }

    fn get(&mut self, id: ConnId) -> Option<&mut Conn> {
        let conn = self.conns.get_mut(id.index as usize)?;
        (conn.generation == id.generation && conn.open == Open::Open).then_some(conn)
    }
}

/// The number of frames and of bytes that a connection may have unanswered, for a request with
/// these `facts` to be admitted. Requests that may wait for long are counted separately.
#[inline]
fn credit_limits(from: Caller, facts: Option<&Facts>) -> (u32, u32) {
    if from.has(CallerFlags::LONG_WAIT) {
        // A near cache's lease renewals have extra credit, beyond that of other long waits.
        let renews_lease = facts.is_some_and(|facts| wire::message::renews_lease(facts.kind()));
        if renews_lease {
            (WINDOW_WAITS_MAX as u32 + CREDIT_NEAR_FRAMES, CREDIT_BYTES + CREDIT_NEAR_BYTES)
        } else {
            (WINDOW_WAITS_MAX as u32, CREDIT_BYTES)
        }
    } else if facts.is_some_and(|facts| facts.gives_back) {
        // A request that releases something may use the reserved credit.
        (CREDIT_FRAMES + CREDIT_FRAMES_RESERVED, CREDIT_BYTES + CREDIT_BYTES_RESERVED)
    } else {
        (CREDIT_FRAMES, CREDIT_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::Outbox;
    use crate::ids::Index;
    use crate::shard::clients::responder::{Hint, Responder};
    use wire::Detail;
    use wire::header::VERSION;
    use wire::limits::FRAME_BYTES_MAX;
    use wire::message::{CachePut, DetailedError, Error, LockAcquire, LockRelease};

    #[test]
    fn a_reply_never_reaches_the_next_connection_in_a_slot() {
        let (mut conns, mut outbox) = (Conns::default(), Outbox::default());
        let first = ConnId { index: 0, generation: 1 };
        conns.open(first, VERSION);
        conns.close(first);
        conns.open(ConnId { index: 0, generation: 2 }, VERSION);
        let mut responder = Responder::new(&mut conns, &mut outbox);
        responder.done(Caller { bytes: 60, ..Caller::of(first, 7) }, 1, Index(1));
        assert!(outbox.is_empty());
    }

    #[test]
    fn only_clients_of_version_2_get_error_details() {
        let (mut conns, mut outbox) = (Conns::default(), Outbox::default());
        for (index, version, kind) in [(0, 1, Error::KIND), (1, 2, DetailedError::KIND)] {
            let caller = Caller { bytes: 60, ..Caller::of(ConnId { index, generation: 0 }, 7) };
            conns.open(caller.conn, version);
            conns.admit(caller, Some(CachePut::FACTS));
            let mut responder = Responder::new(&mut conns, &mut outbox);
            responder.detailed_error(caller, Code::VersionMismatch, &Detail::Version(9));
            let frame =
                wire::split(outbox.to(index), FRAME_BYTES_MAX).unwrap().expect("it answers");
            assert_eq!((frame.header.kind, frame.header.request), (kind, 7));
        }
        let frame = wire::split(outbox.to(1), FRAME_BYTES_MAX).unwrap().expect("it answers");
        let error = DetailedError::decode(frame.body).unwrap();
        assert_eq!(Detail::decode(error.detail), Ok(Some(Detail::Version(9))));
    }

    /// Uses up the credit with `full` frames of `bytes` each. Checks that the next frame is
    /// refused, and that a reply makes room for another.
    fn use_up(full: u32, bytes: u32) {
        let (mut conns, mut outbox) = (Conns::default(), Outbox::default());
        let conn = ConnId { index: 3, generation: 0 };
        let caller = |request| Caller { bytes, ..Caller::of(conn, request) };
        conns.open(conn, VERSION);
        (0..full).for_each(|at| assert!(conns.admit(caller(u64::from(at)), Some(CachePut::FACTS))));
        assert!(!conns.admit(caller(5000), Some(CachePut::FACTS)));
        let mut responder = Responder::new(&mut conns, &mut outbox);
        responder.error(caller(5000), Code::Busy, Hint::retry(1));
        assert!(
            !conns.admit(caller(5001), Some(CachePut::FACTS)),
            "a refusal gives back only what the refused frame took"
        );
        let mut responder = Responder::new(&mut conns, &mut outbox);
        responder.error(caller(5001), Code::Busy, Hint::retry(1));
        responder.done(caller(0), 1, Index(1));
        assert!(conns.admit(caller(5002), Some(CachePut::FACTS)));
    }

    #[test]
    fn credit_in_frames_is_used_up_and_comes_back_with_answers() {
        use_up(CREDIT_FRAMES, 60);
    }

    #[test]
    fn credit_in_bytes_is_used_up_and_comes_back_with_answers() {
        use_up(4, CREDIT_BYTES / 4);
    }

    #[test]
    fn a_release_is_admitted_when_acquires_used_the_credit_up_but_not_without_bound() {
        let mut conns = Conns::default();
        let conn = ConnId { index: 0, generation: 0 };
        let caller = |request: u32| Caller { bytes: 100, ..Caller::of(conn, request.into()) };
        conns.open(conn, VERSION);
        (0..CREDIT_FRAMES).for_each(|n| assert!(conns.admit(caller(n), Some(LockAcquire::FACTS))));
        for n in 0..CREDIT_FRAMES_RESERVED {
            assert!(conns.admit(caller(CREDIT_FRAMES + n), Some(LockRelease::FACTS)));
        }
        assert!(!conns.admit(caller(9_000), Some(LockRelease::FACTS)));
    }
}
