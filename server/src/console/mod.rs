//! The console: what the cluster knows, for people with a browser. docs/operate/console.md shows its pages.
//!
//! | path | answer |
//! |---|---|
//! | `/console/PAGE` | a whole page, which needs no script to be read |
//! | `/console/live/PAGE` | the same page again and again, as server-sent events |
//! | `/console/assets/FILE` | the style sheet, the script and the icon |
//! | `/console/login`, `/console/logout` | the forms that set and delete the cookie, unless the node is open |
//!
//! # How it works
//! The [`mod@pulse`] asks all nodes for their status twice a second. A page ([`pages`]) takes the newest pulse, asks the cluster for
//! the rest as any client would, and lays it out as a [`mod@sheet`]. Templates make HTML of that. The script only mends what is shown
//! by what comes, and calls the HTTP API when somebody has confirmed an action.
//!
//! # Invariants
//! - Nothing runs while nobody looks. All who look at one page share one [`feed`], and [`limits`] bounds what that costs.
//! - No name becomes markup: templates escape all text, and the policy lets no script or style run that is not an asset.
//! - The console changes nothing itself.
//! - Pages need the permission `cluster:read`. Each principal has its own [`Console`], whose pages are made with its rights.
//! - Every link to this node is relative, so the console works under a proxy's path prefix.
//!
//! # Left out
//! History beyond a minute: that is Prometheus' work.

mod limits;
mod feed;
mod pulse;
mod spread;
mod show;
mod routes;
mod sheet;
mod draw;
mod pages;
mod settings;
pub mod login;

pub use settings::Configured;

use crate::gateway::{Gateway, Problem, Tenants, events};
use crate::http::{Answer, nothing, respond, sleep};
use crate::security::{Access, Caller, browser};
use askama::Template;
use feed::Feed;
use futures_lite::{StreamExt, future};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use limits::{PAGE_EVERY, PAGE_LINGER, PAGES_MAX, PULSE_LINGER};
use pages::Painter;
use pulse::{Pulse, Taker};
use routes::{Page, SECTIONS};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use wire::Code;

/// What a page may load and do: what this node serves, and nothing that stands in the page itself.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";
/// Each file's name, its type and its text.
const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// The feeds that the viewers of one principal share.
pub struct Console {
    gateway: Rc<Gateway>,
    settings: Rc<Configured>,
    pulse: RefCell<Weak<Feed<Pulse>>>,
    pages: RefCell<BTreeMap<Page, Weak<Feed<Painted>>>>,
}

/// A page's sheet, made once for all who look at it.
struct Painted {
    html: String,
    event: Bytes,
}

/// What stands around a sheet.
#[derive(Template)]
#[template(path = "console/frame.html", whitespace = "minimize")]
struct Frame<'a> {
    page: &'a Page,
    pulse: &'a Pulse,
    sheet: &'a str,
    /// The warning of a node that other hosts can use without a credential.
    warning: Option<&'a str>,
    viewer: Viewer<'a>,
}

