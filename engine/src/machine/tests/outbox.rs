//! Tests of cross-shard messages.

use super::kit::*;
use crate::entry::kind;
use crate::ids::GroupId;
use crate::level::Level;
use crate::limits::{OUTBOX_BYTES_MAX, OUTBOX_MESSAGE_BYTES_MAX, OUTBOX_MESSAGES_MAX};
use crate::machine::{Applied, Corrupt, Machine, Slice, SliceProgress, Times};
use wire::Code;
use wire::bytes::Put;

const HERE: GroupId = GroupId(1);
const THERE: GroupId = GroupId(2);

fn kit() -> Kit {
    Kit::new()
}

fn write(kit: &mut Kit, to: GroupId, message: &[u8]) -> Applied {
    let mut payload = Vec::new();
    payload.put_u32(to.0);
    payload.put(message);
    kit.apply(kind::OUTBOX_SEND, &payload)
}

/// Applies an entry that delivers outbox messages sent by the group `from`. Their numbers start at
/// `first`.
fn bring(kit: &mut Kit, from: GroupId, first: u64, messages: &[&[u8]]) {
    let mut payload = Vec::new();
    payload.put_u32(from.0);
    payload.put_u64(first);
    for message in messages {
        payload.put_u32(message.len() as u32);
        payload.put(message);
    }
    assert_eq!(kit.apply(kind::OUTBOX_DELIVER, &payload), Applied::Nothing);
}

fn forget(kit: &mut Kit, to: GroupId, upto: u64) {
    let mut payload = Vec::new();
    payload.put_u32(to.0);
    payload.put_u64(upto);
    assert_eq!(kit.apply(kind::OUTBOX_ACK, &payload), Applied::Nothing);
}

fn waiting(kit: &Kit, to: GroupId) -> Vec<Vec<u8>> {
    kit.machine.outbox_messages(to).map(<[u8]>::to_vec).collect()
}

fn took(kit: &mut Kit) -> Vec<(u64, Vec<u8>)> {
    kit.machine.drain_accepted().map(|took| (took.number, took.bytes.to_vec())).collect()
}

#[test]
fn messages_are_accepted_once_and_in_order() {
    let mut kit = kit();
    bring(&mut kit, HERE, 2, &[b"two"]);
    assert_eq!(took(&mut kit), [], "what stands in front of it did not come");
    bring(&mut kit, HERE, 1, &[b"one", b"two"]);
    bring(&mut kit, HERE, 1, &[b"one", b"two", b"three"]);
    bring(&mut kit, HERE, 2, &[b"two"]);
    let all = [(1, b"one".to_vec()), (2, b"two".to_vec()), (3, b"three".to_vec())];
    assert_eq!((took(&mut kit), kit.machine.last_accepted(HERE)), (all.to_vec(), 3));
    bring(&mut kit, THERE, 1, &[b"of another"]);
    assert_eq!(took(&mut kit), [(1, b"of another".to_vec())], "each group has its numbers");
}

#[test]
fn messages_wait_until_acknowledged_and_numbers_continue() {
    let mut kit = kit();
    for message in [b"one", b"two", b"six"] {
        assert_eq!(write(&mut kit, THERE, message), done(0));
    }
    forget(&mut kit, THERE, 2);
    forget(&mut kit, THERE, 1);
    assert_eq!(waiting(&kit, THERE), [b"six"]);
    forget(&mut kit, THERE, 3);
    assert!(!kit.machine.has_outbox_messages());
    assert_eq!(write(&mut kit, THERE, b"ten"), done(0));
    assert_eq!(kit.machine.outbox_receivers().collect::<Vec<_>>(), [(THERE, 4)]);
}

