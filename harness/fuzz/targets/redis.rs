//! Fuzzes the Redis protocol. The input must parse into the same frames however it is divided into
//! reads. Parsing and running each command must not panic.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use resp::{
    Command, Context, Frame, Key, Keyspace, Overlay, Parser, Part, Protocol, Reply, Spec, Stored,
    hot,
};
use std::collections::BTreeSet;
use wire::cache::redis::KeyLayout;

const CONTEXT: Context =
    Context { database: 10, layout: KeyLayout::Single, now_us: 1_800_000_000_000_000 };

fuzz_target!(|bytes: &[u8]| {
    // The first two bytes choose where the input is split, and whether the client is
    // unauthenticated.
    let Some((choice, bytes)) = bytes.split_first_chunk() else { return };
    let choice = usize::from(u16::from_le_bytes(*choice));
    let (is_restricted, (front, back)) =
        (choice % 2 == 1, bytes.split_at(choice / 2 % (bytes.len() + 1)));
    let whole = frames([bytes], is_restricted);
    assert_eq!(frames([front, back], is_restricted), whole, "split at {}", front.len());
    assert_eq!(frames(bytes.chunks(1), is_restricted), whole, "split at every point");
    let mut words = [&[][..]; hot::WORDS_MAX];
    if let (Ok((count, _)), false) = (hot::split(bytes, &mut words), is_restricted) {
        assert!(
            matches!(&whole[0], Ok(Frame::Command(it)) if *it == words[..count]),
            "the hot parser differs"
        );
        std::hint::black_box(hot::Hot::parse(&words[..count]));
    }

    let mut parts = Vec::new();
    for frame in whole {
        match frame.and_then(command) {
            Ok(Command::Data(data)) => parts.extend(data.parts),
            Ok(Command::Keyspace(Keyspace::Keys(pattern) | Keyspace::Scan(_, pattern, _))) => {
                std::hint::black_box(pattern.matches(bytes));
            }
            Ok(Command::Reply(reply) | Command::Probe(reply)) | Err(reply) => check(&reply),
            Ok(_) => {}
        }
    }
    let keys = BTreeSet::from_iter(parts.iter().flat_map(Part::keys).map(Key::name));
    assert!(keys.iter().all(|key| key.starts_with(CONTEXT.prefix())), "a key left its database");
    let mut overlay =
        Overlay::from_iter(keys.into_iter().map(|key| (key.clone(), Stored::default())));
    for part in parts.iter().filter(|part| !matches!(part, Part::Script(_))) {
        check(&part.run(&mut overlay));
    }
    assert!(overlay.commit(0).is_empty() || parts.iter().any(Part::writes), "a read wrote");
});

/// Parses `pieces`, and returns the frames, followed by the protocol error if there is one.
fn frames<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    is_restricted: bool,
) -> Vec<Result<Frame, Reply>> {
    let (mut parser, mut input, mut frames) = (Parser::default(), BytesMut::new(), Vec::new());
    parser.is_restricted = is_restricted;
    for piece in pieces {
        input.extend_from_slice(piece);
        while let Some(frame) = parser.next(&mut input).transpose() {
            frames.push(frame);
            if frames.last().is_some_and(Result::is_err) {
                return frames;
            }
        }
    }
    frames
}

fn command(frame: Frame) -> Result<Command, Reply> {
    let Frame::Command(args) = frame else { return Err(resp::errors::COMMAND_TOO_LARGE) };
    Spec::of(&args)?.parse(&args, CONTEXT)
}

/// Checks that an encoded reply ends in CRLF, and that an error reply has no other CR or LF. An
/// error can quote a client's bytes, and a line break among them would end the reply early.
fn check(reply: &Reply) {
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        let text = out.strip_suffix(b"\r\n").expect("every reply ends a line");
        assert!(!reply.is_error() || !text.iter().any(|byte| b"\r\n".contains(byte)), "{reply:?}");
    }
}
