//! The stream of changes to cache entries.
//!
//! An event's id is the watch's position after that event, so any node can resume the stream from
//! `Last-Event-ID`.

use crate::api::events::{self, Stream};
use crate::api::route::{RequestContext, Route};
use crate::api::values::{Decimal, Encoding, Name, Prefix, Span};
use crate::gateway::Problem;
use crate::gateway::events::{MEDIA_TYPE, event};
use crate::http::sleep;
use crate::security::Access;
use client::cache::{self, Change, Position};
use futures_lite::{StreamExt, future, stream};
use hyper::body::Bytes;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use wire::Code;

/// The interval at which a stream without changes sends its current position as an event id. The
/// shards retain only recent changes. Without these events, the client's last id would become too
/// old to resume from.
const POSITION_EVERY: Duration = Duration::from_secs(10);

pub fn route() -> Route {
    Route::new(
        "GET /v1/cache/-/watch",
        "watch",
        Access::Engine,
        "Streams changes to cache entries as server-sent events. Wait for the initial ready \
         event, and read the current values unless its resumed member is true. Each change then \
         arrives as a change event, in order. Events have ids, and a quiet stream also sends ids \
         without an event. A problem event ends the stream.",
        watch,
    )
}

#[derive(Deserialize, JsonSchema)]
struct Watch {
    /// Selects keys with this prefix.
    prefix: Option<Prefix>,
    /// The time after which the stream ends. By default it stays open.
    within: Option<Span>,
    /// The last id of an earlier stream with the same prefix, from any node. The stream resumes
    /// there, without a gap or a repetition. If those changes are no longer retained, the response
    /// is 409. With `Accept: text/event-stream` it is instead a problem event that clears the id,
    /// so that an EventSource reconnects and starts over.
    #[serde(rename = "Last-Event-ID")]
    last_event_id: Option<String>,
}

/// Streams the changes of the keys with a prefix, as server-sent events after an initial `ready`
/// event. An event's id is its position in the stream, from which `Last-Event-ID` resumes.
async fn watch(ctx: RequestContext, it: Watch, (): ()) -> Result<Stream, Problem> {
    let invalid = |_| {
        Problem::invalid("Last-Event-ID is not an id of this stream. Pass the whole id of an event")
    };
    let last_id = it.last_event_id.filter(|id| !id.is_empty());
    let resume_at = last_id.map(|id| id.parse::<Position>()).transpose().map_err(invalid)?;

    let cache = ctx.gateway.client().await?.cache();
    let prefix = it.prefix.unwrap_or_default().0;
    let started = match &resume_at {
        None => cache.watch(prefix).await,
        Some(position) => cache.watch_from(prefix, position).await,
    };
    let watch = match started.map_err(Problem::from) {
        // The changes since `resume_at` are no longer retained. Report that as an event, because an
        // EventSource never reconnects after an HTTP error status.
        Err(why) if why.code == Code::ChangesForgotten && ctx.accepts(MEDIA_TYPE) => {
            return Stream::new(&ctx.gateway, stream::once(final_problem_event(&why)), it.within);
        }
        watch => watch?,
    };

    let ready = event("ready", &json!({ "resumed": resume_at.is_some() }).to_string());
    let ready = with_id(&ready, &watch.position().to_string());

    // The state becomes `None` after an error, which ends the stream.
    let changes = stream::unfold(Some(watch), async |watch| {
        let mut watch = watch?;
        Some(match next_event(&mut watch).await {
            Ok(event) => (event, Some(watch)),
            Err(why) => (final_problem_event(&why), None),
        })
    });
    Stream::new(&ctx.gateway, stream::once(ready).chain(changes), it.within)
}

/// Returns an event for the next change, or an event with only the position if nothing changes
/// within `POSITION_EVERY`.
async fn next_event(watch: &mut cache::Watch) -> Result<Bytes, Problem> {
    let quiet = async {
        sleep(POSITION_EVERY).await;
        None
    };
    let changed = async { Some(watch.changed_or_error().await) };
    let event = match future::or(changed, quiet).await {
        Some(change) => change_event(&change?),
        None => Bytes::from_static(b"\n"),
    };

    // Use the qualified form, because `watch.position()` would resolve to `Iterator::position`.
    Ok(with_id(&event, &cache::Watch::position(watch).to_string()))
}

fn change_event(Change { key, became, number, value }: &Change) -> Bytes {
    let (value, encoding) = Encoding::write(value);
    let key = Name::of(key);
    let became = client::text::kebab_case(became);
    let version = Decimal(*number);

    let change = json!({ "key": key, "became": became, "version": version, "value": value, "encoding": encoding });
    event("change", &change.to_string())
}

/// Builds the `problem` event that ends a failed stream. If the shards no longer retain the
/// requested changes, the event has an empty id, which clears the client's `Last-Event-ID`. The
/// client then reconnects with a new watch, instead of asking for the lost changes again.
fn final_problem_event(why: &Problem) -> Bytes {
    let event = events::problem(why);
    if why.code == Code::ChangesForgotten { with_id(&event, "") } else { event }
}

/// Adds an `id` field to an event. It goes last, so that the line positions of the other fields do
/// not change.
fn with_id(event: &[u8], id: &str) -> Bytes {
    let fields = event.strip_suffix(b"\n").expect("an event ends with an empty line");
    [fields, b"id: ", id.as_bytes(), b"\n\n"].concat().into()
}
