//! The console's login and logout. A login is a signed cookie, and the node keeps no state for it.

use super::{HTML, POLICY};
use crate::gateway::Problem;
use crate::http::{Answer, nothing, refused, respond, sleep};
use crate::security::{Access, Caller, Guard, Refusal, Scheme, Standing, browser};
use askama::Template;
use futures_lite::future::or;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use std::time::Duration;
use tls::Handshake;
use wire::Code;

/// The path of the login page and of its form.
pub const LOGIN: &str = "/console/login";
/// The path of the logout form.
pub const LOGOUT: &str = "/console/logout";
/// The largest login form, in bytes.
const FORM_BYTES_MAX: usize = 8 << 10;
/// The time allowed for the login form's body to arrive. It is short because the sender is not
/// authenticated yet.
const FORM_WITHIN: Duration = Duration::from_secs(5);

#[derive(Template)]
#[template(path = "console/login.html", whitespace = "minimize")]
struct Form<'a> {
    problem: Option<&'a str>,
}

/// Answers a login or logout request. Returns `None` if the path does not support the request's
/// method.
pub async fn answer(
    guard: &Guard,
    caller: &Caller,
    head: &Parts,
    body: Incoming,
) -> Option<Result<Answer, Problem>> {
    Some(match (&head.method, head.uri.path()) {
        (&Method::GET | &Method::HEAD, LOGIN) => Ok(page(StatusCode::OK, None)),
        (&Method::POST, _) if browser::is_cross_origin(&head.headers) => {
            let why = "only the console's own page may log in or out. Open /console";
            Err(Problem::of(Code::NotAllowed, why))
        }
        (&Method::POST, LOGIN) => match read_token(body).await {
            Ok(token) => Ok(log_in(guard, caller, head, &token)),
            Err(problem) => Err(problem),
        },
        // The only other path is `LOGOUT`.
        (&Method::POST, _) => {
            if caller.identity().is_some() {
                guard.audit.console(caller, "log out");
            }
            let cookie_deletion = browser::delete();
            Ok(redirect("login", cookie_deletion))
        }
        _ => return None,
    })
}

/// Builds the response to a refused request for a console page: the login form for a browser, and
/// otherwise a problem document.
pub fn refuse(head: &Parts, refusal: &Refusal) -> Answer {
    let mut answer = refused(refusal);
    let accept = head.headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());

    // Show the form only for paths directly under /console/, because its links are relative.
    let is_page = head.uri.path().matches('/').count() == 2;
    if !is_page || !accept.is_some_and(|it| it.contains("text/html")) {
        return answer;
    }

    let problem = (refusal.code != Code::CredentialMissing).then_some(&*refusal.detail);
    let (form, body) = page(answer.status(), problem).into_parts();
    answer.headers_mut().extend(form.headers);
    answer.map(|_| body)
}

fn log_in(guard: &Guard, caller: &Caller, head: &Parts, token: &str) -> Answer {
    let no_token = Refusal::new(
        Code::CredentialRevoked,
        "this is not a valid token. Enter a token, a JWT, or a connection string with a token",
    );
    let standing = match token {
        "" => Standing::Refused(no_token.clone()),
        _ => guard.authenticate(&Handshake::ANONYMOUS, Scheme::Bearer, token.as_bytes()),
    };
    let caller = Caller { address: caller.address, standing };

    let sign = |()| guard.sign_login(token.as_bytes(), browser::LOGIN_LIFETIME).ok_or(no_token);
    match guard.permit(&caller, Access::ClusterRead, &head.method, LOGIN).and_then(sign) {
        Ok(login) => {
            guard.audit.console(&caller, "log in");
            redirect("cluster", browser::store(&login))
        }
        Err(refusal) => refuse(head, &refusal),
    }
}

async fn read_token(body: Incoming) -> Result<String, Problem> {
    let form = async { Limited::new(body, FORM_BYTES_MAX).collect().await.ok() };
    let late = async {
        sleep(FORM_WITHIN).await;
        None
    };

    let form = or(form, late).await.ok_or_else(|| {
        Problem::malformed(format!(
            "the login form must arrive within {FORM_WITHIN:?}, and have at most {FORM_BYTES_MAX} bytes"
        ))
    })?;
    Ok(token_of(&String::from_utf8_lossy(&form.to_bytes())))
}

/// Extracts the token from the form field `token`. The field may contain a bare token or a whole
/// connection string.
fn token_of(form: &str) -> String {
    let field = form.split('&').find_map(|it| it.strip_prefix("token=")).unwrap_or_default();
    let field = field.replace('+', " ");
    let field = percent_encoding::percent_decode_str(&field).decode_utf8_lossy();

    // Extract the token manually: the `ConnectionString` parser would let a caller name files on
    // this node.
    let in_url = field.trim().strip_prefix("tercets://").and_then(|rest| rest.split_once('@'));
    in_url.map_or(field.trim(), |(token, _)| token).to_owned()
}

fn page(status: StatusCode, problem: Option<&str>) -> Answer {
    let mut answer = respond(status, HTML, Form { problem }.to_string());
    answer.headers_mut().insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    answer
}

fn redirect(to: &'static str, cookie: HeaderValue) -> Answer {
    let mut answer = nothing(StatusCode::SEE_OTHER);
    answer.headers_mut().extend([
        (header::LOCATION, HeaderValue::from_static(to)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (header::SET_COOKIE, cookie),
    ]);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_takes_a_token_or_a_connection_string() {
        for (form, token) in [
            ("token=tercet_a-b", "tercet_a-b"),
            ("other=1&token=+tercet_a%0D%0A", "tercet_a"),
            ("token=tercets%3A%2F%2Ftercet_a%40a%3A7400%3Fca%3D00", "tercet_a"),
            ("mytoken=tercet_a", ""),
        ] {
            assert_eq!(token_of(form), token, "{form}");
        }
    }
}
