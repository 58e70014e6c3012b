//! Runs: snapshot rows that each store several waiting messages of one queue. A message's fields
//! are predicted from the previous message and only the differences are written, so most messages
//! take a few bytes.
//!
//! ```text
//! run:      0 u64, which is no id | queue u32 | message...
//! message:  a bit for each field that differs u8 | id, body, pushed, size and priority: those that do, by XOR, as varints
//!             | group, if it does
//! ```
//!
//! In the snapshot header's count of rows, each message of a run counts as one row.

use super::RUN_MARKER;
use crate::machine::codec::{Corrupt, Part, RowReader, put_bytes, put_varint};
use crate::machine::collections::slab::NIL;
use crate::machine::queues::Queues;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::messages::{ID_BITS, MessageHandle, QueueMessage};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::bytes::Put;

/// The maximum number of messages in one run, a sequence of messages that a snapshot encodes
/// together.
const RUN_MESSAGES_MAX: usize = 32;
const GROUP_DIFFERS: u8 = 1 << 4;
/// The baseline against which the first message of a run is encoded.
const BEFORE_FIRST: MessageHandle =
    MessageHandle { id: 0, body: BodyAt(0), pushed: Elapsed::ZERO, group: NIL, packed: 0 };

impl MessageHandle {
    /// Returns the four numbers that a run encodes for this message: id, body position, push time,
    /// and packed size and priority.
    fn numbers(&self) -> [u64; 4] {
        [self.id, self.body.0, self.pushed.0, self.packed.into()]
    }

    /// Predicts the `numbers` of the next message, assuming that it is the next of the same send.
    fn predict_next(&self) -> [u64; 4] {
        let [id, body, pushed, packed] = self.numbers();
        [id + 1, body.wrapping_add(1), pushed, packed]
    }
}

impl Queues {
    /// Encodes `first`, and as many of `others` as fit, as one run of messages. Returns the number
    /// of messages written and the last one's id.
    pub(in crate::machine::queues) fn put_run(
        &self,
        out: &mut Vec<u8>,
        first: QueueMessage,
        others: impl Iterator<Item = QueueMessage>,
    ) -> (usize, u64) {
        out.put_u64(RUN_MARKER);
        out.put_u32(first.queue.0);

        let mut count = 0;
        let mut previous = BEFORE_FIRST;
        for message in [first].into_iter().chain(others).take(RUN_MESSAGES_MAX) {
            assert!(message.message_row.is_none(), "a message in a run has no row");
            assert!(message.handle.id > previous.id, "ids rise");

            // This byte gets a bit for each field that differs from its prediction.
            let handle = message.handle;
            let bits_at = out.len();
            out.put_u8(0);

            let fields = handle.numbers().into_iter().zip(previous.predict_next());
            for (bit, (actual, predicted)) in fields.enumerate() {
                if actual != predicted {
                    out[bits_at] |= 1 << bit;
                    put_varint(out, actual ^ predicted);
                }
            }

            // An ungrouped message that follows a grouped one is written with an empty group name.
            if handle.group != previous.group {
                out[bits_at] |= GROUP_DIFFERS;
                put_bytes(out, self.group_name(&message));
            }

            count += 1;
            previous = handle;
        }

        (count, previous.id)
    }

    /// Loads the messages of a run into `queue`. The result carries the number of messages after
    /// the first, because the snapshot's header counts each message as a row.
    pub(in crate::machine::queues) fn read_run(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let mut run = RunReader::new();
        let mut group = NIL;
        for index in 0..RUN_MESSAGES_MAX as u32 {
            // A message is in the previous message's group, unless it names another.
            let (handle, new_group) = run.next(from)?;
            if let Some(name) = new_group {
                group = self.group_named(queue, name)?;
            }

            let handle = MessageHandle { group, ..handle };
            self.bodies.hold(handle.body, handle.bytes());
            let message = self.insert(queue, handle);
            self.link(registry, &message);

            if from.left() == 0 {
                let messages_after_first = index;
                return Ok(Part::LastWith(messages_after_first));
            }
        }

        // A run has at most `RUN_MESSAGES_MAX` messages.
        Err(Corrupt::Malformed)
    }
}

/// Decodes a sequence of messages in which each is encoded relative to the previous one.
pub(super) struct RunReader {
    previous: MessageHandle,
}

impl RunReader {
    pub(super) fn new() -> RunReader {
        RunReader { previous: BEFORE_FIRST }
    }

    /// Decodes the next message. Returns its handle with the group unset, and its group's name if
    /// the group differs from the previous message's.
    pub(super) fn next<'a>(
        &mut self,
        from: &mut RowReader<'a>,
    ) -> Result<(MessageHandle, Option<&'a [u8]>), Corrupt> {
        // The first byte has a bit for each field that differs from its prediction. Only those
        // fields follow, each as the XOR of its value and its prediction.
        let differing = from.u8()?;
        let mut numbers = self.previous.predict_next();
        for (bit, number) in numbers.iter_mut().enumerate() {
            if differing & (1 << bit) != 0 {
                *number ^= from.varint()?;
            }
        }

        // Ids rise within a run. An inline body needs a `MessageRow`, so it cannot be in a run.
        let [id, body, pushed, packed] = numbers;
        let is_id_valid = id > self.previous.id && id < 1 << ID_BITS;
        if !is_id_valid || BodyAt(body) == BodyAt::INLINE {
            return Err(Corrupt::Malformed);
        }
        let packed = packed.try_into().map_err(|_| Corrupt::Malformed)?;
        self.previous =
            MessageHandle { id, body: BodyAt(body), pushed: Elapsed(pushed), group: NIL, packed };

        let group_name = if differing & GROUP_DIFFERS != 0 { Some(from.bytes()?) } else { None };
        Ok((self.previous, group_name))
    }
}
