//! Receipts: the per-message results of a call that acts on several messages, in the compact form
//! that the caller's session stores.

use crate::machine::queues::Queues;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::queues::Receipt;

/// An immutable list of receipts. Usually the ids are consecutive and all `number` fields are
/// equal, and such a list is stored without allocating. Cloning never allocates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Receipts(Packed);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Packed {
    InRow { first: u64, number: u32, count: u16 },
    Listed(Arc<[Receipt]>),
}

impl From<&[Receipt]> for Receipts {
    #[inline]
    fn from(all: &[Receipt]) -> Receipts {
        let Receipt { id: first, number } =
            all.first().copied().unwrap_or(Receipt { id: 0, number: 0 });

        if let Ok(count) = u16::try_from(all.len()) {
            let consecutive = Receipts(Packed::InRow { first, number, count });
            if consecutive.iter().eq(all.iter().copied()) {
                return consecutive;
            }
        }

        Receipts(Packed::Listed(all.into()))
    }
}

impl Receipts {
    /// True if the receipts are stored on the heap.
    #[inline]
    pub(in crate::machine) fn is_listed(&self) -> bool {
        matches!(self.0, Packed::Listed(_))
    }

    /// Iterates over the receipts in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Receipt> {
        let count = match &self.0 {
            Packed::InRow { count, .. } => usize::from(*count),
            Packed::Listed(all) => all.len(),
        };

        (0..count).map(|nth| match self.0 {
            // Use wrapping addition, because the ids can come from a client and may overflow.
            Packed::InRow { first, number, .. } => {
                Receipt { id: first.wrapping_add(nth as u64), number }
            }
            Packed::Listed(ref all) => all[nth],
        })
    }
}

impl Queues {
    /// Calls `gather` with an empty scratch buffer, and returns the receipts that it appended. The
    /// buffer is reused between calls.
    #[inline]
    pub(in crate::machine::queues) fn collect_receipts(
        &mut self,
        gather: impl FnOnce(&mut Queues, &mut Vec<Receipt>),
    ) -> Receipts {
        let mut all = core::mem::take(&mut self.gathered);
        all.clear();
        gather(self, &mut all);
        self.gathered = all;
        self.gathered[..].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_round_trip_and_consecutive_ones_need_no_allocation() {
        let consecutive: [&[(u64, u32)]; 4] =
            [&[], &[(7, 1)], &[(7, 1), (8, 1), (9, 1)], &[(u64::MAX, 0), (0, 0)]];
        let listed: [&[(u64, u32)]; 3] = [&[(7, 1), (9, 1)], &[(7, 1), (8, 2)], &[(7, 0), (7, 0)]];
        for rows in consecutive.into_iter().chain(listed) {
            let all: Vec<_> = rows.iter().map(|&(id, number)| Receipt { id, number }).collect();
            let retained = Receipts::from(&all[..]);
            assert!(retained.iter().eq(all), "{rows:?}");
            assert_eq!(retained.is_listed(), listed.contains(&rows), "{rows:?}");
        }
    }
}
