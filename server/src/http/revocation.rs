//! Ends the waiting requests and the streams of an HTTP caller whose credential is revoked or
//! expires.
//!
//! The HTTP layer must do this, because the engines never see the caller's credential. A gateway's
//! connections name only the principal, so an engine cannot tell which of the principal's tokens a
//! request used.

use super::response::{Answer, refused};
use super::sleep;
use crate::security::{Guard, Identity, Refusal};
use futures_lite::future::or;
use hyper::header::CONTENT_TYPE;
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;

/// The interval at which the credential of a request in progress is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
// A revocation reaches open requests within 2 s.
const _: () = assert!(CHECK_EVERY.as_millis() <= 1_000);
const REDUCED: &str = "the caller's permissions were reduced. Open the stream again";

/// Awaits a response for as long as the credential is valid. A streamed response also ends when the
/// caller loses a permission.
pub async fn while_valid(
    guard: &Arc<Guard>,
    identity: &Arc<Identity>,
    answer: impl Future<Output = Answer>,
) -> Answer {
    // Race the response against the end of the credential. Any rights suffice here: a waiting
    // request is not cancelled when permissions shrink, because the engine rechecks them.
    let accepts_any_rights = |_: &Identity| true;
    let refusal_once_invalid = async {
        let Refusal { code, detail } =
            wait_until_refused(guard, identity, accepts_any_rights).await;
        let detail = format!("{detail}. The request was in progress, and may have had an effect");
        refused(&Refusal { code, detail })
    };
    let answer = or(answer, refusal_once_invalid).await;

    let is_stream = answer.body().bytes().is_none();
    if is_stream { end_stream_when_revoked(guard, identity, answer) } else { answer }
}

/// Makes a streamed response end once the credential is invalid, or has lost one of its rights.
fn end_stream_when_revoked(guard: &Arc<Guard>, identity: &Arc<Identity>, answer: Answer) -> Answer {
    // An event stream can report the refusal as its last event. Any other stream is aborted.
    let is_event_stream =
        answer.headers().get(CONTENT_TYPE).is_some_and(|it| it == "text/event-stream");
    let guard = Arc::clone(guard);
    let identity = Arc::clone(identity);
    answer.map(|body| {
        body.until(async move {
            let has_all_rights = |current: &Identity| current.rights.include(&identity.rights);
            let Refusal { code, detail } =
                wait_until_refused(&guard, &identity, has_all_rights).await;
            if !is_event_stream {
                return Err(io::Error::other(detail));
            }

            let problem = json!({ "title": code.slug(), "code": code.number(), "detail": detail });
            Ok(format!("event: problem\ndata: {problem}\n\n").into())
        })
    })
}

/// Waits until the credential behind `identity` is no longer valid, or until the identity changes
/// so that `suffices` returns false, for example by losing a permission. Returns the refusal to
/// send to the caller.
async fn wait_until_refused(
    guard: &Guard,
    identity: &Arc<Identity>,
    suffices: impl Fn(&Identity) -> bool,
) -> Refusal {
    let mut identity = Arc::clone(identity);
    loop {
        match guard.refresh(&identity) {
            Ok(now) if Arc::ptr_eq(&now, &identity) || suffices(&now) => identity = now,
            Ok(_) => return Refusal::new(Code::NotAllowed, REDUCED),
            Err(refusal) => return refusal,
        }
        sleep(CHECK_EVERY).await;
    }
}
