//! Encodes a request's timing as spans: a parent for the whole request, and a child for each phase.
//!
//! The fields are those of `ExportTraceServiceRequest`. In its JSON encoding, ids are hexadecimal
//! and 64-bit numbers are strings.

use crate::telemetry::status::Facts;
use engine::time::Time;
use engine::timing::{Timing, Trace};
use node::host::{clock, environment};
use serde::Serialize;
use wire::Code;
use wire::random::Random;

/// The OTLP value `SPAN_KIND_INTERNAL`.
const INTERNAL: u8 = 1;
/// The OTLP value `SPAN_KIND_SERVER`.
const SERVER: u8 = 2;
/// The OTLP value `STATUS_CODE_ERROR`.
const ERROR: u8 = 2;
/// The error codes that mark a span as failed. Others are normal results, such as a held lock, a
/// missing key or a redirect.
const FAILURES: [Code; 3] = [Code::Unavailable, Code::Busy, Code::DeadlineExceeded];

/// Encodes one node's timings as OTLP documents.
pub struct Encoder {
    node: [Attribute; 4],
    ids: Random,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Document<'a> {
    resource_spans: [ResourceSpans<'a>; 1],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceSpans<'a> {
    resource: Resource<'a>,
    scope_spans: [ScopeSpans; 1],
}

#[derive(Serialize)]
struct Resource<'a> {
    attributes: &'a [Attribute],
}

#[derive(Serialize)]
struct ScopeSpans {
    scope: Scope,
    spans: Vec<Span>,
}

#[derive(Serialize)]
struct Scope {
    name: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Span {
    trace_id: String,
    span_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_span_id: Option<String>,
    name: &'static str,
    kind: u8,
    start_time_unix_nano: String,
    end_time_unix_nano: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attributes: Vec<Attribute>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
}

#[derive(Serialize)]
struct Status {
    code: u8,
    message: &'static str,
}

#[derive(Serialize)]
struct Attribute {
    key: &'static str,
    value: Value,
}

#[derive(Serialize)]
enum Value {
    #[serde(rename = "stringValue")]
    Text(String),
    #[serde(rename = "intValue")]
    Number(String),
}

impl Encoder {
    pub fn new(facts: &Facts) -> Encoder {
        let node = [
            text("service.name", "tercet"),
            text("service.version", env!("CARGO_PKG_VERSION")),
            text("service.instance.id", facts.node),
            text("tercet.cluster", facts.cluster),
        ];
        Encoder { node, ids: Random::new(environment::random_seed()) }
    }

    /// Encodes a batch of timings, each with its engine's number.
    pub fn json(&mut self, batch: &[(u32, Timing)]) -> Vec<u8> {
        // The wall-clock time at which the node's monotonic clock was zero, assuming no clock step
        // since.
        let epoch_ns = clock::unix_ns().saturating_sub(clock::now().0);
        let mut spans = Vec::new();
        for (engine, timing) in batch {
            self.add(&mut spans, epoch_ns, *engine, timing);
        }

        let resource = Resource { attributes: &self.node };
        let scope_spans = [ScopeSpans { scope: Scope { name: "tercetd" }, spans }];
        let document = Document { resource_spans: [ResourceSpans { resource, scope_spans }] };
        serde_json::to_vec(&document).expect("numbers, texts and lists are all that it holds")
    }

    /// Appends the spans of one request: a child for each phase, and then their parent. `epoch_ns`
    /// converts monotonic times to Unix times.
    fn add(&mut self, spans: &mut Vec<Span>, epoch_ns: u64, engine: u32, timing: &Timing) {
        // Continue the client's trace, or start a new one.
        let trace = match timing.trace {
            Trace::Given(id) => id,
            Trace::Sampled | Trace::None => self.ids.id(),
        };
        let mut span = |name, begin: Time, end: Time| Span {
            trace_id: format!("{:032x}", u128::from_be_bytes(trace)),
            // OTLP does not allow the span id 0.
            span_id: format!("{:016x}", self.ids.u64(1..)),
            parent_span_id: None,
            name,
            kind: INTERNAL,
            start_time_unix_nano: (epoch_ns + begin.0).to_string(),
            end_time_unix_nano: (epoch_ns + end.0).to_string(),
            attributes: Vec::new(),
            status: None,
        };

        let failure = timing.refusal.filter(|code| FAILURES.contains(code));
        let parent = Span {
            kind: SERVER,
            attributes: attributes(engine, timing),
            status: failure.map(|code| Status { code: ERROR, message: code.slug() }),
            ..span(timing.facts.message.name, timing.began(), timing.ended)
        };

        for (part, begin, end) in timing.parts() {
            let parent_span_id = Some(parent.span_id.clone());
            spans.push(Span { parent_span_id, ..span(part.name(), begin, end) });
        }
        spans.push(parent);
    }
}

/// The attributes of a request's span. They never include a user-chosen name.
fn attributes(engine: u32, timing: &Timing) -> Vec<Attribute> {
    let mut all =
        vec![text("tercet.family", timing.facts.family.slug()), number("tercet.engine", engine)];
    if let Some((group, index)) = timing.entry {
        all.extend([number("tercet.group", group.0), number("tercet.index", index.0)]);
    }
    all.extend(timing.refusal.map(|code| text("tercet.refused", code.slug())));
    all
}

fn text(key: &'static str, text: impl ToString) -> Attribute {
    Attribute { key, value: Value::Text(text.to_string()) }
}

fn number(key: &'static str, number: impl Into<u64>) -> Attribute {
    Attribute { key, value: Value::Number(number.into().to_string()) }
}
