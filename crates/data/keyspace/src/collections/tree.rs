//! An order-statistic B+tree for sorted sets: nodes store subtree counts to support rank queries.
//!
//! Leaves hold scores and pointers to members owned by the sorted set's index, so each member is
//! stored once. Members are compared only when scores tie.
//!
//! **Invariants:** entries are sorted by (score, member) across the tree; a child's `count` and
//! `first` match its subtree; only the root may be empty.

use std::cmp::Ordering;

use slotward_types::{Defrag, Relocate};

/// A pointer to a member's bytes. Must stay valid while stored in a tree.
pub(crate) trait MemberPtr: Copy {
    /// The member's bytes.
    fn member(&self) -> &[u8];
}

/// A score and a pointer to its member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TreeEntry<P> {
    pub(crate) score: f64,
    pub(crate) ptr: P,
}

impl<P: MemberPtr> TreeEntry<P> {
    /// Compares this entry with `(score, member)`.
    #[inline]
    fn order(&self, score: f64, member: &[u8]) -> Ordering {
        // Scores are never NaN, and -0 equals 0.
        match self.score.partial_cmp(&score) {
            Some(Ordering::Equal) | None => self.ptr.member().cmp(member),
            Some(order) => order,
        }
    }
}

const LEAF_MAX: usize = 64;
const INNER_MAX: usize = 64;
/// Leaf capacity grows in steps of this size, to limit waste.
const LEAF_STEP: usize = 16;

/// An order-statistic B+tree, sorted by score and then by member.
pub(crate) struct Tree<P> {
    root: Node<P>,
    len: usize,
}

enum Node<P> {
    Leaf(Vec<TreeEntry<P>>),
    Inner(Vec<Child<P>>),
}

struct Child<P> {
    count: usize,
    first: TreeEntry<P>,
    node: Node<P>,
}