#[test]
fn a_full_outbox_is_busy_until_messages_are_acknowledged() {
    let mut kit = kit();
    kit.verify = Verify::Never;
    (0..OUTBOX_MESSAGES_MAX).for_each(|_| assert_eq!(write(&mut kit, THERE, b"mail"), done(0)));
    assert_eq!(write(&mut kit, HERE, b"mail"), refused(Code::Busy));
    forget(&mut kit, THERE, OUTBOX_MESSAGES_MAX as u64);
    let large = vec![0; OUTBOX_MESSAGE_BYTES_MAX];
    for _ in 0..OUTBOX_BYTES_MAX / OUTBOX_MESSAGE_BYTES_MAX {
        assert_eq!(write(&mut kit, THERE, &large), done(0));
    }
    assert_eq!(write(&mut kit, THERE, b"mail"), refused(Code::Busy));
    kit.machine.verify();
}

#[test]
fn a_snapshot_has_the_outbox_of_its_moment() {
    let mut kit = kit();
    bring(&mut kit, HERE, 1, &[b"one", b"two"]);
    (0..20u8).for_each(|n| _ = write(&mut kit, GroupId(u32::from(n) % 3), &[n]));
    forget(&mut kit, GroupId(1), 2);
    let (moment, mut bytes) = (kit.snapshot(), Vec::new());
    kit.machine.snapshot_begin(&mut bytes);
    let slice = Slice { rows: 2, bytes: usize::MAX };
    while kit.machine.snapshot_slice(slice, &mut bytes) == SliceProgress::More {
        write(&mut kit, THERE, b"later");
        forget(&mut kit, THERE, 3);
        bring(&mut kit, HERE, 3, &[b"later"]);
    }
    assert!(kit.sorted(&bytes) == moment);
    let restored = Machine::restore(CONFIG, &moment).expect("it is a snapshot");
    restored.verify();
    assert_eq!(restored.last_accepted(HERE), 2);
    assert_eq!(restored.outbox_messages(GroupId(1)).count(), 5);
}

#[test]
fn below_its_level_there_is_no_outbox_and_snapshots_are_as_before() {
    let mut kit = Kit::at(Level::OLDEST, CONFIG);
    kit.raise(Level(3));
    assert_eq!(write(&mut kit, THERE, b"mail"), refused(Code::UnknownKind));
    assert!(!kit.machine.has_outbox_messages());
    let before = kit.snapshot();
    assert_eq!(before[4], 4, "the version");
    let mut newer = Machine::restore(CONFIG, &before).expect("older versions are read");
    let level = Level::OUTBOX.encode();
    newer.apply(kit.now, kind::LEVEL, &level, &mut Vec::new());
    let mut after = Vec::new();
    newer.snapshot(&mut after);
    assert_eq!(after[4], 5, "the version");
    assert_eq!(after.len(), before.len() + 4, "a count of zero messages is all that is new");
}

#[test]
fn a_snapshot_with_a_sequence_gap_is_refused() {
    let mut kit = kit();
    write(&mut kit, THERE, b"one");
    write(&mut kit, THERE, b"two");
    let mut bytes = kit.snapshot();
    let at = bytes.windows(3).position(|window| window == b"two").expect("it is there");
    // Corrupt the second message's sequence number, which is stored just before the message's
    // length.
    bytes[at - 12] = 7;
    let end = bytes.len() - 4;
    let sum = wire::crc::sum(&bytes[..end]).to_le_bytes();
    bytes[end..].copy_from_slice(&sum);
    assert_eq!(Machine::restore(CONFIG, &bytes).err(), Some(Corrupt::Malformed));
}

#[test]
fn a_restored_cluster_has_an_empty_outbox() {
    let mut kit = kit();
    write(&mut kit, THERE, b"mail");
    bring(&mut kit, HERE, 1, &[b"one"]);
    let times = Times { taken_us: 1, now_us: 2 };
    let restored = Machine::from_backup(CONFIG, CONFIG, times, &kit.snapshot());
    let restored = restored.expect("it is a snapshot");
    assert!(!restored.has_outbox_messages());
    assert_eq!(restored.last_accepted(HERE), 0);
}
