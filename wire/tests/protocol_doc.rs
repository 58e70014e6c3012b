//! Tests that the manual's protocol pages match the code. `make docs` generates the message
//! sections and the worked examples. The other tables are parsed and compared with the crate.

mod examples;
mod render;

use crate::common::hex;
use wire::{Code, Request, limits, request::Facts};

const DOC: &str = include_str!("../../docs/reference/protocol.md");
const VECTORS: &str = include_str!("vectors.txt");

/// The text under a heading, up to the next heading of any level.
fn section(heading: &str) -> &'static str {
    let start = DOC.find(&format!("\n{heading}\n"));
    let start = start.unwrap_or_else(|| panic!("no heading {heading:?}")) + heading.len() + 2;
    let rest = &DOC[start..];
    &rest[..rest.find("\n#").unwrap_or(rest.len())]
}

/// The body rows of all Markdown tables in `text`, split into cells, with backticks removed.
fn rows(text: &str) -> Vec<Vec<String>> {
    let cells = |line: &str| {
        let line = line.trim().trim_start_matches('|').trim_end_matches('|');
        line.split('|').map(|c| c.trim().replace('`', "")).collect::<Vec<_>>()
    };
    let lines: Vec<&str> = text.lines().filter(|l| l.starts_with('|')).collect();
    let head = |i: usize| lines.get(i + 1).is_some_and(|next| next.starts_with("|---"));
    let body = lines.iter().enumerate().filter(|(i, l)| !head(*i) && !l.starts_with("|---"));
    body.map(|(_, line)| cells(line)).collect()
}

/// Asserts that a file equals the text that `must` generates from it. With `TERCET_WRITE` set,
/// rewrites the file instead.
fn hold(path: &str, must: impl FnOnce(&str) -> String) {
    let is = std::fs::read_to_string(path).unwrap();
    let must = must(&is);
    if std::env::var_os("TERCET_WRITE").is_some() {
        return std::fs::write(path, must).unwrap();
    }
    let differs = is.lines().zip(must.lines()).position(|(is, must)| is != must);
    let at = differs.unwrap_or_else(|| is.lines().count().min(must.lines().count()));
    assert!(is == must, "{path} line {}: make docs writes it as it must be", at + 1);
}

