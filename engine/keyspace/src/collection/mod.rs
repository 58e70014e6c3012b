//! Lists, hashes, sets, sorted sets and streams. Each is a [tree] of [elements](Element), so a
//! clone takes constant time, and a change of one element O(log n).
//!
//! A *small* hash or set keeps its elements in the order of their insertion, and is searched from
//! its start. One that has grown is *indexed*: it is sorted by a hash of its names, which is also
//! the cursor of a scan. A sorted set is always in the order of its scores, and has such an index
//! as a second tree. A collection stays indexed when it shrinks.
//!
//! Names with equal hashes are sorted by their bytes, so a search among them still takes O(log n)
//! comparisons. The hash therefore needs no secret, and all replicas have the same order.
//!
//! ```text
//! head:  kind u8 | is indexed u8 | a stream's last id, u64 and u64
//! ```

mod element;
mod tree;

pub use element::Element;
pub(crate) use element::{put_length, read_length};
pub use tree::{Elements, Garbage};

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use siphasher::sip::SipHasher13;
use tree::Tree;
use wire::WireError;
use wire::bytes::{Put, Reader, u64_at};
use wire::cache::steps::collections::{Choice, End, Kind};

/// The number of elements, and their size in bytes, above which a collection is indexed.
const SMALL_COUNT_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 32 << 10;
/// The bits of a name's hash. JavaScript clients keep a cursor in a floating-point number.
const HASH_BITS: u32 = f64::MANTISSA_DIGITS;
/// The memory that a collection counts as besides its elements, in bytes.
const OVERHEAD_BYTES: u64 = 96;

/// The value of a key that is not a string.
#[derive(Clone, Debug)]
pub struct Collection {
    elements: Tree,
    shape: Shape,
}

#[derive(Clone, Debug)]
enum Shape {
    List,
    Hash { is_indexed: bool },
    Set { is_indexed: bool },
    SortedSet { index: Option<Box<Tree>> },
    Stream { last_id: Box<Id> },
}

/// The id of a stream's entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Id {
    pub ms: u64,
    pub sequence: u64,
}

impl Collection {
    /// Creates an empty collection.
    pub fn new(kind: Kind) -> Collection {
        let shape = match kind {
            Kind::List => Shape::List,
            Kind::Hash => Shape::Hash { is_indexed: false },
            Kind::Set => Shape::Set { is_indexed: false },
            Kind::SortedSet => Shape::SortedSet { index: None },
            Kind::Stream => Shape::Stream { last_id: Box::default() },
        };
        Collection { elements: Tree::default(), shape }
    }

    /// The collection's type.
    #[inline]
    pub fn kind(&self) -> Kind {
        match self.shape {
            Shape::List => Kind::List,
            Shape::Hash { .. } => Kind::Hash,
            Shape::Set { .. } => Kind::Set,
            Shape::SortedSet { .. } => Kind::SortedSet,
            Shape::Stream { .. } => Kind::Stream,
        }
    }

    /// The number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// True if there is no element.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory that the collection counts as, in bytes. It is the same on all replicas: the
    /// packed elements, and a quarter more for the nodes and the allocator's rounding.
    #[inline]
    pub fn cost(&self) -> u64 {
        let packed_bytes = self.elements.bytes() + self.score_index().map_or(0, Tree::bytes);
        OVERHEAD_BYTES + (packed_bytes + packed_bytes / 4) as u64
    }

