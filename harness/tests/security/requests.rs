//! Tests the authorization of every request kind in the protocol catalog.
//!
//! Each request is the catalog's example, with its lock, queue and key names moved under `a/`. It
//! is sent by:
//! - a caller without a credential;
//! - a principal without permissions;
//! - another tenant, which has every verb on `b/`;
//! - an authorized principal, which has only the verbs that [`expectation`] lists, on `a/`.

use super::secure::{Secure, code_of};
use fixture::Setup;
use harness::cluster::Credentials;
use harness::cluster::ask::Ask;
use std::collections::BTreeMap;
use std::net::TcpListener;
use wait::TIMEOUT;
use wire::auth::{Permission, Quota, Verb};
use wire::cache::ops::{Keyed, Op};
use wire::cache::steps::collections::{self, Call, Kind};
use wire::cache::steps::{Action, Key, Step};
use wire::catalog::{self, Message, Value};
use wire::message::{CachePut, SessionOpen};
use wire::queues::{Draft, Row};
use wire::{Code, batch};

const IS_READY: Call<'_> =
    Call { op: collections::Op::IsReady, kind: Kind::List, others: &[], operands: &[] };

/// The access rule that the test expects for a kind of request: which callers may send it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Expectation {
    /// Any authenticated principal.
    Anyone,
    /// The principal that owns the session that the request names.
    Owner,
    /// A principal that has these permissions.
    Needs(&'static [Verb]),
    /// Any principal that has these verbs on at least one prefix may make the request. The request
    /// names no key, and the reply omits whatever the principal may not read.
    Filtered(&'static [Verb]),
    /// No client may make the request.
    Nobody,
}

#[rustfmt::skip]
fn expectation(name: &str) -> Expectation {
    use {Expectation::*, Verb::*};
    match name {
        "Hello" | "Topology" | "Watch" | "PushesRead" | "LayoutFollow" | "AuthWho" | "ZoneNodes" | "CacheUsage" => Anyone,
        "Heartbeat" | "SessionOpen" | "SessionClose" | "CallCancel" | "OwnerRenew" | "LockListOwned" => Owner,
        "SessionOpenFor" => Nobody,
        "LockAcquire" | "LockAcquireIn" | "LockAcquireFor" | "LockAcquireAs" | "LockConvert" | "LockConvertAs" | "LockRelease"
        | "LockReleaseWith" | "LockReleaseAs" | "LockCancelAs" | "LockValue" | "LockWatch" | "LockResume" | "LockHandOver" => Needs(&[LockUse]),
        "LockGuarded" => Needs(&[LockUse, CacheWrite]),
        "LockShow" | "LockList" | "LockJournal" => Needs(&[LockInspect]),
        "LockTake" => Needs(&[LockForce]),
        "QueuePush" | "QueueSend" | "QueueSendKeyed" => Needs(&[QueuePush]),
        "QueueShow" | "QueueList" | "SubscriptionShow" | "SubscriptionList" => Needs(&[QueueInspect]),
        "QueuePop" | "QueueAck" | "QueueNack" | "QueueReceive" | "QueueReceiveAs" | "QueueSettle" | "QueueSettleAs" | "QueuePeek"
        | "QueueMark" => Needs(&[QueuePop]),
        "QueueChange" | "QueueConfigure" | "QueueQuota" => Needs(&[QueueManage]),
        "QueueSubscribe" => Needs(&[QueueManage, QueuePop]),
        "QueueSchedule" => Needs(&[QueueManage, QueuePush]),
        "CacheGet" | "CacheRead" | "CacheFetch" | "CacheList" | "CacheWatch" | "CacheFill" | "CacheLookup" | "CacheCheck"
        | "CacheShow" | "CacheAskOwner" | "CacheFetchIn" | "CacheQueries" | "CacheAwait" => Needs(&[CacheRead]),
        "CachePut" | "CacheDelete" | "CacheTouch" | "CacheIncrement" | "CacheAppend" | "CacheBatch" | "CacheOwn" | "CacheWriteBack"
        | "CacheUpdate" | "CacheOnce" | "CacheApply" | "CacheCommands" | "CacheScripts" => Needs(&[CacheWrite]),
        "CacheExecute" | "CacheHold" => Needs(&[CacheRead, CacheWrite]),
        "CacheConfigure" | "CacheSetPolicy" | "CacheSetAutoEviction" => Needs(&[CacheManage]),
        "CacheFollow" | "CacheAnnounce" | "CacheReport" | "CacheNamespaces" | "CacheNeverEvicting"
        | "CacheAutoEvicting" => Filtered(&[CacheRead]),
        "ChannelWatch" => Filtered(&[ChannelSubscribe]),
        "UsageList" => Filtered(&[QueueInspect]),
        "ClusterConfigure" | "ClusterSplit" | "ClusterPreview" | "SplitPause" => Needs(&[ClusterAdmin]),
        "Status" | "ClusterRead" | "ClientList" => Needs(&[ClusterRead]),
        "BackupBegin" | "BackupRead" => Needs(&[ClusterBackup]),
        "NodeAdd" | "NodeDrain" | "NodeForget" | "LeaderMove" | "AuthRead" | "AuthWrite" => Needs(&[ClusterAdmin]),
        _ => panic!("the request {name} has no expectation here: decide who may make it"),
    }
}

/// Builds request bodies from the catalog's examples.
pub struct Examples {
    /// The session that makes the calls.
    pub caller: [u8; 16],
    /// The session id for all fields that do not identify the caller, such as `owner`, or the
    /// `session` of a heartbeat.
    pub named: [u8; 16],
    /// The value to use for address fields. A node may really connect to this address.
    pub address: String,
}

impl Examples {
    pub fn body(&self, message: &Message) -> Vec<u8> {
        let (mut example, mut strings, mut fixed) = (Vec::new(), Vec::new(), Vec::new());
        (message.example)(&mut example);
        let is_call = message.fields.iter().any(|field| field.word == "call");
        let mut pointers = Vec::new();
        let mut write = |field: &str, value: Value<'_>| match value {
            Value::U8(number) => fixed.push(number),
            Value::U16(number) => fixed.extend(number.to_le_bytes()),
            Value::U32(_) if ["wait_ms", "group", "engine", "databases"].contains(&field) => {
                fixed.extend([0; 4])
            }
            Value::U32(_) if field == "engines" => fixed.extend(1u32.to_le_bytes()),
            Value::U32(number) => fixed.extend(number.to_le_bytes()),
            Value::U64(_) if field == "offset" => fixed.extend([0; 8]),
            Value::U64(number) => fixed.extend(number.to_le_bytes()),
            Value::Id(_) if field == "session" && is_call => fixed.extend(self.caller),
            Value::Id(_) if ["session", "owner", "agent", "from"].contains(&field) => {
                fixed.extend(self.named)
            }
            Value::Id(_) if field == "cluster" => fixed.extend([0; 16]),
            Value::Id(id) => fixed.extend(id),
            Value::Bytes(bytes) => {
                let bytes = self.bytes(message.name, field).unwrap_or_else(|| bytes.to_vec());
                pointers.push((fixed.len(), strings.len()));
                fixed.extend([[0; 4], (bytes.len() as u32).to_le_bytes()].concat());
                strings.extend(bytes);
            }
        };
        (message.decode)(&example, &mut |field, value| write(field, value))
            .expect("the example is valid");
        for (at, target) in pointers {
            let offset = target as i32 - (strings.len() + at) as i32;
            fixed[at..at + 4].copy_from_slice(&offset.to_le_bytes());
        }
        [strings, fixed].concat()
    }

    /// Returns the value to use for a byte string field of an example message, or `None` to keep
    /// the example's value.
    fn bytes(&self, message: &str, field: &str) -> Option<Vec<u8>> {
        let enclosed =
            |name| self.body(catalog::all().find(|it| it.name == name).expect("it is declared"));
        Some(match (message, field) {
            ("QueueSendKeyed", "prefix" | "key") => return None,
            ("QueueSendKeyed", "drafts") => {
                Draft { dedup: b"order-7/0", ..Draft::of(b"hello") }.to_bytes()
            }
            ("QueueSubscribe", "name") => b"a/{name}@audit{a/{name}}".into(),
            (_, "name" | "key" | "lock") => b"a/{name}".into(),
            (_, "prefix") => b"a/".into(),
            (_, "namespace") => b"a".into(),
            (_, "more") => Vec::new(),
            (_, "address") => self.address.clone().into(),
            ("LockGuarded", "request") => enclosed("CachePut"),
            ("LockAcquireAs", "request") => enclosed("LockAcquireFor"),
            ("QueueReceiveAs", "request") => enclosed("QueueReceive"),
            ("QueueSettleAs", "request") => enclosed("QueueSettle"),
            ("CacheOnce", "request") => enclosed("CacheIncrement"),
            ("CacheApply" | "CacheExecute", "ops") => {
                let mut ops = Vec::new();
                Keyed { joins: false, key: b"a/{name}", op: Op::Delete }.write(&mut ops);
                ops
            }
            (request, "steps") => {
                let action = match request {
                    "CacheQueries" => Action::Get,
                    "CacheAwait" => Action::Collection(IS_READY),
                    _ => Action::Delete,
                };
                let mut steps = Vec::new();
                Step { joins: false, ..Step::joined(Key::named(b"a/{name}"), action) }
                    .write(&mut steps);
                steps
            }
            ("CacheBatch", "writes") => {
                let mut writes = Vec::new();
                batch::put(CachePut::KIND, &enclosed("CachePut"), &mut writes);
                writes
            }
            _ => return None,
        })
    }
}

