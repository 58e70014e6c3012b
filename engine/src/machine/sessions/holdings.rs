//! The index of a session's objects: lock grants by fencing token, waiters by ticket, and in-flight
//! messages by id.

use super::numbers::Numbers;
use crate::machine::collections::slice::{Slice, free_map_slice};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

/// The bit that marks a value in `Holdings::older` or `Holdings::newer` as a waiter's slot rather
/// than a grant's. The limits on the number of grants and waiters keep slots far below this bit.
const WAITER: u32 = 1 << 31;
/// The maximum number of grants and waiters in [`Holdings::newer`].
const NEWER_MAX: usize = 32;

/// An object that a session owns. Grants and waiters are given by slot; a message is found by its
/// id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum Owned {
    Grant(u32),
    Waiter(u32),
    Message,
}

/// The grants, waiters and in-flight messages that one session owns, keyed by fence, ticket or
/// message id.
#[derive(Default)]
pub(super) struct Holdings {
    /// Maps a fence to its grant's slot, and a ticket to its waiter's slot with the [`WAITER`]
    /// flag. Each value is packed into four bytes, because there can be millions.
    older: BTreeMap<u64, u32>,
    /// The most recent insertions, in the same format as `older`. This map stays small, so a
    /// briefly held lock is added and removed without searching the large `older` map.
    newer: BTreeMap<u64, u32>,
    messages: Numbers<()>,
}

#[inline]
fn pack(slot: u32, kind: u32) -> u32 {
    assert!(slot < WAITER, "limits keep slots under 2^31");
    kind + slot
}

#[inline]
fn unpack(packed: u32) -> Owned {
    if packed < WAITER { Owned::Grant(packed) } else { Owned::Waiter(packed - WAITER) }
}

impl Holdings {
    pub(super) fn len(&self) -> usize {
        self.older.len() + self.newer.len() + self.messages.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline(always)]
    pub(super) fn insert(&mut self, number: u64, object: Owned) {
        match object {
            Owned::Grant(slot) => self.insert_slot(number, pack(slot, 0)),
            Owned::Waiter(slot) => self.insert_slot(number, pack(slot, WAITER)),
            Owned::Message => {
                let is_new = self.messages.insert((), number);
                assert!(is_new, "a message is owned once");
            }
        }
    }

    fn insert_slot(&mut self, number: u64, packed: u32) {
        if self.newer.len() == NEWER_MAX {
            self.older.extend(core::mem::take(&mut self.newer));
        }
        self.newer.insert(number, packed);
    }

    /// Removes an object, which must be present.
    #[inline(always)]
    pub(super) fn remove(&mut self, number: u64, object: Owned) {
        let was_there = match object {
            Owned::Message => self.messages.remove((), number),
            _ => {
                let packed = self.newer.remove(&number).or_else(|| self.older.remove(&number));
                packed.map(unpack) == Some(object)
            }
        };
        assert!(was_there, "the session owns the object");
    }

    pub(super) fn get(&self, number: u64) -> Option<Owned> {
        let packed = self.newer.get(&number).or_else(|| self.older.get(&number));
        let message = || self.messages.contains((), number).then_some(Owned::Message);
        packed.copied().map(unpack).or_else(message)
    }

    /// Returns the owned object with the lowest fence, ticket or message id.
    pub(super) fn first(&self) -> Option<(u64, Owned)> {
        let firsts = [&self.older, &self.newer].into_iter().filter_map(BTreeMap::first_key_value);
        let slots = firsts.map(|(number, it)| (*number, unpack(*it)));
        let message = self.messages.first().map(|((), id)| (id, Owned::Message));
        slots.chain(message).min_by_key(|(number, _)| *number)
    }

    /// Up to `most` grants and waiters whose fence or ticket is above `number`, in ascending order.
    pub(super) fn after(&self, number: u64, most: usize) -> Vec<(u64, Owned)> {
        let later = (Bound::Excluded(number), Bound::Unbounded);
        let slots = self.older.range(later).take(most).chain(self.newer.range(later));
        let mut found: Vec<_> = slots.map(|(number, it)| (*number, unpack(*it))).collect();

        found.sort_unstable_by_key(|(number, _)| *number);
        found.truncate(most);
        found
    }

    /// The ids of the messages, in ascending order.
    pub(super) fn messages(&self) -> impl Iterator<Item = u64> {
        self.messages.iter().map(|((), id)| id)
    }

    /// Returns all owned objects, ordered by fence, ticket or message id.
    pub(super) fn all(&self) -> Vec<(u64, Owned)> {
        let slots = self.older.iter().chain(&self.newer).map(|(number, it)| (*number, unpack(*it)));
        let messages = self.messages().map(|id| (id, Owned::Message));
        let mut all: Vec<_> = slots.chain(messages).collect();
        all.sort_unstable_by_key(|(number, _)| *number);
        all
    }

    /// Frees as many entries as `slice` allows. Returns true when none is left.
    pub(super) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        free_map_slice(&mut self.older, slice)
            && free_map_slice(&mut self.newer, slice)
            && self.messages.free_slice(slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_of_all_kinds_are_given_back_in_the_order_of_their_numbers() {
        let objects = [
            (3, Owned::Message),
            (4, Owned::Grant(7)),
            (5, Owned::Message),
            (70, Owned::Waiter(7)),
            (200, Owned::Message),
        ];
        let mut holdings = Holdings::default();
        objects.iter().rev().for_each(|(number, object)| holdings.insert(*number, *object));
        assert_eq!(holdings.all(), objects);
        for (number, object) in objects {
            assert_eq!(
                (holdings.first(), holdings.get(number)),
                (Some((number, object)), Some(object))
            );
            holdings.remove(number, object);
        }
        assert!(holdings.is_empty());
    }

    #[test]
    fn many_grants_are_kept_as_in_one_map() {
        let (mut holdings, mut model) = (Holdings::default(), BTreeMap::new());
        let mut random = wire::random::Random::new(1);
        for _ in 0..5_000 {
            let number = random.below(300);
            let grant = Owned::Grant(number as u32);
            assert_eq!(holdings.get(number), model.get(&number).copied());
            if model.remove(&number).is_some() {
                holdings.remove(number, grant);
            } else {
                model.insert(number, grant);
                holdings.insert(number, grant);
            }
            let all: Vec<_> = model.iter().map(|(number, object)| (*number, *object)).collect();
            assert_eq!((holdings.first(), holdings.len()), (all.first().copied(), all.len()));
            assert_eq!(holdings.all(), all);
        }
    }
}
