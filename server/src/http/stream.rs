//! A connection's byte stream, with or without TLS. The first byte received shows whether the
//! client uses TLS.
//!
//! A thread runs its TLS handshakes in turn, and spends at most half of its time on them. A burst
//! of new connections therefore delays other handshakes, but not the requests of established
//! connections.

use super::sleep;
use super::slots::Slot;
use crate::security::Guard;
use async_lock::Mutex;
use node::net::{Socket, sockets};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tls::{Handshake, Security, Session};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The amount of ciphertext that is read at a time, in bytes.
const READ_BYTES: usize = 4096;
/// The maximum number of plaintext bytes to encrypt at a time. It bounds the ciphertext that waits
/// for the socket.
const WRITE_BYTES: usize = 64 << 10;
/// The burst allowance of the rate limiter `Handshakes`, which limits TLS handshakes to half of a
/// thread's time. A handshake step runs at once if the limiter would delay it by no more than this.
const BURST: Duration = Duration::from_millis(2);
const NO_TLS: &str = "this node's security is open, so it does not use TLS. Connect with http://, or start the node with --node-secret";

/// A TCP connection, with its TLS state if it uses TLS.
pub struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Tls>>,
}

struct Tls {
    session: Session,
    /// The identity that the client has proved in the handshake.
    client_identity: Handshake,
    /// Decrypted bytes that the caller has not read yet.
    received: Vec<u8>,
    /// Outgoing ciphertext. Its first `written` bytes have already been written to the socket.
    unsent: Vec<u8>,
    written: usize,
}

/// One thread's rate limiter for TLS handshakes. It stores the earliest time at which another
/// handshake step fits the thread's time budget.
pub struct Handshakes(Mutex<Instant>);

impl Default for Handshakes {
    fn default() -> Handshakes {
        Handshakes(Mutex::new(Instant::now()))
    }
}

impl Handshakes {
    /// Runs one step of a handshake, once the thread's time budget allows it.
    pub(super) async fn run<T>(&self, step: impl FnOnce() -> T) -> T {
        let mut free_at = self.0.lock().await;
        let ahead = free_at.saturating_duration_since(Instant::now());
        if ahead > BURST {
            sleep(ahead).await;
        }

        let began = Instant::now();
        let result = step();

        // Charge twice the step's duration, so that handshakes get at most half of the time.
        *free_at = began.max(*free_at) + 2 * began.elapsed();
        result
    }
}

impl Stream {
    /// Waits for the client's first byte, and completes a TLS handshake if that byte begins one.
    /// The timeouts of `slot` cover both steps. If `slot` is `None`, the caller must apply its own
    /// timeout.
    pub async fn open(
        mut tcp: TcpStream,
        slot: Option<&Slot>,
        guard: &Guard,
        handshakes: &Handshakes,
    ) -> io::Result<Stream> {
        let mut first = [0];
        let peeked = tcp.peek(&mut first).await?;
        let begins_tls = peeked > 0 && first == [tls::HANDSHAKE_RECORD];
        if !begins_tls {
            return Ok(Stream { tcp, tls: None });
        }

        // Start the time limit for the handshake.
        if let Some(slot) = slot {
            slot.on_read();
        }

        let handshake = async {
            let security = guard.tls().ok_or_else(|| io::Error::other(NO_TLS))?;
            let mut tls = Tls::new(security.accept_http());
            tls.handshake(&mut tcp, security, handshakes).await.map(|()| tls)
        };
        match handshake.await {
            Ok(tls) => {
                guard.on_handshake();
                if let Some(slot) = slot {
                    slot.on_handshake();
                }
                Ok(Stream { tcp, tls: Some(tls) })
            }
            Err(why) => {
                guard.on_handshake_failed(tcp.peer_addr().ok(), &why.to_string());
                Err(why)
            }
        }
    }

    /// The outcome of the handshake, or `None` without TLS.
    pub fn handshake(&self) -> Option<Handshake> {
        self.tls.as_ref().map(|tls| tls.client_identity.clone())
    }

    /// True if TLS output is still buffered, waiting to be written to the socket.
    pub fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.unsent.is_empty())
    }
}

impl Stream {
    /// Connects to a node's client port, and completes the TLS handshake if there is `security`.
    pub async fn connect(address: &str, security: Option<&Security>) -> io::Result<Stream> {
        let tcp = TcpStream::connect(address).await?;
        sockets::tune(&tcp, sockets::Options::CLIENT);
        Stream::over(tcp, security).await
    }

    /// Like [`Stream::connect`], on a socket that leads to the node already.
    pub async fn over(mut tcp: TcpStream, security: Option<&Security>) -> io::Result<Stream> {
        let Some(security) = security else { return Ok(Stream { tcp, tls: None }) };

        // A node is identified by its certificate, whatever its host name is.
        let session = security.peer_connector().connect("tercet.internal");
        let mut tls = Tls::new(session.map_err(|why| io::Error::other(why.to_string()))?);

        poll_fn(|context| tls.poll_send(&mut tcp, context)).await?;
        tls.handshake(&mut tcp, security, &Handshakes::default()).await?;
        Ok(Stream { tcp, tls: Some(tls) })
    }

