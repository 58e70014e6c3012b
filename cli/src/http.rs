//! One GET request to a node's HTTP port, with the CA and the credentials of `--servers`.

use client::Transport;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A node's HTTP port.
#[derive(Clone)]
pub struct Endpoint {
    /// The port's address, as `HOST:PORT`.
    pub address: String,
    /// The host that the node's certificate must match, if the CA requires that.
    pub certificate_host: String,
    /// The TLS settings and credentials; `None` for plain HTTP, which never carries a token.
    tls: Option<Transport>,
}

/// The limits on a response.
#[derive(Clone, Copy)]
pub struct Limits {
    pub deadline: Duration,
    pub bytes_max: u64,
}

/// A complete HTTP response.
pub struct Response {
    status_line: String,
    body: Vec<u8>,
}

impl Endpoint {
    /// Parses a URL, and returns its endpoint and its path without the first `/`. A URL without a
    /// scheme uses TLS if `transport` does.
    pub fn parse<'a>(url: &'a str, transport: &Transport) -> Result<(Endpoint, &'a str), String> {
        let no_ca = "https needs the cluster's CA. Pass a connection string as --servers @FILE";
        let tls = transport.tls_parts().map(|_| transport.clone());
        let (tls, rest) = match url.split_once("://") {
            Some(("http", rest)) => (None, rest),
            Some(("https", rest)) => (Some(tls.ok_or(no_ca)?), rest),
            Some(_) => return Err(String::from("unsupported URL scheme. Use http:// or https://")),
            None => (tls, url),
        };

        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let address = wire::text::address(host, wire::text::HTTP_PORT)?;
        let certificate_host = wire::text::Address::parse(&address)?.host().into();
        Ok((Endpoint { address, certificate_host, tls }, path))
    }

    /// Fetches `/path` on another thread, so that the deadline also covers name resolution and
    /// connecting.
    pub fn get(&self, path: &str, limits: Limits) -> Result<Response, String> {
        let Limits { deadline, bytes_max } = limits;
        let endpoint = self.clone();
        let path = path.to_owned();
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || sender.send(endpoint.fetch(&path, bytes_max)));

        let late =
            |_| format!("no response within {deadline:?}. Check the address, or raise --deadline");
        receiver.recv_timeout(deadline).map_err(late)?
    }

    fn fetch(&self, path: &str, bytes_max: u64) -> Result<Response, String> {
        let socket = TcpStream::connect(&self.address).map_err(|e| e.to_string())?;
        let host = &self.address;
        let mut head =
            format!("GET /{path} HTTP/1.0\r\nHost: {host}\r\nAccept: application/json\r\n");

        let answer = match self.tls.as_ref().and_then(Transport::tls_parts) {
            None => exchange(socket, head, bytes_max),
            Some((connector, token)) => {
                if !token.is_empty() {
                    let token = String::from_utf8_lossy(&token);
                    let _ = write!(head, "Authorization: Bearer {token}\r\n");
                }
                let session = connector.connect(&self.certificate_host);
                let session = session.map_err(|e| e.to_string())?;
                exchange(tls::Stream::new(session, socket), head, bytes_max)
            }
        };
        Response::parse(answer.map_err(|e| e.to_string())?)
    }
}

impl Response {
    /// The status code, or 0 if the response has none.
    pub fn status(&self) -> u16 {
        self.status_line.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0)
    }

    /// Returns the body of a successful response, or a description of the failure.
    pub fn into_body(self) -> Result<Vec<u8>, String> {
        if self.status() == 200 {
            return Ok(self.body);
        }

        let problem: serde_json::Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let unexpected = || format!("unexpected response: {}", self.status_line);
        Err(problem["detail"].as_str().map_or_else(unexpected, String::from))
    }

    fn parse(mut bytes: Vec<u8>) -> Result<Response, String> {
        if bytes.is_empty() {
            return Err(String::from("the connection was closed without a response"));
        }

        let blank_line = bytes.windows(4).position(|it| it == b"\r\n\r\n");
        let body = bytes.split_off(blank_line.ok_or("the response is not HTTP")? + 4);
        let head = String::from_utf8_lossy(&bytes);

        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        let length = length.and_then(|(_, value)| value.trim().parse::<usize>().ok());
        if let Some(length) = length.filter(|length| body.len() < *length) {
            return Err(format!("the response ended after {} of {length} bytes", body.len()));
        }

        Ok(Response { status_line: head.lines().next().unwrap_or_default().into(), body })
    }
}

/// Sends a request without a body, and reads until the server closes the connection.
fn exchange(
    mut stream: impl Read + Write,
    head: String,
    bytes_max: u64,
) -> std::io::Result<Vec<u8>> {
    stream.write_all((head + "\r\n").as_bytes())?;
    stream.flush()?;
    let mut answer = Vec::new();
    stream.take(bytes_max).read_to_end(&mut answer)?;
    Ok(answer)
}
