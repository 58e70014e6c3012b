//! The dispatch of HTTP requests to the console or the API, and the cross-origin rules that apply
//! to both.
//!
//! A page of another origin cannot write, unless `--cors-origins` lists that origin.

mod origins;

use crate::api::{self, Apis};
use crate::console::{self, Configured, Console, History, login};
use crate::gateway::{self, Gateway, Problem, Tenants};
use crate::http::{Answer, Front, Handlers, Pages, Site};
use crate::security::Caller;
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
    apis: Apis,
}

/// The handlers for every path that the transport does not answer itself. `origins` is the value of
/// `--cors-origins`.
pub fn handlers(origins: String, settings: Configured) -> Handlers {
    let shared = Arc::<gateway::Shared>::default();
    let limits = Arc::<api::Limits>::default();
    let for_console = Arc::clone(&shared);

    let front = move |site: Arc<Site>| -> Front {
        let apis = Apis::new(Arc::clone(&site), Arc::clone(&shared), Arc::clone(&limits));
        let router = Rc::new(Router { site, origins: Origins::new(&origins), apis });
        Box::new(move |request, caller| {
            let router = Rc::clone(&router);
            Box::pin(async move { router.answer(request, &caller).await })
        })
    };

    let pages = move |site| console_pages(site, for_console, Rc::new(settings));
    Handlers { front: Arc::new(front), pages: Box::new(pages) }
}

fn console_pages(site: Arc<Site>, shared: Arc<gateway::Shared>, settings: Rc<Configured>) -> Pages {
    let history =
        History::record(Rc::new(Gateway::of_node(Arc::clone(&site), Arc::clone(&shared))));
    let console = move |gateway| Console::new(gateway, Rc::clone(&settings), Rc::clone(&history));
    let consoles = Tenants::new(site, shared, console);

    Box::new(move |head, caller| {
        let consoles = Rc::clone(&consoles);
        Box::pin(async move {
            match console::answer(&consoles, &caller, &head).await {
                Ok(answer) => answer,
                Err(problem) => problem.with_node_state(&consoles.gateway).await.answer(),
            }
        })
    })
}

impl Router {
    async fn answer(&self, request: Request<Incoming>, caller: &Caller) -> Answer {
        let (head, body) = request.into_parts();
        let allowed = self.origins.allowed(&head);
        let wait_applied = api::wait_applied(&head);

        let mut answer = match self.dispatch(head, body, caller).await {
            Ok(answer) => answer,
            Err(problem) => problem.with_node_state(self.apis.gateway()).await.answer(),
        };

        origins::grant(allowed, &mut answer);
        answer.headers_mut().extend(wait_applied);
        answer
    }

    /// Passes a request to the API, the console's login or the console's pages.
    async fn dispatch(
        &self,
        head: Parts,
        body: Incoming,
        caller: &Caller,
    ) -> Result<Answer, Problem> {
        self.origins.validate(&head)?;

        let path = head.uri.path();
        let guard = &self.site.guard;
        let is_console = path == "/" || path == "/console" || path.starts_with("/console/");
        if !is_console {
            return self.apis.answer(head, body, caller).await;
        }

        // An open node has no TLS, and therefore no login.
        let has_login = guard.tls().is_some();
        let is_login_or_logout = path == login::LOGIN || path == login::LOGOUT;
        if has_login && is_login_or_logout {
            let answer = Box::pin(login::answer(guard, caller, &head, body)).await;
            if let Some(answer) = answer {
                return answer;
            }

            // The path does not support the request's method.
            let supported: &[Method] =
                if path == login::LOGIN { &[Method::POST, Method::GET] } else { &[Method::POST] };
            return Ok(api::allowed_methods(&head, supported));
        }

        // The console's pages are read-only, and are computed on the control thread.
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Ok(api::allowed_methods(&head, [&Method::GET]));
        }
        Ok(match guard.permit(caller, console::access(path), &head.method, "/console") {
            Ok(()) => self.site.forward_to_control_thread(head, caller.clone()).await,
            Err(refusal) => login::refuse(&head, &refusal),
        })
    }
}