/// The viewer's login, as the header bar shows it.
enum Viewer<'a> {
    /// The node is open.
    Anybody,
    /// The viewer has not logged in, and may.
    Anonymous,
    /// The principal of a client certificate or a header.
    Named(&'a str),
    /// The principal of the cookie.
    LoggedIn(&'a str),
}

impl Console {
    /// One at which nobody looks yet.
    pub fn new(gateway: Rc<Gateway>, settings: Rc<Configured>) -> Console {
        Console { gateway, settings, pulse: RefCell::default(), pages: RefCell::default() }
    }
}

/// The access rule of `/`, or of a path that begins with `/console`. The login page needs the redirect and the assets.
pub fn access(path: &str) -> Access {
    match relative(path) {
        path if path.is_empty() || path.starts_with("assets/") => Access::Public,
        _ => Access::ClusterRead,
    }
}

fn relative(path: &str) -> &str {
    path.strip_prefix("/console").unwrap_or(path).trim_start_matches('/')
}

/// Answers a GET of `/`, or of what begins with `/console`, for a caller who meets its [`access`] rule.
pub async fn answer(
    consoles: &Tenants<Console>,
    caller: &Caller,
    head: &Parts,
) -> Result<Answer, Problem> {
    let (path, query) = (relative(head.uri.path()), head.uri.query().unwrap_or_default());
    let viewer = match caller.identity() {
        Some(it) if browser::login(&head.headers).is_some() => Viewer::LoggedIn(&it.name),
        Some(it) => Viewer::Named(&it.name),
        None if consoles.gateway.guard().tls().is_some() => Viewer::Anonymous,
        None => Viewer::Anybody,
    };
    let mut answer = match path.split_once('/') {
        _ if path.is_empty() => Ok(to_first_page(head.uri.path())),
        Some(("assets", name)) => asset(name),
        Some(("live", page)) => live(&*consoles.of(caller)?, page, query),
        _ => whole(&*consoles.of(caller)?, path, query, viewer).await,
    }?;
    answer.headers_mut().insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    Ok(answer)
}

/// Redirects from `/`, `/console` or `/console/`.
fn to_first_page(from: &str) -> Answer {
    let to = if from == "/console/" { "cluster" } else { "console/cluster" };
    let mut answer = nothing(StatusCode::FOUND);
    answer.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    answer
}

fn asset(name: &str) -> Result<Answer, Problem> {
    let (_, kind, text) = ASSETS.iter().find(|it| it.0 == name).ok_or_else(|| unknown(name))?;
    Ok(respond(StatusCode::OK, kind, *text))
}

async fn whole(
    console: &Console,
    page: &str,
    query: &str,
    viewer: Viewer<'_>,
) -> Result<Answer, Problem> {
    let page = Page::read(page, query).ok_or_else(|| unknown(page))?;
    let (pulse, sheet) = (pulse(console)?, sheet(console, &page)?);
    let sheet = sheet.newest().await;
    let (pulse, warning) = (pulse.newest().await, console.gateway.guard().warning());
    let frame = Frame { page: &page, pulse: &pulse, sheet: &sheet.html, warning, viewer };
    Ok(respond(StatusCode::OK, HTML, frame.to_string()))
}

/// The cluster's health with each pulse, and the sheet whenever it has changed.
fn live(console: &Console, page: &str, query: &str) -> Result<Answer, Problem> {
    let page = Page::read(page, query).ok_or_else(|| unknown(page))?;
    let health = pulse(console)?.follow().map(|pulse| pulse.event.clone());
    let mut told = Bytes::new();
    let sheets = sheet(console, &page)?.follow().filter_map(move |sheet| {
        (std::mem::replace(&mut told, sheet.event.clone()) != told).then(|| told.clone())
    });
    events::stream(&console.gateway, health.or(sheets), None)
}

/// The pulse, which begins now if nobody looked.
fn pulse(console: &Console) -> Result<Rc<Feed<Pulse>>, Problem> {
    let facts = Arc::clone(&console.gateway.serving()?.facts);
    let mut pulse = console.pulse.borrow_mut();
    Ok(pulse.upgrade().unwrap_or_else(|| {
        let mut taker = Taker::new(Rc::clone(&console.gateway), facts);
        let gateway = Rc::clone(&console.gateway);
        // Otherwise every node would go on refusing, and auditing, the probes of a principal that has lost its rights.
        let linger = move || if gateway.is_retired() { Duration::ZERO } else { PULSE_LINGER };
        let feed = Feed::start(linger, async move || taker.take().await);
        *pulse = Rc::downgrade(&feed);
        feed
    }))
}

/// A page's sheet, which is painted from now on if nobody looked at it.
fn sheet(console: &Console, page: &Page) -> Result<Rc<Feed<Painted>>, Problem> {
    let mut pages = console.pages.borrow_mut();
    if let Some(feed) = pages.get(page).and_then(Weak::upgrade) {
        return Ok(feed);
    }
    pages.retain(|_, feed| feed.strong_count() > 0);
    if pages.len() >= PAGES_MAX {
        return Err(too_many());
    }
    let pulses = pulse(console)?;
    let (gateway, settings) = (Rc::clone(&console.gateway), Rc::clone(&console.settings));
    let mut painter = Painter::new(gateway, settings, page.clone());
    let (asks, mut seen) = (page.asks_shards(), 0);
    let feed = Feed::start(
        || PAGE_LINGER,
        async move || {
            let rest = if asks && seen > 0 { PAGE_EVERY } else { Default::default() };
            future::zip(sleep(rest), pulses.after(&mut seen)).await;
            let html = painter.paint(&*pulses.newest().await).await.to_string();
            Painted { event: events::event("sheet", &html), html }
        },
    );
    pages.insert(page.clone(), Rc::downgrade(&feed));
    Ok(feed)
}

fn unknown(what: &str) -> Problem {
    let detail = format!(
        "the console has no page \"{what}\", or the name parameter is missing. Start at /console"
    );
    Problem::new(StatusCode::NOT_FOUND, Code::UnknownKind, detail)
}

fn too_many() -> Problem {
    let detail = format!(
        "{PAGES_MAX} different pages of this node's console are open. Close some, or use another node"
    );
    Problem::of(Code::Busy, detail)
}
