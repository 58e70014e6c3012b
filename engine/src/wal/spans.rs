//! The locations of one group's entries, as consecutive index ranges.

use crate::ids::Index;
use alloc::vec::Vec;

/// A range of consecutive log entries that are stored at the same location.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span<T> {
    /// The first log index in the span.
    pub first: Index,
    /// The last log index in the span.
    pub last: Index,
    /// The entries' location.
    pub place: T,
}

/// The locations of a log's entries.
///
/// Invariant: the spans are non-empty, ascending and contiguous. Adjacent spans with the same
/// location are merged.
#[derive(Clone, Debug)]
pub(super) struct Spans<T> {
    spans: Vec<Span<T>>,
}

impl<T: Copy + PartialEq> Spans<T> {
    pub fn new() -> Spans<T> {
        Spans { spans: Vec::new() }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Span<T>> {
        self.spans.iter()
    }

    /// Returns the first and last log index that the spans cover, or `None` if there are no spans.
    pub fn range(&self) -> Option<(Index, Index)> {
        Some((self.spans.first()?.first, self.spans.last()?.last))
    }

    /// Records that entries `first..=last` are at `place`. `first` must directly follow the last
    /// recorded index.
    pub fn push(&mut self, first: Index, last: Index, place: T) {
        assert!(first <= last, "a span is not empty");

        if let Some(end) = self.spans.last_mut() {
            assert!(end.last.next() == first, "spans leave no gap");
            if end.place == place {
                end.last = last;
                return;
            }
        }

        self.spans.push(Span { first, last, place });
    }

    /// Removes the indexes at and after `from`.
    pub fn truncate(&mut self, from: Index) {
        while let Some(end) = self.spans.last_mut() {
            if end.last < from {
                return;
            }
            if end.first < from {
                end.last = from.prev();
                assert!(end.first <= end.last, "a span is not empty");
                return;
            }
            self.spans.pop();
        }
    }

    /// Removes the indexes up to and including `upto`.
    pub fn release(&mut self, upto: Index) {
        let gone = self.spans.partition_point(|s| s.last <= upto);
        self.spans.drain(..gone);
        if let Some(head) = self.spans.first_mut() {
            head.first = head.first.max(upto.next());
            assert!(head.first <= head.last, "a span is not empty");
        }
    }

    /// Records `place` as the new location of entries `first..=last`. Existing spans must already
    /// cover these entries.
    pub fn assign(&mut self, first: Index, last: Index, place: T) {
        let from = self.spans.partition_point(|s| s.last < first);
        let to = self.spans.partition_point(|s| s.first <= last);
        assert!(from < to, "the range exists");
        let head = self.spans[from];
        let tail = self.spans[to - 1];
        assert!(head.first <= first && last <= tail.last, "the range exists");

        // The parts of the outer spans that lie outside the range keep their location.
        let before = (head.first < first).then(|| Span { last: first.prev(), ..head });
        let after = (last < tail.last).then(|| Span { first: last.next(), ..tail });
        let moved = Span { first, last, place };
        self.spans.splice(from..to, before.into_iter().chain([moved]).chain(after));
        self.merge();
    }

    /// Moves all spans at location `from` to location `to`.
    pub fn rename(&mut self, from: T, to: T) {
        for span in self.spans.iter_mut().filter(|span| span.place == from) {
            span.place = to;
        }
        self.merge();
    }

    fn merge(&mut self) {
        self.spans.dedup_by(|later, earlier| {
            let same = later.place == earlier.place;
            if same {
                earlier.last = later.last;
            }
            same
        });
    }
}
