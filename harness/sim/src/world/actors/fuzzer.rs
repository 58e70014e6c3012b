//! A request fuzzer. It has no client core, and sends valid and invalid requests generated from
//! their declarations.
//!
//! Each request must be answered exactly once. An invalid one is refused with the code that its
//! validation gives. A valid one gets the reply that its kind declares, or an error of its family.
//! The fuzzer uses its own names and sessions, so its requests reach the log without affecting
//! other clients.

use crate::layout::EngineId;
use crate::layout::Layout;
use crate::workload::calls::NO_KIND;
use crate::workload::{gateways, lists, topics};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use crate::{Feature, Options};
use engine::ids::ConnId;
use engine::level::Level;
use engine::time::Duration;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use wire::cache::ops::{Op, Ttl, When};
use wire::catalog::Row;
use wire::limits::{APPLY_OPS_MAX, FRAME_BYTES_MAX, NAME_BYTES_MAX};
use wire::message::{
    AuthRead, AuthWrite, BackupBegin, CacheApply, CacheBatch, CacheCommands, CacheConfigure,
    CacheDelete, CacheExecute, CacheFetch, CacheRead, DetailedError, Error, FACTS, Hello,
    LockAcquireFor, LockGuarded, LockHandOver, LockTake, LockWatch, PushesRead, SessionOpenFor,
    TopologyPush, Watch, Welcome,
};
use wire::random::Random;
use wire::request::{Draw, Facts, Family};
use wire::{Call, Code, Header, Kind, Request};

/// The connection index reserved for the fuzzer. No simulated client uses it.
pub(in crate::world) const FUZZER: u32 = 904;
/// The fuzzer is enabled in one in this many simulation runs.
const FUZZED_ONE_IN: u64 = 4;
/// The longest pause between two requests, in milliseconds.
const PAUSE_MILLIS_MAX: u64 = 90;
/// On average, the fuzzer switches to another engine once in this many requests.
const MOVES_ONE_IN: u32 = 12;
/// On average, the fuzzer resends one in this many calls.
const REPEATS_ONE_IN: u32 = 8;
/// The number of sessions that the fuzzer uses.
const SESSIONS: u8 = 3;
/// The id of the fuzzer's first session is this byte, repeated.
const FIRST_SESSION: u8 = 0xe0;
/// A number that is higher than any node id, shard count or group id in the simulated cluster.
const NOWHERE: u64 = 50;
/// The maximum amount by which a generated duration exceeds its field's minimum, in milliseconds.
const MILLIS_MAX: u64 = 600;

const NAMES: [&[u8]; 4] = [b"stray/a", b"stray/b", b"stray/{c}/d", b"stray/e"];
/// The names for topic requests. They are separate from `NAMES`, so that the fuzzer never turns one
/// of its plain queues into a topic. The reference model treats every queue in `NAMES` as a plain
/// queue.
const TOPIC_NAMES: [&[u8]; 2] = [b"stray/t", b"stray/{c}/u"];
const NAME_TOO_LONG: &[u8] = &[b'n'; NAME_BYTES_MAX + 1];

/// Four encoded operation lists: one for a single key, one that may span shards, one that is too
/// long, and one that is truncated.
static LISTS: LazyLock<[Vec<u8>; 4]> = LazyLock::new(|| {
    let list = |keys: &[&[u8]]| {
        let ops = [Op::Add(1), Op::Put(&b"7"[..], Ttl::Ms(MILLIS_MAX), When::Absent), Op::Ttl];
        let mut list = Vec::new();
        keys.iter()
            .zip(ops.iter().cycle())
            .for_each(|(key, op)| lists::push(&mut list, true, key, *op));
        list
    };
    let mut cut = list(&NAMES);
    cut.pop();
    [list(&[NAMES[0]; 3]), list(&NAMES), list(&[NAMES[1]; APPLY_OPS_MAX + 1]), cut]
});

/// The reply that a request must get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Expected {
    /// The request must be refused with exactly this error code.
    Refusal(Code),
    /// The reply type declared for the request's kind, or an error that the request's family (such
    /// as locks or queues) can return.
    Answer,
}

