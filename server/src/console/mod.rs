//! The web console. docs/operate/console.md shows its pages.
//!
//! | path | response |
//! |---|---|
//! | `/console/PAGE` | a whole page, which is readable without JavaScript |
//! | `/console/live/PAGE` | updates of that page, as server-sent events |
//! | `/console/assets/FILE` | the style sheet, the script and the icon |
//! | `/console/login`, `/console/logout` | the forms that set and delete the cookie, unless the node is open |
//!
//! # How it works
//! The [`mod@overview`] polls the status of all nodes twice a second. A page ([`pages`]) takes the
//! newest overview, queries the cluster for the rest as any client would, and lays the data out as
//! a [`mod@sheet`], which templates render as HTML. The script only applies updates to the page,
//! and calls the HTTP API when the user confirms an action.
//!
//! # Invariants
//! - While no page is open, only the [`mod@history`] is recorded. All viewers of a page share one
//!   [`feed`], and [`limits`] bounds its cost.
//! - No name becomes markup: templates escape all text, and the content security policy allows only
//!   the assets' script and style.
//! - The console changes nothing itself.
//! - Pages need the permission `cluster:read`. Each principal has its own [`Console`], whose pages
//!   are made with its rights.
//! - Every link to this node is relative, so the console works under a proxy's path prefix.
//!
//! # Limits
//! The console keeps one hour of history, in memory. Longer history needs Prometheus.

mod limits;
mod feed;
mod thinning;
mod overview;
mod history;
mod distribution;
mod show;
mod routes;
mod sheet;
mod listing;
mod draw;
mod pages;
mod settings;
pub mod login;

pub use history::History;
pub use settings::Configured;

use crate::gateway::{Gateway, Problem, Tenants, events};
use crate::http::{Answer, nothing, respond, sleep};
use crate::security::{Access, Caller, Guard, browser};
use askama::Template;
use feed::Feed;
use futures_lite::{StreamExt, future};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use limits::{LIST_WITHIN, OVERVIEW_LINGER, PAGE_EVERY, PAGE_LINGER, PAGE_PAUSE_FACTOR, PAGES_MAX};
use overview::{Overview, Poller};
use pages::Renderer;
use routes::{Page, SECTIONS};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::Code;

/// The content security policy: only resources from this node, and no inline script or style.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";
/// The static assets, each as its file name, media type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// One principal's console state: the background feeds that all of its viewers share.
pub struct Console {
    gateway: Rc<Gateway>,
    settings: Rc<Configured>,
    history: Rc<History>,
    overview: RefCell<Weak<Feed<Overview>>>,
    pages: RefCell<BTreeMap<Page, Weak<Feed<Rendered>>>>,
}

/// A page's content, rendered once for all its viewers, as HTML and as a server-sent event.
struct Rendered {
    html: String,
    event: Bytes,
}

/// The HTML around a page's content, with the header bar and the navigation.
#[derive(Template)]
#[template(path = "console/frame.html", whitespace = "minimize")]
struct Frame<'a> {
    page: &'a Page,
    overview: &'a Overview,
    sheet: &'a str,
    /// The warning to show if other hosts can use this node without a credential.
    warning: Option<&'a str>,
    viewer: Viewer<'a>,
}

