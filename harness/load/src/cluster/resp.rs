//! A minimal client for a node's Redis port: one RESP2 connection.

use super::{Credentials, Socket};
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::time::Duration;
use wire::cache::redis::KeyLayout;

/// A blocking RESP2 connection.
pub struct Resp {
    socket: BufReader<Socket>,
}

/// A reply to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A simple or bulk string.
    Text(String),
    /// An integer.
    Integer(i64),
    /// An array of replies.
    Array(Vec<Reply>),
    /// The null reply.
    Nil,
    /// An error, starting with its code.
    Error(String),
}

impl Resp {
    /// Connects, with TLS if the credentials have a CA. Does not send `AUTH`. `wait_max` is the
    /// timeout for later I/O on the connection.
    ///
    /// # Errors
    /// When the connection cannot be opened.
    pub fn connect(
        address: SocketAddr,
        credentials: &Credentials,
        wait_max: Duration,
    ) -> io::Result<Resp> {
        Ok(Resp { socket: BufReader::new(credentials.connect(address, wait_max)?) })
    }

    /// Sends a command and reads its reply.
    ///
    /// # Errors
    /// When the connection fails or times out, or the reply is malformed. The connection is then
    /// unusable.
    pub fn call(&mut self, command: &[&str]) -> io::Result<Reply> {
        Ok(self.pipeline(&[command])?.remove(0))
    }

    /// Sends all commands, and then reads their replies. Nothing is read while sending, so the
    /// replies must fit into the socket's buffers.
    ///
    /// # Errors
    /// As for [`Resp::call`].
    pub fn pipeline(&mut self, commands: &[&[&str]]) -> io::Result<Vec<Reply>> {
        let mut frames = String::new();
        for command in commands {
            frames += &format!("*{}\r\n", command.len());
            frames.extend(command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        }
        self.socket.get_mut().write_all(frames.as_bytes())?;
        commands.iter().map(|_| read_reply(&mut self.socket)).collect()
    }
}

fn read_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let malformed = || io::Error::other(format!("{line:?} is not a supported reply"));
    Ok(match line.split_at_checked(1).ok_or_else(malformed)? {
        ("+", text) => Reply::Text(text.into()),
        ("-", text) => Reply::Error(text.into()),
        (":", number) => Reply::Integer(number.parse().map_err(|_| malformed())?),
        ("$" | "*", "-1") => Reply::Nil,
        ("*", count) => {
            let count = count.parse::<u32>().map_err(|_| malformed())?;
            Reply::Array((0..count).map(|_| read_reply(input)).collect::<io::Result<_>>()?)
        }
        ("$", length) => {
            let length = length.parse::<u32>().map_err(|_| malformed())? as usize;
            let mut bytes = vec![0; length + 2];
            input.read_exact(&mut bytes)?;
            Reply::Text(String::from_utf8_lossy(&bytes[..length]).into_owned())
        }
        _ => return Err(malformed()),
    })
}

/// The nodes' flag that gives a new cluster a layout. The default needs none, so that older servers
/// start too.
pub fn layout_flag(layout: KeyLayout) -> Option<String> {
    (layout != KeyLayout::default()).then(|| format!("--resp-layout={layout}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_replies_of_each_type_are_read() {
        let mut input = &b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n:-2\r\n-ERR no\r\n"[..];
        let replies = Vec::from_iter(std::iter::from_fn(|| read_reply(&mut input).ok()));
        let text = |text: &str| Reply::Text(text.into());
        let error = Reply::Error("ERR no".into());
        assert_eq!(replies, [text("OK"), text("a\r\nb"), Reply::Nil, Reply::Integer(-2), error]);
    }

    #[test]
    fn a_truncated_reply_is_an_error() {
        for input in ["", ":12", "$3\r\n12"] {
            assert!(read_reply(&mut input.as_bytes()).is_err(), "{input:?}");
        }
    }
}
