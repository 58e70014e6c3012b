//! Runs: log entries that hold several calls.
//!
//! A run's payload is its calls, each written by [`Request::pack`](wire::message::Request::pack).
//! Applying a run is the same as applying each call as an entry of its own, with the run's index
//! and time. So each call has its own sequence check, work budget and outcome.

use wire::Call;
use wire::bytes::Reader;
use wire::command::Command;

/// The maximum number of calls in a run. Replicas read no more, so this is part of the format.
pub const RUN_CALLS_MAX: usize = 32;
/// The most bytes by which a packed call exceeds its body.
pub const PACKED_EXTRA_BYTES_MAX: usize = 16;

/// True if a command may share an entry with others, and may be applied together with them before
/// any is answered.
#[inline]
pub fn admits(command: &Command<'_>) -> bool {
    command.call.is_some() && !command.op.footprint().is_logged_alone
}

/// The calls of a run. A leader writes only valid ones; every replica stops at the same place if
/// one is not.
#[inline]
pub fn commands(payload: &[u8]) -> impl Iterator<Item = Command<'_>> {
    unpack_all(payload, Command::unpack)
}

/// The calls of a run, as the requests that the clients sent.
#[cfg(any(test, feature = "simulator"))]
pub fn calls(payload: &[u8]) -> impl Iterator<Item = wire::Request<'_>> {
    unpack_all(payload, wire::Request::unpack)
}

#[inline]
fn unpack_all<'a, T>(
    payload: &'a [u8],
    unpack: impl Fn(&mut Call, &mut Reader<'a>) -> Option<T>,
) -> impl Iterator<Item = T> {
    let mut previous = Call::NONE;
    let mut from = Reader::new(payload);
    core::iter::from_fn(move || unpack(&mut previous, &mut from)).take(RUN_CALLS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::Request;
    use wire::message::{CachePut, Expect, FACTS};
    use wire::random::Random;
    use wire::request::Draw;

    /// Draws valid fields, with numbers of every length.
    struct Fields(Random);

    impl Draw<'static> for Fields {
        fn call(&mut self) -> Call {
            let first = if self.0.bool() { 2 } else { Call::WAIT_WINDOW_START - 9 };
            let (sequence, answered_below) = (first + self.0.below(3), first - self.0.below(2));
            Call { session: self.id(""), sequence, answered_below }
        }
        fn number(&mut self, _: &'static str, min: u64, max: u64) -> u64 {
            if self.0.bool() { max } else { (self.0.draw() >> self.0.below(64)).clamp(min, max) }
        }
        fn id(&mut self, _: &'static str) -> [u8; 16] {
            [1 + u8::from(self.0.bool()); 16]
        }
        fn bytes(&mut self, _: &'static str) -> &'static [u8] {
            &[7; 200][..1 + self.0.below(200) as usize]
        }
    }

    #[test]
    fn every_call_is_read_back_and_stays_within_its_size() {
        let kinds = Vec::from_iter(FACTS.iter().filter(|it| it.is_call).map(|it| it.kind()));
        let mut fields = Fields(Random::new(1));
        for _ in 0..500 {
            let (mut previous, mut payload, mut all) = (Call::NONE, Vec::new(), Vec::new());
            while all.len() < RUN_CALLS_MAX {
                let kind = kinds[fields.0.below(kinds.len() as u64) as usize];
                let request = Request::draw(kind, &mut fields).unwrap();
                let (before, mut body) = (payload.len(), Vec::new());
                request.encode(&mut body);
                request.pack(&mut previous, &mut payload);
                assert!(payload.len() - before <= body.len() + PACKED_EXTRA_BYTES_MAX);
                all.push(request);
            }
            assert_eq!(Vec::from_iter(calls(&payload)), all);
            assert_eq!(calls(&payload.repeat(2)).count(), RUN_CALLS_MAX, "work is bounded");
            let cut = fields.0.below(payload.len() as u64) as usize;
            assert!(all[..RUN_CALLS_MAX - 1].starts_with(&Vec::from_iter(calls(&payload[..cut]))));
            let mut damaged = payload.clone();
            damaged[cut] ^= 1 << fields.0.below(8);
            assert!(calls(&damaged).all(|it| it.validate().is_ok() && it.call().is_some()));
        }
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        let put = |sequence, answered_below| {
            let call = Call { session: [9; 16], sequence, answered_below };
            let (key, value) = (b"k", b"vv");
            Request::from(CachePut {
                call,
                version: 0,
                ttl_ms: 300,
                expect: Expect::Any,
                key,
                value,
            })
        };
        let (puts, rest) = ([put(5, 4), put(6, 4), put(7, 7)], b"\0\xac\x02\0\x01k\x02vv");
        let stored: [&[u8]; 8] =
            [&[0x41, 3], &[9; 16], &[5, 1], rest, &[0x41, 0], rest, &[0x41, 2, 7, 0], rest];
        let (mut previous, mut payload) = (Call::NONE, Vec::new());
        puts.iter().for_each(|put| put.pack(&mut previous, &mut payload));
        assert_eq!(payload, stored.concat());
        assert!(calls(&payload).eq(puts));
    }
}
