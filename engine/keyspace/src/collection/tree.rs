//! A counted, copy-on-write B-tree of [elements](Element).
//!
//! A leaf is one allocation of packed elements, and is replaced whenever it changes. A branch has
//! the number of elements below each child, so an element is found by its *rank* in O(log n). A
//! clone shares all nodes, and copies those on the path to an element when that changes.
//!
//! # Invariants
//!
//! - All leaves have the same depth, and no node is empty.
//! - A leaf exceeds [`LEAF_BYTES_MAX`] only if it has one element. So a large element is not copied
//!   when its neighbours change.
//! - The shape of a tree depends on its history, and differs between replicas. No result may depend
//!   on it.

use super::element::Element;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use wire::bytes::Reader;
use wire::cache::steps::collections::End;

const LEAF_BYTES_MAX: usize = 768;
const CHILDREN_MAX: usize = 16;
/// The size that a node counts as when it is freed, at least.
const NODE_BYTES_MIN: usize = 128;

/// A sequence of elements.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tree(Option<Child>);

/// A node, with the totals of all elements below it.
#[derive(Clone, Debug)]
struct Child {
    node: Node,
    count: usize,
    bytes: usize,
    /// The order of the first element, which spares most searches a visit of the node.
    first_order: u64,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Arc<[u8]>),
    Branch(Arc<Vec<Child>>),
}

/// The elements of a range of ranks, from one of its ends.
pub struct Elements<'a> {
    tree: &'a Tree,
    /// The ranks in the leaves that have not been visited.
    ranks: Range<usize>,
    from: End,
    /// The rest of the present leaf: packed when going forwards, and decoded when going backwards.
    packed: Reader<'a>,
    packed_count: usize,
    decoded: Vec<Element<'a>>,
}

/// Nodes that are no longer used, and are freed a few at a time.
#[derive(Default)]
pub struct Garbage(Vec<Node>);

impl Tree {
    #[inline]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |root| root.count)
    }

    /// The packed size of all elements, in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |root| root.bytes)
    }

    /// The elements with these ranks, which must exist.
    #[inline]
    pub fn elements(&self, ranks: Range<usize>, from: End) -> Elements<'_> {
        assert!(ranks.is_empty() || ranks.end <= self.len(), "the ranks exist");
        let packed = Reader::new(&[]);
        Elements { tree: self, ranks, from, packed, packed_count: 0, decoded: Vec::new() }
    }

    /// Searches a sorted tree. Returns the number of elements before this order and name, and the
    /// element that has them.
    pub fn search(&self, order: u64, name: &[u8]) -> (usize, Option<Element<'_>>) {
        let Some(mut child) = self.0.as_ref() else { return (0, None) };
        let mut rank = 0;
        let leaf = loop {
            let children = match &child.node {
                Node::Leaf(leaf) => break leaf,
                Node::Branch(children) => children,
            };

            let begins_by = |it: &Child| {
                it.first_order < order || (it.first_order == order && it.first().name <= name)
            };
            let at = children[1..].partition_point(begins_by);
            rank += children[..at].iter().map(|it| it.count).sum::<usize>();
            child = &children[at];
        };

        let mut from = Reader::new(leaf);
        while !from.is_empty() {
            let element = next(&mut from);
            if element.order > order || (element.order == order && element.name >= name) {
                return (rank, Some(element).filter(|it| it.order == order && it.name == name));
            }
            rank += 1;
        }
        (rank, None)
    }

    /// Replaces the elements with these ranks by a new one, or by none. It takes O(log n), besides
    /// the time to free the nodes that no clone shares.
    pub fn splice(&mut self, ranks: Range<usize>, new: Option<Element<'_>>) {
        assert!(ranks.start <= ranks.end && ranks.end <= self.len(), "the ranks exist");
        let Some(mut root) = self.0.take() else {
            self.0 = new.map(Child::of_element);
            return;
        };

        let mut siblings = root.splice(ranks, new);
        if !siblings.is_empty() {
            siblings.insert(0, root);
            root = Child::branch(siblings);
        }
        while let Node::Branch(children) = &root.node
            && let [only] = &children[..]
        {
            root = only.clone();
        }
        self.0 = Some(root).filter(|root| root.count > 0);
    }

    /// Returns the leaf that has a rank, and the ranks of all its elements.
    fn leaf_with(&self, rank: usize) -> (&[u8], Range<usize>) {
        let mut child = self.0.as_ref().expect("the rank exists");
        let mut offset = rank;
        loop {
            match &child.node {
                Node::Leaf(leaf) => return (leaf, rank - offset..rank - offset + child.count),
                Node::Branch(children) => {
                    let (at, within) = locate(children, offset);
                    child = &children[at];
                    offset = within;
                }
            }
        }
    }
}

