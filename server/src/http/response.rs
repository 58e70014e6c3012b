//! HTTP response bodies, including the problem documents that describe errors.

use crate::security::Refusal;
use futures_lite::{Stream, StreamExt, stream};
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::{
    CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use wire::Code;

/// An HTTP response.
pub type Answer = Response<Body>;

/// The body of a response.
pub struct Body(Pieces);

enum Pieces {
    Whole(Bytes),
    Stream(Pin<Box<dyn Stream<Item = io::Result<Bytes>>>>),
}

impl Body {
    /// Creates a body that is fully in memory.
    pub fn whole(bytes: impl Into<Bytes>) -> Body {
        Body(Pieces::Whole(bytes.into()))
    }

    /// Creates a streamed body, which is produced only as fast as the client reads it.
    pub fn stream(pieces: impl Stream<Item = Bytes> + 'static) -> Body {
        Body::fallible(pieces.map(Ok))
    }

    /// A streamed body that can fail. An error aborts the connection, so that the client cannot
    /// mistake a partial body for a complete one.
    pub fn fallible(pieces: impl Stream<Item = io::Result<Bytes>> + 'static) -> Body {
        Body(Pieces::Stream(Box::pin(pieces)))
    }

    /// Returns a body that stops streaming when `end` completes. The result of `end` becomes the
    /// body's last piece, or its error.
    pub(super) fn until(self, end: impl Future<Output = io::Result<Bytes>> + 'static) -> Body {
        let Pieces::Stream(mut pieces) = self.0 else { return self };

        // `end` becomes `None` once it has produced the last piece.
        let mut end = Some(Box::pin(end));
        Body::fallible(stream::poll_fn(move |context| {
            let Some(ending) = &mut end else { return Poll::Ready(None) };
            match ending.as_mut().poll(context) {
                Poll::Pending => pieces.as_mut().poll_next(context),
                Poll::Ready(last) => {
                    end = None;
                    Poll::Ready(Some(last))
                }
            }
        }))
    }

    /// Returns the body's bytes, or `None` for a streamed body.
    pub(super) fn bytes(&self) -> Option<&Bytes> {
        match &self.0 {
            Pieces::Whole(bytes) => Some(bytes),
            Pieces::Stream(_) => None,
        }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut self.0 {
            Pieces::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Pieces::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Pieces::Stream(pieces) => pieces.as_mut().poll_next(context).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.bytes().is_some_and(Bytes::is_empty)
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes().map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes.len() as u64))
    }
}

/// Builds a response with caching and MIME sniffing disabled.
pub fn respond(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Body::whole(body));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// Builds a response without a body.
pub fn nothing(status: StatusCode) -> Answer {
    let mut answer = Response::new(Body::whole(""));
    *answer.status_mut() = status;
    answer
}

/// Builds a problem document (RFC 9457) with an error code and the extra JSON members in `more`.
/// Statuses 429 and 503 get a `Retry-After` header.
pub fn problem(
    status: StatusCode,
    code: Code,
    detail: &str,
    more: impl IntoIterator<Item = (&'static str, Value)>,
) -> Answer {
    let mut document = json!({
        "type": format!("/docs#{}", code.slug()),
        "title": code.slug(),
        "status": status.as_u16(),
        "code": code.number(),
        "detail": detail,
    });
    for (name, value) in more {
        document[name] = value;
    }

    let mut answer = respond(status, "application/problem+json", format!("{document}\n"));
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    if status == StatusCode::UNAUTHORIZED {
        // RFC 6750: a request without a credential gets no error attribute.
        let challenge = match code {
            Code::CredentialMissing => r#"Bearer realm="tercet""#,
            _ => r#"Bearer realm="tercet", error="invalid_token""#,
        };
        answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    answer
}

/// Builds the error response for a refused caller.
pub fn refused(Refusal { code, detail }: &Refusal) -> Answer {
    let status = match code {
        Code::NotAllowed => StatusCode::FORBIDDEN,
        Code::Busy => StatusCode::TOO_MANY_REQUESTS,
        Code::NotReady => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::UNAUTHORIZED,
    };
    problem(status, *code, detail, [])
}

/// Converts an error response into an event stream whose only event is the problem document.
pub(super) fn as_last_event(mut problem: Answer) -> Answer {
    *problem.status_mut() = StatusCode::OK;
    problem.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    problem.map(|body| {
        let line = body.bytes().expect("a problem is whole");
        Body::whole([b"event: problem\ndata: ", &line[..], b"\n"].concat())
    })
}
