//! Tests of request validation: a field within its declared range passes, and one just outside is
//! refused.

use wire::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX, WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use wire::message::{CacheDelete, CachePut, Expect, FACTS, SessionOpen};
use wire::request::Draw;
use wire::{Call, Code, Kind, Request};

/// Decodes and validates a body, and asserts that `decode` and `view` agree.
fn validate(kind: Kind, body: &[u8]) -> Result<Request<'_>, Code> {
    let decoded = Request::decode(kind, body);
    #[cfg(feature = "archive")]
    assert_eq!(Request::view(kind, body), decoded, "{kind:?}");
    decoded
}

fn validate_request(request: Request<'_>) -> Result<(), Code> {
    let mut body = Vec::new();
    request.encode(&mut body);
    validate(request.facts().kind(), &body).map(|again| assert_eq!(again, request))
}

/// Generates every field at the low or the high end of its range.
struct Edge {
    is_high: bool,
    long: Vec<u8>,
}

impl<'a> Draw<'a> for &'a Edge {
    fn call(&mut self) -> Call {
        let sequence = if self.is_high { Call::WAIT_WINDOW_START - 1 } else { 1 };
        Call { session: [1; 16], sequence, answered_below: sequence - u64::from(!self.is_high) }
    }

    fn number(&mut self, _: &'static str, min: u64, max: u64) -> u64 {
        if self.is_high { max } else { min }
    }

    fn id(&mut self, _: &'static str) -> [u8; 16] {
        [u8::from(self.is_high) * 254 + 1; 16]
    }

    fn bytes(&mut self, _: &'static str) -> &'a [u8] {
        if self.is_high { &self.long } else { b"n" }
    }
}

#[test]
fn a_request_at_either_end_of_its_ranges_passes() {
    for is_high in [false, true] {
        let edge = Edge { is_high, long: vec![7; NAME_BYTES_MAX] };
        for facts in FACTS {
            let request = Request::draw(facts.kind(), &mut &edge).unwrap();
            assert_eq!(validate_request(request), Ok(()), "{request:?}");
        }
    }
    assert!(Request::draw(Kind(0x7f), &mut &Edge { is_high: true, long: Vec::new() }).is_none());
}

#[test]
fn only_long_waiting_calls_may_use_the_wait_window() {
    let edge = Edge { is_high: false, long: Vec::new() };
    for facts in FACTS.iter().filter(|facts| facts.is_call) {
        let validate_at = |ahead: u64| {
            let mut request = Request::draw(facts.kind(), &mut &edge).unwrap();
            let (session, answered_below) = ([1; 16], Call::WAIT_WINDOW_START);
            request.set_call(Call {
                session,
                sequence: Call::WAIT_WINDOW_START + ahead,
                answered_below,
            });
            validate_request(request)
        };
        let apart = |said| if facts.apart { said } else { Err(Code::BadMessage) };
        assert_eq!(validate_at(WINDOW_WAITS_MAX - 1), apart(Ok(())), "{}", facts.message.name);
        assert!(validate_at(WINDOW_WAITS_MAX).is_err(), "{}", facts.message.name);
    }
}

#[test]
fn a_name_has_a_byte_at_least_and_at_most_as_many_as_the_limit() {
    let edge = |bytes| Edge { is_high: true, long: vec![7; bytes] };
    let (none, long) = (edge(0), edge(NAME_BYTES_MAX + 1));
    for facts in FACTS {
        let named = facts.message.fields.iter().any(|field| field.word == "name");
        let draw =
            |edge: &Edge| validate_request(Request::draw(facts.kind(), &mut &*edge).unwrap());
        let refused = |code| if named { Err(code) } else { Ok(()) };
        assert_eq!(draw(&none), refused(Code::BadMessage), "{}", facts.message.name);
        assert_eq!(draw(&long), refused(Code::TooLarge), "{}", facts.message.name);
    }
}