impl Child {
    fn of_element(element: Element<'_>) -> Child {
        let mut packed = Vec::with_capacity(element.packed_bytes());
        element.write(&mut packed);
        Child::leaf(&packed, 1)
    }

    fn leaf(packed: &[u8], count: usize) -> Child {
        let first_order = if count == 0 { 0 } else { next(&mut Reader::new(packed)).order };
        Child { node: Node::Leaf(packed.into()), count, bytes: packed.len(), first_order }
    }

    fn branch(children: Vec<Child>) -> Child {
        let node = Node::Branch(Arc::new(children));
        let mut branch = Child { node, count: 0, bytes: 0, first_order: 0 };
        branch.sum_children();
        branch
    }

    fn sum_children(&mut self) {
        let Node::Branch(children) = &self.node else { unreachable!("a leaf has no children") };
        self.count = children.iter().map(|it| it.count).sum();
        self.bytes = children.iter().map(|it| it.bytes).sum();
        self.first_order = children.first().map_or(0, |it| it.first_order);
    }

    fn first(&self) -> Element<'_> {
        match &self.node {
            Node::Leaf(leaf) => next(&mut Reader::new(leaf)),
            Node::Branch(children) => children[0].first(),
        }
    }

    /// Like [`Tree::splice`], but may leave the node empty. Returns the new nodes that follow it,
    /// if it has overflowed.
    fn splice(&mut self, ranks: Range<usize>, new: Option<Element<'_>>) -> Vec<Child> {
        let Node::Branch(children) = &mut self.node else { return self.splice_leaf(ranks, new) };
        let children = Arc::make_mut(children);
        splice_children(children, ranks, new);

        let mut siblings = Vec::new();
        if children.len() > CHILDREN_MAX {
            siblings.push(Child::branch(children.split_off(children.len() / 2)));
            children.shrink_to_fit();
        }
        self.sum_children();
        siblings
    }

    fn splice_leaf(&mut self, ranks: Range<usize>, new: Option<Element<'_>>) -> Vec<Child> {
        let Node::Leaf(leaf) = &self.node else { unreachable!("it is no branch") };
        let from_start = if ranks.start == self.count { &[] } else { skip(leaf, ranks.start) };
        let before = &leaf[..leaf.len() - from_start.len()];
        let after = if ranks.end == self.count { &[] } else { skip(from_start, ranks.len()) };
        let bytes = before.len() + new.map_or(0, |it| it.packed_bytes()) + after.len();

        // An element that is added beside a full leaf leaves that leaf as it is.
        let is_beside = ranks.is_empty() && (before.is_empty() || after.is_empty());
        if let Some(new) = new.filter(|_| is_beside && bytes > LEAF_BYTES_MAX) {
            let mut second = Child::of_element(new);
            if ranks.start == 0 {
                core::mem::swap(self, &mut second);
            }
            return vec![second];
        }

        let mut packed = Vec::with_capacity(bytes);
        packed.extend_from_slice(before);
        if let Some(new) = new {
            new.write(&mut packed);
        }
        packed.extend_from_slice(after);

        let count = self.count - ranks.len() + usize::from(new.is_some());
        if bytes <= LEAF_BYTES_MAX {
            *self = Child::leaf(&packed, count);
            return Vec::new();
        }
        let mut leaves = cut_into_leaves(&packed);
        *self = leaves.remove(0);
        leaves
    }

    /// Returns one node with the elements of this one and the next, if that has room to spare.
    fn merged_with(&self, next: &Child) -> Option<Child> {
        match (&self.node, &next.node) {
            (Node::Leaf(first), Node::Leaf(second)) => {
                let fits = self.bytes + next.bytes <= LEAF_BYTES_MAX * 3 / 4;
                fits.then(|| Child::leaf(&[&first[..], second].concat(), self.count + next.count))
            }
            (Node::Branch(first), Node::Branch(second)) => {
                let fits = first.len() + second.len() <= CHILDREN_MAX * 3 / 4;
                fits.then(|| Child::branch([&first[..], second].concat()))
            }
            _ => unreachable!("siblings have the same height"),
        }
    }
}

