//! Generates the worked examples of `docs/reference/protocol.md`, by encoding one client-server
//! conversation with this crate. A test feeds the replies to `docs/examples/raw_client.py`, and
//! checks that it sends the same requests.

use super::render::{fill, link};
use crate::common::{self, Value, call, hex, id};
use std::fmt::Write;
use wire::catalog::Message;
use wire::message::{
    self, Alive, CacheGet, CachePut, Delivery, Done, Expect, Heartbeat, Hello, LayoutFollow,
    LockAcquire, LockMode, LockRelease, QueueAck, QueuePop, QueuePush, SessionClose, SessionOpen,
    ShardLayout, Topology, TopologyReply, Welcome,
};
use wire::request::Family;
use wire::topology::{Node, Placement, write_node, write_placement};
use wire::{HEADER_BYTES, Header, Request};

const SHARDS: u32 = 3;
const EPOCH: u64 = 1;
/// The maximum length of a line of fields, in characters. The next constant is the number of bytes
/// in a line of hex.
const LINE_CHARS_MAX: usize = 110;
const LINE_BYTES: usize = 32;

/// A message with its encoded body.
type Body = (&'static Message, Vec<u8>);

/// Encodes a struct literal of a message as a [`Body`].
macro_rules! body {
    ($($name:ident)::+ { $($fields:tt)* }) => {{
        let mut body = Vec::new();
        $($name)::+ { $($fields)* }.encode(&mut body);
        ($($name)::+::MESSAGE, body)
    }};
}

struct Frame {
    message: &'static Message,
    header: Header,
    bytes: Vec<u8>,
}

/// A request and its reply. `block` names the generated section of `protocol.md` that shows them.
struct Exchange {
    block: &'static str,
    request: Frame,
    reply: Frame,
}

/// The shard of all names in the examples.
fn shard() -> u32 {
    wire::name::shard(b"{3}", SHARDS)
}

fn done(token: u64, index: u64) -> Body {
    body!(Done { token, index })
}

fn open() -> Vec<(Body, Body)> {
    let (cluster, session) = (id(0x10), id(0x40));
    let (mut nodes, mut placement) = (Vec::new(), Vec::new());
    write_node(&Node { id: 1, engines: 1, address: "127.0.0.1:7400".into() }, &mut nodes);
    for shard in 0..SHARDS {
        write_placement(&Placement { shard, leader: 1, replicas: vec![1] }, &mut placement);
    }
    let hello = body!(Hello {
        cluster: [0; 16],
        client: session,
        engine: 0,
        version_min: 1,
        version_max: 2,
        name: b"raw_client.py",
        credentials: b""
    });
    let welcome = body!(Welcome {
        cluster,
        node: 1,
        engine: 0,
        engines: 1,
        shards: SHARDS,
        epoch: EPOCH,
        credit_frames: 1024,
        credit_bytes: 4 << 20,
        version: 2
    });
    let topology = body!(TopologyReply {
        epoch: EPOCH,
        cluster,
        shards: SHARDS,
        nodes: &nodes,
        placement: &placement
    });
    vec![
        (hello, welcome),
        (
            body!(LayoutFollow { reserved: 0 }),
            body!(ShardLayout { birth: SHARDS, base: SHARDS, split: 0 }),
        ),
        (body!(Topology { known: 0 }), topology),
        (body!(SessionOpen { session, ttl_ms: 30_000 }), done(0, 101)),
    ]
}

fn locks() -> Vec<(Body, Body)> {
    let (name, mode, fence) = (b"order/{3}", LockMode::Exclusive, 77);
    let acquire = body!(LockAcquire { call: call(1, 1), wait_ms: 5_000, lease_ms: 0, mode, name });
    let release = body!(LockRelease { call: call(2, 2), fence, name });
    vec![(acquire, done(fence, 102)), (release, done(0, 103))]
}

fn queues() -> Vec<(Body, Body)> {
    let (name, payload, priority, id) = (b"mail/{3}", b"hello", 128, 78);
    let push = body!(QueuePush { call: call(3, 3), priority, name, payload });
    let pop = body!(QueuePop { call: call(4, 4), wait_ms: 5_000, visibility_ms: 30_000, name });
    let delivery = body!(Delivery { id, delivery: 1, priority, payload });
    let ack = body!(QueueAck { call: call(5, 5), id, delivery: 1, name });
    vec![(push, done(id, 104)), (pop, delivery), (ack, done(0, 106))]
}

fn cache() -> Vec<(Body, Body)> {
    let (key, value, expect, version) = (b"user/{3}", b"Ada", Expect::Any, 79);
    let put = body!(CachePut { call: call(6, 6), version: 0, ttl_ms: 0, expect, key, value });
    let get = body!(CacheGet { key });
    vec![(put, done(version, 107)), (get, body!(message::Value { version, value }))]
}

fn close() -> Vec<(Body, Body)> {
    let session = id(0x40);
    vec![
        (body!(Heartbeat { session }), body!(Alive { shards: &shard().to_le_bytes() })),
        (body!(SessionClose { session }), done(0, 108)),
    ]
}

fn conversation() -> Vec<Exchange> {
    let blocks = [
        ("open", open()),
        ("locks", locks()),
        ("queues", queues()),
        ("cache", cache()),
        ("close", close()),
    ];
    let mut exchanges = Vec::new();
    for (block, pairs) in blocks {
        for (request, reply) in pairs {
            let (kind, number) = (request.0.kind, exchanges.len() as u64 + 1);
            let decoded = Request::decode(kind, &request.1).unwrap();
            decoded.validate().unwrap();
            assert_eq!((decoded.level(), decoded.facts().answer), (1, reply.0.kind));
            let mut header = Header { deadline_ms: 10_000, ..Header::new(kind, number) };
            if decoded.facts().family != Family::Connection {
                (header.shard, header.epoch) = (shard(), EPOCH);
            }
            let reply = Frame::new(Header::new(reply.0.kind, number), reply);
            exchanges.push(Exchange { block, request: Frame::new(header, request), reply });
        }
    }
    exchanges
}

impl Frame {
    fn new(header: Header, (message, body): Body) -> Frame {
        let mut bytes = Vec::new();
        wire::frame(&mut bytes, &header, |out| out.extend(body));
        Frame { message, header, bytes }
    }

    /// Formats the frame's decoded fields, followed by its bytes.
    fn dump(&self) -> String {
        let (header, body) = self.bytes.split_at(HEADER_BYTES);
        let fields = common::read(self.message.decode, body).unwrap();
        let mut lines: Vec<String> = Vec::new();
        for (name, value) in fields {
            let field = format!(" {name}={}", readable(&value));
            match lines.last_mut() {
                Some(line) if line.len() + field.len() <= LINE_CHARS_MAX => line.push_str(&field),
                _ => lines.push(format!(" {field}")),
            }
        }
        for (mut label, bytes) in [("header", header), ("body", body)] {
            for line in bytes.chunks(LINE_BYTES) {
                let words: Vec<String> = line.chunks(8).map(hex).collect();
                lines.push(format!("  {label:7}{}", words.join(" ")));
                label = "";
            }
        }
        lines.join("\n")
    }
}

/// Formats a value, abbreviating ids and binary strings.
fn readable(value: &Value) -> String {
    match value {
        Value::Id(id) => format!("{}..{}", hex(&id[..2]), hex(&id[15..])),
        Value::Bytes(bytes) if bytes.iter().all(u8::is_ascii_graphic) => {
            format!("\"{}\"", bytes.escape_ascii())
        }
        Value::Bytes(bytes) => format!("({} bytes)", bytes.len()),
        number => number.text(),
    }
}

/// Takes the current text of `protocol.md`, and returns it with the worked examples regenerated.
/// Each example is a table of the messages that it uses, followed by their frames.
pub fn page(is: &str) -> String {
    let mut page = is.to_string();
    for exchanges in conversation().chunk_by(|one, next| one.block == next.block) {
        let mut table = "| kind | request | reply |\n|---|---|---|\n".to_string();
        let mut frames = String::new();
        for Exchange { request, reply, .. } in exchanges {
            let Header { kind, request: number, shard, epoch, .. } = request.header;
            let links = [request, reply].map(|it| link("protocol-messages.md", it.message));
            writeln!(table, "| {:#04x} | {} |", kind.0, links.join(" | ")).unwrap();
            let route = format!("request {number}, shard {shard}, epoch {epoch}");
            writeln!(frames, "\n> {} ({route})\n{}", request.message.name, request.dump()).unwrap();
            writeln!(frames, "< {}\n{}", reply.message.name, reply.dump()).unwrap();
        }
        fill(&mut page, exchanges[0].block, &format!("{table}\n```text{frames}```\n"));
    }
    page
}

#[test]
fn the_raw_client_sends_the_requests_of_the_worked_examples() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol_doc/replay.py");
    let exchanges = conversation();
    let replies = exchanges.iter().map(|it| hex(&it.reply.bytes));
    let out =
        match std::process::Command::new("python3").args(["-B", script]).args(replies).output() {
            Ok(out) => out,
            Err(e) => return eprintln!("not run: python3 cannot be started ({e})"),
        };
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let requests: Vec<String> = exchanges.iter().map(|it| hex(&it.request.bytes)).collect();
    assert_eq!(String::from_utf8_lossy(&out.stdout).lines().collect::<Vec<_>>(), requests);
}