    /// The elements with these ranks, which must exist.
    #[inline]
    pub fn elements(&self, ranks: Range<usize>, from: End) -> Elements<'_> {
        self.elements.elements(ranks, from)
    }

    /// Gives up the collection. `garbage` gets the nodes that would take long to free.
    pub fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.elements);
        if let Shape::SortedSet { index: Some(index) } = self.shape {
            garbage.add(*index);
        }
    }

    /// Appends all of the collection's state but its elements to `out`.
    pub fn write_head(&self, out: &mut Vec<u8>) {
        let Id { ms, sequence } = self.last_id();
        out.put(&[self.kind().number(), self.is_indexed().into()]);
        out.put_u64(ms);
        out.put_u64(sequence);
    }

    /// Decodes a collection without its elements.
    ///
    /// # Errors
    /// If the head is malformed.
    pub fn read_head(from: &mut Reader<'_>) -> Result<Collection, WireError> {
        let mut collection = Collection::new(Kind::read(from)?);
        if from.u8()? > 0 {
            collection.build_index();
        }
        collection.set_last_id(Id { ms: from.u64()?, sequence: from.u64()? });
        Ok(collection)
    }

    /// Appends the packed elements with these ranks to `out`, until that has `bytes_max` more.
    /// Returns their number, which is at least 1 unless the range is empty.
    pub fn write_elements(
        &self,
        ranks: Range<usize>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> usize {
        let end = out.len().saturating_add(bytes_max);
        let mut count = 0;
        for element in self.elements(ranks, End::First) {
            element.write(out);
            count += 1;
            if out.len() >= end {
                break;
            }
        }
        count
    }

    /// Appends elements from [`Collection::write_elements`].
    ///
    /// # Errors
    /// If they are malformed.
    pub fn load_elements(&mut self, packed: &[u8]) -> Result<(), WireError> {
        let mut from = Reader::new(packed);
        while !from.is_empty() {
            let element = Element::read(&mut from)?;
            self.splice(self.len()..self.len(), Some(element));
            if let Shape::SortedSet { index: Some(index) } = &mut self.shape {
                index_score(index, element);
            }
        }
        Ok(())
    }

    /// All elements, in order.
    #[inline]
    pub(crate) fn all(&self) -> Elements<'_> {
        self.elements(0..self.len(), End::First)
    }

    /// The element with a rank, which must exist.
    #[inline]
    pub(crate) fn at(&self, rank: usize) -> Element<'_> {
        self.elements(rank..rank + 1, End::First).next().expect("the rank exists")
    }

    /// The number of a sorted set's or a stream's elements that precede this order and name.
    #[inline]
    pub(crate) fn count_before(&self, order: u64, name: &[u8]) -> usize {
        self.elements.search(order, name).0
    }

    /// Replaces some elements of a list or a stream by a new one, or by none.
    #[inline]
    pub(crate) fn splice(&mut self, ranks: Range<usize>, new: Option<Element<'_>>) {
        self.elements.splice(ranks, new);
    }

    /// Finds a field or member, and returns it with its rank.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(usize, Element<'_>)> {
        let (rank, found) = match self.score_index() {
            Some(_) => self.elements.search(self.get(name)?.order, name),
            None if self.is_indexed() => self.elements.search(hash(name), name),
            None => return self.all().enumerate().find(|(_, it)| it.name == name),
        };
        Some((rank, found?))
    }

    /// Like `find`, but is faster without the rank.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        match self.score_index() {
            Some(index) => index.search(hash(name), name).1.map(with_score_as_order),
            None => self.find(name).map(|(_, element)| element),
        }
    }

    /// Adds a field or member to a hash or set, or with `replaces` changes its value. Returns true
    /// if it is new.
    pub(crate) fn insert(&mut self, name: &[u8], value: &[u8], replaces: bool) -> bool {
        self.index_before_adding(name.len() + value.len());

        let order = if self.is_indexed() { hash(name) } else { 0 };
        let (rank, exists) = if self.is_indexed() {
            let (rank, found) = self.elements.search(order, name);
            (rank, found.is_some())
        } else {
            self.find(name).map_or((self.len(), false), |(rank, _)| (rank, true))
        };

        if replaces || !exists {
            self.splice(rank..rank + usize::from(exists), Some(Element { order, name, value }));
        }
        !exists
    }

    /// Sets the score of a sorted set's member. `before` is its present one.
    pub(crate) fn set_score(&mut self, name: &[u8], before: Option<f64>, score: f64) {
        self.index_before_adding(name.len());
        if let Some(before) = before {
            let rank = self.count_before(order_of(before), name);
            self.splice(rank..rank + 1, None);
        }

        let element = Element { order: order_of(score), name, value: &[] };
        let rank = self.count_before(element.order, name);
        self.splice(rank..rank, Some(element));
        if let Shape::SortedSet { index: Some(index) } = &mut self.shape {
            index_score(index, element);
        }
    }

    /// Removes the elements with these ranks.
    pub(crate) fn remove(&mut self, ranks: Range<usize>) {
        if let Shape::SortedSet { index: Some(index) } = &mut self.shape {
            if ranks.len() == self.elements.len() {
                **index = Tree::default();
            } else {
                for Element { name, .. } in self.elements.elements(ranks.clone(), End::First) {
                    let (rank, _) = index.search(hash(name), name);
                    index.splice(rank..rank + 1, None);
                }
            }
        }
        self.splice(ranks, None);
    }

    /// The number of elements that [`Collection::remove`] handles one by one.
    pub(crate) fn count_edits_to_remove(&self, ranks: &Range<usize>) -> usize {
        let is_one_by_one = self.score_index().is_some() && ranks.len() < self.len();
        if is_one_by_one { ranks.len() } else { 1 }
    }

    /// The fields or members from a scan's cursor on, each after the cursor at which it is next. In
    /// a small collection, all have the cursor 0.
    pub(crate) fn scan(&self, cursor: u64) -> impl Iterator<Item = (u64, Element<'_>)> {
        let is_indexed = self.is_indexed();
        let has_scores = self.score_index().is_some();
        let tree = self.score_index().unwrap_or(&self.elements);
        let start = if is_indexed { tree.search(cursor, &[]).0 } else { 0 };

        tree.elements(start..tree.len(), End::First).map(move |element| {
            let cursor = if is_indexed { element.order } else { 0 };
            (cursor, if has_scores { with_score_as_order(element) } else { element })
        })
    }

    /// The highest id that a stream has had.
    pub(crate) fn last_id(&self) -> Id {
        if let Shape::Stream { last_id } = &self.shape { **last_id } else { Id::default() }
    }

    pub(crate) fn set_last_id(&mut self, id: Id) {
        if let Shape::Stream { last_id } = &mut self.shape {
            **last_id = id;
        }
    }

    #[inline]
    fn is_indexed(&self) -> bool {
        match &self.shape {
            Shape::Hash { is_indexed } | Shape::Set { is_indexed } => *is_indexed,
            Shape::SortedSet { index } => index.is_some(),
            Shape::List | Shape::Stream { .. } => false,
        }
    }

    #[inline]
    fn score_index(&self) -> Option<&Tree> {
        if let Shape::SortedSet { index } = &self.shape { index.as_deref() } else { None }
    }

    #[inline]
    fn index_before_adding(&mut self, bytes: usize) {
        let is_small =
            self.len() < SMALL_COUNT_MAX && self.elements.bytes() + bytes <= SMALL_BYTES_MAX;
        if !is_small && !self.is_indexed() {
            self.build_index();
        }
    }

    #[cold]
    fn build_index(&mut self) {
        let small = self.elements.clone();
        let all = small.elements(0..small.len(), End::First);
        match &mut self.shape {
            Shape::SortedSet { index } => {
                let index = index.insert(Box::default());
                all.for_each(|element| index_score(index, element));
            }
            Shape::Hash { is_indexed } | Shape::Set { is_indexed } => {
                *is_indexed = true;
                self.elements = Tree::default();
                for element in all {
                    self.insert(element.name, element.value, false);
                }
            }
            Shape::List | Shape::Stream { .. } => {}
        }
    }
}