#[derive(Clone, Copy)]
struct Asked {
    facts: Option<&'static Facts>,
    expected: Expected,
    /// True if the request is well formed and names the right shard. The engine may still refuse
    /// requests of its kind.
    is_valid: bool,
    /// True if the call was sent again, so this attempt may get no reply.
    is_replaced: bool,
    /// True if the request has a deadline.
    has_deadline: bool,
    /// True if the body was truncated. `BadMessage` is then an acceptable reply, even if the fuzzer
    /// itself can still decode the shortened body.
    is_cut: bool,
    /// True for a confirmed subscription. Notifications arrive under its request id.
    subscribes: bool,
    call: Option<Call>,
}

/// A simulated client that sends random requests, including ones that no real client would send.
pub(in crate::world) struct Fuzzer {
    rng: Random,
    /// True in a run with a rolling upgrade.
    has_older_builds: bool,
    /// The fuzzer's current connection: the engine, the incarnation of that engine's node, and the
    /// connection id.
    at: Option<(EngineId, u64, ConnId)>,
    generation: u32,
    /// The id of the last request sent. `before` is the id of the last request sent on the previous
    /// connection.
    request: u64,
    before: u64,
    sequence: u64,
    asked: BTreeMap<u64, Asked>,
    /// The last call, for resending: its header, body and expected reply.
    last_call: Option<(Header, Vec<u8>, Asked)>,
    /// The kind of each answered request and whether it was valid, for the coverage table.
    pub(in crate::world) answered: Vec<(&'static str, &'static str)>,
}

impl Fuzzer {
    pub(in crate::world) fn new(options: &Options) -> Fuzzer {
        let has_older_builds = options.has(Feature::Upgrades);
        let rng = Random::new(options.seed ^ 0x7374_7261_6e67_6500);
        let (asked, answered) = (BTreeMap::new(), Vec::new());
        let (generation, request, before, sequence) = (0, 0, 0, 0);
        let (at, last_call) = (None, None);
        Fuzzer {
            rng,
            has_older_builds,
            at,
            generation,
            request,
            before,
            sequence,
            asked,
            last_call,
            answered,
        }
    }

    /// True if a run includes the fuzzer. The model predicts its replies only while no Redis
    /// database is converted, and while no shard has a number that it uses for an impossible one.
    pub(in crate::world) fn runs_in(options: &Options, layout: Layout) -> bool {
        let is_predictable = !options.has(Feature::Redis) && u64::from(layout.target) < NOWHERE;
        options.seed.is_multiple_of(FUZZED_ONE_IN)
            && options.has(Feature::Clients)
            && is_predictable
    }

    /// Generates a valid or an invalid request: its header, body and expected reply.
    fn draw(&mut self, shards: u32) -> (Header, Vec<u8>, Asked) {
        let kind = FACTS[self.rng.usize(..FACTS.len())].kind();
        self.sequence += 1;
        let session = [FIRST_SESSION + self.rng.u8(..SESSIONS); 16];
        let call = Call { session, sequence: self.sequence, answered_below: self.sequence };
        let mut fields = Fields { rng: &mut self.rng, kind, call, shards };
        let request = Request::draw(kind, &mut fields).expect("the kind is a request's");
        let (mut body, name) = (Vec::new(), request.name());
        request.encode(&mut body);
        let right = name.map_or(self.rng.u32(..shards), |name| wire::name::shard(name, shards));
        let shard = if self.rng.u32(..12) == 0 { right + 1 } else { right };
        let deadline_ms = if self.rng.u32(..8) == 0 { self.rng.u32(1..200) } else { 0 };
        let kind = if self.rng.u32(..30) == 0 { NO_KIND } else { kind };
        let header = Header { shard, deadline_ms, ..Header::new(kind, 0) };
        let whole = body.len();
        self.corrupt(kind, &mut body);
        let asked = Asked { is_cut: body.len() < whole, ..Fuzzer::expect(&header, &body, shards) };
        (header, body, asked)
    }

    /// Sometimes truncates the body, or sets a field to a value out of its range.
    fn corrupt(&mut self, kind: Kind, body: &mut Vec<u8>) {
        let Some(facts) = Request::facts_of(kind) else { return };
        match self.rng.u32(..8) {
            0 => body.truncate(self.rng.usize(..body.len())),
            1 => {
                let rows = facts.message.rows();
                let bounded = |row: &&Row| matches!(row.ty, "u8" | "u32") && !row.must.is_empty();
                let bounded: Vec<&Row> = rows.iter().filter(bounded).collect();
                if let Some(row) = self.rng.choice(bounded) {
                    let at = body.len() - facts.message.fixed + row.at;
                    body[at..at + row.size].fill(0xee);
                }
            }
            _ => {}
        }
    }

