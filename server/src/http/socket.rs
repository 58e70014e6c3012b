//! Adapts a socket to hyper's I/O traits, and reports its traffic to the connection's slot.

use super::slots::Slot;
use super::stream::Stream;
use hyper::StatusCode;
use hyper::rt::{Read, ReadBufCursor, Write};
use std::io::Result;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How much is read at a time, in bytes.
const READ_BYTES: usize = 4096;
/// Where the status stands in the first line of an answer.
const STATUS_AT: std::ops::Range<usize> = 9..12;

/// A socket that hyper can read and write.
pub struct Socket<'a> {
    pub stream: Stream,
    /// hyper answers a head that it can't read by itself, and without a body. That answer is not sent: this is its status.
    pub withheld: Option<StatusCode>,
    slot: &'a Slot,
    /// The buffer for reads, since hyper's own buffer is not initialized.
    buffer: Box<[u8; READ_BYTES]>,
}

impl Socket<'_> {
    /// Takes a stream over.
    pub fn new(stream: Stream, slot: &Slot) -> Socket<'_> {
        Socket { stream, withheld: None, slot, buffer: Box::new([0; READ_BYTES]) }
    }
}

impl Read for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut out: ReadBufCursor<'_>,
    ) -> Poll<Result<()>> {
        let Socket { stream, buffer, slot, .. } = &mut *self;
        let mut buffer = ReadBuf::new(&mut buffer[..out.remaining().min(READ_BYTES)]);
        ready!(Pin::new(stream).poll_read(cx, &mut buffer))?;
        out.put_slice(buffer.filled());
        slot.on_read();
        Poll::Ready(Ok(()))
    }
}

impl Write for Socket<'_> {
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

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.stream.has_unsent() {
            let flushed = Pin::new(&mut self.stream).poll_flush(cx);
            self.slot.on_write(&flushed);
            ready!(flushed)?;
        }
        self.slot.on_flushed();
        Poll::Ready(Ok(()))
    }

    /// The connection's task does that, after its last word.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}