impl PartialEq for Collection {
    fn eq(&self, other: &Collection) -> bool {
        let head = |it: &Collection| (it.kind(), it.is_indexed(), it.last_id());
        head(self) == head(other) && self.all().eq(other.all())
    }
}

impl Eq for Collection {}

/// Maps scores to orders that sort as they do. -0 counts as 0.
#[inline]
pub(crate) fn order_of(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if score < 0.0 { !bits } else { bits | 1 << 63 }
}

/// The score of a sorted set's element.
#[inline]
pub(crate) fn score_of(element: Element<'_>) -> f64 {
    let Element { order, .. } = element;
    f64::from_bits(if order >> 63 == 0 { !order } else { order & !(1 << 63) })
}

/// The hash of a name, which is not 0.
#[inline]
fn hash(name: &[u8]) -> u64 {
    (SipHasher13::new().hash(name) >> (u64::BITS - HASH_BITS)).max(1)
}

/// Adds a sorted set's element to its index, or changes the score there.
fn index_score(index: &mut Tree, element: Element<'_>) {
    let order = hash(element.name);
    let (rank, found) = index.search(order, element.name);
    let ranks = rank..rank + usize::from(found.is_some());
    index.splice(ranks, Some(Element { order, value: &element.order.to_le_bytes(), ..element }));
}

/// Converts an element of a sorted set's index to that of the set.
fn with_score_as_order(indexed: Element<'_>) -> Element<'_> {
    Element { order: u64_at(indexed.value, 0), name: indexed.name, value: &[] }
}
