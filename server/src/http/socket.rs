//! Adapts a socket to hyper's I/O traits, and reports its traffic to the connection's slot.

use super::slots::Slot;
use futures_lite::io::{AsyncRead, AsyncWrite};
use hyper::StatusCode;
use hyper::rt::{Read, ReadBufCursor, Write};
use node::io::executor::Async;
use std::io::Result;
use std::net::TcpStream;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

/// How much is read at a time, in bytes.
const READ_BYTES: usize = 4096;
/// Where the status stands in the first line of an answer.
const STATUS_AT: std::ops::Range<usize> = 9..12;

/// A socket that hyper can read and write.
pub struct Socket {
    pub stream: Async<TcpStream>,
    /// hyper answers a head that it can't read by itself, and without a body. That answer is not sent: this is its status.
    pub withheld: Option<StatusCode>,
    slot: Rc<Slot>,
    /// The buffer for reads, since hyper's own buffer is not initialized.
    buffer: Box<[u8; READ_BYTES]>,
}

impl Socket {
    /// Takes a stream over.
    pub fn new(stream: Async<TcpStream>, slot: Rc<Slot>) -> Socket {
        Socket { stream, withheld: None, slot, buffer: Box::new([0; READ_BYTES]) }
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut out: ReadBufCursor<'_>,
    ) -> Poll<Result<()>> {
        let Socket { stream, buffer, slot, .. } = &mut *self;
        let room = out.remaining().min(READ_BYTES);
        let count = ready!(Pin::new(stream).poll_read(cx, &mut buffer[..room]))?;
        out.put_slice(&buffer[..count]);
        slot.on_read();
        Poll::Ready(Ok(()))
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        if !self.slot.is_answering() {
            let status = bytes.get(STATUS_AT).and_then(|it| StatusCode::from_bytes(it).ok());
            self.withheld = self.withheld.or(status);
            return Poll::Ready(Ok(bytes.len()));
        }
        let wrote = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.slot.on_write(&wrote);
        wrote
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        self.slot.on_flushed();
        Poll::Ready(Ok(()))
    }

    /// The connection's task does that, after its last word.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}
