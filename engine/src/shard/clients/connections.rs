//! An engine's client connections, and their flow control in both directions.
//!
//! A request takes *credit* from its connection, and its reply returns the credit. Requests that may wait for long have
//! separate credit, and those that release something have a reserve. A large reply is admitted only while its client
//! keeps reading and the engine's output budgets allow it.

use super::access::{Access, Applicant, Rejection, Standing, Tenant, TenantId};
use super::caller::{Caller, Marks};
use super::followers::Followers;
use super::latencies::Latencies;
use super::timings::Timings;
use super::trail::Trail;
use crate::anonymous::Label;
use crate::ids::{ConnId, GroupId, SessionId};
use crate::limits::{
    ANSWER_SMALL_BYTES_MAX, ANSWERS_CLIENT_BYTES_MAX, ANSWERS_TURN_BYTES_MAX, CREDIT_BYTES,
    CREDIT_BYTES_RESERVED, CREDIT_FRAMES, CREDIT_FRAMES_RESERVED,
};
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::Policy;
use wire::bytes::u32_at;
use wire::limits::{CREDIT_NEAR_BYTES, CREDIT_NEAR_FRAMES, WINDOW_WAITS_MAX};
use wire::request::Facts;

/// From which version of the protocol on a refusal may come with a detail.
const DETAILS_FROM: u8 = 2;
/// How often a session's calls in a shard count as a sign of life.
const TOUCH_EVERY: Duration = Duration::from_millis(200);
/// Signs of life that a connection remembers, each at a place of its own. Two that share a place both count, more often
/// than they need.
const TOUCHES: usize = 1 << TOUCHES_BITS;
const TOUCHES_BITS: u32 = 3;

/// One connection.
#[derive(Clone)]
struct Conn {
    generation: u32,
    open: Open,
    /// Frames that are not answered yet.
    unanswered: Unanswered,
    /// The same of those that may wait for long: they take nothing from the others.
    unanswered_apart: Unanswered,
    /// When its calls last counted as signs of life.
    touches: Box<[Touch; TOUCHES]>,
    /// Whether it has to read before it gets more that is large.
    filled: bool,
    /// The version of the protocol that both speak.
    version: u8,
    tenant: TenantId,
}

/// Frames that are not answered yet.
#[derive(Clone, Copy, Default)]
struct Unanswered {
    frames: u32,
    /// What they are together.
    bytes: u64,
}

/// When calls last counted as a sign of life, and of which session in which shard.
#[derive(Clone, Copy)]
struct Touch {
    whose: (GroupId, SessionId),
    at: Time,
}

impl Touch {
    const NONE: Touch = Touch { whose: (GroupId(0), SessionId([0; 16])), at: Time::ZERO };

    /// Where it is remembered.
    fn place((GroupId(group), SessionId(session)): (GroupId, SessionId)) -> usize {
        let session = u32_at(&session, 0);
        // An engine's groups are alike in their last bits.
        let mixed = (group ^ session).wrapping_mul(0x9E37_79B9);
        (mixed >> (u32::BITS - TOUCHES_BITS)) as usize
    }
}

impl Conn {
    /// What a frame counts among until it is answered.
    #[inline]
    fn unanswered_of(&mut self, from: Caller) -> &mut Unanswered {
        if from.has(Marks::APART) { &mut self.unanswered_apart } else { &mut self.unanswered }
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
    /// Whether too much waits for all clients together.
    crowded: bool,
    /// What was answered in this turn that is larger than small, in bytes.
    answered: usize,
    /// How long answers took.
    pub(crate) latencies: Latencies,
    /// Where that time went, of some requests.
    pub(crate) timings: Timings,
    /// Their principals.
    pub(crate) access: Access,
    /// The audit events of their requests.
    pub(crate) trail: Trail,
    /// Their knowledge of the shard layout.
    pub(crate) followers: Followers,
}

impl Conns {
    /// A connection stands, and speaks this version of the protocol.
    pub fn open(&mut self, id: ConnId, version: u8) {
        let closed = Conn {
            generation: 0,
            open: Open::Closed,
            unanswered: Unanswered::default(),
            unanswered_apart: Unanswered::default(),
            touches: Box::new([Touch::NONE; TOUCHES]),
            filled: false,
            version,
            tenant: TenantId::ANONYMOUS,
        };
        let at = id.index as usize;
        if at >= self.conns.len() {
            self.conns.resize(at + 1, closed.clone());
        }
        assert!(self.conns[at].open == Open::Closed, "a connection's place is used once at a time");
        self.conns[at] = Conn { generation: id.generation, open: Open::Open, ..closed };
        self.open += 1;
    }

