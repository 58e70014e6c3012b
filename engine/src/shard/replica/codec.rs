//! Converts between peer frames and Raft messages.

use crate::ids::GroupId;
use crate::raft::{Body, Log, Message};
use alloc::vec::Vec;
use wire::peer::{
    Append, AppendReply, Leave, Snapshot, SnapshotReply, TimeoutNow, Vote, VoteReply,
};
use wire::{Header, WireError};

/// Decodes a peer's frame. Returns `None` if its kind is not that of a Raft message.
///
/// # Errors
/// [`WireError::Malformed`] if the body is invalid for the frame's kind.
pub fn decode<'a>(header: &Header, body: &'a [u8]) -> Result<Option<Message<'a>>, WireError> {
    Ok(Some(match header.kind {
        Vote::KIND => Message::Vote(Vote::view(body)?),
        VoteReply::KIND => Message::VoteReply(VoteReply::view(body)?),
        Append::KIND => Message::Append(Append::view(body)?),
        AppendReply::KIND => Message::AppendReply(AppendReply::view(body)?),
        Snapshot::KIND => Message::Snapshot(Snapshot::view(body)?),
        SnapshotReply::KIND => Message::SnapshotReply(SnapshotReply::view(body)?),
        TimeoutNow::KIND => Message::TimeoutNow(TimeoutNow::view(body)?),
        _ => return Ok(None),
    }))
}

/// Appends a Raft message's frame to `out`. Entries are copied directly from `log`, and snapshot
/// data from `piece`.
pub fn encode(group: GroupId, body: &Body, log: &Log, piece: &[u8], out: &mut Vec<u8>) {
    let header = |kind| Header { shard: group.0, ..Header::new(kind, 0) };
    let mut frame = |kind, write_body: &dyn Fn(&mut Vec<u8>)| {
        wire::frame(out, &header(kind), write_body);
    };

    match body {
        Body::Vote(m) => frame(Vote::KIND, &|b| m.encode(b)),
        Body::VoteReply(m) => frame(VoteReply::KIND, &|b| m.encode(b)),
        Body::Append(range) => encode_append(&header(Append::KIND), &range.message(log), out),
        Body::AppendReply(m) => frame(AppendReply::KIND, &|b| m.encode(b)),
        Body::Snapshot(m) => frame(Snapshot::KIND, &|b| m.message(piece).encode(b)),
        Body::SnapshotReply(m) => frame(SnapshotReply::KIND, &|b| m.encode(b)),
        Body::TimeoutNow(m) => frame(TimeoutNow::KIND, &|b| m.encode(b)),
        Body::Leave(m) => frame(Leave::KIND, &|b| m.encode(b)),
    }
}

/// Writes an `Append` frame. Its checksum is computed from the entries' own checksums, so that
/// their payloads are not read again.
#[inline(always)]
fn encode_append(header: &Header, append: &Append<'_>, out: &mut Vec<u8>) {
    let start = wire::begin(out, header);
    append.encode(out);

    // The frame's checksum covers its header, then the entries, and then the fixed-size fields.
    wire::frames::finish_with(out, start, |header_sum, frame_body| {
        let (entries, fixed_fields) = frame_body.split_at(append.entries.len());
        let sum_with_entries = crate::entry::append_sum(header_sum, entries);
        wire::crc::append(sum_with_entries, fixed_fields)
    });
}