    /// Determines the reply that a request must get.
    fn expect(header: &Header, body: &[u8], shards: u32) -> Asked {
        let facts = Request::facts_of(header.kind);
        let (expected, call, is_valid) = match Request::decode(header.kind, body) {
            Err(code) => (Expected::Refusal(code), None, false),
            Ok(request) => {
                let right = request.name().map(|name| wire::name::shard(name, shards));
                let of_shard = matches!(
                    request,
                    Request::Session(_) | Request::Lock(_) | Request::Queue(_) | Request::Cache(_)
                );
                let is_wrong =
                    header.shard >= shards || right.is_some_and(|shard| shard != header.shard);
                let expected = match header.kind {
                    // A connection accepts only one hello.
                    Hello::KIND => Expected::Refusal(Code::UnknownKind),
                    // The fuzzer has no credential.
                    AuthRead::KIND | AuthWrite::KIND => Expected::Refusal(Code::CredentialMissing),
                    _ if of_shard && is_wrong => Expected::Refusal(Code::WrongShard),
                    _ => Expected::Answer,
                };
                (expected, request.call(), expected != Expected::Refusal(Code::WrongShard))
            }
        };
        let (is_replaced, is_cut, subscribes) = (false, false, false);
        let has_deadline = header.deadline_ms > 0;
        Asked { facts, expected, is_valid, is_replaced, has_deadline, is_cut, subscribes, call }
    }

    /// The id of a request that still needs a reply, if any.
    fn waits_for(&self) -> Option<u64> {
        let mut open = self.asked.iter().filter(|(_, asked)| !asked.is_replaced);
        open.find(|(_, asked)| !asked.subscribes).map(|(request, _)| *request)
    }

    /// Checks the replies that an engine sends to the fuzzer.
    ///
    /// # Errors
    /// A reply is unexpected, or a duplicate.
    pub(in crate::world) fn on_sent(
        &mut self,
        from: (EngineId, u64),
        mut bytes: &[u8],
    ) -> Result<(), String> {
        if self.at.is_none_or(|(at, incarnation, _)| (at, incarnation) != from) {
            return Ok(());
        }
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            let (kind, request) = (frame.header.kind, frame.header.request);
            // Skip the welcome, and replies to an earlier connection.
            if request <= self.before || kind == Welcome::KIND {
                continue;
            }
            let Some(asked) = self.asked.remove(&request) else {
                return Err(format!("the fuzzer is answered twice: {kind:?} to {request}"));
            };
            let code = match kind {
                Error::KIND => {
                    let error = Error::decode(frame.body).map_err(|e| e.to_string())?;
                    Some(Code::from_number(error.code).ok_or("an unknown error code")?)
                }
                // Some protocol versions report an error as a `DetailedError`, so read the code
                // from that too.
                DetailedError::KIND => {
                    let error = DetailedError::decode(frame.body).map_err(|e| e.to_string())?;
                    Some(Code::from_number(error.code).ok_or("an unknown error code")?)
                }
                _ => None,
            };
            if asked.subscribes && (kind == TopologyPush::KIND || code == Some(Code::PushesUnread))
            {
                self.asked.insert(request, asked);
                continue;
            }
            if !asked.takes(kind, code, self.has_older_builds) {
                let name = asked.facts.map_or("no kind", |facts| facts.message.name);
                let expected = asked.expected;
                return Err(format!(
                    "the fuzzer's {name} is answered {kind:?} {code:?} and not {expected:?}"
                ));
            }
            if let Some(facts) = asked.facts {
                let how = if asked.is_valid { "right" } else { "wrong" };
                self.answered.push((facts.message.name, how));
                if facts.kind() == Watch::KIND && code.is_none() {
                    self.asked.insert(request, Asked { subscribes: true, ..asked });
                }
            }
        }
        Ok(())
    }
}

