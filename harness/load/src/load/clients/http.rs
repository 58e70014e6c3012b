//! Calls over HTTP. Each caller has one connection and one session, as a long-running application
//! would.

use super::super::names::SUBSCRIPTION;
use super::super::slot::POP_WAIT_MS;
use super::callers::Caller;
use super::{DEADLINE, LoadError};
use crate::cluster::ask::Ask;
use crate::cluster::http::{Answer, Http};
use crate::cluster::{Credentials, Servers};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_encode};
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use wire::Code;
use wire::message::{Status, StatusReply};

/// The bytes that are escaped when a name is a segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

/// An HTTP connection and its Tercet session. Dropping the caller closes the session.
pub(super) struct HttpCaller {
    http: Http,
    session: String,
    /// The token of the lock that was acquired last.
    token: String,
    /// The receipt of the message that was popped last.
    receipt: String,
}

/// Opens `count` connections, spread evenly over the nodes.
pub(super) fn connect(servers: &Servers, count: usize) -> Result<Vec<HttpCaller>, LoadError> {
    let Servers { addresses, credentials } = servers;
    let ports = addresses.iter().map(|address| port_of(*address, credentials));
    let ports: Vec<_> = ports.collect::<Result<_, _>>()?;
    let open = |port: &SocketAddr| {
        HttpCaller::new(*port, credentials).map_err(|why| LoadError::Http { address: *port, why })
    };
    ports.iter().cycle().take(count).map(open).collect()
}

/// Asks a node for the address of its HTTP port.
fn port_of(address: SocketAddr, credentials: &Credentials) -> Result<SocketAddr, LoadError> {
    let asked =
        Ask::connect_as(address, credentials, 0, [0; 16], DEADLINE).and_then(|(mut ask, _)| {
            ask.call(Status::KIND, 0, |out| Status { reserved: 0 }.encode(out))
        });
    let (_, reply) =
        asked.map_err(|why| LoadError::Http { address, why: io::Error::other(why) })?;
    let status = StatusReply::decode(&reply).map(|it| it.json).unwrap_or_default();
    let status: serde_json::Value = serde_json::from_slice(status).unwrap_or_default();
    let port = status["http"].as_str().and_then(|it| it.parse::<SocketAddr>().ok());
    let port = port
        .ok_or_else(|| LoadError::Config(format!("{address} does not say where it serves HTTP")))?;
    Ok(if port.ip().is_unspecified() { SocketAddr::new(address.ip(), port.port()) } else { port })
}

impl HttpCaller {
    fn new(port: SocketAddr, credentials: &Credentials) -> io::Result<HttpCaller> {
        let mut http = Http::connect_as(port, credentials, DEADLINE)?;
        let opened = http.ask("POST /v1/sessions?ttl=10m", b"")?;
        if opened.status != 201 {
            return Err(io::Error::other(opened.text("/detail")));
        }
        let session = opened.text("/session");
        Ok(HttpCaller { http, session, token: String::new(), receipt: String::new() })
    }

    fn ask(&mut self, line: &str, body: &[u8]) -> Result<Answer, String> {
        let answer = self.http.ask(line, body).map_err(|why| why.to_string())?;
        if answer.status >= 300 { Err(answer.text("/title")) } else { Ok(answer) }
    }

    /// Pops a message. `parameters` is appended to the query.
    fn pop_with(&mut self, queue: &[u8], parameters: &str) -> Result<(u32, Vec<u8>), String> {
        let target = format!("/v1/queues/{}/pop?wait={POP_WAIT_MS}ms{parameters}", segment(queue));
        let popped = self.ask(&format!("POST {target}\nAccept: application/octet-stream"), b"")?;
        self.receipt = popped.header("tercet-receipt").ok_or("queue-empty")?.into();

        // An `application/octet-stream` response has no delivery number. Report `u32::MAX`, which
        // the queue checker exempts from its duplicate check.
        Ok((u32::MAX, popped.body))
    }
}

impl Caller for HttpCaller {
    type Bytes = Vec<u8>;

    async fn acquire(&mut self, lock: &[u8]) -> Result<u64, String> {
        let line = format!("POST /v1/locks/{}?session={}", segment(lock), self.session);
        let grant = self.ask(&line, b"")?.json();
        self.token = grant["token"].as_str().unwrap_or_default().into();
        number(grant["fence"].as_str())
    }

    async fn release(&mut self, lock: &[u8]) -> Result<(), String> {
        let line = format!("POST /v1/locks/{}/release?token={}", segment(lock), self.token);
        self.ask(&line, b"").map(drop)
    }

    async fn push(&mut self, queue: &[u8], payload: Vec<u8>) -> Result<(), String> {
        self.ask(&format!("POST /v1/queues/{}/push", segment(queue)), &payload).map(drop)
    }

    async fn pop(&mut self, queue: &[u8]) -> Result<(u32, Vec<u8>), String> {
        self.pop_with(queue, "")
    }

    async fn send(&mut self, topic: &[u8], payload: Vec<u8>) -> Result<(), String> {
        self.push(topic, payload).await
    }

    async fn receive(&mut self, topic: &[u8]) -> Result<(u32, Vec<u8>), String> {
        self.pop_with(topic, &format!("&subscription={SUBSCRIPTION}"))
    }

    async fn ack(&mut self, queue: &[u8]) -> Result<(), String> {
        let line = format!("POST /v1/queues/{}/ack?receipt={}", segment(queue), self.receipt);
        self.ask(&line, b"").map(drop)
    }

    async fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<u64, String> {
        version(&self.ask(&format!("PUT /v1/cache/{}", segment(key)), &value)?)
    }

    async fn get(&mut self, key: &[u8]) -> Result<Option<(u64, Vec<u8>)>, String> {
        match self.ask(&format!("GET /v1/cache/{}", segment(key)), b"") {
            Ok(read) => Ok(Some((version(&read)?, read.body))),
            Err(title) if title == Code::KeyUnknown.slug() => Ok(None),
            Err(title) => Err(title),
        }
    }
}

impl Drop for HttpCaller {
    fn drop(&mut self) {
        // If this fails, the session ends when its TTL expires.
        let _ = self.http.ask(&format!("DELETE /v1/sessions/{}", self.session), b"");
    }
}

fn segment(name: &[u8]) -> PercentEncode<'_> {
    percent_encode(name, ESCAPED)
}

fn version(answer: &Answer) -> Result<u64, String> {
    number(answer.header("etag").map(|tag| tag.trim_matches('"')))
}

fn number<T: FromStr>(text: Option<&str>) -> Result<T, String> {
    text.and_then(|text| text.parse().ok()).ok_or_else(|| "malformed-reply".into())
}
