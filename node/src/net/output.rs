//! Sending on a connection, and closing it.

use super::conn::Conn;
use super::splitter::Splitter;
use super::{IoOutcome, Net, Role};
use crate::io::ring::{Completion, Ring};
use crate::io::token::{Op, token};
use engine::limits::CLIENT_OUTBOX_BYTES_MAX;
use engine::time::Time;
use std::io;
use std::net::Shutdown;
use wire::{Code, Header, WireError};

/// The error for output that was not queued, because the other side reads too slowly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overflow {
    /// The number of bytes that were not queued.
    pub bytes: usize,
}

impl Net {
    /// Queues `bytes` for a connection, and leaves the buffer empty. If the connection's unsent
    /// output would then exceed `bytes_max`, none of the bytes are queued.
    ///
    /// # Errors
    /// [`Overflow`], which says how much was not queued.
    pub fn queue(
        &mut self,
        now: Time,
        index: u32,
        bytes: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Result<(), Overflow> {
        let Some(conn) = self.conns.get_mut(index as usize) else { return Ok(()) };
        if !conn.is_open() || conn.is_shut_down || bytes.is_empty() {
            return Ok(());
        }
        if conn.unsent_bytes() + bytes.len() > bytes_max {
            return Err(Overflow { bytes: bytes.len() });
        }

        if let Some(secured) = &mut conn.tls {
            secured.seal(bytes);
        }
        self.enqueue(now, index, bytes);
        Ok(())
    }

    /// Queues bytes for the socket as they are, without encrypting them.
    #[inline]
    pub(super) fn enqueue(&mut self, now: Time, index: u32, bytes: &mut Vec<u8>) {
        let conn = &mut self.conns[index as usize];
        if conn.unsent_bytes() == 0 {
            conn.progressed_at = now;
        }

        // A front has its own budget for its streams.
        if !matches!(conn.role, Role::Peer { .. } | Role::Stream) {
            conn.queued_bytes += bytes.len();
            self.queued_bytes += bytes.len();
        }

        conn.queue(bytes);
        schedule_send(&mut self.sends_to_submit, conn, index);
    }

    /// Sends an error frame, and closes the connection gracefully.
    pub fn refuse(&mut self, now: Time, index: u32, code: Code, text: &str) {
        let mut frame = Vec::new();
        write_error(&mut frame, code, text);
        // If the output buffer is full, the error frame is dropped.
        let _ = self.queue(now, index, &mut frame, CLIENT_OUTBOX_BYTES_MAX);
        self.close_gracefully(now, index);
    }

    /// Starts to close a connection gracefully: the queued output is still sent, and the other side
    /// gets a short time to read it.
    pub fn close_gracefully(&mut self, now: Time, index: u32) {
        if matches!(self.role(index), Role::Free | Role::Closing | Role::Lingering) {
            return;
        }

        // A connection without a socket has nothing to send, so it ends at once.
        if self.conns[index as usize].fd.is_none() {
            self.set_role(now, index, Role::Closing);
            self.release(index);
            return;
        }

        self.set_role(now, index, Role::Lingering);

        // A lingering connection's input is discarded, so free the incomplete frame in its
        // splitter.
        self.conns[index as usize].splitter = Splitter::default();
        self.recount_incomplete_frame_bytes(index);

        // With TLS, queue the alert that announces the end of the session.
        if let Some(secured) = &mut self.conns[index as usize].tls {
            secured.session.close();
            self.queue_tls_output(now, index);
        }

        // Shut down writing now if no output is queued. Otherwise `on_send` does that once the
        // output is sent.
        let conn = &mut self.conns[index as usize];
        if conn.unsent_bytes() == 0 {
            conn.shut(Shutdown::Write);
        }
    }

    /// Closes a connection immediately, and cancels its outstanding operations.
    ///
    /// # Errors
    /// When the ring is broken.
    pub fn close(&mut self, now: Time, ring: &mut Ring, index: u32) -> io::Result<()> {
        if matches!(self.role(index), Role::Free | Role::Closing) {
            return Ok(());
        }

        self.set_role(now, index, Role::Closing);
        let conn = &mut self.conns[index as usize];
        conn.shut(Shutdown::Both);

        if conn.pending_ops == 0 {
            self.release(index);
            return Ok(());
        }
        ring.cancel(conn.raw(), token(Op::Ignored, 0))
    }

    /// Handles the completion of a send. Returns [`IoOutcome::Disconnected`] if it failed.
    pub fn on_send(&mut self, now: Time, completion: &Completion, index: u32) -> IoOutcome {
        self.sends_in_flight -= 1;
        let conn = &mut self.conns[index as usize];
        conn.pending_ops -= 1;
        conn.sending = false;
        if conn.role == Role::Closing {
            return IoOutcome::Nothing;
        }
        let Ok(sent) = usize::try_from(completion.result) else { return IoOutcome::Disconnected };

        self.bytes_out += sent as u64;
        conn.progressed_at = now;

        // `enqueue` does not count the output of peers and streams in `queued_bytes`, so subtract
        // no more than it has counted for this connection.
        let dequeued = sent.min(conn.queued_bytes);
        conn.queued_bytes -= dequeued;
        self.queued_bytes -= dequeued;

        let has_more = conn.on_sent(sent, self.buffer_limits.output);
        if has_more {
            schedule_send(&mut self.sends_to_submit, conn, index);
        } else if conn.role == Role::Lingering {
            conn.shut(Shutdown::Write);
        }
        IoOutcome::Nothing
    }

    /// Submits the queued sends and any new receives, at the end of an event loop iteration.
    /// Returns the `inline_sends` argument for [`Ring::wait`]: the number of sends that are
    /// expected to complete as soon as they are submitted.
    ///
    /// # Errors
    /// When the ring is broken.
    pub fn flush(&mut self, now: Time, ring: &mut Ring) -> io::Result<u32> {
        let inline_sends = self.submit_sends(ring)?;

        for at in 0..self.receives_to_submit.len() {
            self.submit_receive(ring, self.receives_to_submit[at])?;
        }
        self.receives_to_submit.clear();

        if self.accept_retry_at <= now {
            self.accept_retry_at = Time::MAX;
            ring.accept_multi(self.listener, token(Op::Accept, 0))?;
        }

        // The slots that this iteration has freed may be reused from the next one on.
        self.free_slots.append(&mut self.released_slots);
        Ok(inline_sends)
    }

    /// Submits the queued sends. Returns the number of completions that [`Ring::wait`] may ignore.
    #[inline(always)]
    fn submit_sends(&mut self, ring: &mut Ring) -> io::Result<u32> {
        let older_sends = self.sends_in_flight;
        for at in 0..self.sends_to_submit.len() {
            self.send(ring, self.sends_to_submit[at])?;
        }
        self.sends_to_submit.clear();
        let new_sends = self.sends_in_flight - older_sends;

        // New sends normally complete at once, and need not wake the thread. An older send to a
        // slow reader must wake it, and `Ring::wait` cannot tell which send a completion belongs
        // to.
        Ok(if older_sends > 0 { 0 } else { new_sends })
    }

    fn send(&mut self, ring: &mut Ring, index: u32) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        conn.is_send_scheduled = false;
        let bytes = conn.outgoing();
        if conn.sending || !conn.is_open() || bytes.is_empty() || conn.is_unconnected() {
            return Ok(());
        }

        // SAFETY: `bytes` is in the connection's `in_flight` buffer, which is not modified while
        // `conn.sending` is true. The connection is not freed until `conn.pending_ops`, its count
        // of pending operations, is zero.
        unsafe { ring.send(conn.raw(), bytes, token(Op::Send, u64::from(index)))? };
        conn.sending = true;
        conn.pending_ops += 1;
        self.sends_in_flight += 1;
        Ok(())
    }
}

/// Adds a connection to `sends_to_submit`, unless it is already listed.
fn schedule_send(sends_to_submit: &mut Vec<u32>, conn: &mut Conn, index: u32) {
    if !conn.is_send_scheduled {
        conn.is_send_scheduled = true;
        sends_to_submit.push(index);
    }
}

/// Appends an error frame that concerns the whole connection instead of one request.
pub fn write_error(out: &mut Vec<u8>, code: Code, text: &str) {
    let header = Header::new(wire::message::Error::KIND, 0);
    let text = &text.as_bytes()[..text.len().min(wire::limits::ERROR_TEXT_BYTES_MAX)];
    wire::frame(out, &header, |body| {
        let code = code.number();
        wire::message::Error { code, retry_ms: 0, node: 0, engine: 0, text }.encode(body);
    });
}

/// Returns the error code to report for an invalid frame.
pub fn code_of(error: WireError) -> Code {
    match error {
        WireError::Version { .. } => Code::WrongVersion,
        WireError::TooLarge { .. } => Code::TooLarge,
        WireError::Magic | WireError::Flags { .. } | WireError::Checksum => Code::BadFrame,
        WireError::Malformed => Code::BadMessage,
    }
}
