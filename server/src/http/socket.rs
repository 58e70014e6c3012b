//! Adapts a socket to hyper's I/O traits, and reports its traffic to the connection's slot.
//!
//! # The end of input
//!
//! A client that has hung up looks the same as one that has closed only its sending side, as `nc -N` does (RFC 9112, 9.6).
//! hyper is told to assume the latter, and then reads nothing during a request. So the socket itself watches for the end,
//! whenever hyper flushes it, and [`AtEof`] decides.

use super::slots::Slot;
use super::stream::Stream;
use hyper::StatusCode;
use hyper::rt::{Read, ReadBufCursor, Write};
use std::cell::Cell;
use std::io::{ErrorKind, Result};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How much is read at a time, in bytes.
const READ_BYTES: usize = 4096;
/// The byte range of the status code in a response's first line.
const STATUS_AT: Range<usize> = 9..12;
/// The time after a request's last byte within which the end of input counts as a half-close.
const HALF_CLOSE_WITHIN: Duration = Duration::from_millis(100);

/// The effect of the end of input on the current request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AtEof {
    /// The response is still sent.
    Finish,
    /// The request is cancelled. This applies to waits and streams, which would otherwise outlast their client.
    Cancel,
    /// It is cancelled if the end comes later than [`HALF_CLOSE_WITHIN`], as after a client's timeout.
    CancelIfLate,
}

/// A socket that hyper can read and write.
pub struct Socket<'a> {
    pub stream: Stream,
    /// The status of the bodiless response that hyper generates for a malformed request. That response is suppressed,
    /// so that a problem document can replace it.
    pub withheld: Option<StatusCode>,
    slot: &'a Slot,
    /// The buffer for reads, since hyper's own buffer is not initialized.
    buffer: Box<[u8; READ_BYTES]>,
    /// The part of `buffer` that hyper has not taken.
    unread: Range<usize>,
    read_at: Instant,
    at_eof: &'a Cell<AtEof>,
}

impl<'a> Socket<'a> {
    pub fn new(stream: Stream, slot: &'a Slot, at_eof: &'a Cell<AtEof>) -> Socket<'a> {
        let (buffer, read_at) = (Box::new([0; READ_BYTES]), Instant::now());
        Socket { stream, withheld: None, slot, buffer, unread: 0..0, read_at, at_eof }
    }

    /// Reads into the empty buffer, which stays empty at the end of input.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.buffer[..]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
        self.unread = 0..buffer.filled().len();
        if !self.unread.is_empty() {
            self.read_at = Instant::now();
        }
        Poll::Ready(Ok(()))
    }

    /// Fails if the client has given up its request.
    fn check_hang_up(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let at_eof = self.at_eof.get();
        if at_eof == AtEof::Finish || !self.unread.is_empty() || self.poll_fill(cx)?.is_pending() {
            return Ok(());
        }
        if !self.unread.is_empty() {
            // hyper may be waiting for these bytes.
            cx.waker().wake_by_ref();
        } else if at_eof == AtEof::Cancel || self.read_at.elapsed() > HALF_CLOSE_WITHIN {
            return Err(ErrorKind::ConnectionAborted.into());
        } else {
            self.at_eof.set(AtEof::Finish);
        }
        Ok(())
    }
}

impl Read for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut out: ReadBufCursor<'_>,
    ) -> Poll<Result<()>> {
        if self.unread.is_empty() {
            ready!(self.poll_fill(cx))?;
        }
        let Socket { buffer, unread, slot, .. } = &mut *self;
        let count = unread.len().min(out.remaining());
        out.put_slice(&buffer[unread.start..][..count]);
        unread.start += count;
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
        Poll::Ready(self.check_hang_up(cx))
    }

    /// Does nothing. The connection's task shuts the socket down after its final response.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}
