//! Relays a client's connection to a member that the client cannot reach. It runs on a gateway
//! thread, once a data thread has admitted the request.
//!
//! Each of the two legs begins with one request and one reply, under TLS if the cluster uses it.
//! After that, this node only copies bytes. The client and the member shake hands themselves, so
//! the relay sees no plain text, and its certificate proves nothing about the client.

use super::site::Site;
use super::stream::Stream;
use crate::descriptors;
use crate::pool::{Share, Use};
use node::mailbox::{RelayRequest, RelayWay, ToCore};
use node::net::{HELLO_BYTES_MAX, Socket, Throttle, write_error};
use std::io;
use std::time::Duration;
use tls::Security;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wire::message::Error;
use wire::peer::{Relay, RelayReady, Relayed};
use wire::{Code, Header, Kind};

/// The time limit for reaching the member, and for answering the client. The client waits longer.
const SETUP_MAX: Duration = Duration::from_millis(1_500);
/// The size of the buffer for each direction, in bytes.
const BUFFER_BYTES: usize = 16 << 10;
const TOO_MANY: &str = "this node relays too many connections. Let clients reach every node's advertised address, or raise its open-file limit and its --memory";

/// Answers a request for a relay, and serves the connection until it ends.
pub async fn serve(site: &Site, client: Stream, request: RelayRequest) {
    let caller = request.caller;
    if let Err(why) = relay(site, client, request).await {
        tracing::debug!(%caller, "a relayed connection has failed: {why}");
    }
}

async fn relay(site: &Site, client: Stream, relay: RelayRequest) -> io::Result<()> {
    let RelayRequest { request, node, caller, way } = relay;
    let (address, principal) = match way {
        RelayWay::Onward { address, principal } => (address, principal),
        RelayWay::Here(data_thread) => {
            let fd = accept(client, request, node.0).await?.into_std()?;
            fd.set_nonblocking(false)?;

            // If the mailbox is full, the socket is closed, and the client tries again.
            let socket = Socket { fd: fd.into(), tls: None, relayed_for: Some(caller) };
            let _refused = data_thread.send(ToCore::Socket { socket, read: Vec::new() });
            return Ok(());
        }
    };

    // All relays have the same size, so the limit on their number is also one on their bytes.
    let connections_max = descriptors::relays(descriptors::files_max()) as usize;
    let mut share = Share::new(&*site.pool, Use::Relays, principal);
    let is_reserved = share.try_reserve(2 * BUFFER_BYTES);
    let is_admitted = is_reserved && share.is_within(connections_max * 2 * BUFFER_BYTES);
    let Some(serving) = site.serving.get().filter(|_| is_admitted) else {
        static THROTTLE: Throttle = Throttle::new();
        if THROTTLE.admit().is_some() {
            tracing::warn!(%caller, limit = connections_max, "{TOO_MANY}");
        }
        return refuse(client, Code::Busy, TOO_MANY).await;
    };

    let caller = caller.to_string();
    let relayed =
        Relayed { cluster: serving.facts.cluster.0, to: node.0, caller: caller.as_bytes() };
    let security = site.guard.tls().map(|it| &**it);
    let announce = ask(&address, security, Relayed::KIND, |out| relayed.encode(out));
    let mut member = match in_time(announce).await {
        Ok(member) => member,
        Err(why) => return refuse(client, Code::Unavailable, &why.to_string()).await,
    };

    let mut client = accept(client, request, node.0).await?;
    copy_bidirectional_with_sizes(&mut client, &mut member, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}

/// Connects to the member at `address` through the node at `relay`. With `security`, both see this
/// node's certificate, and the relay also gets `credentials`.
pub async fn connect_through(
    relay: &str,
    address: &str,
    security: Option<&Security>,
    credentials: &str,
) -> io::Result<Stream> {
    let request = Relay { address: address.as_bytes(), credentials: credentials.as_bytes() };
    let tcp = ask(relay, security, Relay::KIND, |out| request.encode(out)).await?;
    Stream::over(tcp, security).await
}

/// Opens a leg with a request of `kind`, and returns its socket once the node is ready.
async fn ask(
    address: &str,
    security: Option<&Security>,
    kind: Kind,
    body: impl FnOnce(&mut Vec<u8>),
) -> io::Result<TcpStream> {
    let mut stream = Stream::connect(address, security).await?;
    let mut request = Vec::new();
    wire::frame(&mut request, &Header::new(kind, 0), body);
    send(&mut stream, &request).await?;

    let mut reply = Vec::new();
    let malformed = |why: wire::WireError| io::Error::other(why.to_string());
    loop {
        if stream.read_buf(&mut reply).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let Some(frame) = wire::split(&reply, HELLO_BYTES_MAX).map_err(malformed)? else {
            continue;
        };
        if frame.header.kind == RelayReady::KIND {
            return Ok(stream.into_tcp());
        }
        let refusal = Error::decode(frame.body).map_err(malformed)?;
        return Err(io::Error::other(String::from_utf8_lossy(refusal.text).into_owned()));
    }
}

/// Tells the other side that its socket now leads to `node`, and returns that socket.
async fn accept(mut stream: Stream, request: u64, node: u32) -> io::Result<TcpStream> {
    let mut reply = Vec::new();
    let ready = RelayReady { node };
    wire::frame(&mut reply, &Header::new(RelayReady::KIND, request), |out| ready.encode(out));

    in_time(send(&mut stream, &reply)).await?;
    Ok(stream.into_tcp())
}

async fn refuse(mut stream: Stream, code: Code, text: &str) -> io::Result<()> {
    let mut reply = Vec::new();
    write_error(&mut reply, code, text);
    in_time(send(&mut stream, &reply)).await
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(SETUP_MAX, step).await.map_err(|_| io::ErrorKind::TimedOut)?
}