#[test]
fn every_number_just_outside_of_its_range_is_refused() {
    let edges = [false, true].map(|is_high| (is_high, Edge { is_high, long: vec![7; 9] }));
    let mut refused = 0;
    for facts in FACTS {
        for (is_high, edge) in &edges {
            let mut body = Vec::new();
            Request::draw(facts.kind(), &mut &*edge).unwrap().encode(&mut body);
            let fixed = body.len() - facts.message.fixed;
            for row in facts.message.rows().iter().filter(|row| row.ty == "u32") {
                if row.must.is_empty() {
                    continue;
                }
                let bytes = fixed + row.at..fixed + row.at + 4;
                let number = u32::from_le_bytes(body[bytes.clone()].try_into().unwrap());
                let outside = if *is_high { number.checked_add(1) } else { number.checked_sub(1) };
                let Some(outside) = outside else { continue };
                let mut body = body.clone();
                body[bytes].copy_from_slice(&outside.to_le_bytes());
                let name = facts.message.name;
                assert_eq!(
                    validate(facts.kind(), &body),
                    Err(Code::BadMessage),
                    "{name} {}",
                    row.name
                );
                refused += 1;
            }
        }
    }
    assert!(refused >= 9, "the ranges were not found: {refused}");
}

#[test]
fn validation_refuses_an_invalid_call_or_an_oversized_field() {
    let open = |ttl_ms| validate_request(SessionOpen { session: [1; 16], ttl_ms }.into());
    assert_eq!(open(999), Err(Code::BadMessage));
    assert_eq!(open(1_000), Ok(()));
    assert_eq!(
        validate_request(SessionOpen { session: [0; 16], ttl_ms: 1_000 }.into()),
        Err(Code::BadMessage)
    );
    let put = |value: &[u8], session, sequence, answered_below| {
        let call = Call { session, sequence, answered_below };
        let (version, ttl_ms, expect) = (0, 0, Expect::Any);
        validate_request(CachePut { call, version, ttl_ms, expect, key: b"k", value }.into())
    };
    let one = [1; 16];
    assert_eq!(put(b"", one, 7, 7), Ok(()));
    assert_eq!(put(&vec![0; VALUE_BYTES_MAX], one, 7, 7), Ok(()));
    assert_eq!(put(&vec![0; VALUE_BYTES_MAX + 1], one, 7, 7), Err(Code::TooLarge));
    assert_eq!(put(b"", [0; 16], 7, 7), Err(Code::BadMessage));
    assert_eq!(put(b"", one, 0, 0), Err(Code::BadMessage));
    assert_eq!(put(b"", one, 7, 8), Err(Code::BadMessage));
    assert_eq!(put(b"", one, WINDOW_REPLIES_MAX, 1), Ok(()));
    assert_eq!(put(b"", one, WINDOW_REPLIES_MAX + 1, 1), Err(Code::Busy));
    assert_eq!(validate(CachePut::KIND, b"garbage"), Err(Code::BadMessage));
    assert_eq!(validate(Kind(0x7fff), b""), Err(Code::UnknownKind));
}

#[test]
fn validation_refuses_a_choice_that_is_not_offered() {
    let call = Call { session: [1; 16], sequence: 1, answered_below: 1 };
    let delete =
        |expect| validate_request(CacheDelete { call, version: 1, expect, key: b"k" }.into());
    assert_eq!(delete(Expect::Any), Ok(()));
    assert_eq!(delete(Expect::Version), Ok(()));
    assert_eq!(delete(Expect::Absent), Err(Code::BadMessage));
    for facts in FACTS {
        for row in facts.message.rows() {
            let choices = facts.message.fields.iter().find(|field| field.name == row.name);
            if choices.is_none_or(|field| field.choices.is_empty()) {
                continue;
            }
            let mut body = Vec::new();
            (facts.message.example)(&mut body);
            let at = body.len() - facts.message.fixed + row.at;
            body[at] = 0xee;
            assert_eq!(
                validate(facts.kind(), &body),
                Err(Code::BadMessage),
                "{}",
                facts.message.name
            );
        }
    }
}