impl<P: MemberPtr> Tree<P> {
    pub(crate) fn new() -> Tree<P> {
        Tree { root: Node::Leaf(Vec::new()), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a member that is not in the tree.
    pub(crate) fn insert(&mut self, entry: TreeEntry<P>) {
        self.len += 1;
        if let Some(right) = self.root.insert(entry, true) {
            let left = std::mem::replace(&mut self.root, Node::Inner(Vec::with_capacity(4)));
            let left = left.into_child();
            if let Node::Inner(children) = &mut self.root {
                children.extend([left, right]);
            }
        }
    }

    /// Removes the member with this score and text; false if it is not in the tree.
    pub(crate) fn remove(&mut self, score: f64, member: &[u8]) -> bool {
        match self.root.remove_or_rescore(score, member, None) {
            Removal::Absent => false,
            Removal::Rescored => unreachable!("no new score was given"),
            Removal::Removed(_) => {
                self.finish_removal();
                true
            }
        }
    }

    /// Changes a member's score. Returns `false` if it is not in the tree.
    pub(crate) fn rescore(&mut self, score: f64, member: &[u8], new: f64) -> bool {
        match self.root.remove_or_rescore(score, member, Some(new)) {
            Removal::Absent => false,
            Removal::Rescored => true,
            Removal::Removed(entry) => {
                self.finish_removal();
                self.insert(TreeEntry { score: new, ptr: entry.ptr });
                true
            }
        }
    }

    /// Removes and returns the member with this rank.
    ///
    /// # Panics
    /// If `rank` is out of range.
    pub(crate) fn remove_at(&mut self, rank: usize) -> TreeEntry<P> {
        assert!(rank < self.len, "rank {rank} out of range for length {}", self.len);
        let removed = self.root.remove_at(rank);
        self.finish_removal();
        removed
    }

    fn finish_removal(&mut self) {
        self.len -= 1;
        while let Node::Inner(children) = &mut self.root {
            match children.len() {
                0 => self.root = Node::Leaf(Vec::new()),
                1 => self.root = children.pop().expect("length checked above").node,
                _ => break,
            }
        }
    }

    /// Number of members that sort before `(score, member)`, which is its rank if present.
    pub(crate) fn rank_of(&self, score: f64, member: &[u8]) -> usize {
        self.partition_point(|entry| entry.order(score, member) == Ordering::Less)
    }

    /// Number of members that satisfy `before`, which must hold for a prefix of the order.
    pub(crate) fn partition_point(&self, before: impl Fn(&TreeEntry<P>) -> bool) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                Node::Leaf(entries) => return rank + entries.partition_point(&before),
                Node::Inner(children) => {
                    let at = children[1..].partition_point(|child| before(&child.first));
                    rank += children[..at].iter().map(|child| child.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// Iterates forwards from `rank`.
    pub(crate) fn iter_from(&self, rank: usize) -> TreeIter<'_, P> {
        TreeIter { tree: self, next_rank: rank, leaf: [].iter() }
    }

    /// Iterates in reverse over the members with ranks below `end`.
    pub(crate) fn iter_back_from(&self, end: usize) -> TreeIterBack<'_, P> {
        TreeIterBack { tree: self, end: end.min(self.len), leaf: [].iter() }
    }

    /// Returns the leaf containing `rank` and the index within it.
    fn leaf_of(&self, rank: usize) -> (&[TreeEntry<P>], usize) {
        let mut node = &self.root;
        let mut rank = rank;
        loop {
            match node {
                Node::Leaf(entries) => return (entries, rank),
                Node::Inner(children) => {
                    let (at, rest) = child_of(children, rank);
                    node = &children[at].node;
                    rank = rest;
                }
            }
        }
    }

    /// Bytes allocated for the nodes.
    #[cfg(test)]
    fn heap_bytes(&self) -> usize {
        self.root.heap_bytes()
    }

    /// Defragments the leaf that holds `rank`, and the nodes above it. `relocate` may move each member
    /// from that rank to the end of the leaf. Returns their number.
    pub(crate) fn defragment_leaf(
        &mut self,
        rank: usize,
        defrag: &mut Defrag,
        relocate: &mut impl FnMut(&mut P, &mut Defrag),
    ) -> usize {
        self.root.defragment_leaf(rank, defrag, relocate)
    }
}

/// Returns the child containing `rank` and the rank within it.
fn child_of<P>(children: &[Child<P>], mut rank: usize) -> (usize, usize) {
    for (at, child) in children.iter().enumerate() {
        if rank < child.count {
            return (at, rank);
        }
        rank -= child.count;
    }
    unreachable!("the rank is below the count of the node")
}

impl<P: MemberPtr> Node<P> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.len(),
        }
    }

    fn count(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.iter().map(|child| child.count).sum(),
        }
    }

    fn first(&self) -> TreeEntry<P> {
        match self {
            Node::Leaf(entries) => entries[0],
            Node::Inner(children) => children[0].first,
        }
    }

    fn into_child(self) -> Child<P> {
        Child { count: self.count(), first: self.first(), node: self }
    }

    /// Inserts into this subtree. Returns the new right sibling if the node splits.
    fn insert(&mut self, entry: TreeEntry<P>, rightmost: bool) -> Option<Child<P>> {
        match self {
            Node::Leaf(entries) => insert_in_leaf(entries, entry, rightmost),
            Node::Inner(children) => {
                let member = entry.ptr.member();
                let at = children[1..]
                    .partition_point(|child| child.first.order(entry.score, member).is_lt());
                let rightmost = rightmost && at + 1 == children.len();
                let child = &mut children[at];
                if child.first.order(entry.score, member).is_gt() {
                    child.first = entry;
                }
                let Some(right) = child.node.insert(entry, rightmost) else {
                    child.count += 1;
                    return None;
                };
                child.count = child.count + 1 - right.count;
                children.insert(at + 1, right);
                if children.len() <= INNER_MAX {
                    return None;
                }
                let split_at = if rightmost { INNER_MAX } else { INNER_MAX / 2 };
                let right = children.split_off(split_at);
                Some(Node::Inner(right).into_child())
            }
        }
    }

    fn remove_at(&mut self, rank: usize) -> TreeEntry<P> {
        match self {
            Node::Leaf(entries) => entries.remove(rank),
            Node::Inner(children) => {
                let (at, rest) = child_of(children, rank);
                let child = &mut children[at];
                let removed = child.node.remove_at(rest);
                child.count -= 1;
                if child.count == 0 {
                    children.remove(at);
                } else {
                    if rest == 0 {
                        child.first = child.node.first();
                    }
                    merge_if_underfull(children, at);
                }
                removed
            }
        }
    }

    /// Removes the member. If `new` is given and does not change its position, updates the score in
    /// place instead.
    fn remove_or_rescore(&mut self, score: f64, member: &[u8], new: Option<f64>) -> Removal<P> {
        match self {
            Node::Leaf(entries) => remove_or_rescore_in_leaf(entries, score, member, new),
            Node::Inner(children) => {
                let at =
                    children[1..].partition_point(|child| child.first.order(score, member).is_le());
                let child = &mut children[at];
                let removal = child.node.remove_or_rescore(score, member, new);
                if let Removal::Removed(removed) = &removal {
                    child.count -= 1;
                    if child.count == 0 {
                        children.remove(at);
                    } else {
                        if child.first.order(removed.score, member).is_eq() {
                            child.first = child.node.first();
                        }
                        merge_if_underfull(children, at);
                    }
                }
                removal
            }
        }
    }

    #[cfg(test)]
    fn heap_bytes(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.capacity() * size_of::<TreeEntry<P>>(),
            Node::Inner(children) => {
                children.capacity() * size_of::<Child<P>>()
                    + children.iter().map(|child| child.node.heap_bytes()).sum::<usize>()
            }
        }
    }

    fn defragment_leaf(
        &mut self,
        rank: usize,
        defrag: &mut Defrag,
        relocate: &mut impl FnMut(&mut P, &mut Defrag),
    ) -> usize {
        match self {
            Node::Leaf(entries) => {
                entries.relocate(defrag);
                entries[rank..].iter_mut().for_each(|entry| relocate(&mut entry.ptr, defrag));
                entries.len() - rank
            }
            Node::Inner(children) => {
                children.relocate(defrag);
                let (at, rank) = child_of(children, rank);
                let child = &mut children[at];
                let visited = child.node.defragment_leaf(rank, defrag, relocate);
                child.first = child.node.first();
                visited
            }
        }
    }
}