impl Asked {
    /// True if a reply of this kind, or with this error code, is acceptable.
    fn takes(&self, kind: Kind, code: Option<Code>, has_older_builds: bool) -> bool {
        let Some(facts) = self.facts else { return code == Some(Code::UnknownKind) };
        match (self.expected, code) {
            // The simulated older build knows neither `CacheDelete` nor the kinds of later feature
            // levels.
            (_, Some(Code::UnknownKind))
                if has_older_builds
                    && (facts.level > Level::OLDEST.0 || facts.kind() == CacheDelete::KIND) =>
            {
                true
            }
            (_, Some(Code::BadMessage)) if self.is_cut => true,
            (Expected::Refusal(expected), code) => code == Some(expected),
            (Expected::Answer, None) => {
                kind == facts.answer && facts.kind() != SessionOpenFor::KIND
            }
            (Expected::Answer, Some(Code::DeadlineExceeded)) => self.has_deadline,
            (Expected::Answer, Some(code)) => may_refuse(facts, code),
        }
    }
}

/// True if a valid request may be refused with this code.
fn may_refuse(facts: &Facts, code: Code) -> bool {
    use Code::*;
    let of_calls = facts.is_call && matches!(code, SessionUnknown | SequenceStale | StateFull);
    let led = matches!(code, NotLeader | Unavailable | Busy | LevelTooLow);
    match facts.family {
        // Requests that gateways use may also fail with `OwnerUnknown`, because the fuzzer never
        // names an existing owner. They may fail with `BadMessage` or `UnknownKind`, because it
        // never encloses a valid request.
        _ if gateways::KINDS.contains(&facts.kind()) => {
            led || of_calls || matches!(code, OwnerUnknown | BadMessage | UnknownKind)
        }
        // A generated `PushesRead` is refused because it does not name an existing subscription.
        Family::Connection => facts.kind() == PushesRead::KIND && code == BadMessage,
        // Only a leader may create a `SessionOpenFor`, so one from a client is a bad message.
        _ if facts.kind() == SessionOpenFor::KIND => led || code == BadMessage,
        Family::Session => led || matches!(code, SessionUnknown | StateFull),
        Family::Lock => {
            let own = matches!(code, LockHeld | LockTimeout | NotHolder | StaleFence | WaitersFull);
            let again = matches!(code, HeldShared | HeldAgain | HeldCounted | Deadlock);
            // Some kinds have further errors. The fields of a `LockAcquireFor` may be invalid in
            // combination. A `LockGuarded` encloses random bytes, so any error is accepted. A
            // `LockWatch` may name an unknown session.
            let mixed = match facts.kind() {
                LockAcquireFor::KIND => code == BadMessage,
                LockGuarded::KIND => true,
                LockWatch::KIND => code == SessionUnknown,
                _ => false,
            };
            led || of_calls
                || own
                || again
                || mixed
                || matches!(code, WeightTooLarge | Taken | NotWaiting)
        }
        Family::Queue if topics::is_topic_request(facts) => {
            // Randomly generated bytes may be invalid as rows or schedules, so these errors are
            // expected.
            let loose = matches!(
                code,
                BadMessage | PolicyUnfit | BadSchedule | ScheduleUnknown | SubscriptionUnfit
            );
            led || of_calls || loose || matches!(code, QueueEmpty | TopicUnknown | TopicChanged)
        }
        Family::Queue => {
            let of_queues =
                matches!(code, QueueEmpty | QueueFull | QueueMemory | QueueDisk | WaitersFull);
            led || of_calls || of_queues || matches!(code, MessageUnknown | StaleDelivery)
        }
        Family::Cache => {
            let of_cache = matches!(code, KeyUnknown | VersionMismatch | OverBudget | NotANumber);
            // Accept `BadMessage` for these kinds, because the fuzzer's random bytes may be invalid
            // as writes, key lists or namespaces.
            let loose = [CacheBatch::KIND, CacheRead::KIND, CacheConfigure::KIND];
            let sets_policy = facts.kind() == wire::message::CacheSetPolicy::KIND;
            let mixed = (loose.contains(&facts.kind()) || sets_policy) && code == BadMessage;
            let is_list = [CacheApply::KIND, CacheFetch::KIND].contains(&facts.kind())
                || facts.level >= Level::LAYOUTS.0;
            // The fuzzer draws the modulus of a shard's range at random.
            mixed
                || (facts.kind() == wire::message::ChannelWatch::KIND && code == WrongShard)
                || (is_list && matches!(code, BadMessage | BatchApart | HoldEnded))
                || led
                || of_calls
                || of_cache
                || matches!(code, ChangesForgotten | NotOwner | BudgetUnfit)
        }
        Family::Admin => {
            led || matches!(
                code,
                BadMessage | WrongShard | NodeUnknown | BackupGone | SettingInvalid
            )
        }
    }
}

