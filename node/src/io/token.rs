//! The 64-bit token that a data thread attaches to an I/O operation. The ring returns it with the
//! completion, so the thread knows which operation has completed.
//!
//! The top byte is the kind of operation ([`Op`]). The low 32 bits are the index of its connection
//! or engine.

/// The kind of I/O operation that was submitted to the ring. It is stored in the top byte of the
/// submission's token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Op {
    /// An operation whose completion is ignored.
    Ignored,
    /// A read of the descriptor that signals new messages in the thread's mailbox.
    Bell,
    /// An engine's WAL write.
    Write,
    /// An accept on the listening socket.
    Accept,
    /// A socket read into one of the small buffers used for client connections.
    Receive,
    /// A socket read into one of the large buffers used for peer connections.
    ReceivePeer,
    /// A send on a connection.
    Send,
    /// An outgoing connection attempt to a peer.
    Connect,
}

impl Op {
    const ALL: [Op; 8] = [
        Op::Ignored,
        Op::Bell,
        Op::Write,
        Op::Accept,
        Op::Receive,
        Op::ReceivePeer,
        Op::Send,
        Op::Connect,
    ];
}

/// Packs an operation and the index of its connection or engine into a token.
pub(crate) fn token(op: Op, low: u64) -> u64 {
    debug_assert!(low >> 32 == 0);
    (op as u64) << 56 | low
}

/// Unpacks a token into its operation and index.
pub(crate) fn read_token(token: u64) -> (Op, u32) {
    let op = usize::try_from(token >> 56).ok().and_then(|op| Op::ALL.get(op));
    (*op.expect("tokens are made by `token`"), (token & u64::from(u32::MAX)) as u32)
}