fn splice_children(children: &mut Vec<Child>, ranks: Range<usize>, new: Option<Element<'_>>) {
    let (first, offset) = locate(children, ranks.start);
    let in_first = ranks.len().min(children[first].count - offset);

    // The rest of the range covers some whole children, and the start of one more.
    let mut left = ranks.len() - in_first;
    let mut end = first + 1;
    while left > 0 && children[end].count <= left {
        left -= children[end].count;
        end += 1;
    }
    if left > 0 {
        let siblings = children[end].splice(0..left, None);
        assert!(siblings.is_empty(), "a removal splits no node");
    }

    let siblings = children[first].splice(offset..offset + in_first, new);
    let has_only_grown = siblings.is_empty() && ranks.is_empty();
    if has_only_grown {
        return;
    }

    let last = first + siblings.len();
    children.splice(first + 1..end, siblings);
    if children[first].count == 0 {
        children.remove(first);
    }

    for at in (first.saturating_sub(1)..=last + 1).rev() {
        if let Some([one, next]) = children.get(at..at + 2)
            && let Some(merged) = one.merged_with(next)
        {
            children[at] = merged;
            children.remove(at + 1);
        }
    }
}

/// Returns the position of the child that has a rank, and the rank within it. The rank after the
/// last element belongs to the last child.
#[inline]
fn locate(children: &[Child], mut rank: usize) -> (usize, usize) {
    let mut at = 0;
    while at + 1 < children.len() && rank >= children[at].count {
        rank -= children[at].count;
        at += 1;
    }
    (at, rank)
}

/// Divides packed elements into leaves of about half their size.
fn cut_into_leaves(packed: &[u8]) -> Vec<Child> {
    let mut leaves = Vec::new();
    let mut rest = packed;
    while !rest.is_empty() {
        let mut after = skip(rest, 1);
        let mut count = 1;
        while !after.is_empty() && rest.len() - after.len() < packed.len() / 2 {
            let further = skip(after, 1);
            if rest.len() - further.len() > LEAF_BYTES_MAX {
                break;
            }
            after = further;
            count += 1;
        }

        leaves.push(Child::leaf(&rest[..rest.len() - after.len()], count));
        rest = after;
    }
    leaves
}

/// Returns packed elements without the first `count`.
#[inline]
fn skip(packed: &[u8], count: usize) -> &[u8] {
    let mut from = Reader::new(packed);
    for _ in 0..count {
        next(&mut from);
    }
    from.rest()
}

#[inline(always)]
fn next<'a>(from: &mut Reader<'a>) -> Element<'a> {
    Element::read(from).expect("a leaf has whole elements")
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.packed_count == 0 && self.decoded.is_empty() {
            if self.ranks.is_empty() {
                return None;
            }
            self.enter_leaf();
        }

        if self.packed_count == 0 {
            return self.decoded.pop();
        }
        self.packed_count -= 1;
        Some(next(&mut self.packed))
    }
}

impl Elements<'_> {
    fn enter_leaf(&mut self) {
        let Range { start, end } = self.ranks;
        let (leaf, ranks) =
            self.tree.leaf_with(if self.from == End::First { start } else { end - 1 });
        let wanted = start.max(ranks.start)..end.min(ranks.end);
        self.packed = Reader::new(skip(leaf, wanted.start - ranks.start));

        self.ranks = if self.from == End::First { wanted.end..end } else { start..wanted.start };
        if self.from == End::First || wanted.len() == 1 {
            self.packed_count = wanted.len();
        } else {
            self.decoded.extend(wanted.map(|_| next(&mut self.packed)));
        }
    }
}