/// Generates random values for a request's fields.
struct Fields<'c> {
    rng: &'c mut Random,
    kind: Kind,
    call: Call,
    /// The cluster's number of shards.
    shards: u32,
}

impl<'a> Draw<'a> for Fields<'_> {
    fn call(&mut self) -> Call {
        match self.rng.u32(..24) {
            0 => Call { session: [0; 16], ..self.call },
            1 => Call { sequence: 0, ..self.call },
            2 => Call { answered_below: self.call.sequence + 1, ..self.call },
            3 => Call { sequence: 1 << 40, answered_below: 1, ..self.call },
            _ => self.call,
        }
    }

    fn number(&mut self, field: &'static str, min: u64, max: u64) -> u64 {
        match field {
            // Admin requests get impossible values, so that they do not change the cluster.
            "node" | "shards" => self.rng.u64(NOWHERE..NOWHERE + 10),
            "engines" => u64::from(engine::limits::ENGINES_MAX) + self.rng.u64(1..11),
            // Always use 0 as the fencing token. Another value might happen to be the token of one
            // of the fuzzer's grants. The reference model never learns those tokens, so it could
            // not predict the outcome.
            "fence" if [LockTake::KIND, LockHandOver::KIND].contains(&self.kind) => 0,
            "after" if [CacheExecute::KIND, CacheCommands::KIND].contains(&self.kind) => {
                [min, max][self.rng.usize(..2)]
            }
            "group" if self.kind == BackupBegin::KIND => NOWHERE,
            "group" => self.rng.u64(0..u64::from(self.shards) + 2),
            _ if field.ends_with("_ms") => self.rng.u64(min..=max.min(min + MILLIS_MAX)),
            _ => match self.rng.u32(..4) {
                0 => min,
                1 => max,
                _ => self.rng.u64(min..=max.min(min.saturating_add(9))),
            },
        }
    }

    fn id(&mut self, field: &'static str) -> [u8; 16] {
        match field {
            "session" if self.rng.u32(..16) > 0 => self.call.session,
            "session" => [0; 16],
            "owner" => [self.rng.u8(..FIRST_SESSION); 16],
            // Avoid the ids of the clients' near caches. Real ids are random, so no stranger could
            // close one.
            _ => match self.rng.u8(..) {
                byte @ 0xa0..=0xaf => [byte + 0x10; 16],
                byte => [byte; 16],
            },
        }
    }

    fn bytes(&mut self, field: &'static str) -> &'a [u8] {
        match self.rng.u32(..24) {
            0 => b"",
            1 => NAME_TOO_LONG,
            _ if field == "ops" => &LISTS[self.rng.usize(..LISTS.len())],
            _ if Request::facts_of(self.kind).is_some_and(topics::is_topic_request) => {
                TOPIC_NAMES[self.rng.usize(..TOPIC_NAMES.len())]
            }
            _ => NAMES[self.rng.usize(..NAMES.len())],
        }
    }
}

impl World {
    /// Sends the fuzzer's next request.
    pub(in crate::world) fn step_fuzzer(&mut self) {
        if !self.is_faulty() {
            return;
        }
        let pause = Duration::from_millis(self.fuzzer.rng.u64(1..PAUSE_MILLIS_MAX));
        self.schedule(pause, Event::Fuzz);
        let connected =
            self.fuzzer.at.filter(|at| self.nodes[at.0.node as usize].incarnation == at.1);
        let moves = self.fuzzer.rng.u32(..MOVES_ONE_IN) == 0;
        let Some((at, incarnation, conn)) = connected.filter(|_| !moves) else {
            return self.reconnect_fuzzer();
        };
        let fuzzer = &mut self.fuzzer;
        let repeats = fuzzer.rng.u32(..REPEATS_ONE_IN) == 0;
        let (header, body, asked) = match fuzzer.last_call.take().filter(|_| repeats) {
            Some(last) => last,
            None => fuzzer.draw(self.layout.shards),
        };
        fuzzer.request += 1;
        let mut frame = Vec::new();
        let numbered = Header { request: fuzzer.request, ..header };
        wire::frame(&mut frame, &numbered, |out| out.extend_from_slice(&body));
        if asked.call.is_some() {
            let same = fuzzer.asked.values_mut().filter(|earlier| earlier.call == asked.call);
            same.for_each(|earlier| earlier.is_replaced = true);
            fuzzer.last_call = Some((header, body, asked));
        }
        fuzzer.asked.insert(fuzzer.request, asked);
        let takes = self.delay();
        self.schedule(takes, Event::Request { to: at, conn, incarnation, frame });
    }

