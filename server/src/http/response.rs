//! HTTP responses: their bodies, and problem documents.

use futures_lite::{Stream, StreamExt};
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::header::{
    CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use wire::Code;

/// What a request is answered with.
pub type Answer = Response<Body>;

/// The body of an answer.
pub struct Body(Pieces);

enum Pieces {
    Whole(Bytes),
    Stream(Pin<Box<dyn Stream<Item = io::Result<Bytes>>>>),
}

impl Body {
    /// One that is all there.
    pub fn whole(bytes: impl Into<Bytes>) -> Body {
        Body(Pieces::Whole(bytes.into()))
    }

    /// One that comes piece by piece, as fast as it is read.
    pub fn stream(pieces: impl Stream<Item = Bytes> + 'static) -> Body {
        Body::fallible(pieces.map(Ok))
    }

    /// The same. An error breaks the connection off, so that nobody takes a part for the whole.
    pub fn fallible(pieces: impl Stream<Item = io::Result<Bytes>> + 'static) -> Body {
        Body(Pieces::Stream(Box::pin(pieces)))
    }

    /// Its bytes, if they are all there.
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

/// An answer that no cache keeps, and whose type no browser guesses.
pub fn respond(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Body::whole(body));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// An answer without a body.
pub fn nothing(status: StatusCode) -> Answer {
    let mut answer = Response::new(Body::whole(""));
    *answer.status_mut() = status;
    answer
}

/// A problem document (RFC 9457), with the wire's code, and `more` members. 429 and 503 say when to come again.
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
    more.into_iter().for_each(|(name, value)| document[name] = value);
    let mut answer = respond(status, "application/problem+json", format!("{document}\n"));
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    answer
}