/// Result of removing or rescoring a member.
enum Removal<P> {
    Absent,
    Rescored,
    Removed(TreeEntry<P>),
}

fn remove_or_rescore_in_leaf<P: MemberPtr>(
    entries: &mut Vec<TreeEntry<P>>,
    score: f64,
    member: &[u8],
    new: Option<f64>,
) -> Removal<P> {
    let at = entries.partition_point(|entry| entry.order(score, member).is_lt());
    if !entries.get(at).is_some_and(|entry| entry.order(score, member).is_eq()) {
        return Removal::Absent;
    }
    // At a leaf's edge the neighbour is in another leaf, which is not worth a lookup.
    if let Some(new) = new
        && at > 0
        && at + 1 < entries.len()
        && entries[at - 1].order(new, member).is_lt()
        && entries[at + 1].order(new, member).is_gt()
    {
        entries[at].score = new;
        return Removal::Rescored;
    }
    Removal::Removed(entries.remove(at))
}

fn insert_in_leaf<P: MemberPtr>(
    entries: &mut Vec<TreeEntry<P>>,
    entry: TreeEntry<P>,
    rightmost: bool,
) -> Option<Child<P>> {
    let member = entry.ptr.member();
    let at = entries.partition_point(|other| other.order(entry.score, member).is_lt());
    if entries.len() < LEAF_MAX {
        if entries.len() == entries.capacity() {
            entries.reserve_exact(if entries.is_empty() { 4 } else { LEAF_STEP });
        }
        entries.insert(at, entry);
        return None;
    }
    // Ascending inserts leave full leaves.
    let split_at = if rightmost && at == entries.len() { entries.len() } else { LEAF_MAX / 2 };
    let mut right = Vec::with_capacity((entries.len() - split_at + LEAF_STEP).min(LEAF_MAX));
    right.extend(entries.drain(split_at..));
    if at > split_at || right.is_empty() {
        right.insert(at - split_at, entry);
    } else {
        entries.insert(at, entry);
    }
    entries.shrink_to(entries.len() + LEAF_STEP);
    Some(Node::Leaf(right).into_child())
}

