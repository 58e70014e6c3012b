//! The 64-bit token that identifies a data-plane submission in its completion.
//!
//! The top byte is the operation ([`Op`]). The low 32 bits are the index of its connection or engine.

/// What a submission was for: the top byte of its token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Op {
    /// Nobody waits for it.
    Ignored,
    /// The doorbell.
    Bell,
    /// An engine's WAL write.
    Write,
    /// The listening socket.
    Accept,
    /// A connection, into a small buffer.
    Receive,
    /// A connection, into a large buffer.
    ReceivePeer,
    /// A connection.
    Send,
    /// A connection.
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

/// A token: what for, and for whom.
pub(crate) fn token(op: Op, low: u64) -> u64 {
    debug_assert!(low >> 32 == 0);
    (op as u64) << 56 | low
}

/// What a token was made from.
pub(crate) fn read_token(token: u64) -> (Op, u32) {
    let op = usize::try_from(token >> 56).ok().and_then(|op| Op::ALL.get(op));
    (*op.expect("tokens are made by `token`"), (token & u64::from(u32::MAX)) as u32)
}