struct Trials {
    secure: Secure,
    other: Credentials,
    principals: BTreeMap<&'static [Verb], Credentials>,
    sessions: u128,
    /// A local listener whose address replaces the made-up address in the examples, because a node
    /// may connect to it.
    listener: TcpListener,
}

impl Trials {
    /// Returns the credentials of a principal whose only permissions are `verbs` on the name prefix
    /// `a/`.
    fn principal(&mut self, verbs: &'static [Verb]) -> Credentials {
        let name = format!("right-{}", self.principals.len());
        let on_a =
            |verb: &Verb| Permission::new(*verb, if verb.takes_prefix() { "a/" } else { "" });
        let add = || {
            self.secure.principal(&name, &Vec::from_iter(verbs.iter().map(on_a)), Quota::default())
        };
        self.principals.entry(verbs).or_insert_with(add).clone()
    }

    /// Connects with `credentials` and opens a new session. Returns the connection and the session
    /// id.
    fn session(&mut self, credentials: &Credentials) -> (Ask, [u8; 16]) {
        self.sessions += 1;
        let open = SessionOpen { session: self.sessions.to_le_bytes(), ttl_ms: 60_000 };
        let mut ask = self.secure.hello(1, credentials).expect("the token is valid");
        ask.call(SessionOpen::KIND, 0, |out| open.encode(out)).expect("the session is opened");
        (ask, open.session)
    }

