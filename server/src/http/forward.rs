//! Forwards monitoring and console requests from the gateway threads, which own the connections, to
//! the control thread, which computes the responses.
//!
//! If a caller disconnects, its request or stream is cancelled. The control thread produces a
//! streamed body at most 2 pieces ahead of its reader.

use super::response::{Answer, Body, problem};
use super::{Later, spawn};
use crate::security::Caller;
use async_channel::{Receiver, Sender};
use futures_lite::future::or;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use std::io;
use wire::Code;

/// The sending end of the forwarding channel, used by the gateway threads.
pub struct Forwarder(Sender<Forwarded>);

/// The receiving end of the forwarding channel, used by the control thread.
pub struct Requests(Receiver<Forwarded>);

struct Forwarded {
    head: Parts,
    caller: Caller,
    reply: Sender<Response<SentBody>>,
}

/// A [`Body`] that can cross threads.
enum SentBody {
    Whole(Bytes),
    Stream(Receiver<io::Result<Bytes>>),
}

/// Creates the forwarding channel. Each connection has one request at a time, which bounds the
/// queue.
pub fn channel() -> (Forwarder, Requests) {
    let (sender, receiver) = async_channel::unbounded();
    (Forwarder(sender), Requests(receiver))
}

impl Forwarder {
    /// Forwards a request to the control thread, and returns its response.
    pub async fn forward(&self, head: Parts, caller: Caller) -> Answer {
        let (reply, replied) = async_channel::bounded(1);
        // If the control thread has ended, the send fails and drops `reply`, so the receive below
        // fails too.
        drop(self.0.try_send(Forwarded { head, caller, reply }));

        let Ok(response) = replied.recv().await else {
            let why = Code::Stopping.advice();
            return problem(StatusCode::SERVICE_UNAVAILABLE, Code::Stopping, why, []);
        };
        response.map(|body| match body {
            SentBody::Whole(bytes) => Body::whole(bytes),
            SentBody::Stream(pieces) => Body::fallible(pieces),
        })
    }
}

impl Requests {
    /// Answers each request in a task of its own.
    pub async fn serve(self, answer: impl Fn(Parts, Caller) -> Later<Answer>) {
        while let Ok(Forwarded { head, caller, reply }) = self.0.recv().await {
            let answer = answer(head, caller);
            spawn(async move {
                let respond = async { drop(reply.try_send(answer.await.map(sendable))) };
                or(reply.closed(), respond).await;
            });
        }
    }
}

fn sendable(mut body: Body) -> SentBody {
    if let Some(bytes) = body.bytes() {
        return SentBody::Whole(bytes.clone());
    }

    let (sender, pieces) = async_channel::bounded(1);
    spawn(async move {
        let copy = async {
            while let Some(frame) = body.frame().await {
                let piece = frame.map(|frame| frame.into_data().unwrap_or_default());
                let sent = sender.send(piece).await;
                if sent.is_err() {
                    return;
                }
            }
        };
        or(sender.closed(), copy).await;
    });
    SentBody::Stream(pieces)
}
