//! The recent messages of all channels, from which subscribers are served.
//!
//! A message is published by a log entry, and gets the next number of the shard's counter. Every
//! replica keeps the last ones, so a subscriber continues under a new leader. Only the number of
//! the last message is replicated state: a replica that loads a snapshot has forgotten the
//! messages.
//!
//! # Invariants
//!
//! - A read returns all messages from its cursor on, in order, or fails.

use super::Cache;
use crate::limits::{CACHE_LIST_BYTES_MAX, CHANNELS_BYTES_MAX};
use crate::machine::View;
use crate::machine::sessions::SessionRegistry;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::Code;
use wire::cache::{Change, ChangeKind};
use wire::layout::Range;
use wire::message::{CacheChanges, ChannelWatch};

/// The age from which messages are kept only up to [`OLD_BYTES_MAX`].
const OLD_AFTER: Duration = Duration::from_secs(5);
const OLD_BYTES_MAX: usize = CHANNELS_BYTES_MAX / 8;
/// The memory that a message counts as besides its row, in bytes.
const MESSAGE_BYTES: usize = 48;

/// One shard's recent messages.
#[derive(Default)]
pub(super) struct Channels {
    messages: VecDeque<Message>,
    bytes: usize,
    /// The number of the last message, and of the last that was forgotten; 0 = none.
    last: u64,
    forgotten: u64,
}

struct Message {
    number: u64,
    time: Elapsed,
    /// The message as a reply has it.
    row: Box<[u8]>,
}

impl Channels {
    /// The state after a snapshot that followed the message with the number `last`.
    pub(super) fn after(last: u64) -> Channels {
        Channels { last, forgotten: last, ..Channels::default() }
    }

    pub(super) fn publish(&mut self, registry: &mut SessionRegistry, channel: &[u8], text: &[u8]) {
        let number = registry.issue_number();
        let time = registry.clock();
        let mut row = Vec::new();
        Change { number, became: ChangeKind::Written, key: channel, value: text }.write(&mut row);

        self.last = number;
        self.bytes += MESSAGE_BYTES + row.len();
        self.messages.push_back(Message { number, time, row: row.into() });

        while let Some(oldest) = self.messages.pop_front_if(|oldest| {
            let is_old = oldest.time + OLD_AFTER <= time;
            self.bytes > if is_old { OLD_BYTES_MAX } else { CHANNELS_BYTES_MAX }
        }) {
            self.bytes -= MESSAGE_BYTES + oldest.row.len();
            self.forgotten = oldest.number;
        }
    }
}

impl Cache {
    /// The number of the last message that was published; 0 = none.
    pub(in crate::machine) fn last_message(&self) -> u64 {
        self.channels.last
    }

    /// The memory of the recent messages, in bytes.
    pub(in crate::machine) fn message_bytes(&self) -> u64 {
        self.channels.bytes as u64
    }

    /// Returns the messages since a subscriber's cursor.
    pub(in crate::machine) fn watch_channels(
        &self,
        registry: &SessionRegistry,
        range: Range,
        watch: &ChannelWatch,
    ) -> View<'static> {
        // A subscriber that has missed a split does not read the new shard's messages.
        if watch.modulus != range.modulus {
            return View::Refused(if watch.modulus < range.modulus {
                Code::WrongShard
            } else {
                Code::Busy
            });
        }

        let end = registry.issued() + 1;
        let start = if watch.cursor == 0 { end } else { watch.cursor };
        let Channels { messages, forgotten, .. } = &self.channels;
        if start <= *forgotten || start > end {
            return View::Refused(Code::ChangesForgotten);
        }

        let mut cursor = end;
        let mut rows = Vec::new();
        for message in messages.range(messages.partition_point(|it| it.number < start)..) {
            if !rows.is_empty() && rows.len() + message.row.len() > CACHE_LIST_BYTES_MAX {
                cursor = message.number;
                break;
            }
            rows.extend_from_slice(&message.row);
        }
        if rows.is_empty() && watch.cursor > 0 && watch.wait_ms > 0 {
            return View::Quiet;
        }

        let mut body = Vec::new();
        CacheChanges { cursor, rows: &rows }.encode(&mut body);
        View::Answer { kind: CacheChanges::KIND, body }
    }
}