/// The viewer's login, as the header bar shows it.
enum Viewer<'a> {
    /// The node's security mode is open, so there is no login.
    NoLogin,
    /// Login is available, but the viewer has not logged in.
    LoggedOut,
    /// The name of a principal that authenticated with a client certificate or an `Authorization`
    /// header.
    WithCredential(&'a str),
    /// The name of a principal that authenticated with the login cookie.
    LoggedIn(&'a str),
}

impl<'a> Viewer<'a> {
    fn of(caller: &'a Caller, head: &Parts, guard: &Guard) -> Viewer<'a> {
        let Some(identity) = caller.identity() else {
            // An open node has no TLS, and therefore no login.
            return if guard.tls().is_some() { Viewer::LoggedOut } else { Viewer::NoLogin };
        };

        let has_login_cookie = browser::login(&head.headers).is_some();
        if has_login_cookie {
            Viewer::LoggedIn(&identity.name)
        } else {
            Viewer::WithCredential(&identity.name)
        }
    }
}

impl Console {
    /// Creates a console with no running feeds.
    pub fn new(gateway: Rc<Gateway>, settings: Rc<Configured>, history: Rc<History>) -> Console {
        Console {
            gateway,
            settings,
            history,
            overview: RefCell::default(),
            pages: RefCell::default(),
        }
    }
}

/// The access rule of `/`, or of a path that begins with `/console`. The root redirect and the
/// assets are public, because the login page needs them.
pub fn access(path: &str) -> Access {
    match relative(path) {
        path if path.is_empty() || path.starts_with("assets/") => Access::Public,
        _ => Access::ClusterRead,
    }
}

fn relative(path: &str) -> &str {
    path.strip_prefix("/console").unwrap_or(path).trim_start_matches('/')
}

/// Answers a GET of `/` or of a path under `/console`. The caller must already have passed the
/// path's `access` rule.
pub async fn answer(
    consoles: &Tenants<Console>,
    caller: &Caller,
    head: &Parts,
) -> Result<Answer, Problem> {
    let path = relative(head.uri.path());
    let query = head.uri.query().unwrap_or_default();
    let viewer = Viewer::of(caller, head, consoles.gateway.guard());

    let mut answer = match path.split_once('/') {
        _ if path.is_empty() => Ok(to_first_page(head.uri.path())),
        Some(("assets", name)) => asset(name),
        Some(("live", page)) => live_updates(&*consoles.of(caller)?, page, query),
        _ => whole_page(&*consoles.of(caller)?, path, query, viewer).await,
    }?;
    answer.headers_mut().insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    Ok(answer)
}

/// Redirects `/`, `/console` or `/console/` to the console's cluster page.
fn to_first_page(from: &str) -> Answer {
    let to = if from == "/console/" { "cluster" } else { "console/cluster" };
    let mut answer = nothing(StatusCode::FOUND);
    answer.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    answer
}

fn asset(name: &str) -> Result<Answer, Problem> {
    let (_, kind, text) =
        ASSETS.iter().find(|(file, ..)| *file == name).ok_or_else(|| unknown(name))?;
    Ok(respond(StatusCode::OK, kind, *text))
}

async fn whole_page(
    console: &Console,
    page: &str,
    query: &str,
    viewer: Viewer<'_>,
) -> Result<Answer, Problem> {
    let page = Page::read(page, query).ok_or_else(|| unknown(page))?;
    let overview = overview_feed(console)?;
    let sheet = sheet_feed(console, &page)?;

    let sheet = sheet.newest().await;
    let overview = overview.newest().await;

    let warning = console.gateway.guard().warning();
    let frame = Frame { page: &page, overview: &overview, sheet: &sheet.html, warning, viewer };
    Ok(respond(StatusCode::OK, HTML, frame.to_string()))
}

/// Streams the cluster's health after each poll, and the page's content whenever that content
/// changes.
fn live_updates(console: &Console, page: &str, query: &str) -> Result<Answer, Problem> {
    let page = Page::read(page, query).ok_or_else(|| unknown(page))?;
    let health = overview_feed(console)?.follow().map(|overview| overview.event.clone());

    let mut sent = Bytes::new();
    let sheets = sheet_feed(console, &page)?.follow().filter_map(move |sheet| {
        let previous = std::mem::replace(&mut sent, sheet.event.clone());
        (previous != sent).then(|| sent.clone())
    });

    events::stream(&console.gateway, health.or(sheets), None)
}

/// Returns the feed of cluster overviews, and starts it if necessary.
fn overview_feed(console: &Console) -> Result<Rc<Feed<Overview>>, Problem> {
    let facts = Arc::clone(&console.gateway.serving()?.facts);
    let mut overview = console.overview.borrow_mut();
    if let Some(feed) = overview.upgrade() {
        return Ok(feed);
    }

    let mut poller = Poller::new(Rc::clone(&console.gateway), facts, console.history.samples());
    let gateway = Rc::clone(&console.gateway);

    // Stop polling at once if the principal lost its rights, or every node would keep denying and
    // auditing the polls.
    let linger = move || if gateway.is_retired() { Duration::ZERO } else { OVERVIEW_LINGER };
    let feed = Feed::start(linger, async move || poller.poll().await);
    *overview = Rc::downgrade(&feed);
    Ok(feed)
}

/// Returns the feed of updates to a page's content, and starts the feed if necessary.
fn sheet_feed(console: &Console, page: &Page) -> Result<Rc<Feed<Rendered>>, Problem> {
    let mut pages = console.pages.borrow_mut();
    if let Some(feed) = pages.get(page).and_then(Weak::upgrade) {
        return Ok(feed);
    }

    // Forget the feeds that have ended, so that they do not count towards the limit.
    pages.retain(|_, feed| feed.strong_count() > 0);
    if pages.len() >= PAGES_MAX {
        return Err(too_many_pages());
    }

    let overviews = overview_feed(console)?;
    let gateway = Rc::clone(&console.gateway);
    let settings = Rc::clone(&console.settings);
    let renderer = Renderer::new(gateway, settings, &console.history, page.clone());
    let feed = start_rendering(renderer, overviews, page);
    pages.insert(page.clone(), Rc::downgrade(&feed));
    Ok(feed)
}

/// Starts a feed that renders `page` again after each new overview. A page that queries the shards
/// also pauses between renderings, to limit the load that it causes.
fn start_rendering(
    mut renderer: Renderer,
    overviews: Rc<Feed<Overview>>,
    page: &Page,
) -> Rc<Feed<Rendered>> {
    let queries_shards = page.queries_shards();

    // Each call of `render_next` sets these two for the next call.
    let mut overviews_seen = 0;
    let mut pause = Duration::ZERO;
    let render_next = async move || {
        // Wait for both the end of the pause and a new overview.
        future::zip(sleep(pause), overviews.after(&mut overviews_seen)).await;

        // Fetch the overview again, because a newer one may have arrived during the pause.
        let began = Instant::now();
        let overview = overviews.newest().await;
        let html = renderer.render(&overview).await.to_string();

        // The slower a page's queries are, the longer it pauses before the next rendering.
        if queries_shards {
            pause = (began.elapsed() * PAGE_PAUSE_FACTOR).clamp(PAGE_EVERY, LIST_WITHIN);
        }
        Rendered { event: events::event("sheet", &html), html }
    };
    Feed::start(|| PAGE_LINGER, render_next)
}

fn unknown(what: &str) -> Problem {
    let detail = format!(
        "the console has no page \"{what}\", or the name parameter is missing. Start at /console"
    );
    Problem::new(StatusCode::NOT_FOUND, Code::UnknownKind, detail)
}

fn too_many_pages() -> Problem {
    let detail = format!(
        "{PAGES_MAX} different pages of this node's console are open. Close some, or use another node"
    );
    Problem::of(Code::Busy, detail)
}