/// Merges an underfull child with a sibling if the result has capacity to spare.
fn merge_if_underfull<P: MemberPtr>(children: &mut Vec<Child<P>>, at: usize) {
    let len = children[at].node.len();
    if len >= LEAF_MAX / 4 {
        return;
    }
    let fits = |other: usize| children[other].node.len() + len <= LEAF_MAX * 3 / 4;
    let left = if at > 0 && fits(at - 1) {
        at - 1
    } else if at + 1 < children.len() && fits(at + 1) {
        at
    } else {
        return;
    };
    let right = children.remove(left + 1);
    let merged = &mut children[left];
    merged.count += right.count;
    match (&mut merged.node, right.node) {
        (Node::Leaf(entries), Node::Leaf(more)) => entries.extend(more),
        (Node::Inner(nodes), Node::Inner(more)) => nodes.extend(more),
        _ => unreachable!("siblings have the same height"),
    }
}

/// Forward iterator in rank order.
pub(crate) struct TreeIter<'a, P> {
    tree: &'a Tree<P>,
    next_rank: usize,
    leaf: std::slice::Iter<'a, TreeEntry<P>>,
}

impl<'a, P: MemberPtr> Iterator for TreeIter<'a, P> {
    type Item = &'a TreeEntry<P>;

    #[inline]
    fn next(&mut self) -> Option<&'a TreeEntry<P>> {
        if self.leaf.len() == 0 {
            if self.next_rank >= self.tree.len {
                return None;
            }
            let (leaf, at) = self.tree.leaf_of(self.next_rank);
            self.leaf = leaf[at..].iter();
        }
        self.next_rank += 1;
        self.leaf.next()
    }
}

/// Reverse iterator in rank order.
pub(crate) struct TreeIterBack<'a, P> {
    tree: &'a Tree<P>,
    end: usize,
    leaf: std::slice::Iter<'a, TreeEntry<P>>,
}

impl<'a, P: MemberPtr> Iterator for TreeIterBack<'a, P> {
    type Item = &'a TreeEntry<P>;

