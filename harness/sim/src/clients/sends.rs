//! The output of every simulated client, which the world carries to the engines.

use crate::layout::EngineId;
use engine::ids::ConnId;
use wire::auth::Credential;

/// A client's action on one of its connections.
pub struct Send {
    pub to: EngineId,
    pub conn: ConnId,
    pub what: Sent,
}

pub enum Sent {
    /// Opens the connection. The world adds a credential if the client's feature is a tenant in
    /// this run.
    Opens,
    /// Opens the connection with the client's own credential, in a hello with the id `request`.
    OpensAs { request: u64, credential: Credential },
    Frame {
        frame: Vec<u8>,
        /// The session that the frame keeps alive. If the frame is a call, `call` has its shard and
        /// sequence number.
        renews: Option<[u8; 16]>,
        call: Option<(u32, u64)>,
    },
    /// Closes the connection at once, which loses its frames in flight.
    Closes,
}

impl Sent {
    /// A frame whose timing no check depends on.
    pub fn frame(frame: Vec<u8>) -> Sent {
        Sent::Frame { frame, renews: None, call: None }
    }
}

/// Encodes a request for `shard`, with the request id `id`.
pub(crate) fn encode(shard: u32, id: u64, request: &wire::Request<'_>) -> Vec<u8> {
    let header = wire::Header { shard, ..wire::Header::new(request.facts().kind(), id) };
    let mut frame = Vec::new();
    wire::frame(&mut frame, &header, |body| request.encode(body));
    frame
}

/// Splits an engine's output into the header and body of each frame.
pub(crate) fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (wire::Header, &[u8])> {
    std::iter::from_fn(move || {
        let frame = wire::split(bytes, wire::limits::PEER_FRAME_BYTES_MAX)
            .expect("an engine sends frames")?;
        bytes = &bytes[frame.used..];
        Some((frame.header, frame.body))
    })
}
