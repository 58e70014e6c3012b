//! Serves a connection on its gateway thread, as long as the node has no data threads yet. Commands
//! on keys get `LOADING` then, and the others work.

use super::guest::Guest;
use super::session::Session;
use super::{STALL_MAX, unix_us};
use crate::http::{Stream, within};
use front::core::Moment;
use front::{Connection, Front, Id};
use futures_lite::future::or;
use node::host::clock;
use resp::{Protocol, Reply};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The maximum time for which a closing connection reads and discards input. Closing a socket with
/// unread bytes sends a TCP reset, which could make the client lose the last reply.
const LINGER: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 4 << 10;

/// Serves a connection until input arrives that a data thread can serve, and returns it then.
/// Returns `None` if it has ended.
pub async fn serve(
    session: &mut Session<'_>,
    stream: &mut Stream,
    connection: Connection<Guest>,
) -> io::Result<Option<Connection<Guest>>> {
    let port = session.port();
    let mut front = Front::<Guest, ()>::new(port.view(), port.front_setup());
    let id = front.adopt(connection);

    let mut buffer = vec![0; READ_BYTES];
    loop {
        let too_late = async {
            session.await_login_deadline().await;
            Err(ErrorKind::TimedOut.into())
        };
        let count = or(stream.read(&mut buffer), too_late).await?;
        if count == 0 {
            return Ok(None);
        }

        front.wake(id).expect("it was adopted").on_input(&buffer[..count]);
        front.view = port.view();
        if port.hosts.have_started() {
            return Ok(front.remove(id));
        }

        let has_ended = answer(session, stream, &mut front, id).await?;
        if has_ended {
            return Ok(None);
        }
    }
}

/// Answers all complete commands. Returns true if the connection has ended.
async fn answer(
    session: &mut Session<'_>,
    stream: &mut Stream,
    front: &mut Front<Guest, ()>,
    id: Id,
) -> io::Result<bool> {
    loop {
        let now = Moment(clock::now().0);
        front.turn(now, unix_us());
        let errand = front.next_errand();
        let is_ready = front.wake_at() <= now;
        let connection = front.wake(id).expect("it was adopted");

        let mut output = Vec::new();
        let was_full = connection.take_output(now, usize::MAX, |it| output = std::mem::take(it));
        write(stream, &output).await?;

        match errand {
            Some((_, errand)) => session.run_errand(errand).await.deliver(now, connection),
            None if is_ready || was_full => {}
            None => return Ok(connection.has_ended()),
        }
    }
}

/// Sends an error, and closes the connection.
pub async fn refuse(mut stream: Stream, error: &Reply) -> io::Result<()> {
    let mut output = Vec::new();
    error.encode(Protocol::Resp2, &mut output);
    write(&mut stream, &output).await?;
    close(stream).await
}

/// Closes a connection whose replies have been written.
pub async fn close(mut stream: Stream) -> io::Result<()> {
    let discard = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    within(LINGER, discard).await.transpose().map(drop)
}

async fn write(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    within(STALL_MAX, write).await.ok_or(ErrorKind::TimedOut)?
}