#[test]
fn every_message_stands_in_the_document_as_it_is_declared() {
    hold(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/protocol-messages.md"),
        render::messages,
    );
    hold(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/peer-protocol.md"), render::peers);
}

#[test]
fn the_worked_examples_match_the_codec() {
    hold(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/protocol.md"), examples::page);
}

#[test]
fn every_row_of_queues_stands_in_its_document_as_it_is_declared() {
    hold(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/protocol-queues.md"), |is| {
        let mut must = is.split("\n### ").next().unwrap().to_string();
        for layout in wire::queues::LAYOUTS {
            must +=
                &format!("\n### {}\n\n| field | type | meaning |\n|---|---|---|\n", layout.name);
            for [name, ty, doc] in layout.fields {
                let ty = if ty.starts_with('&') { "bytes" } else { ty.trim_end_matches("<'a>") };
                must += &format!("| `{name}` | {ty} |{doc} |\n");
            }
        }
        must += "\n### Choices\n\n";
        for (name, all) in wire::queues::CHOICES {
            let all: Vec<String> =
                all.iter().map(|(number, name)| format!("{number} {name}")).collect();
            must += &format!("- {name}: {}.\n", all.join(", "));
        }
        must
    });
}

#[test]
fn every_message_stands_in_the_python_client_as_it_is_declared() {
    hold(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/raw_client.py"), render::python);
}

#[test]
fn a_successor_has_the_fields_and_the_reply_of_the_kind_that_it_supersedes() {
    for (old, new, _) in render::SUPERSEDED {
        let name = old.message.name;
        assert!(old.level <= new.level && old.answer == new.answer, "{name}");
        for field in old.message.fields {
            assert!(
                new.message.fields.iter().any(|it| it.name == field.name),
                "{name}.{}",
                field.name
            );
        }
    }
}

#[test]
fn the_rules_name_every_request_with_extra_credit() {
    let named =
        |heading, facts: &Facts| section(heading).contains(&format!("`{}`", facts.message.name));
    for facts in wire::catalog::all().filter_map(|message| Request::facts_of(message.kind)) {
        assert!(!facts.gives_back || named("### Flow control", facts), "{}", facts.message.name);
        assert!(!facts.apart || named("### Long waits", facts), "{}", facts.message.name);
    }
}

#[test]
fn the_codes_are_the_documents() {
    let written: Vec<_> = rows(section("### Error codes"));
    let expected: Vec<_> = Code::ALL
        .iter()
        .map(|c| vec![c.number().to_string(), c.slug().to_string(), c.advice().to_string()])
        .collect();
    assert_eq!(written, expected);
}

#[test]
fn the_limits_are_the_documents() {
    let expected: [(&str, u64); 52] = [
        ("NAME_BYTES_MAX", limits::NAME_BYTES_MAX as u64),
        ("VALUE_BYTES_MAX", limits::VALUE_BYTES_MAX as u64),
        ("FRAME_BYTES_MAX", limits::FRAME_BYTES_MAX as u64),
        ("PEER_FRAME_BYTES_MAX", limits::PEER_FRAME_BYTES_MAX as u64),
        ("SESSION_TTL_MS_MIN", limits::SESSION_TTL_MS_MIN.into()),
        ("SESSION_TTL_MS_MAX", limits::SESSION_TTL_MS_MAX.into()),
        ("SESSION_ENDED_MS", limits::SESSION_ENDED_MS.into()),
        ("IDEMPOTENCY_MS", limits::IDEMPOTENCY_MS.into()),
        ("WINDOW_REPLIES_MAX", limits::WINDOW_REPLIES_MAX),
        ("WINDOW_WAITS_MAX", limits::WINDOW_WAITS_MAX),
        ("CREDIT_NEAR_FRAMES", limits::CREDIT_NEAR_FRAMES.into()),
        ("CREDIT_NEAR_BYTES", limits::CREDIT_NEAR_BYTES.into()),
        ("WAIT_MS_MAX", limits::WAIT_MS_MAX.into()),
        ("LEASE_MS_MAX", limits::LEASE_MS_MAX.into()),
        ("HOLD_MS_MAX", limits::HOLD_MS_MAX.into()),
        ("CACHE_TTL_MS_MAX", limits::CACHE_TTL_MS_MAX.into()),
        ("NOTE_BYTES_MAX", limits::NOTE_BYTES_MAX as u64),
        ("LOCK_VALUE_BYTES_MAX", limits::LOCK_VALUE_BYTES_MAX as u64),
        ("LOCK_ROWS_MAX", limits::LOCK_ROWS_MAX.into()),
        ("CACHE_ROWS_MAX", limits::CACHE_ROWS_MAX.into()),
        ("NOTIFICATIONS_UNREAD_MAX", limits::NOTIFICATIONS_UNREAD_MAX.into()),
        ("NOTIFICATION_READ_MS_MAX", limits::NOTIFICATION_READ_MS_MAX.into()),
        ("INVALIDATION_WAIT_MS_MAX", limits::INVALIDATION_WAIT_MS_MAX.into()),
        ("OWNED_LEASE_MS", limits::OWNED_LEASE_MS.into()),
        ("READ_KEYS_MAX", limits::READ_KEYS_MAX as u64),
        ("APPLY_OPS_MAX", limits::APPLY_OPS_MAX as u64),
        ("APPLY_BYTES_MAX", limits::APPLY_BYTES_MAX as u64),
        ("APPLY_TTL_MS_MAX", limits::APPLY_TTL_MS_MAX),
        ("STEPS_MAX", limits::STEPS_MAX as u64),
        ("RESULTS_BYTES_MAX", limits::RESULTS_BYTES_MAX as u64),
        ("HOLD_IDLE_MS", limits::HOLD_IDLE_MS.into()),
        ("HOLD_TOTAL_MS", limits::HOLD_TOTAL_MS.into()),
        ("STAGED_BYTES_MAX", limits::STAGED_BYTES_MAX as u64),
        ("STAGED_STEPS_BYTES_MAX", limits::STAGED_STEPS_BYTES_MAX as u64),
        ("STAGED_STEPS_MAX", limits::STAGED_STEPS_MAX as u64),
        ("STAGED_RESULTS_BYTES_MAX", limits::STAGED_RESULTS_BYTES_MAX as u64),
        ("AWAITED_KEYS_MAX", limits::AWAITED_KEYS_MAX as u64),
        ("SEND_MESSAGES_MAX", limits::SEND_MESSAGES_MAX as u64),
        ("RECEIVE_MESSAGES_MAX", limits::RECEIVE_MESSAGES_MAX.into()),
        ("LABEL_BYTES_MAX", limits::LABEL_BYTES_MAX as u64),
        ("HEADERS_BYTES_MAX", limits::HEADERS_BYTES_MAX as u64),
        ("DELAY_MS_MAX", limits::DELAY_MS_MAX.into()),
        ("PARTITIONS_MAX", limits::PARTITIONS_MAX.into()),
        ("SUBSCRIPTIONS_MAX", limits::SUBSCRIPTIONS_MAX as u64),
        ("SUBSCRIPTION_NAME_BYTES_MAX", limits::SUBSCRIPTION_NAME_BYTES_MAX as u64),
        ("FILTER_CONDITIONS_MAX", limits::FILTER_CONDITIONS_MAX as u64),
        ("FILTER_BYTES_MAX", limits::FILTER_BYTES_MAX as u64),
        ("FAN_OUT_MAX", limits::FAN_OUT_MAX as u64),
        ("SCHEDULE_BYTES_MAX", limits::SCHEDULE_BYTES_MAX as u64),
        ("POLICY_BYTES_MAX", limits::POLICY_BYTES_MAX as u64),
        ("ERROR_TEXT_BYTES_MAX", limits::ERROR_TEXT_BYTES_MAX as u64),
        ("DETAIL_BYTES_MAX", limits::DETAIL_BYTES_MAX as u64),
    ];
    let written: Vec<_> = rows(section("### Limits")).iter().map(|r| r[..2].to_vec()).collect();
    assert_eq!(written, expected.map(|(name, value)| vec![name.to_string(), value.to_string()]));
    let named = include_str!("../src/limits.rs").matches("pub const ").count();
    assert_eq!(named, expected.len(), "a limit is missing in this test and in the document");
    let body = limits::FRAME_BYTES_MAX - wire::HEADER_BYTES;
    let body = format!("{},{:03},{:03}", body / 1_000_000, body / 1000 % 1000, body % 1000);
    assert!(DOC.contains(&body), "the longest body is {body} bytes");
}

#[test]
fn the_headers_fields_follow_each_other() {
    let rows = rows(section("### Frames"));
    let mut at = 0;
    for row in &rows {
        assert_eq!(row[0], at.to_string(), "{}", row[2]);
        at += row[1].parse::<usize>().unwrap_or(0);
    }
    assert_eq!(at, wire::HEADER_BYTES);
    // The table in the module documentation of `header.rs` must match the manual's.
    let drawn = include_str!("../src/header.rs").lines().filter_map(|l| l.strip_prefix("//! "));
    let drawn: Vec<Vec<&str>> = drawn
        .map(|l| l.split_whitespace().take(3).collect::<Vec<_>>())
        .filter(|w| w.len() == 3 && w[0].parse::<u8>().is_ok() && w[1].parse::<u8>().is_ok())
        .collect();
    let written: Vec<Vec<&str>> =
        rows[..drawn.len()].iter().map(|r| r[..3].iter().map(String::as_str).collect()).collect();
    assert_eq!(drawn, written);
}

#[test]
fn the_annotated_frame_is_a_golden_frame() {
    let rows = rows(section("### An annotated frame"));
    let mut bytes = Vec::new();
    for row in &rows {
        assert_eq!(row[0], bytes.len().to_string(), "{}", row[2]);
        let of = row[1].split(' ').map(|b| u8::from_str_radix(b, 16).expect("bytes are hex"));
        bytes.extend(of);
    }
    let golden = VECTORS.lines().filter_map(|l| l.strip_prefix("frame 0x0041"));
    let golden: Vec<&str> = golden.filter_map(|l| l.split(" : ").nth(1)).collect();
    assert_eq!(golden, [hex(&bytes)]);
}

#[test]
fn the_client_made_from_the_document_gives_the_same_bytes() {
    let here = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors.txt");
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/raw_client.py");
    match std::process::Command::new("python3").args([client, "check", here]).output() {
        Ok(out) => assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr)),
        Err(e) => eprintln!("not run: python3 is not here ({e})"),
    }
}
