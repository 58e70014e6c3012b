//! Server-sent events, for the API and the console.
//!
//! All streams of a node share one limit. A stream sends a comment when it is idle, and ends when
//! the node stops.

use super::shares::STREAMS_MAX;
use super::{Gateway, Problem};
use crate::http::{Answer, Body, respond, sleep};
use futures_lite::future::or;
use futures_lite::{StreamExt, stream};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use std::rc::Rc;
use std::time::{Duration, Instant};
use wire::Code;

/// The idle time after which a stream sends a keep-alive. That prevents proxy timeouts, and detects
/// a disconnected reader.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The media type of a stream.
pub const MEDIA_TYPE: &str = "text/event-stream";

/// Encodes one server-sent event.
pub fn event(name: &str, data: &str) -> Bytes {
    let lines: String = data.split(['\r', '\n']).map(|line| format!("data: {line}\n")).collect();
    format!("event: {name}\n{lines}\n").into()
}

/// Responds with a stream of server-sent events. The stream ends when the events run out, `within`
/// has passed, or the node stops.
pub fn stream(
    gateway: &Rc<Gateway>,
    events: impl stream::Stream<Item = Bytes> + 'static,
    within: Option<Duration>,
) -> Result<Answer, Problem> {
    let Some(slot) = gateway.share.stream() else {
        let why = format!(
            "this node is at its limit of {STREAMS_MAX} event streams, or the caller at its share of them. Use another node"
        );
        return Err(Problem::of(Code::Busy, why));
    };

    let until = within.and_then(|span| Instant::now().checked_add(span));
    let state = (Box::pin(events), Rc::clone(gateway), slot);
    let pieces = stream::unfold(state, move |mut state| async move {
        let left = until.map_or(SILENCE_MAX, |end| end.saturating_duration_since(Instant::now()));

        // Silence yields a keep-alive comment, or `None` if `until` comes first.
        let silence = async {
            sleep(left.min(SILENCE_MAX)).await;
            Ok((left >= SILENCE_MAX).then_some(Bytes::from_static(b":\n\n")))
        };

        let (events, gateway, _permit) = &mut state;
        let next = or(async { Ok(events.next().await) }, silence);
        let piece = gateway.unless_stopping(next).await.ok()??;
        (!left.is_zero()).then_some((piece, state))
    });

    let mut answer = respond(StatusCode::OK, MEDIA_TYPE, "").map(|_| Body::stream(pieces));
    // nginx would otherwise buffer the events.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(answer)
}
