//! Adapts a socket to hyper's I/O traits, and reports reads and writes to the connection's `Slot`,
//! which tracks its timeouts.
//!
//! # The end of input
//!
//! The end of input is ambiguous. The client may have disconnected, or it may have closed only its
//! sending side and still expect a response, as `nc -N` does (RFC 9112, 9.6). hyper is configured
//! to assume such a half-close, so it does not read during a request, and would not notice a
//! disconnect. `Socket` therefore checks for the end of input on every flush. `AtEof` determines
//! whether the current request is then cancelled.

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

/// The size of the read buffer, in bytes.
const READ_BYTES: usize = 4096;
/// The byte range of the status code in a response's first line.
const STATUS_AT: Range<usize> = 9..12;
/// An end of input that arrives within this time after a request's last byte counts as a TCP
/// half-close.
const HALF_CLOSE_WITHIN: Duration = Duration::from_millis(100);

/// Selects what happens to the current request when the socket reaches end of input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AtEof {
    /// The response is still sent.
    Finish,
    /// The request is cancelled. This applies to waiting requests and streams, which would
    /// otherwise keep running after the client disconnects.
    Cancel,
    /// The request is cancelled if the input ends more than `HALF_CLOSE_WITHIN` after the last byte
    /// was read. Such a delay suggests that the client gave up waiting. An earlier end counts as a
    /// half-close, and the response is still sent.
    CancelIfLate,
}

/// A socket that hyper can read and write.
pub struct Socket<'a> {
    pub stream: Stream,
    /// The status of the bodiless response that hyper generates for a malformed request. That
    /// response is suppressed, so that a problem document can replace it.
    pub withheld: Option<StatusCode>,
    slot: &'a Slot,
    /// An intermediate buffer for socket reads. It is needed because hyper's own buffer is
    /// uninitialized memory.
    buffer: Box<[u8; READ_BYTES]>,
    /// The part of `buffer` that hyper has not read yet.
    unread: Range<usize>,
    read_at: Instant,
    at_eof: &'a Cell<AtEof>,
}

impl<'a> Socket<'a> {
    pub fn new(stream: Stream, slot: &'a Slot, at_eof: &'a Cell<AtEof>) -> Socket<'a> {
        let buffer = Box::new([0; READ_BYTES]);
        let read_at = Instant::now();
        Socket { stream, withheld: None, slot, buffer, unread: 0..0, read_at, at_eof }
    }

    /// Reads from the socket into the buffer, which must be empty. At the end of input, the buffer
    /// stays empty.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let mut buffer = ReadBuf::new(&mut self.buffer[..]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
        self.unread = 0..buffer.filled().len();
        if !self.unread.is_empty() {
            self.read_at = Instant::now();
        }
        Poll::Ready(Ok(()))
    }

    /// Checks for the end of input without blocking. Fails with `ConnectionAborted` if the input
    /// has ended and that counts as a hang-up (see [`AtEof`]). Otherwise the end counts as a
    /// half-close: the client has stopped sending, but still expects the response.
    fn check_hang_up(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let at_eof = self.at_eof.get();
        if at_eof == AtEof::Finish {
            return Ok(());
        }

        // Only a read reveals the end of input, and it would overwrite any bytes in the buffer that
        // hyper has not taken yet.
        if !self.unread.is_empty() {
            return Ok(());
        }
        let filled = self.poll_fill(cx)?;
        if filled.is_pending() {
            return Ok(());
        }

        let has_read_data = !self.unread.is_empty();
        if has_read_data {
            // Wake the task, because hyper may be waiting for that data.
            cx.waker().wake_by_ref();
            return Ok(());
        }

        // The input has ended. With `CancelIfLate`, that is a hang-up only after a pause.
        let is_hang_up = at_eof == AtEof::Cancel || self.read_at.elapsed() > HALF_CLOSE_WITHIN;
        if is_hang_up {
            return Err(ErrorKind::ConnectionAborted.into());
        }

        // This is a half-close. End the checks, because a later one would find the same end of
        // input after `HALF_CLOSE_WITHIN`, and mistake it for a hang-up.
        self.at_eof.set(AtEof::Finish);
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