impl Garbage {
    /// True if nothing is left to free.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, tree: Tree) {
        let root = tree.0.filter(|root| root.bytes > LEAF_BYTES_MAX);
        self.0.extend(root.map(|root| root.node));
    }

    /// Frees nodes, until they amount to about `bytes`.
    pub fn free(&mut self, mut bytes: usize) {
        while bytes > 0
            && let Some(node) = self.0.pop()
        {
            // A node that is still shared is cheap to give up, and keeps its children.
            let freed_bytes = match node {
                Node::Leaf(leaf) if Arc::strong_count(&leaf) == 1 => leaf.len(),
                Node::Leaf(_) => 0,
                Node::Branch(children) => {
                    let children = Arc::into_inner(children).unwrap_or_default();
                    self.0.extend(children.into_iter().map(|child| child.node));
                    0
                }
            };
            bytes = bytes.saturating_sub(freed_bytes.max(NODE_BYTES_MIN));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    /// Checks the invariants below a node, and returns its height.
    fn verify(child: &Child) -> usize {
        assert!(child.count > 0);
        assert_eq!(child.first_order, child.first().order);
        match &child.node {
            Node::Leaf(leaf) => {
                assert!(skip(leaf, child.count).is_empty());
                assert!(
                    child.bytes == leaf.len() && (leaf.len() <= LEAF_BYTES_MAX || child.count == 1)
                );
                0
            }
            Node::Branch(children) => {
                let totals = Child::branch(children.to_vec());
                assert_eq!((child.count, child.bytes), (totals.count, totals.bytes));
                assert!(children.len() <= CHILDREN_MAX);

                let heights = Vec::from_iter(children.iter().map(verify));
                assert!(heights.iter().all(|it| *it == heights[0]));
                heights[0] + 1
            }
        }
    }

    fn names(tree: &Tree, ranks: Range<usize>, from: End) -> Vec<Vec<u8>> {
        tree.elements(ranks, from).map(|it| it.name.to_vec()).collect()
    }

    fn count_leaves(child: &Child) -> usize {
        match &child.node {
            Node::Leaf(_) => 1,
            Node::Branch(children) => children.iter().map(count_leaves).sum(),
        }
    }

    #[test]
    fn a_tree_changes_as_a_vector_does_and_its_clones_do_not() {
        let mut random = Random::new(1);
        let mut tree = Tree::default();
        let mut model: Vec<Vec<u8>> = Vec::new();
        let mut earlier = (tree.clone(), model.clone());

        for round in 0..40_000_u32 {
            let start = [0, model.len(), random.usize(..=model.len())][random.usize(..3)];
            let most = if round % 4_000 == 3_999 { usize::MAX } else { round as usize % 3 };
            let ranks = start..start + random.usize(..=most.min(model.len() - start));
            let repeats = if random.usize(..20) == 0 { 400 } else { random.usize(..20) };
            let new = (random.usize(..8) > 0).then(|| round.to_le_bytes().repeat(repeats));

            tree.splice(ranks.clone(), new.as_deref().map(Element::named));
            model.splice(ranks, new);
            if round % 200 == 0 {
                tree.0.iter().for_each(|root| assert!(verify(root) <= 4));
                assert_eq!(names(&earlier.0, 0..earlier.1.len(), End::First), earlier.1);
                earlier = (tree.clone(), model.clone());

                let ranks = start.min(model.len()) / 2..model.len() - model.len() / 5;
                let expected = model.get(ranks.clone()).unwrap_or_default();
                assert!(names(&tree, ranks, End::Last).iter().eq(expected.iter().rev()));
            }
        }
    }

    #[test]
    fn a_search_finds_the_rank_of_any_position_also_among_equal_orders() {
        let mut random = Random::new(2);
        let mut tree = Tree::default();
        let mut model = Vec::new();
        for _ in 0..20_000 {
            let position = (random.u64(..3), random.u32(..9_000).to_be_bytes());
            let order = position.0;
            let name = &position.1[..];
            let expected = model.binary_search(&position);

            let (rank, found) = tree.search(order, name);
            assert_eq!(found.map(|_| rank).ok_or(rank), expected);
            if expected.is_err() {
                tree.splice(rank..rank, Some(Element { order, name, value: &[] }));
                model.insert(rank, position);
            }
        }
    }

    #[test]
    fn scattered_removals_leave_few_leaves_and_garbage_goes_in_slices() {
        let mut random = Random::new(3);
        let mut tree = Tree::default();
        for at in 0..50_000 {
            tree.splice(at..at, Some(Element::named(b"an element")));
        }

        let mut garbage = Garbage::default();
        garbage.add(tree.clone());
        while tree.len() > 1_000 {
            let rank = random.usize(..tree.len());
            tree.splice(rank..rank + 1, None);
        }
        assert!(count_leaves(tree.0.as_ref().unwrap()) <= tree.bytes() / 200);

        let slices = (1..).find(|_| {
            garbage.free(10_000);
            garbage.is_empty()
        });
        assert!((50..100).contains(&slices.unwrap()), "{slices:?}");
    }
}