    fn body(&self, message: &Message, caller: [u8; 16], named: [u8; 16]) -> Vec<u8> {
        let address = self.listener.local_addr().expect("it is bound").to_string();
        Examples { caller, named, address }.body(message)
    }

    /// Sends one kind of request as each type of caller. Returns a description of each outcome that
    /// contradicts `expectation`.
    fn mismatches(&mut self, message: &'static Message) -> Vec<String> {
        use Expectation::*;
        let expected = expectation(message.name);
        let verbs = match expected {
            Needs(verbs) | Filtered(verbs) => verbs,
            Anyone | Owner => &[Verb::LockUse],
            Nobody => &[Verb::ClusterAdmin],
        };
        let (right, other, powerless) =
            (self.principal(verbs), self.other.clone(), self.principal(&[]));
        let (mut as_right, owned) = self.session(&right);
        let mut found = Vec::new();
        let mut expect = |who: &str, code: Option<Code>, is_expected: bool| {
            found.extend(
                (!is_expected)
                    .then(|| format!("{} {who}: {code:?}, but {expected:?}", message.name)),
            );
        };
        let send = |ask: &mut Ask, body: Vec<u8>| {
            code_of(ask.call(message.kind, 0, |out| out.extend(body)))
        };

        // Skip the hello, which would be refused without a credential, and send the request as the
        // first frame.
        let address = self.secure.cluster.addresses()[0];
        for (who, credentials) in
            [("in plain text", Credentials::none()), ("without a token", &right.with_token(""))]
        {
            let mut ask = Ask::without_hello(address, credentials, TIMEOUT).expect("it listens");
            let code = send(&mut ask, self.body(message, owned, owned));
            expect(
                who,
                code,
                matches!(code, Some(Code::CredentialMissing | Code::BadMessage | Code::BadFrame)),
            );
        }
        if message.name == "Hello" {
            return found;
        }
        for (who, credentials, has_some_name) in
            [("of another tenant", other, true), ("without rights", powerless, false)]
        {
            let (mut ask, own) = self.session(&credentials);
            let named = if expected == Owner { owned } else { self.session(&credentials).1 };
            let caller = if message.name == "CallCancel" { owned } else { own };
            let code = send(&mut ask, self.body(message, caller, named));
            let is_allowed =
                expected == Anyone || (has_some_name && matches!(expected, Filtered(_)));
            let refusal = if expected == Nobody { Code::BadMessage } else { Code::NotAllowed };
            expect(
                who,
                code,
                if is_allowed { is_admitted(message, code) } else { code == Some(refusal) },
            );
        }
        let caller = self.session(&right).1;
        let code = send(&mut as_right, self.body(message, caller, owned));
        expect("with the right token", code, is_admitted(message, code) != (expected == Nobody));
        found
    }
}

/// Returns true if a request passed validation and authorization. It may still have failed, for
/// example because its lock is not held.
fn is_admitted(message: &Message, code: Option<Code>) -> bool {
    use Code::*;
    // These examples name a subscription that does not exist, and a key outside the Redis
    // databases. So even an authorized caller gets `BadMessage`.
    if matches!(message.name, "PushesRead" | "CacheHold") {
        return code == Some(BadMessage);
    }
    !matches!(
        code,
        Some(
            NotAllowed
                | CredentialMissing
                | CredentialExpired
                | CredentialRevoked
                | BadMessage
                | UnknownKind
                | LevelTooLow
        )
    )
}

#[test]
fn every_kind_of_request_needs_the_right_credential() {
    let secure = Secure::start(Setup::one_node());
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let mut trials = Trials {
        other: secure.tenant("b"),
        secure,
        principals: BTreeMap::new(),
        sessions: 0,
        listener,
    };
    let requests: Vec<_> = catalog::all().filter(|message| message.kind.0 < 0x80).collect();
    assert!(requests.len() > 70);
    let mismatches: Vec<_> = requests.into_iter().flat_map(|it| trials.mismatches(it)).collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
