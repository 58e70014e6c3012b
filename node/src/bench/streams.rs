//! A safe interface to many connections on one ring, for load generators and echo servers. It uses
//! the same [`Ring`] and [`BufferRing`] as the server.
//!
//! # How it works
//!
//! Each socket is identified by a slot, its index in the table of streams. [`Streams::send`] takes
//! the caller's full buffer, and hands back the empty buffer of the previous send. It therefore
//! neither copies nor allocates, and the caller can prepare more bytes while a send is in flight.
//!
//! [`Streams::poll`] submits the queued operations, waits, and reports these events:
//!
//! - [`Event::Received`] borrows the bytes from the buffer that the kernel received them into.
//! - [`Event::Sent`] means that the next send may start.
//! - [`Event::Closed`] means that the kernel has released the socket, and that its slot is free.
//!
//! # Invariants
//!
//! - The bytes of a send do not move until it completes: their buffer is in `in_flight`, which is
//!   touched only while `sending` is false.
//! - A slot is free only when its socket has no submission in flight, so a late completion never
//!   refers to a new socket.

use crate::io::ring::{BufferRing, Completion, Park, Ring, RingError, RingStats, Sizes};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// The number of receive buffers.
const BUFFERS: u16 = 1024;
/// The size of a receive buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// The time that `drop` waits for the kernel to release the buffers.
const END_MAX: Duration = Duration::from_secs(2);

const RECEIVE: u64 = 1 << 32;
const SEND: u64 = 2 << 32;
const CANCEL: u64 = 3 << 32;
const OPERATION: u64 = !0 << 32;

/// An event on a stream.
#[derive(Debug)]
pub enum Event<'a> {
    /// Bytes arrived.
    Received(&'a [u8]),
    /// The previous send has completed, so the next one can start.
    Sent,
    /// The socket has been closed by either side, and its slot is free again.
    Closed,
}

#[derive(Default)]
struct Stream {
    socket: Option<OwnedFd>,
    in_flight: Vec<u8>,
    sent: usize,
    sending: bool,
    receiving: bool,
    closing: bool,
}

/// A set of connections with its own ring. Only the thread that created the set may use it.
pub struct Streams {
    ring: Ring,
    buffers: BufferRing,
    streams: Vec<Stream>,
    completions: Vec<Completion>,
    /// The number of sends queued since the last wait on the ring. `sends` counts all sends in
    /// flight.
    sends_new: u32,
    sends: u32,
}

impl Streams {
    /// Creates an I/O ring with `count` free slots for streams.
    ///
    /// # Errors
    /// [`RingError`], which says what the host lacks.
    pub fn new(sizes: Sizes, count: usize) -> Result<Streams, RingError> {
        let ring = Ring::new(sizes)?;
        let buffers = BufferRing::new(&ring, 0, BUFFERS, BUFFER_BYTES).map_err(RingError::Other)?;
        let streams = (0..count).map(|_| Stream::default()).collect();
        let completions = Vec::with_capacity(sizes.completions as usize);
        Ok(Streams { ring, buffers, streams, completions, sends_new: 0, sends: 0 })
    }

    /// Takes a connected socket into a free slot and begins to receive.
    ///
    /// # Errors
    /// When the submission queue is full.
    pub fn attach(&mut self, slot: usize, socket: OwnedFd) -> io::Result<()> {
        let stream = &mut self.streams[slot];
        assert!(stream.socket.is_none(), "a slot holds one socket");
        *stream = Stream {
            socket: Some(socket),
            in_flight: std::mem::take(&mut stream.in_flight),
            ..Stream::default()
        };
        stream.in_flight.clear();
        self.receive(slot)
    }

    /// True if the slot would accept a send now.
    pub fn can_send(&self, slot: usize) -> bool {
        let stream = &self.streams[slot];
        stream.socket.is_some() && !stream.sending && !stream.closing
    }

    /// Sends `bytes` with the next poll, and leaves the vector empty. Does nothing if a send is in
    /// flight or the stream is closed. [`Event::Sent`] signals when to retry.
    ///
    /// # Errors
    /// When the submission queue is full.
    pub fn send(&mut self, slot: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        if bytes.is_empty() || !self.can_send(slot) {
            return Ok(());
        }
        let stream = &mut self.streams[slot];
        assert!(stream.in_flight.is_empty(), "the last send is done");
        std::mem::swap(&mut stream.in_flight, bytes);
        stream.sent = 0;
        self.push_send(slot)
    }

