//! A minimal HTTP client: one connection, one request at a time, and a timeout on every wait.

use super::{Credentials, Socket};
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

/// A blocking HTTP/1.1 connection.
pub struct Http {
    socket: BufReader<Socket>,
    credentials: Credentials,
}

/// An HTTP response.
#[derive(Clone)]
pub struct Answer {
    /// The HTTP status code.
    pub status: u16,
    /// The response headers as (name, value), with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The response body. It is empty if only the head has been read.
    pub body: Vec<u8>,
}

impl Http {
    /// Connects. `wait_max` is the timeout for each later read and write.
    ///
    /// # Errors
    /// If the connection cannot be opened. The other methods fail on a timeout or a malformed
    /// response.
    pub fn connect(address: SocketAddr, wait_max: Duration) -> io::Result<Http> {
        Http::connect_as(address, Credentials::none(), wait_max)
    }

    /// Like [`Http::connect`], but with credentials. If they include a token, it is sent with every
    /// request.
    ///
    /// # Errors
    /// If the connection cannot be opened.
    pub fn connect_as(
        address: SocketAddr,
        credentials: &Credentials,
        wait_max: Duration,
    ) -> io::Result<Http> {
        let socket = BufReader::new(credentials.connect(address, wait_max)?);
        Ok(Http { socket, credentials: credentials.clone() })
    }

    /// Sends a request and reads the whole response. `line` has the method and the target,
    /// optionally followed by header lines.
    pub fn ask(&mut self, line: &str, body: &[u8]) -> io::Result<Answer> {
        self.send(line, body)?;
        if line.starts_with("HEAD ") { self.head() } else { self.answer() }
    }

    /// Sends a request without reading the response.
    pub fn send(&mut self, line: &str, body: &[u8]) -> io::Result<()> {
        let mut lines = line.lines();
        let (first, length) = (lines.next().unwrap_or_default(), body.len());
        let mut head = format!("{first} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n");
        if !self.credentials.token().is_empty() {
            head.extend(["Authorization: Bearer ", self.credentials.token(), "\r\n"]);
        }
        lines.for_each(|header| head.extend([header, "\r\n"]));
        self.write(&[head.as_bytes(), b"\r\n", body].concat())
    }

    /// Writes raw bytes to the connection, without HTTP framing.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(bytes)
    }

    /// Reads the next response, including its body.
    pub fn answer(&mut self) -> io::Result<Answer> {
        let mut answer = self.head()?;
        if answer.header("transfer-encoding").is_some() {
            while let Some(chunk) = self.chunk()? {
                answer.body.extend(chunk);
            }
        } else if let Some(length) = answer.header("content-length") {
            answer.body = self.bytes(length.parse().map_err(io::Error::other)?)?;
        }
        Ok(answer)
    }

    /// Reads the status and the headers of the next response.
    pub fn head(&mut self) -> io::Result<Answer> {
        let line = self.line()?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status =
            status.ok_or_else(|| io::Error::other(format!("{line:?} is no status line")))?;
        let mut headers = Vec::new();
        while let Some((name, value)) = self.line()?.split_once(": ") {
            headers.push((name.to_lowercase(), value.to_string()));
        }
        Ok(Answer { status, headers, body: Vec::new() })
    }

    /// Reads the next chunk of a streamed body, such as one event. Returns `None` at the end.
    pub fn chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let length = usize::from_str_radix(&self.line()?, 16).map_err(io::Error::other)?;
        let chunk = self.bytes(length)?;
        self.line()?;
        Ok((length > 0).then_some(chunk))
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.socket.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end_matches(['\r', '\n']).into()),
        }
    }

    fn bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.socket.read_exact(&mut bytes).map(|()| bytes)
    }
}

impl Answer {
    /// Returns the value of a header. `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON. Returns null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the string at a JSON pointer in the response body, or an empty string if there is
    /// none.
    pub fn text(&self, pointer: &str) -> String {
        self.json().pointer(pointer).and_then(Value::as_str).unwrap_or_default().into()
    }
}

impl std::fmt::Debug for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?} {}", self.status, self.headers, self.body.escape_ascii())
    }
}