    /// A connection is gone.
    pub fn close(&mut self, id: ConnId) {
        if self.get(id).is_some() {
            self.conns[id.index as usize].open = Open::Closed;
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

    /// The principal of a connection. A closed one counts as anonymous, and is sent nothing.
    pub fn tenant_of(&self, id: ConnId) -> &Tenant {
        let conn = self.conns.get(id.index as usize).filter(|_| self.is_open(id));
        self.access.tenant(conn.map_or(TenantId::ANONYMOUS, |conn| conn.tenant))
    }

    /// Records the name and host of a connection's client.
    pub fn on_named(&mut self, id: ConnId, name: &str, host: &str) {
        if self.is_open(id) {
            self.followers.on_named(id, name, host);
            self.access.on_named(id, Label { name: name.into(), address: host.into() });
        }
    }

    /// Whether a connection's principal may add a row to a table. `rows` has the number of rows of each connection.
    pub fn is_within_share(
        &self,
        id: ConnId,
        fill: Fill,
        rows: impl Iterator<Item = (ConnId, usize)>,
    ) -> bool {
        let tenant = self.tenant_of(id);
        let own = rows.filter(|(conn, _)| self.tenant_of(*conn).principal == tenant.principal);
        tenant.standing() == Standing::Unrestricted
            || fill.admits(1, || own.map(|(_, count)| count as u64).sum())
    }

    /// Charges and audits the reply to a request with one of [`Marks::OBSERVED`].
    #[inline(never)]
    pub(super) fn observe(&mut self, to: Caller, refusal: Option<Code>, bytes: usize) {
        if to.has(Marks::AUDITED) {
            self.trail.end(to, refusal);
        }
        let tenant = self.get(to.conn).map(|conn| conn.tenant);
        if let Some(tenant) = tenant.filter(|_| to.has(Marks::METERED)) {
            self.access.on_reply(self.latencies.now, tenant, bytes);
        }
    }

    /// Whether it knows what a refusal with a detail is.
    pub fn reads_details(&mut self, id: ConnId) -> bool {
        self.get(id).is_some_and(|conn| conn.version >= DETAILS_FROM)
    }

    /// The code that a caller understands in place of `code`.
    pub fn code_for(&mut self, to: Caller, code: Code) -> Code {
        self.get(to.conn).map_or(code, |conn| code.for_client(conn.version, to.kind))
    }

    /// How many are open.
    pub fn open_count(&self) -> u32 {
        self.open
    }

    /// A frame that will be answered came in. False: the credit is used up, answer so.
    ///
    /// What gives something back finds a place when the credit is used up: were a client's frames all
    /// acquires that wait for its own release, none would ever be answered.
    pub fn admit(&mut self, from: Caller, facts: Option<&Facts>) -> bool {
        self.admit_for(from, facts).0
    }

    /// As [`Conns::admit`], and also returns the connection's tenant.
    #[inline]
    pub fn admit_for(&mut self, from: Caller, facts: Option<&Facts>) -> (bool, TenantId) {
        let Some(conn) = self.get(from.conn) else { return (false, TenantId::ANONYMOUS) };
        let (tenant, unanswered) = (conn.tenant, conn.unanswered_of(from));
        unanswered.frames += 1;
        unanswered.bytes += u64::from(from.bytes);
        let (frames, bytes) = match facts {
            Some(facts) if from.has(Marks::APART) && wire::lines::renews_lease(facts.kind()) => {
                (WINDOW_WAITS_MAX as u32 + CREDIT_NEAR_FRAMES, CREDIT_BYTES + CREDIT_NEAR_BYTES)
            }
            _ if from.has(Marks::APART) => (WINDOW_WAITS_MAX as u32, CREDIT_BYTES),
            Some(facts) if facts.gives_back => {
                (CREDIT_FRAMES + CREDIT_FRAMES_RESERVED, CREDIT_BYTES + CREDIT_BYTES_RESERVED)
            }
            _ => (CREDIT_FRAMES, CREDIT_BYTES),
        };
        (unanswered.frames <= frames && unanswered.bytes <= u64::from(bytes), tenant)
    }

    /// A frame is answered: its credit comes back. False: the connection is gone.
    pub fn settle(&mut self, from: Caller) -> bool {
        let Some(conn) = self.get(from.conn) else { return false };
        let (bytes, unanswered) = (u64::from(from.bytes), conn.unanswered_of(from));
        assert!(unanswered.frames > 0, "a frame is answered once");
        assert!(unanswered.bytes >= bytes, "an answer gives back what its frame took");
        unanswered.frames -= 1;
        unanswered.bytes -= bytes;
        true
    }

    /// A frame will never be answered.
    pub fn forsake(&mut self, from: Caller) {
        self.settle(from);
        if from.has(Marks::AUDITED) {
            self.trail.end(from, Some(Code::Unavailable));
        }
        self.timings.on_forsaken(from);
    }

    /// Much waits for a connection: it has to read first.
    pub fn fill(&mut self, id: ConnId) {
        if let Some(conn) = self.get(id) {
            conn.filled = true;
        }
    }

    /// It has read. False: it is gone.
    pub fn drain(&mut self, id: ConnId) -> bool {
        self.get(id).map(|conn| conn.filled = false).is_some()
    }

    /// Too much waits for all clients together, or no longer does.
    pub fn crowd(&mut self, crowded: bool) {
        self.crowded = crowded;
    }

    /// A turn ended.
    pub fn end_turn(&mut self) {
        self.answered = 0;
    }

    /// Whether a connection may be given more in a later turn, without anything else happening.
    pub fn is_open_to(&mut self, id: ConnId) -> bool {
        let crowded = self.crowded;
        self.get(id).is_some_and(|conn| !conn.filled && !crowded)
    }

    /// Whether an answer with a value of so many bytes may be given now to a connection for which `waiting` bytes of
    /// this turn wait. If so it counts.
    pub fn takes(&mut self, to: ConnId, waiting: usize, bytes: usize) -> bool {
        if bytes <= ANSWER_SMALL_BYTES_MAX {
            return true;
        }
        let enough = self.crowded || self.answered >= ANSWERS_TURN_BYTES_MAX;
        // One that is gone takes anything: nobody waits for it.
        let Some(conn) = self.get(to) else { return true };
        if enough || conn.filled || waiting >= ANSWERS_CLIENT_BYTES_MAX {
            return false;
        }
        self.answered += bytes;
        true
    }

    /// Whether a session's call in a shard, on this connection, is to count as a sign of life: now and then.
    pub fn touches(&mut self, id: ConnId, whose: (GroupId, SessionId), now: Time) -> bool {
        let Some(conn) = self.get(id) else { return false };
        let touch = &mut conn.touches[Touch::place(whose)];
        let due = touch.whose != whose || now.since(touch.at) >= TOUCH_EVERY;
        if due {
            *touch = Touch { whose, at: now };
        }
        due
    }

    /// Whether a connection still stands.
    pub fn is_open(&self, id: ConnId) -> bool {
        let conn = self.conns.get(id.index as usize);
        conn.is_some_and(|conn| conn.generation == id.generation && conn.open == Open::Open)
    }

    fn get(&mut self, id: ConnId) -> Option<&mut Conn> {
        let conn = self.conns.get_mut(id.index as usize)?;
        (conn.generation == id.generation && conn.open == Open::Open).then_some(conn)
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
    fn an_answer_never_reaches_the_next_user_of_a_place() {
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
    fn only_who_speaks_version_2_is_told_how_things_stood() {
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

    /// Admits `full` frames of `bytes` each, which use the credit up; sees the next refused, and one
    /// admitted again after an answer.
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