    /// Detaches a flushed stream from this thread. Appends the plain text that was received but not
    /// read to `input`.
    pub fn into_socket(self, input: &mut Vec<u8>) -> io::Result<Socket> {
        assert!(!self.has_unsent(), "the stream was flushed");
        input.extend(self.tls.iter().flat_map(|it| &it.received));

        let tls = self.tls.map(|it| Box::new(it.session));
        Ok(Socket { fd: self.tcp.into_std()?.into(), tls, relayed_for: None })
    }

    /// Drops the TLS session of a flushed stream without a closing alert, and returns the socket.
    pub fn into_tcp(self) -> TcpStream {
        assert!(!self.has_unsent(), "the stream was flushed");
        self.tcp
    }

    /// Continues the TLS session, if there is one, that another thread began on this socket.
    pub fn resume(tcp: TcpStream, session: Option<Box<Session>>) -> Stream {
        Stream { tcp, tls: session.map(|it| Tls::new(*it)) }
    }
}

impl Tls {
    fn new(session: Session) -> Box<Tls> {
        Box::new(Tls {
            session,
            client_identity: Handshake::ANONYMOUS,
            received: Vec::new(),
            unsent: Vec::new(),
            written: 0,
        })
    }

    /// Exchanges TLS records until the handshake is complete. `limiter` paces their processing.
    async fn handshake(
        &mut self,
        tcp: &mut TcpStream,
        security: &Security,
        limiter: &Handshakes,
    ) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while self.session.is_handshaking() {
            let count = tcp.read(&mut buffer).await?;
            if count == 0 || self.session.is_closed() {
                let why = "the client closed the connection. It may not trust this node's CA";
                return Err(io::Error::new(ErrorKind::UnexpectedEof, why));
            }

            // Identifying the client looks up its certificate's CA, so the limiter paces that too.
            // Each iteration overwrites the identity, which is final once the handshake completes.
            let receive_and_identify = || {
                let received = self.receive(&buffer[..count]);
                self.client_identity = security.handshake(&self.session);
                received
            };
            let received = limiter.run(receive_and_identify).await;

            // Send even after an error, so that the client receives the TLS alert.
            let sent = poll_fn(|context| self.poll_send(tcp, context)).await;
            received.and(sent)?;
        }
        Ok(())
    }

    fn receive(&mut self, ciphertext: &[u8]) -> io::Result<()> {
        let received = self.session.receive(ciphertext, &mut self.received);
        received.map_err(|why| io::Error::new(ErrorKind::InvalidData, why.to_string()))
    }

    /// Writes all pending output of the TLS session to the socket.
    fn poll_send(&mut self, tcp: &mut TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.take_output(&mut self.unsent);
        while self.written < self.unsent.len() {
            match ready!(Pin::new(&mut *tcp).poll_write(cx, &self.unsent[self.written..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        self.written = 0;
        self.unsent.clear();
        // Shrink the buffer, so that an idle connection does not keep the memory of a large
        // response.
        self.unsent.shrink_to(READ_BYTES);
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Stream { tcp, tls } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(tcp).poll_read(cx, out) };

        // Read until there is plaintext. One read may contain only a part of a TLS record.
        while tls.received.is_empty() && !tls.session.is_closed() {
            let mut buffer = [std::mem::MaybeUninit::uninit(); READ_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            ready!(Pin::new(&mut *tcp).poll_read(cx, &mut buffer))?;

            // Accept a TCP close without TLS's close_notify as the end of input. This is safe
            // because HTTP and RESP state the length of each request, so their parsers detect
            // truncation.
            if buffer.filled().is_empty() {
                break;
            }
            tls.receive(buffer.filled())?;
        }

        // At the end of input, there is nothing to copy, which is how the caller learns of it.
        let count = tls.received.len().min(out.remaining());
        out.put_slice(&tls.received[..count]);
        tls.received.drain(..count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Stream { tcp, tls } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(tcp).poll_write(cx, bytes) };

        ready!(tls.poll_send(tcp, cx))?;
        let count = bytes.len().min(WRITE_BYTES);
        tls.session.send(&bytes[..count]);

        // Any ciphertext that the socket does not accept now is sent by the next write or flush.
        let _pending = tls.poll_send(tcp, cx)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Stream { tcp, tls } = self.get_mut();
        tls.as_mut().map_or(Poll::Ready(Ok(())), |tls| tls.poll_send(tcp, cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Stream { tcp, tls } = self.get_mut();
        if let Some(tls) = tls {
            tls.session.close();
            ready!(tls.poll_send(tcp, cx))?;
        }
        Pin::new(tcp).poll_shutdown(cx)
    }
}