    /// Reconnects the fuzzer to a random engine.
    fn reconnect_fuzzer(&mut self) {
        if let Some((at, _, conn)) = self.fuzzer.at.take() {
            self.deliver(at, Incoming::Closed(conn));
        }
        let fuzzer = &mut self.fuzzer;
        fuzzer.asked.clear();
        fuzzer.before = fuzzer.request;
        let node = fuzzer.rng.u32(..self.nodes.len() as u32);
        let at = EngineId { node, engine: self.layout.draw_engine(node, &mut fuzzer.rng) };
        if self.engine(at).is_none() {
            return;
        }
        let fuzzer = &mut self.fuzzer;
        fuzzer.generation += 1;
        let conn = ConnId { index: FUZZER, generation: fuzzer.generation };
        fuzzer.at = Some((at, self.nodes[node as usize].incarnation, conn));
        self.deliver(at, Incoming::Opened(conn));
    }

    /// The id of a fuzzer request that still needs a reply, if any.
    pub(in crate::world) fn unanswered_fuzz(&self) -> Option<u64> {
        let at = self.fuzzer.at;
        at.filter(|at| self.nodes[at.0.node as usize].incarnation == at.1)?;
        self.fuzzer.waits_for()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::message::{Done, Status, Topology};

    const AT: EngineId = EngineId { node: 0, engine: 0 };

    /// Creates a fuzzer that has sent this request.
    fn asked(kind: Kind, body: &[u8]) -> Fuzzer {
        let mut fuzzer = Fuzzer::new(&Options::only(1, crate::Features::NONE));
        fuzzer.at = Some((AT, 1, ConnId { index: FUZZER, generation: 1 }));
        fuzzer.asked.insert(1, Fuzzer::expect(&Header::new(kind, 1), body, 2));
        fuzzer
    }

    fn answer(fuzzer: &mut Fuzzer, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(kind, 1), body);
        fuzzer.on_sent((AT, 1), &frame).is_ok()
    }

    fn refuse(fuzzer: &mut Fuzzer, code: Code) -> bool {
        let error = Error { code: code.number(), retry_ms: 0, node: 0, engine: 0, text: b"" };
        answer(fuzzer, Error::KIND, |b| error.encode(b))
    }

    #[test]
    fn an_answer_too_many_or_of_another_kind_is_caught() {
        let mut body = Vec::new();
        Topology { known: 0 }.encode(&mut body);
        let done = |b: &mut Vec<u8>| Done { token: 0, index: 0 }.encode(b);
        assert!(!answer(&mut asked(Topology::KIND, &body), Done::KIND, done));
        let mut fuzzer = asked(Topology::KIND, &body);
        let facts = Request::facts_of(Topology::KIND).unwrap();
        assert!(answer(&mut fuzzer, facts.answer, |_| ()));
        assert!(!answer(&mut fuzzer, facts.answer, |_| ()), "the same once more");
    }

    #[test]
    fn a_wrong_request_that_is_taken_or_refused_for_another_reason_is_caught() {
        let mut body = Vec::new();
        Status { reserved: 1 }.encode(&mut body);
        let facts = Request::facts_of(Status::KIND).unwrap();
        assert!(refuse(&mut asked(Status::KIND, &body), Code::BadMessage));
        assert!(!refuse(&mut asked(Status::KIND, &body), Code::Busy));
        assert!(!answer(&mut asked(Status::KIND, &body), facts.answer, |_| ()));
        assert!(refuse(&mut asked(NO_KIND, b""), Code::UnknownKind));
        assert!(!refuse(&mut asked(NO_KIND, b""), Code::BadMessage));
    }
}
