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
/// A keep-alive is an empty comment, which readers of server-sent events ignore.
const KEEP_ALIVE: &[u8] = b":\n\n";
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
    let Some(permit) = gateway.share.stream() else {
        let why = format!(
            "this node is at its limit of {STREAMS_MAX} event streams, or the caller at its share of them. Use another node"
        );
        return Err(Problem::of(Code::Busy, why));
    };

    let deadline = within.and_then(|span| Instant::now().checked_add(span));

    // The stream owns the permit, so it counts towards the limit until it is dropped.
    let state = (Box::pin(events), Rc::clone(gateway), permit);
    let pieces = stream::unfold(state, move |(mut events, gateway, permit)| async move {
        let piece = next_piece(&gateway, &mut events, deadline).await?;
        Some((piece, (events, gateway, permit)))
    });

    let mut answer = respond(StatusCode::OK, MEDIA_TYPE, "").map(|_| Body::stream(pieces));
    // nginx would otherwise buffer the events.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(answer)
}

/// Waits for the next event, or returns a keep-alive after [`SILENCE_MAX`] without one. Returns
/// `None` if the stream ends: the events have run out, `deadline` has passed, or the node stops.
async fn next_piece(
    gateway: &Gateway,
    events: &mut (impl stream::Stream<Item = Bytes> + Unpin),
    deadline: Option<Instant>,
) -> Option<Bytes> {
    let time_left = deadline.map(|end| end.saturating_duration_since(Instant::now()));
    let is_past_deadline = time_left == Some(Duration::ZERO);

    let event_or_silence = async { Ok(or(events.next(), silence(time_left)).await) };
    let piece = match gateway.unless_stopping(event_or_silence).await {
        Ok(piece) => piece,
        Err(_stopping) => return None,
    };

    // `or` prefers a ready event to the timer. Without this check, a stream that always has an
    // event ready would run past its deadline.
    if is_past_deadline { None } else { piece }
}

/// Returns a keep-alive after [`SILENCE_MAX`], or `None` after `time_left` if that is shorter.
async fn silence(time_left: Option<Duration>) -> Option<Bytes> {
    match time_left {
        Some(time_left) if time_left < SILENCE_MAX => {
            sleep(time_left).await;
            None
        }
        _ => {
            sleep(SILENCE_MAX).await;
            Some(Bytes::from_static(KEEP_ALIVE))
        }
    }
}
