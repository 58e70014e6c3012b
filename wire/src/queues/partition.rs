//! The mapping of messages to a topic's partitions, and of partitions to queue names. It must never
//! change, and a test pins it.
//!
//! A message's key is its group, or else its deduplication id. The key's hash determines its
//! *route*: an increasing sequence of partition numbers that starts at 0. The key belongs to the
//! last partition on its route that exists. For example, with the route 0, 2, 7, ..., it belongs to
//! partition 2 while the topic has 3 to 7 partitions. So when partitions are added, a key either
//! stays where it is or moves to a new partition.
//!
//! A key moves in these steps, which ensure that a message group is never in two partitions at
//! once:
//!
//! 1. The old partition keeps accepting the key's messages while it has any state for that key,
//!    such as a message.
//! 2. Once that state is gone, the old partition answers
//!    [`SendStatus::Moved`](super::SendStatus::Moved).
//! 3. The producer tries the following partitions on the route, until one accepts its message.
//!
//! Source: Lamping and Veach, A Fast, Minimal Memory, Consistent Hash Algorithm, 2014, adapted to
//! integer arithmetic.

use super::Policy;
use alloc::vec::Vec;

/// Returns the name of a topic's partition: the topic's name for partition 0, otherwise that name
/// followed by `#` and the number.
pub fn name(topic: &[u8], partition: u32) -> Vec<u8> {
    match partition {
        0 => topic.to_vec(),
        _ => [topic, alloc::format!("#{partition}").as_bytes()].concat(),
    }
}

/// Returns the topic's name, given a partition's name and number.
pub fn topic(name: &[u8], partition: u32) -> &[u8] {
    name.strip_suffix(&self::name(&[], partition)[..]).unwrap_or(name)
}

/// Returns the partition that a key belongs to in a topic with this number of partitions.
pub fn of(key: &[u8], partitions: u32) -> u32 {
    route(key, partitions).last().unwrap_or(0)
}

/// Returns the first partition that a producer tries for a message with this key.
pub fn first(key: &[u8], policy: &Policy) -> u32 {
    of(key, policy.settled)
}

/// Returns the partition to try after partition `moved_from` reported that the key has moved.
/// Returns `None` if `policy` has no later partition for the key, which means that `policy` is out
/// of date.
pub fn next(key: &[u8], policy: &Policy, moved_from: u32) -> Option<u32> {
    route(key, policy.partitions).find(|partition| *partition > moved_from)
}

fn route(key: &[u8], partitions: u32) -> impl Iterator<Item = u32> {
    let mut state = xxhash_rust::xxh64::xxh64(key, 0);
    let jump = move |from: &u32| {
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        u32::try_from(((u64::from(*from) + 1) << 31) / ((state >> 33) + 1)).ok()
    };
    core::iter::successors(Some(0), jump).take_while(move |partition| *partition < partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_spread_evenly_and_move_only_to_partitions_that_are_new() {
        let mut counts = [0; 16];
        for key in (0..16_000_u32).map(u32::to_be_bytes) {
            let (before, after) = (of(&key, 16), of(&key, 24));
            assert!(after == before || after >= 16);
            counts[before as usize] += 1;
        }
        assert!(counts.iter().all(|count| (900..1_100).contains(count)), "{counts:?}");
    }

    #[test]
    fn the_route_of_a_key_and_the_names_of_partitions_never_change() {
        assert_eq!(route(b"tenant-7", 256).collect::<Vec<_>>(), [0, 1, 11, 17, 20, 102, 146]);
        assert_eq!([name(b"mail", 0), name(b"mail", 12)], [&b"mail"[..], b"mail#12"]);
        assert_eq!([topic(b"mail#1", 0), topic(b"mail#12", 12)], [&b"mail#1"[..], b"mail"]);
    }
}
