//! The route that records a CPU profile of the node that answers.

use super::route::{RAW, Reply, RequestContext, Route};
use super::values::Within;
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use crate::telemetry::profile::Profile;
use hyper::StatusCode;
use hyper::header::{CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, HeaderValue};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io;
use std::time::Duration;
use wire::Code;

/// The duration of a profile, in seconds, unless the request gives one.
const SECONDS_DEFAULT: u32 = 10;
/// The longest profile, in seconds.
const SECONDS_MAX: u32 = 300;
const SVG: &str = "image/svg+xml";
const TEXT: &str = "text/plain; charset=utf-8";
/// The content security policy of a flame graph. Its inline script zooms and searches. The sandbox
/// gives that script an origin of its own, so it cannot use the console's login.
const SVG_POLICY: &str = "sandbox allow-scripts allow-modals; default-src 'none'; \
    script-src 'unsafe-inline'; style-src 'unsafe-inline'; frame-ancestors 'none'";

pub fn routes() -> Vec<Route> {
    vec![Route::new(
        "GET /v1/cluster/profile",
        "profile",
        Access::Admin,
        "Samples the call stacks of this node's threads, and returns the CPU profile. A node \
         records one profile at a time, and stops if the caller disconnects.",
        profile,
    )]
}

#[derive(Deserialize, JsonSchema)]
struct Parameters {
    /// The duration of the profile. The default is 10.
    #[schemars(example = 1, extend("x-in-example" = true))]
    seconds: Option<Within<1, SECONDS_MAX>>,
    /// The format: `svg` for a flame graph (the default), `pprof`, or `folded` for folded stacks.
    format: Option<Format>,
    /// The id of the intended node. Any other node refuses the request, which detects a load
    /// balancer or a wrong address.
    node: Option<Within<1, { u32::MAX }>>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
enum Format {
    Svg,
    Pprof,
    Folded,
}

/// A profile in the requested format.
struct Rendered {
    format: Format,
    bytes: Vec<u8>,
}

impl Reply for Rendered {
    fn describe(_: &mut SchemaGenerator) -> Value {
        let text = json!({ "schema": { "type": "string" } });
        let binary = json!({ "schema": { "type": "string", "format": "binary" } });
        let content = json!({ SVG: text, RAW: binary, "text/plain": text });
        json!({ "200": { "description": "The profile.", "content": content } })
    }

    fn answer(self) -> Answer {
        let (media_type, disposition) = match self.format {
            Format::Svg => (SVG, "inline; filename=\"tercet-profile.svg\""),
            Format::Pprof => (RAW, "attachment; filename=\"tercet-profile.pb\""),
            Format::Folded => (TEXT, "attachment; filename=\"tercet-profile.folded\""),
        };

        let mut answer = respond(StatusCode::OK, media_type, self.bytes);
        let headers = answer.headers_mut();
        headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static(disposition));
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SVG_POLICY));
        answer
    }
}

/// Records and renders a profile on a thread of its own.
async fn profile(ctx: RequestContext, asked: Parameters, (): ()) -> Result<Rendered, Problem> {
    let gateway = &ctx.gateway;
    let node = gateway.serving()?.facts.node;
    if let Some(Within(intended)) = asked.node
        && intended != node.0
    {
        return Err(Problem::invalid(format!(
            "this is node {node}, not node {intended}. Use the HTTP address of node {intended}"
        )));
    }

    let Some(permit) = ctx.api.limits.profiles.try_lock_arc() else {
        let why = format!("node {node} is already recording a profile. Retry when it has ended");
        return Err(Problem::of(Code::Busy, why));
    };

    let seconds = asked.seconds.map_or(SECONDS_DEFAULT, |it| it.0);
    let format = asked.format.unwrap_or(Format::Svg);
    let (reservation, bytes_max) = gateway.reserve_profile();
    tracing::info!("recording a CPU profile for {seconds} s");

    // The sender is dropped with this future: when the caller disconnects, or the node stops.
    let (_cancel_on_drop, cancel) = crossbeam::channel::bounded(0);
    let record = move || -> io::Result<Vec<u8>> {
        let _permit = permit;
        let _reservation = reservation;
        let profile = Profile::record(Duration::from_secs(seconds.into()), bytes_max, &cancel)?;
        match format {
            Format::Svg => profile.svg(&format!("Tercet node {node}")),
            Format::Pprof => Ok(profile.pprof()),
            Format::Folded => Ok(profile.folded().into_bytes()),
        }
    };

    let recorded = gateway.unless_stopping(gateway.blocking(record)).await?;
    let bytes = recorded.map_err(|why| {
        let detail = format!(
            "node {node} cannot profile itself: {why}. It needs access to /proc/self, and the system calls timer_create, timer_settime and timer_delete"
        );
        Problem::of(Code::Unavailable, detail)
    })?;
    Ok(Rendered { format, bytes })
}
