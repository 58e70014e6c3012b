//! The dispatch of HTTP requests to the console or the API, and the cross-origin rules that apply to both.
//!
//! A page of another origin cannot write, unless `--cors-origins` lists that origin.

mod origins;

use crate::api::{self, Api};
use crate::console::{self, Configured, Console};
use crate::gateway::{self, Gateway, Problem};
use crate::http::{Answer, Front, Handlers, Pages, Site};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Request};
use origins::Origins;
use std::rc::Rc;
use std::sync::Arc;

/// One gateway thread's router.
struct Router {
    site: Arc<Site>,
    origins: Origins,
    gateway: Rc<Gateway>,
    api: Rc<Api>,
}

/// The handlers for every path that the transport does not answer itself. `origins` is the value of `--cors-origins`.
pub fn handlers(origins: String, settings: Configured) -> Handlers {
    let (shared, limits) = (Arc::<gateway::Shared>::default(), Arc::<api::Limits>::default());
    let for_console = Arc::clone(&shared);
    let front = move |site: Arc<Site>| -> Front {
        let gateway = Rc::new(Gateway::new(Arc::clone(&site), Arc::clone(&shared)));
        let api = Rc::new(Api::new(Rc::clone(&gateway), Arc::clone(&limits)));
        let router = Rc::new(Router { site, origins: Origins::new(&origins), gateway, api });
        Box::new(move |request| {
            let router = Rc::clone(&router);
            Box::pin(async move { router.answer(request).await })
        })
    };
    let pages = move |site| console_pages(Rc::new(Gateway::new(site, for_console)), settings);
    Handlers { front: Arc::new(front), pages: Box::new(pages) }
}

fn console_pages(gateway: Rc<Gateway>, settings: Configured) -> Pages {
    let console = Rc::new(Console::new(Rc::clone(&gateway), settings));
    Box::new(move |head| {
        let (console, gateway) = (Rc::clone(&console), Rc::clone(&gateway));
        Box::pin(async move {
            match console::answer(&console, &head).await {
                Ok(answer) => answer,
                Err(problem) => problem.with_what_is_known(&gateway).await.answer(),
            }
        })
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
            Method::GET | Method::HEAD => Ok(self.site.forward(head).await),
            _ => Ok(api::other_method(&head, [&Method::GET])),
        }
    }
}
