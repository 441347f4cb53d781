//! A call tree with sample counts.
//!
//! Limits: `PROFILE_NODES_MAX` nodes; a call that does not fit is attributed to its caller.
//! Invariant: a caller's node precedes those of its callees.

use super::PROFILE_NODES_MAX;
use alloc::vec::Vec;

/// The null index; 0 is free for this because the root is never a child.
const NONE: u16 = 0;

#[derive(Clone, Copy, Debug, Default)]
pub struct CallNode {
    /// The function's start address, encoded as a frame.
    pub function: u32,
    /// Samples in which this was the innermost frame.
    pub self_samples: u32,
    pub caller: u16,
    first_callee: u16,
    next_sibling: u16,
}

#[derive(Clone, Debug)]
pub struct CallTree {
    /// The first node is the root, which represents no function.
    pub nodes: Vec<CallNode>,
    pub samples: u32,
    /// Samples truncated because the tree was full.
    pub truncated: u32,
}

/// A function's samples, summed over all its calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hotspot {
    pub function: u32,
    pub self_samples: u32,
    /// Includes callees; a sample counts once even if the function recurses.
    pub total: u32,
}

impl Default for CallTree {
    fn default() -> Self {
        Self {
            nodes: alloc::vec![CallNode::default()],
            samples: 0,
            truncated: 0,
        }
    }
}

impl CallTree {
    /// Counts a sample: its functions, outermost first.
    pub fn add(&mut self, functions: impl Iterator<Item = u32>) {
        self.add_many(functions, 1);
    }

    /// Counts a sample with a weight of `samples`.
    pub fn add_many(&mut self, functions: impl Iterator<Item = u32>, samples: u32) {
        let mut node = NONE;
        for function in functions {
            match self.callee(node, function) {
                Some(callee) => node = callee,
                None => {
                    self.truncated += 1;
                    break;
                }
            }
        }
        self.samples += samples;
        self.nodes[usize::from(node)].self_samples += samples;
    }

    fn callee(&mut self, caller: u16, function: u32) -> Option<u16> {
        let first = self.nodes[usize::from(caller)].first_callee;
        let mut callee = first;
        while callee != NONE {
            let node = &self.nodes[usize::from(callee)];
            if node.function == function {
                return Some(callee);
            }
            callee = node.next_sibling;
        }
        let new = self.nodes.len();
        if new == PROFILE_NODES_MAX {
            return None;
        }
        self.nodes.push(CallNode {
            function,
            self_samples: 0,
            caller,
            first_callee: NONE,
            next_sibling: first,
        });
        // There are fewer nodes than 2^16.
        self.nodes[usize::from(caller)].first_callee = new as u16;
        Some(new as u16)
    }

    /// The samples of each node, including its callees.
    pub fn totals(&self) -> Vec<u32> {
        let mut totals: Vec<u32> = self.nodes.iter().map(|node| node.self_samples).collect();
        for index in (1..totals.len()).rev() {
            totals[usize::from(self.nodes[index].caller)] += totals[index];
        }
        totals
    }

    /// The path from `node` to its outermost caller, without the root.
    pub fn callers(&self, node: usize) -> impl Iterator<Item = &CallNode> + Clone {
        let up = |index: &usize| Some(usize::from(self.nodes[*index].caller));
        let indices = core::iter::successors(Some(node), up);
        let indices = indices.take_while(|index| *index != usize::from(NONE));
        indices.map(|index| &self.nodes[index])
    }

    /// The children of `node`, in no particular order.
    pub fn callees(&self, node: usize) -> impl Iterator<Item = usize> {
        let some = |index: u16| (index != NONE).then_some(usize::from(index));
        let first = some(self.nodes[node].first_callee);
        core::iter::successors(first, move |index| some(self.nodes[*index].next_sibling))
    }

    /// The samples of every function, sorted by address.
    pub fn hotspots(&self) -> Vec<Hotspot> {
        let totals = self.totals();
        let mut hotspots = Vec::with_capacity(self.nodes.len());
        for (index, node) in self.nodes.iter().enumerate().skip(1) {
            let mut above = self.callers(index).skip(1);
            let is_recursive = above.any(|caller| caller.function == node.function);
            hotspots.push(Hotspot {
                function: node.function,
                self_samples: node.self_samples,
                total: if is_recursive { 0 } else { totals[index] },
            });
        }
        hotspots.sort_unstable_by_key(|spot| spot.function);
        hotspots.dedup_by(|spot, sum| {
            let is_same = spot.function == sum.function;
            if is_same {
                sum.self_samples += spot.self_samples;
                sum.total += spot.total;
            }
            is_same
        });
        hotspots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(samples: &[&[u32]]) -> CallTree {
        let mut tree = CallTree::default();
        for sample in samples {
            tree.add(sample.iter().copied());
        }
        tree
    }

    #[test]
    fn samples_of_the_same_calls_share_their_nodes() {
        let tree = tree(&[&[1, 2], &[1, 2], &[1, 3], &[1], &[4, 2]]);
        assert_eq!((tree.samples, tree.nodes.len()), (5, 6));
        assert_eq!(tree.totals()[0], 5);
        let spot = |function, self_samples, total| Hotspot {
            function,
            self_samples,
            total,
        };
        let expected = [spot(1, 1, 4), spot(2, 3, 3), spot(3, 1, 1), spot(4, 0, 1)];
        assert_eq!(tree.hotspots(), expected);
    }

    #[test]
    fn a_recursive_function_counts_once_per_sample() {
        let tree = tree(&[&[1, 2, 1, 2, 1], &[1, 2]]);
        let totals = tree.hotspots();
        let totals: Vec<_> = totals
            .iter()
            .map(|it| (it.self_samples, it.total))
            .collect();
        assert_eq!(totals, [(1, 2), (1, 2)]);
    }

    #[test]
    fn a_full_tree_still_counts_every_sample() {
        let mut tree = CallTree::default();
        for function in 1..=2 * PROFILE_NODES_MAX as u32 {
            tree.add([7, function].into_iter());
        }
        assert_eq!(tree.nodes.len(), PROFILE_NODES_MAX);
        assert_eq!(tree.samples, 2 * PROFILE_NODES_MAX as u32);
        assert_eq!(tree.totals()[0], tree.samples);
        assert_eq!(tree.truncated as usize, PROFILE_NODES_MAX + 2);
    }
}
