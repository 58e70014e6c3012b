use super::*;
use crate::bytes::Reader;
use crate::message::*;
use crate::random::Random;
use crate::request::Draw;
use crate::{Kind, batch};

const CALL: Call = Call { session: [1; 16], sequence: 2, answered_below: 1 };

struct Fields(Random);

impl Draw<'static> for Fields {
    fn call(&mut self) -> Call {
        CALL
    }

    fn number(&mut self, _: &'static str, min: u64, max: u64) -> u64 {
        min + self.0.below((max - min).saturating_add(1))
    }

    fn id(&mut self, _: &'static str) -> [u8; 16] {
        [1 + self.0.below(200) as u8; 16]
    }

    fn bytes(&mut self, _: &'static str) -> &'static [u8] {
        &[b'n'; 20][..1 + self.0.below(20) as usize]
    }
}

/// Requests of every kind, with fields that are in range.
fn drawn() -> impl Iterator<Item = Request<'static>> {
    let mut fields = Fields(Random::new(1));
    let kinds = FACTS.iter().cycle().take(20 * FACTS.len()).map(|facts| facts.kind());
    kinds.map(move |kind| Request::draw(kind, &mut fields).unwrap())
}

fn body<'a>(request: impl Into<Request<'a>>) -> Vec<u8> {
    let mut body = Vec::new();
    request.into().encode(&mut body);
    body
}

fn put(key: &[u8]) -> CachePut<'_> {
    CachePut { call: Call::NONE, version: 0, ttl_ms: 0, expect: Expect::Any, key, value: b"v" }
}

fn guarded<'a>(kind: Kind, request: &'a [u8]) -> LockGuarded<'a> {
    LockGuarded { call: CALL, fence: 7, kind: kind.0, name: b"{t}lock", request }
}

fn once<'a>(kind: Kind, name: &'a [u8], request: &'a [u8]) -> CacheOnce<'a> {
    CacheOnce { call: CALL, key: [9; 16], kind: kind.0, name, request }
}

#[test]
#[cfg(feature = "archive")]
fn a_call_is_the_same_command_on_arrival_and_in_the_log() {
    for request in drawn().filter(|it| it.call().is_some()) {
        let kind = request.facts().kind();
        let body = body(request);
        let mut packed = Vec::new();
        Request::repack(kind, &body, &mut { Call::NONE }, &mut packed);

        let logged = Command::unpack(&mut { Call::NONE }, &mut Reader::new(&packed));
        assert_eq!(Command::view(kind, &body), Ok(Command::from(request)));
        assert_eq!(logged, Some(Command::from(request)));
    }
}

#[test]
fn a_read_keeps_the_name_by_which_it_was_routed() {
    for request in drawn() {
        let op = Command::from(request).op;
        assert_eq!(matches!(op, Op::Read(_)), request.facts().reads, "{request}");

        if let Op::Read(read) = op {
            let encoded = Encoded { kind: request.facts().kind(), body: &body(request) };
            assert_eq!(encoded.read(), read);
            assert_eq!(read.name(), request.name(), "{request}");
        }
    }
}

#[test]
fn a_write_is_found_under_a_key_a_batch_and_a_guard() {
    let mut writes = Vec::new();
    batch::put(CachePut::KIND, &body(put(b"{t}a")), &mut writes);
    let enclosed = body(put(b"{t}b"));
    batch::put(LockGuarded::KIND, &body(guarded(CachePut::KIND, &enclosed)), &mut writes);
    let batch = body(CacheBatch { call: Call::NONE, name: b"{t}", writes: &writes });

    let command = Command::from(once(CacheBatch::KIND, b"{t}", &batch));
    assert_eq!(command.key(), Some([9; 16]));
    assert_eq!(Vec::from_iter(command.keys_written()), [b"{t}a", b"{t}b"]);

    let Op::Batch(batch) = command.op else { panic!("{command:?}") };
    let fences = batch.writes().map(|write| write.guard().map(|guard| guard.fence));
    assert_eq!(Vec::from_iter(fences), [None, Some(7)]);
}

#[test]
fn an_envelope_never_yields_an_operation_that_it_may_not_enclose() {
    for request in drawn() {
        let kind = request.facts().kind();
        let body = body(request);
        let name = request.name().unwrap_or(b"n");

        for command in [Command::from(guarded(kind, &body)), once(kind, name, &body).into()] {
            let envelope = command.envelope.unwrap();
            let flaw = envelope.flaw.or(envelope.guard.and_then(|guard| guard.flaw));
            match command.op {
                Op::Cache(_) | Op::Queue(_) | Op::Batch(_) => assert!(request.call().is_some()),
                Op::Invalid(_) => assert!(flaw.is_some(), "{request}"),
                op => panic!("{op:?} is enclosed"),
            }
        }
    }
}

#[test]
fn the_flaws_of_an_enclosed_write_have_their_codes() {
    let long = [b'k'; 5_000];
    let touch = body(CacheTouch { call: CALL, ttl_ms: 0, key: &long });
    let get = body(CacheGet { key: &long });
    let cases = [
        (Kind(0x7fff), Vec::new(), Code::UnknownKind, Code::UnknownKind),
        (CachePut::KIND, vec![1], Code::BadMessage, Code::BadMessage),
        (CachePut::KIND, body(put(&long)), Code::TooLarge, Code::TooLarge),
        (CachePut::KIND, body(put(b"{other}")), Code::GuardApart, Code::BadMessage),
        (CacheTouch::KIND, touch, Code::BadMessage, Code::TooLarge),
        (CacheGet::KIND, get, Code::BadMessage, Code::TooLarge),
    ];

    for (kind, body, under_guard, under_key) in cases {
        let guard = *Command::from(guarded(kind, &body)).guard().unwrap();
        let envelope = Command::from(once(kind, b"{t}", &body)).envelope.unwrap();
        assert_eq!((guard.flaw, envelope.flaw), (Some(under_guard), Some(under_key)), "{kind:?}");
    }
}
