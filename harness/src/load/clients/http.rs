//! What `mixed` does, over HTTP: each connection takes a lock, goes through a queue, and writes and reads a line, in turn.
//!
//! Connections are dealt out to the nodes. Each has a session and names of its own, so it knows what every answer must be.

use super::super::record::Record;
use super::{Course, DEADLINE, Listener, LoadConfig, LoadError, LoadReport, since};
use crate::checks::{Violation, Violations};
use crate::cluster::http::{Answer, Http};
use crate::scenario::Step;
use std::io;
use std::net::SocketAddr;
use std::time::Instant;

/// One connection.
struct Caller<'a> {
    http: Http,
    course: &'a Course,
    begun: Instant,
    /// Its session, which is also the name of its lock, its queue and its line.
    session: String,
    fence: u64,
    record: Record,
    was_measuring: bool,
    violations: Violations,
}

/// Runs it.
pub(super) fn run(
    config: &LoadConfig,
    addresses: &[SocketAddr],
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let ports: Vec<_> = addresses.iter().map(port_of).collect::<Result<_, _>>()?;
    let (course, begun) = (Course::default(), Instant::now());
    let callers = ports
        .iter()
        .cycle()
        .take(config.connections)
        .map(|port| Caller::new(*port, &course, begun));
    let callers: Vec<_> = callers.collect::<io::Result<_>>()?;
    let (measured, callers) = std::thread::scope(|scope| {
        let threads: Vec<_> =
            callers.into_iter().map(|it| scope.spawn(|| it.run(config.payload_bytes))).collect();
        let measured = course.run(config, progress);
        let ended = threads.into_iter().map(|it| it.join().expect("a caller does not panic"));
        (measured, ended.collect::<Vec<_>>())
    });
    let mut violations = Violations::default();
    callers
        .iter()
        .flat_map(|it| &it.violations.first)
        .for_each(|it| violations.take(Err(it.clone())));
    let mut record = Record::together(callers.into_iter().map(|it| it.record).collect());
    record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    Ok(LoadReport { record, violations, ..LoadReport::default() })
}

/// A node's HTTP port, as it tells that itself.
fn port_of(address: &SocketAddr) -> Result<SocketAddr, LoadError> {
    let status = client::probe(&address.to_string())?.status.unwrap_or_default();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
    let port = status["http"].as_str().and_then(|it| it.parse::<SocketAddr>().ok());
    let port = port
        .ok_or_else(|| LoadError::Config(format!("{address} does not say where it serves HTTP")))?;
    Ok(if port.ip().is_unspecified() { SocketAddr::new(address.ip(), port.port()) } else { port })
}

impl Caller<'_> {
    fn new(port: SocketAddr, course: &Course, begun: Instant) -> io::Result<Caller<'_>> {
        let mut http = Http::connect(port, DEADLINE)?;
        let opened = http.ask("POST /v1/sessions?ttl=10m", b"")?;
        if opened.status != 201 {
            return Err(io::Error::other(opened.text("/detail")));
        }
        let (session, (record, violations)) = (opened.text("/session"), Default::default());
        Ok(Caller {
            http,
            course,
            begun,
            session,
            fence: 0,
            record,
            was_measuring: false,
            violations,
        })
    }

    /// The first error ends it: what it holds then is not known.
    fn run(mut self, payload_bytes: usize) -> Self {
        let course = self.course;
        let rounds = (0u64..).take_while(|_| !course.is_over());
        let ran = rounds
            .into_iter()
            .try_for_each(|round| self.round(format!("{round:0payload_bytes$}").as_bytes()));
        let closed = self.http.ask(&format!("DELETE /v1/sessions/{}", self.session), b"");
        if let Err(why) = ran.and(closed.map(drop).map_err(|why| why.to_string())) {
            self.record.error(&why);
        }
        self
    }

    fn round(&mut self, payload: &[u8]) -> Result<(), String> {
        let name = self.session.clone();
        let grant =
            self.ask(Step::Acquire, format!("POST /v1/locks/{name}?session={name}"), b"")?;
        let fence = grant.text("/fence").parse().unwrap_or(0);
        self.expect("a fence rises", fence > self.fence);
        self.fence = fence;
        self.ask(
            Step::Release,
            format!("POST /v1/locks/{name}/release?token={}", grant.text("/token")),
            b"",
        )?;

        self.ask(Step::Push, format!("POST /v1/queues/{name}/push"), payload)?;
        let popped = self.ask(
            Step::Pop,
            format!("POST /v1/queues/{name}/pop\nAccept: application/octet-stream"),
            b"",
        )?;
        self.expect("what was pushed is popped", popped.body == payload);
        let receipt = popped.header("tercet-receipt").unwrap_or_default();
        self.ask(Step::Ack, format!("POST /v1/queues/{name}/ack?receipt={receipt}"), b"")?;

        self.ask(Step::Put, format!("PUT /v1/cache/{name}"), payload)?;
        let read = self.ask(Step::Get, format!("GET /v1/cache/{name}"), b"")?;
        self.expect("what was written is read", read.body == payload);
        Ok(())
    }

    fn ask(&mut self, step: Step, line: String, body: &[u8]) -> Result<Answer, String> {
        let (at, is_measuring) = (since(self.begun), self.course.is_measuring());
        let answer = self.http.ask(&line, body).map_err(|why| why.to_string())?;
        if answer.status >= 300 {
            return Err(answer.text("/title"));
        }
        if is_measuring {
            if !std::mem::replace(&mut self.was_measuring, true) {
                self.record.begin(at);
            }
            self.record.success(step, at, since(self.begun));
        }
        Ok(answer)
    }

    fn expect(&mut self, rule: &'static str, holds: bool) {
        if !holds {
            self.violations
                .take(Err(Violation { rule, what: format!("over HTTP, of {}", self.session) }));
        }
    }
}
