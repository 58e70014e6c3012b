//! A connection's socket and buffers, and the limits on their memory.

use crate::http::{Stream, sleep};
use crate::pool::{Pool, Share, Use};
use bytes::{Bytes, BytesMut};
use futures_lite::future::{or, poll_once};
use node::net::Socket;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use wire::auth::PrincipalId;

const READ_BYTES_MIN: usize = 2 << 10;
/// The number of bytes that a connection, or a read, may use without being charged to the pool.
pub const FREE_BYTES: usize = Use::Redis.free_bytes();
/// The maximum number of input bytes that are read ahead while replies wait to be written. Some
/// clients write a whole pipeline before they read any reply, so without read-ahead both sides
/// would block.
pub const READ_AHEAD_BYTES_MAX: usize = 64 << 20;
/// The time after which a client that reads none of its replies is disconnected.
pub const STALL_MAX: Duration = Duration::from_secs(20);
/// The maximum time for which a closing connection reads and discards input. Closing a socket with
/// unread bytes sends a TCP reset, which could make the client lose the last reply.
const LINGER: Duration = Duration::from_secs(1);
/// The interval at which a silent connection with large buffers checks whether it may keep them.
const RECALL_EVERY: Duration = Duration::from_secs(1);

/// A Redis connection's socket, buffers and memory reservation.
pub struct Link<'a> {
    /// The stream, or `None` while it is lent to a data thread.
    stream: Option<Stream>,
    pub input: BytesMut,
    pub output: Vec<u8>,
    /// The bytes that the connection holds outside `input` and `output`: a partly received command,
    /// and the commands queued since `MULTI`.
    pub held_bytes: usize,
    /// The time at which the connection is closed unless its client authenticates. While it is set,
    /// no input is read ahead.
    pub login_deadline: Option<Instant>,
    read_bytes: usize,
    has_ended: bool,
    pub share: Share<&'a Pool>,
}

impl<'a> Link<'a> {
    pub fn new(stream: Stream, pool: &'a Pool) -> Link<'a> {
        let (input, output, held_bytes, has_ended) = Default::default();
        Link {
            stream: Some(stream),
            input,
            output,
            held_bytes,
            login_deadline: None,
            read_bytes: READ_BYTES_MIN,
            has_ended,
            share: Share::new(pool, Use::Redis, PrincipalId::ANONYMOUS),
        }
    }

    /// Waits for more input. The end of the input is an error, and so is
    /// [`ErrorKind::OutOfMemory`] if the pool has no room for the buffers.
    pub async fn read(&mut self) -> io::Result<()> {
        if self.input.is_empty() && self.share.is_charged() {
            self.input = BytesMut::new();
        }
        self.charge()?;

        if self.share.is_charged() && self.login_deadline.is_none() {
            Box::pin(self.read_unless_recalled()).await?;
        } else {
            until(self.login_deadline, poll_fn(|context| self.poll_read(context))).await?;
        }
        if self.has_ended { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    /// Waits for input, but fails if the pool needs its room back. An open `MULTI` has no timeout,
    /// and could otherwise keep room that the node's data has since grown into.
    async fn read_unless_recalled(&mut self) -> io::Result<()> {
        loop {
            let read = async { Some(poll_fn(|context| self.poll_read(context)).await) };
            let pause = async {
                sleep(RECALL_EVERY).await;
                None
            };
            match or(read, pause).await {
                Some(result) => return result,
                None if self.share.is_recalled() => return Err(ErrorKind::OutOfMemory.into()),
                None => {}
            }
        }
    }

    /// Reads input that has already arrived, without waiting.
    pub async fn read_arrived(&mut self) -> io::Result<()> {
        poll_once(poll_fn(|context| self.poll_read(context))).await.unwrap_or(Ok(()))
    }

    /// Writes all output. It may read more input meanwhile.
    pub async fn flush(&mut self) -> io::Result<()> {
        let (mut written, mut stall, deadline) = (0, None, self.login_deadline);
        let write = poll_fn(|context| {
            let before = written;
            if let Poll::Ready(result) = self.poll_write(context, &mut written) {
                return Poll::Ready(result);
            }
            while !self.has_ended
                && deadline.is_none()
                && self.input.len() < READ_AHEAD_BYTES_MAX
                && self.poll_read(context)?.is_ready()
            {}
            self.charge()?;
            stall.take_if(|_| written > before);
            let stall = stall.get_or_insert_with(|| Box::pin(sleep(STALL_MAX)));
            stall.as_mut().poll(context).map(|()| Err(ErrorKind::TimedOut.into()))
        });
        until(deadline, write).await?;
        self.output.clear();
        self.output.shrink_to(FREE_BYTES);

        // Input that has grown is charged by the next `read`, whose refusal can be answered.
        self.share.shrink(self.input.len() + self.held_bytes);
        Ok(())
    }

    /// Writes the last replies, and closes the connection.
    pub async fn close(&mut self) -> io::Result<()> {
        self.flush().await?;
        let discard = async {
            present(&mut self.stream)?.shutdown().await?;
            loop {
                self.input.clear();
                self.read().await?;
            }
        };
        let lingered = async {
            sleep(LINGER).await;
            Ok(())
        };
        or(lingered, discard).await
    }

    /// Gives up the socket and the input. All output must have been written.
    pub fn lend(&mut self) -> io::Result<(Socket, Vec<u8>)> {
        let mut input = Vec::from(std::mem::take(&mut self.input));
        self.output = Vec::new();
        self.charge()?;
        Ok((self.stream.take().ok_or(ErrorKind::NotConnected)?.into_socket(&mut input)?, input))
    }

    /// Takes the socket back, with the input that was not answered.
    pub fn take_back(&mut self, socket: Socket, input: Vec<u8>) -> io::Result<()> {
        (self.stream, self.input) = (Some(Stream::of_socket(socket)?), Bytes::from(input).into());
        Ok(())
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.input.reserve(self.read_bytes);
        let count =
            ready!(pin!(present(&mut self.stream)?.read_buf(&mut self.input)).poll(context))?;
        self.read_bytes = (2 * count).clamp(READ_BYTES_MIN, FREE_BYTES);
        self.has_ended = count == 0;
        Poll::Ready(Ok(()))
    }

    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        while *written < self.output.len() {
            match ready!(
                Pin::new(present(&mut self.stream)?).poll_write(context, &self.output[*written..])
            )? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => *written += count,
            }
        }
        Pin::new(present(&mut self.stream)?).poll_flush(context)
    }

    fn charge(&mut self) -> io::Result<()> {
        let fits = self.share.resize(self.input.len() + self.output.len() + self.held_bytes);
        if fits { Ok(()) } else { Err(ErrorKind::OutOfMemory.into()) }
    }
}

fn present(stream: &mut Option<Stream>) -> io::Result<&mut Stream> {
    stream.as_mut().ok_or_else(|| ErrorKind::NotConnected.into())
}

/// Runs `work`, and fails with a timeout if it has not finished by `deadline`.
async fn until(
    deadline: Option<Instant>,
    work: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let Some(deadline) = deadline else { return work.await };
    let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
    let too_late = async {
        sleep(left).await;
        Err(ErrorKind::TimedOut.into())
    };
    or(too_late, work).await
}