    #[inline]
    fn next(&mut self) -> Option<&'a TreeEntry<P>> {
        if self.end == 0 {
            return None;
        }
        if self.leaf.len() == 0 {
            let (leaf, at) = self.tree.leaf_of(self.end - 1);
            self.leaf = leaf[..=at].iter();
        }
        self.end -= 1;
        self.leaf.next_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A member whose bytes are a big-endian number, stored in a static table.
    #[derive(Debug, Clone, Copy)]
    struct TestMember(&'static [u8; 2]);

    impl MemberPtr for TestMember {
        fn member(&self) -> &[u8] {
            self.0
        }
    }

    static TEXTS: [[u8; 2]; 4096] = {
        let mut texts = [[0; 2]; 4096];
        let mut number = 0;
        while number < texts.len() {
            texts[number] = [(number >> 8) as u8, number as u8];
            number += 1;
        }
        texts
    };

    fn tree_entry(score: i32, number: u16) -> TreeEntry<TestMember> {
        TreeEntry { score: f64::from(score), ptr: TestMember(&TEXTS[number as usize]) }
    }

    fn check(node: &Node<TestMember>, root: bool) -> usize {
        assert!(root || node.len() > 0, "an empty node");
        assert!(node.len() <= LEAF_MAX.max(INNER_MAX), "an overfull node");
        if let Node::Inner(children) = node {
            for child in children {
                assert_eq!(child.count, check(&child.node, false));
                let first = child.node.first();
                assert_eq!(child.first.order(first.score, first.ptr.member()), Ordering::Equal);
            }
        }
        node.count()
    }

    fn list(tree: &Tree<TestMember>) -> Vec<(i32, u16)> {
        tree.iter_from(0)
            .map(|entry| (entry.score as i32, u16::from_be_bytes(*entry.ptr.0)))
            .collect()
    }

    fn compare(tree: &Tree<TestMember>, model: &[(i32, u16)]) {
        assert_eq!(check(&tree.root, true), model.len());
        assert_eq!(list(tree), model);
        let mut back: Vec<_> = tree
            .iter_back_from(model.len())
            .map(|entry| (entry.score as i32, u16::from_be_bytes(*entry.ptr.0)))
            .collect();
        back.reverse();
        assert_eq!(back, model);
    }

    #[test]
    fn ascending_inserts_leave_full_leaves() {
        let mut tree = Tree::new();
        for number in 0..4096 {
            tree.insert(tree_entry(i32::from(number), number));
        }
        let each = tree.heap_bytes() as f64 / 4096.0;
        assert!(each < 18.0, "{each} bytes a member");
    }

    #[test]
    fn inserts_and_removes_in_shuffled_order() {
        let (mut tree, mut model) = (Tree::new(), Vec::new());
        for step in 0..4096u32 {
            let number = (step * 2741 % 4096) as u16;
            tree.insert(tree_entry(i32::from(number % 16), number));
            model.push((i32::from(number % 16), number));
        }
        model.sort_unstable();
        compare(&tree, &model);
        for step in 0..4096usize {
            let rank = step * 31 % model.len();
            let want = model.remove(rank);
            let got = tree.remove_at(rank);
            assert_eq!((got.score as i32, u16::from_be_bytes(*got.ptr.0)), want);
            if step % 256 == 0 {
                compare(&tree, &model);
            }
        }
        assert_eq!(tree.len(), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn behaves_like_a_sorted_vec(
            edits in prop::collection::vec((0u8..10, 0u16..900, -3i32..4), 0..1500)
        ) {
            let (mut tree, mut model) = (Tree::new(), Vec::<(i32, u16)>::new());
            for (kind, number, score) in edits {
                let known = model.iter().position(|&(_, other)| other == number);
                match (kind, known) {
                    (0..=6, None) => {
                        tree.insert(tree_entry(score, number));
                        model.push((score, number));
                        model.sort_unstable();
                    }
                    (0..=6, Some(rank)) => {
                        let old = std::mem::replace(&mut model[rank].0, score);
                        model.sort_unstable();
                        let text = &TEXTS[number as usize];
                        prop_assert!(tree.rescore(f64::from(old), text, f64::from(score)));
                    }
                    (_, Some(rank)) => {
                        let (score, _) = model.remove(rank);
                        prop_assert_eq!(tree.rank_of(f64::from(score), &TEXTS[number as usize]), rank);
                        prop_assert!(tree.remove(f64::from(score), &TEXTS[number as usize]));
                    }
                    (_, None) => {
                        prop_assert!(!tree.remove(f64::from(score), &TEXTS[number as usize]));
                    }
                }
            }
            compare(&tree, &model);
            for bound in -4i32..5 {
                let below = model.iter().filter(|&&(score, _)| score < bound).count();
                prop_assert_eq!(tree.partition_point(|entry| entry.score < f64::from(bound)), below);
                let from: Vec<_> = tree.iter_from(below).map(|entry| entry.score as i32).collect();
                prop_assert!(from.iter().eq(model[below..].iter().map(|(score, _)| score)));
            }
        }
    }
}