    /// Closes a stream from this side. [`Event::Closed`] follows.
    ///
    /// # Errors
    /// When the submission queue is full.
    pub fn close(&mut self, slot: usize) -> io::Result<()> {
        let stream = &mut self.streams[slot];
        let Some(socket) = &stream.socket else { return Ok(()) };
        if !stream.closing {
            stream.closing = true;
            self.ring.cancel(socket.as_raw_fd(), CANCEL | slot as u64)?;
        }
        Ok(())
    }

    /// Submits the queued operations, waits for an event or for `timeout`, and passes each event to
    /// `on`.
    ///
    /// # Errors
    /// When the ring is broken.
    pub fn poll(
        &mut self,
        park: Park,
        timeout: Duration,
        mut on: impl FnMut(usize, Event<'_>),
    ) -> io::Result<()> {
        // A send normally completes as soon as it is submitted, which would end the wait before any
        // data has arrived. `inline` tells `wait` to disregard one completion for each new send. If
        // a send from an earlier poll is still unfinished, `inline` is 0, so that any completion
        // ends the wait.
        let inline = if self.sends == self.sends_new { self.sends_new } else { 0 };
        self.sends_new = 0;
        self.ring.wait(park, inline, timeout)?;

        let mut completions = std::mem::take(&mut self.completions);
        self.ring.drain(&mut completions);
        for completion in completions.drain(..) {
            self.on_completion(&completion, &mut on)?;
        }
        self.completions = completions;
        Ok(())
    }

    /// The ring's counters.
    pub fn stats(&self) -> RingStats {
        self.ring.stats()
    }

    /// Handles the completion of a receive or a send, and reports the resulting events to `on`.
    fn on_completion(
        &mut self,
        completion: &Completion,
        on: &mut impl FnMut(usize, Event<'_>),
    ) -> io::Result<()> {
        let slot = (completion.token & !OPERATION) as usize;
        match completion.token & OPERATION {
            RECEIVE => self.on_receive_completion(slot, completion, on)?,
            SEND => self.on_send_completion(slot, completion, on)?,
            _ => {}
        }

        // The socket is closed only once none of its operations is in flight.
        let stream = &mut self.streams[slot];
        if stream.closing && stream.socket.is_some() && !stream.sending && !stream.receiving {
            stream.socket = None;
            on(slot, Event::Closed);
        }
        Ok(())
    }

    /// Reports the received bytes to `on`, or begins to close a stream that has ended.
    fn on_receive_completion(
        &mut self,
        slot: usize,
        completion: &Completion,
        on: &mut impl FnMut(usize, Event<'_>),
    ) -> io::Result<()> {
        let bytes = self.buffers.filled(completion).filter(|bytes| !bytes.is_empty());
        let stream = &mut self.streams[slot];
        // One receive yields many completions.
        stream.receiving = completion.more();

        let is_out_of_buffers = completion.result == -libc::ENOBUFS;
        match bytes {
            // Bytes that arrive while the stream is closing are dropped.
            Some(_) if stream.closing => {}
            Some(bytes) => on(slot, Event::Received(bytes)),
            // The stream itself is intact, and only needs a new receive.
            None if is_out_of_buffers => {}
            // The stream has ended or failed.
            None => self.close(slot)?,
        }
        self.buffers.give_back(completion);

        self.keep_receiving(slot)
    }

    /// Starts a new receive on an open stream whose previous receive has yielded its last
    /// completion.
    fn keep_receiving(&mut self, slot: usize) -> io::Result<()> {
        let stream = &self.streams[slot];
        if !stream.receiving && !stream.closing {
            self.receive(slot)?;
        }
        Ok(())
    }

    /// Sends the rest after a short send, or reports to `on` that the send is over.
    fn on_send_completion(
        &mut self,
        slot: usize,
        completion: &Completion,
        on: &mut impl FnMut(usize, Event<'_>),
    ) -> io::Result<()> {
        self.sends -= 1;
        let stream = &mut self.streams[slot];
        stream.sending = false;
        match usize::try_from(completion.result) {
            Ok(sent) => stream.sent += sent,
            Err(_) => {
                // A negative result means that the send failed, so give up the rest.
                stream.sent = stream.in_flight.len();
                self.close(slot)?;
            }
        }

        let stream = &mut self.streams[slot];
        if stream.sent < stream.in_flight.len() && !stream.closing {
            return self.push_send(slot);
        }
        stream.in_flight.clear();
        on(slot, Event::Sent);
        Ok(())
    }

    fn receive(&mut self, slot: usize) -> io::Result<()> {
        let stream = &mut self.streams[slot];
        let socket = stream.socket.as_ref().expect("only attached streams receive").as_raw_fd();
        stream.receiving = true;
        self.ring.recv_multi(socket, &self.buffers, RECEIVE | slot as u64)
    }

    fn push_send(&mut self, slot: usize) -> io::Result<()> {
        let stream = &mut self.streams[slot];
        let socket = stream.socket.as_ref().expect("only attached streams send").as_raw_fd();
        let rest = &stream.in_flight[stream.sent..];
        stream.sending = true;
        self.sends_new += 1;
        self.sends += 1;

        // SAFETY: the bytes are in `in_flight`, which is not touched while `sending` is true, and
        // which `drop` frees only after the kernel is done with it.
        unsafe { self.ring.send(socket, rest, SEND | slot as u64) }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.ring.cancel_all(END_MAX);
        self.completions.clear();
        self.ring.drain(&mut self.completions);
        for completion in &self.completions {
            if completion.token & OPERATION == SEND {
                self.streams[(completion.token & !OPERATION) as usize].sending = false;
            }
        }

        for stream in self.streams.iter_mut().filter(|stream| stream.sending) {
            // This send has not completed, so the kernel may still read its buffer. Leak the buffer
            // instead of freeing it.
            std::mem::forget(std::mem::take(&mut stream.in_flight));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::ring::SMALL_SIZES;
    use std::net::{TcpListener, TcpStream};

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (near, listener.accept().unwrap().0)
    }

    fn poll_until(streams: &mut Streams, mut on: impl FnMut(usize, Event<'_>) -> bool) {
        for _ in 0..1000 {
            let mut done = false;
            let tick = Duration::from_millis(10);
            streams.poll(Park::Watch, tick, |slot, event| done |= on(slot, event)).unwrap();
            if done {
                return;
            }
        }
        panic!("what was waited for did not happen");
    }

    #[test]
    fn bytes_go_there_and_back_in_order() {
        let (near, far) = pair();
        let mut streams = Streams::new(SMALL_SIZES, 2).unwrap();
        streams.attach(0, near.into()).unwrap();
        streams.attach(1, far.into()).unwrap();
        let message: Vec<u8> = (0..400_000u32).flat_map(u32::to_le_bytes).collect();
        let mut out = message.clone();
        streams.send(0, &mut out).unwrap();
        assert!(out.is_empty());
        let mut got = Vec::new();
        poll_until(&mut streams, |slot, event| {
            if let (1, Event::Received(bytes)) = (slot, event) {
                got.extend_from_slice(bytes);
            }
            got.len() == message.len()
        });
        assert!(got == message);
    }

    #[test]
    fn a_slot_is_free_again_after_either_side_closed() {
        let (near, far) = pair();
        let mut streams = Streams::new(SMALL_SIZES, 1).unwrap();
        streams.attach(0, near.into()).unwrap();
        drop(far);
        poll_until(&mut streams, |_, event| matches!(event, Event::Closed));
        let (near, _far) = pair();
        streams.attach(0, near.into()).unwrap();
        streams.close(0).unwrap();
        poll_until(&mut streams, |_, event| matches!(event, Event::Closed));
        let (near, _far) = pair();
        streams.attach(0, near.into()).unwrap();
        assert!(streams.can_send(0));
    }

    #[test]
    fn a_send_into_a_socket_that_nobody_reads_ends_when_it_is_closed() {
        let (near, _far) = pair();
        let mut streams = Streams::new(SMALL_SIZES, 1).unwrap();
        streams.attach(0, near.into()).unwrap();
        streams.send(0, &mut vec![7; 64 << 20]).unwrap();
        streams.poll(Park::Block, Duration::from_millis(20), |_, _| {}).unwrap();
        streams.close(0).unwrap();
        poll_until(&mut streams, |_, event| matches!(event, Event::Closed));
    }
}
