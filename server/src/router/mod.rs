//! The dispatch of HTTP requests to the console or the API, and the cross-origin rules that apply to both.
//!
//! A page of another origin cannot write, unless `--cors-origins` lists that origin.

mod origins;

use crate::api::{self, Api};
use crate::console::{self, Configured, Console};
use crate::gateway::{Gateway, Problem};
use crate::http::{Answer, Front, Site};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Request};
use origins::Origins;
use std::rc::Rc;

struct Router {
    origins: Origins,
    gateway: Rc<Gateway>,
    api: Rc<Api>,
    console: Console,
}

/// The handler for every path that the transport does not answer itself. `origins` is the value of `--cors-origins`.
pub fn front(site: Rc<Site>, origins: &str, settings: Configured) -> Front {
    let gateway = Rc::new(Gateway::new(site));
    let router = Rc::new(Router {
        origins: Origins::new(origins),
        api: Rc::new(Api::new(Rc::clone(&gateway))),
        console: Console::new(Rc::clone(&gateway), settings),
        gateway,
    });
    Box::new(move |request| {
        let router = Rc::clone(&router);
        Box::pin(async move { router.answer(request).await })
    })
}

impl Router {
    async fn answer(&self, request: Request<Incoming>) -> Answer {
        let (head, body) = request.into_parts();
        let allowed = self.origins.allowed(&head);
        let wait_applied = api::wait_applied(&head);
        let mut answer = match self.dispatch(head, body).await {
            Ok(answer) => answer,
            Err(problem) => problem.with_what_is_known(&self.gateway).await.answer(),
        };
        origins::grant(allowed, &mut answer);
        answer.headers_mut().extend(wait_applied);
        answer
    }

    async fn dispatch(&self, head: Parts, body: Incoming) -> Result<Answer, Problem> {
        self.origins.vet(&head)?;
        let path = head.uri.path();
        let is_console = path == "/" || path == "/console" || path.starts_with("/console/");
        match head.method {
            _ if !is_console => api::answer(&self.api, head, body).await,
            Method::GET | Method::HEAD => console::answer(&self.console, &head).await,
            _ => Ok(api::other_method(&head, [&Method::GET])),
        }
    }
}
