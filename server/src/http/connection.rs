//! One HTTP connection, from accept to close.

use super::response::as_last_event;
use super::revocation::while_valid;
use super::slots::{Evicted, HEAD_WITHIN, Slot};
use super::socket::{AtEof, Socket};
use super::stream::{Handshakes, Stream};
use super::{Answer, Body, CLOGGED, Front, Site, monitoring, problem, refused, sleep};
use crate::security::{Access, Caller, Guard, Visitor};
use engine::share::Fill;
use futures_lite::future::or;
use hyper::body::{Bytes, Frame, Incoming, SizeHint};
use hyper::header::{ACCEPT, CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::Code;

/// The maximum size of a request line with its headers, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The size above which a response counts as large, in bytes.
const SMALL_BYTES_MAX: usize = 32 << 10;
/// The maximum time for which a closing connection reads and discards input. Closing a socket with
/// unread bytes sends a TCP reset, which could make the client lose the last response.
const LINGER: Duration = Duration::from_secs(1);
const USE_TLS: &str =
    "this node requires TLS. Use https://, with the cluster's CA file (ca.pem) and a token";

/// Serves a connection until it ends or is evicted.
pub async fn serve_connection(
    tcp: TcpStream,
    slot: &Arc<Slot>,
    site: &Site,
    handler: &Front,
    handshakes: &Handshakes,
) {
    let guard = &*site.guard;
    let address = tcp.peer_addr().ok();

    let opened = open_unless_evicted(tcp, address, slot, guard, handshakes).await;
    let Some(stream) = opened else { return };

    // `visitor` identifies the caller of each request on this connection.
    let visitor = &Visitor::new(guard, address, stream.handshake());

    // hyper calls `service` for each request. Through `at_eof`, the service tells the socket
    // whether the end of input cancels the current request.
    let at_eof = &Cell::new(AtEof::Finish);
    let service = service_fn(|request: Request<Incoming>| {
        slot.on_request();
        at_eof.set(at_eof_while_handling(&request));

        Box::pin(async move {
            let is_event_source = is_event_source(&request);
            let response = answer(slot, site, handler, visitor, request).await;
            let response = make_retryable(response, visitor, is_event_source);

            at_eof.set(at_eof_while_sending(&response));
            let whole_body = response.body().bytes();
            slot.set_answer_bytes(whole_body.map_or(0, Bytes::len));
            Ok::<_, !>(response.map(|body| Tracked { body, slot: Arc::clone(slot) }))
        })
    });

    let mut http = hyper::server::conn::http1::Builder::new();
    http.max_buf_size(HEAD_BYTES_MAX).half_close(true);
    let mut connection = http.serve_connection(Socket::new(stream, slot, at_eof), service);

    // Poll for eviction first, so that a connection that was evicted while idle cannot start
    // another request.
    let evicted = async { Ended::Evicted(slot.evicted().await) };
    let finished = async { Ended::Finished((&mut connection).await) };
    let ended = or(evicted, finished).await;
    let socket = connection.into_parts().io;

    let last_answer = match ended {
        // The client sends nothing or reads nothing, so there is no response to wait for.
        Ended::Evicted(Evicted::Silent) => return,
        Ended::Evicted(Evicted::Slow) => Some(head_timed_out()),
        // If hyper rejected a request head, the socket has withheld hyper's bodiless response, so
        // that a problem document can replace it.
        Ended::Finished(result) => socket.withheld.map(|status| head_rejected(status, result)),
    };

    // A closing connection counts neither as busy nor towards its principal's quota.
    slot.set_idle();
    visitor.release_quota();
    close_within_linger(socket.stream, last_answer, slot).await;
}

/// Opens the stream of the client at `address`, with a TLS handshake if the client begins one.
/// Returns `None` if that fails, or if the slot is evicted first.
async fn open_unless_evicted(
    tcp: TcpStream,
    address: Option<SocketAddr>,
    slot: &Slot,
    guard: &Guard,
    handshakes: &Handshakes,
) -> Option<Stream> {
    let evicted = async {
        let why = slot.evicted().await;
        if why == Evicted::Slow {
            guard.on_handshake_failed(
                address,
                &format!("it was not complete within {HEAD_WITHIN:?}"),
            );
        }
        None
    };
    let opened = async { Stream::open(tcp, Some(slot), guard, handshakes).await.ok() };
    or(evicted, opened).await
}

/// Closes the stream gracefully with [`close`], but gives up after [`LINGER`] or on eviction.
async fn close_within_linger(stream: Stream, last_answer: Option<Answer>, slot: &Slot) {
    let closed = async { drop(close(stream, last_answer).await) };
    let evicted = async { _ = slot.evicted().await };
    or(or(closed, sleep(LINGER)), evicted).await;
}

/// The reason why hyper no longer serves a connection.
enum Ended {
    Evicted(Evicted),
    Finished(hyper::Result<()>),
}

fn head_timed_out() -> Answer {
    let detail = format!("the request headers were not complete within {HEAD_WITHIN:?}");
    problem(StatusCode::REQUEST_TIMEOUT, Code::DeadlineExceeded, &detail, [])
}

/// Builds the problem document that replaces hyper's bodiless response to a malformed or oversized
/// request head. `status` is that response's status, and `result` is the connection's result.
fn head_rejected(status: StatusCode, result: hyper::Result<()>) -> Answer {
    match result {
        Err(why) if status == StatusCode::BAD_REQUEST => {
            let detail = format!("the request is not valid HTTP/1.1: {why}");
            problem(status, Code::BadFrame, &detail, [])
        }
        _ => {
            let detail = format!(
                "the request line and headers are limited to {HEAD_BYTES_MAX} bytes and 100 headers"
            );
            problem(status, Code::TooLarge, &detail, [])
        }
    }
}

/// Decides what the end of input means while `request` is being handled. It always cancels a
/// waiting request. It cancels any other only if it comes late, because an early end is a
/// half-close by a client that still wants the response.
fn at_eof_while_handling(request: &Request<Incoming>) -> AtEof {
    if asks_to_wait(request) { AtEof::Cancel } else { AtEof::CancelIfLate }
}

/// Decides what the end of input means while `response` is being sent. A response that is in memory
/// is always sent. A stream ends when the client hangs up.
fn at_eof_while_sending(response: &Answer) -> AtEof {
    let is_in_memory = response.body().bytes().is_some();
    if is_in_memory { AtEof::Finish } else { AtEof::Cancel }
}

fn asks_to_wait(request: &Request<Incoming>) -> bool {
    let has_wait = |query: &str| query.split('&').any(|pair| pair.starts_with("wait="));
    request.uri().query().is_some_and(has_wait)
        || request.headers().contains_key("prefer")
        || request.uri().path() == "/v1/cluster/profile"
}

/// True if this is an API request in the form that a browser's `EventSource` sends.
fn is_event_source(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET
        && request.headers().get(ACCEPT).is_some_and(|it| it == "text/event-stream")
        && request.uri().path().starts_with("/v1/")
}

/// Changes an error response so that the client can retry. Two kinds of client need this: one whose
/// TLS certificate was refused, and a browser's `EventSource`.
fn make_retryable(answer: Answer, visitor: &Visitor<'_>, is_event_source: bool) -> Answer {
    match answer.status().as_u16() {
        // Close the connection, because a client can present a renewed certificate only on a new
        // one.
        401 if visitor.has_certificate() => with_connection_close(answer),
        // Send a temporary error as the only event of a stream. An EventSource reconnects after a
        // stream ends, but never after an error status.
        429 | 503 | 504 if is_event_source => as_last_event(answer),
        _ => answer,
    }
}

/// Identifies the caller and admits one request. Monitoring requests then go to the control thread,
/// and all others to `handler`, which runs on this gateway thread.
async fn answer(
    slot: &Slot,
    site: &Site,
    handler: &Front,
    visitor: &Visitor<'_>,
    request: Request<Incoming>,
) -> Answer {
    // The health probes need neither TLS nor a credential.
    let monitoring_access = monitoring::access(request.uri().path());
    if monitoring_access == Some(Access::Public) {
        return site.forward_to_control_thread(request.into_parts().0, Caller::ANONYMOUS).await;
    }

    if visitor.lacks_tls() {
        site.guard.on_plain_text();
        return refuse_and_close(StatusCode::BAD_REQUEST, Code::CredentialMissing, USE_TLS);
    }

    // `identify` also limits a principal to its fair share of the connection slots, so it needs to
    // know how many are busy. Monitoring requests use reserved slots, and are exempt from that.
    let busy_slots =
        || if monitoring_access.is_some() { Fill::UNLIMITED } else { site.usage.fill() };
    let identified =
        visitor.identify(request.method(), request.uri().path(), request.headers(), busy_slots);
    let caller = match identified {
        Ok(caller) => caller,
        Err(refusal) => return with_connection_close(refused(&refusal)),
    };

    let Some(access) = monitoring_access else {
        return answer_in_busy_slot(slot, site, handler, caller, request).await;
    };
    match site.guard.permit(&caller, access, request.method(), request.uri().path()) {
        Ok(()) => site.forward_to_control_thread(request.into_parts().0, caller).await,
        Err(refusal) => refused(&refusal),
    }
}

/// Marks the connection's slot as busy, and passes the request to `handler`. Refuses the request if
/// the node is stopping or too many slots are busy.
async fn answer_in_busy_slot(
    slot: &Slot,
    site: &Site,
    handler: &Front,
    caller: Caller,
    request: Request<Incoming>,
) -> Answer {
    let busy = |why| refuse_and_close(StatusCode::TOO_MANY_REQUESTS, Code::Busy, why);

    // Mark the connection's slot busy before checking for shutdown. A stopping node waits only for
    // busy slots. In the opposite order, it could begin to stop between the two steps, and exit
    // while this request runs.
    let has_slot = slot.occupy(caller.principal());
    if site.is_stopping() {
        let why = Code::Stopping.advice();
        return refuse_and_close(StatusCode::SERVICE_UNAVAILABLE, Code::Stopping, why);
    }
    if !has_slot {
        return busy(
            "all HTTP connections have requests in progress. Use another node, or raise --http-connections",
        );
    }

    let is_safe = request.method().is_safe();
    // A request with a credential ends early if that credential is revoked or expires.
    let answer = match caller.identity().cloned() {
        None => handler(request, caller).await,
        Some(identity) => {
            Box::pin(while_valid(&site.guard, &identity, handler(request, caller))).await
        }
    };

    // Refuse a large response if the caller has used up its budget for unwritten responses (the
    // slot is clogged). The request has already run, and `Busy` promises that it had no effect, so
    // only a safe (read-only) request may be refused.
    let is_large = answer.body().bytes().is_some_and(|bytes| bytes.len() > SMALL_BYTES_MAX);
    if is_large && is_safe && slot.is_clogged() {
        return busy(CLOGGED);
    }

    // The node may have begun to stop while the request ran.
    if site.is_stopping() { with_connection_close(answer) } else { answer }
}

/// Builds a problem document that is the last response of its connection.
fn refuse_and_close(status: StatusCode, code: Code, detail: &str) -> Answer {
    with_connection_close(problem(status, code, detail, []))
}

/// Marks a response as the last of its connection.
fn with_connection_close(mut answer: Answer) -> Answer {
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    answer
}

/// Writes the final response `last`, if any, directly to the stream (bypassing hyper). Then waits
/// for the client to close.
async fn close(mut stream: Stream, last: Option<Answer>) -> io::Result<()> {
    if let Some(answer) = last.map(with_connection_close) {
        let body = answer.body().bytes().expect("a problem is whole");
        let mut head =
            format!("HTTP/1.1 {}\r\ncontent-length: {}\r\n", answer.status(), body.len());
        for (name, value) in answer.headers() {
            head += &format!("{name}: {}\r\n", value.as_bytes().escape_ascii());
        }
        stream.write_all(&[head.as_bytes(), b"\r\n", body].concat()).await?;
    }

    stream.shutdown().await?;

    // Discard input until the client closes. Unread bytes would cause a TCP reset, which could make
    // the client lose the last response.
    let mut unread = vec![0; HEAD_BYTES_MAX];
    loop {
        let count = stream.read(&mut unread).await?;
        if count == 0 {
            return Ok(());
        }
    }
}

/// A response body that notifies its connection's slot when hyper has consumed it.
struct Tracked {
    body: Body,
    slot: Arc<Slot>,
}

impl hyper::body::Body for Tracked {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let is_stream = self.body.bytes().is_none();
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if !is_stream {
            // `serve_connection` has already charged the whole body.
            return frame;
        }

        // Charge this piece of the stream to the node's limit on unwritten response bytes. It
        // replaces the charge for the previous piece, because hyper polls for more only when it has
        // written nearly all earlier pieces.
        let piece_bytes = match &frame {
            Poll::Ready(Some(Ok(piece))) => piece.data_ref().map_or(0, Bytes::len),
            _ => 0,
        };
        self.slot.set_answer_bytes(piece_bytes);

        // It is too late for an error status, so a large piece can be refused only by an abort.
        if piece_bytes > SMALL_BYTES_MAX && self.slot.is_clogged() {
            return Poll::Ready(Some(Err(io::Error::other(CLOGGED))));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.slot.on_answered();
    }
}
