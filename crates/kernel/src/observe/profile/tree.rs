//! Call trees: sample counts, function names, and profile comparison.
//!
//! Limits: `PROFILE_NODES_MAX` nodes; a call that does not fit is attributed to its caller.
//! Invariant: a caller's node precedes those of its callees.
//!
//! Sampling is random, so even two profiles of the same work differ, by an amount that depends on the sample counts. A
//! difference is significant only at p < 0.001.

use super::{PROFILE_NODES_MAX, Profile};
use alloc::rc::Rc;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::profiler::expand_address;
use rayos_base::report::LazyLines;
use rayos_base::sort::IndirectSort;
use rayos_base::symbols::Symbols;

/// The index that means "no node". 0 is available because the root is never a child.
const NONE: u16 = 0;

/// The fixed-point scale of shares, which are given in millionths.
pub(super) const SHARE_SCALE: i64 = 1_000_000;
/// The square of the z-score 3.29, in thousandths. Only 0.1 % of a normal distribution lies beyond 3.29 standard
/// deviations.
const Z_SQUARED: u128 = 10_828;
const Z_SQUARED_SCALE: u128 = 1_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallNode {
    /// The low 32 bits of the function's start address.
    pub function: u32,
    /// The number of samples in which this call was the innermost frame.
    pub self_samples: u32,
    pub caller: u16,
    first_callee: u16,
    next_sibling: u16,
}

#[derive(Clone, Debug)]
pub(crate) struct CallTree {
    /// The first node is the root, which represents no function.
    pub nodes: Vec<CallNode>,
    pub samples: u32,
}

/// A function's samples, summed over all its calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hotspot {
    pub function: u32,
    pub self_samples: u32,
    /// The samples in the function or its callees. A sample counts once even if the function recurses.
    pub total: u32,
}

impl Default for CallTree {
    fn default() -> Self {
        Self {
            nodes: alloc::vec![CallNode::default()],
            samples: 0,
        }
    }
}

impl CallTree {
    /// Adds one sampled call stack. `functions` lists its frames, outermost first.
    pub(crate) fn add(&mut self, functions: impl Iterator<Item = u32>) {
        self.add_weighted(functions, 1);
    }

    /// Counts a sample with a weight of `samples`.
    pub(crate) fn add_weighted(&mut self, functions: impl Iterator<Item = u32>, samples: u32) {
        let mut node = NONE;
        for function in functions {
            match self.callee(node, function) {
                Some(callee) => node = callee,
                None => break,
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
        // The cast is lossless, because there are fewer than 2^16 nodes.
        self.nodes[usize::from(caller)].first_callee = new as u16;
        Some(new as u16)
    }

    /// Returns the sample count of each node, including the samples of its callees.
    pub(crate) fn totals(&self) -> Vec<u32> {
        let mut totals: Vec<u32> = self.nodes.iter().map(|node| node.self_samples).collect();
        for index in (1..totals.len()).rev() {
            totals[usize::from(self.nodes[index].caller)] += totals[index];
        }
        totals
    }

    /// The path from `node` to its outermost caller, without the root.
    pub(crate) fn callers(&self, node: usize) -> impl Iterator<Item = &CallNode> + Clone {
        let up = |index: &usize| Some(usize::from(self.nodes[*index].caller));
        let indices = core::iter::successors(Some(node), up);
        let indices = indices.take_while(|index| *index != usize::from(NONE));
        indices.map(|index| &self.nodes[index])
    }

    /// The children of `node`, in no particular order.
    pub(crate) fn callees(&self, node: usize) -> impl Iterator<Item = usize> {
        let some = |index: u16| (index != NONE).then_some(usize::from(index));
        let first = some(self.nodes[node].first_callee);
        core::iter::successors(first, move |index| some(self.nodes[*index].next_sibling))
    }

    /// The samples of every function, sorted by address.
    pub(crate) fn hotspots(&self) -> Vec<Hotspot> {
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
        hotspots.sort_indirect_by_key(|spot| spot.function);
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

/// The symbols of the kernel, if it was built with them.
#[derive(Clone, Copy)]
pub(crate) struct Symbolizer(pub Option<Symbols<'static>>);

impl Symbolizer {
    /// Displays a function's name, or else its address.
    pub(crate) fn name_of(self, function: u32) -> impl fmt::Display {
        let address = expand_address(function);
        fmt::from_fn(
            move |f| match self.0.and_then(|it| it.function_at(address)) {
                Some((_, name)) => f.write_str(name),
                None => write!(f, "{address:#x}"),
            },
        )
    }

    /// The function that an address is in.
    pub(crate) fn function_at(self, frame: u32) -> u32 {
        let symbols = self.0;
        let function = symbols.and_then(|symbols| symbols.function_at(expand_address(frame)));
        function.map_or(frame, |(start, _)| start as u32)
    }

    /// Where the function is in the source.
    pub(crate) fn source_location(self, function: u32) -> Option<(&'static str, u32)> {
        let source = self.0?.lookup(expand_address(function))?.source?;
        Some((source.file, source.line))
    }
}

/// Formats a profile as folded stacks, with one `outermost;...;innermost samples` line per stack.
pub(super) struct FoldedStacks {
    profile: Rc<Profile>,
    names: Symbolizer,
    /// The nodes that were the innermost frame of at least one sample.
    leaves: Vec<u16>,
}

impl FoldedStacks {
    pub(super) fn new(profile: Rc<Profile>, names: Symbolizer) -> Self {
        let nodes = profile.tree.nodes.iter().enumerate();
        let leaves = nodes.filter(|(_, node)| node.self_samples > 0);
        let leaves = leaves.map(|(index, _)| index as u16).collect();
        Self {
            profile,
            names,
            leaves,
        }
    }
}

impl LazyLines for FoldedStacks {
    fn count(&self) -> usize {
        self.leaves.len()
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tree = &self.profile.tree;
        let end = usize::from(self.leaves[index]);
        // Replace semicolons, which separate frames but also occur in types such as `[u8; 4]`.
        let name = |function| self.names.name_of(function).to_string().replace(';', ",");
        let callers = Vec::from_iter(tree.callers(end));
        for (level, node) in callers.iter().enumerate().rev() {
            f.write_str(&name(node.function))?;
            f.write_str(if level > 0 { ";" } else { "" })?;
        }
        if callers.is_empty() {
            f.write_str("unknown")?;
        }
        write!(f, " {}", tree.nodes[end].self_samples)
    }
}

/// A function's self time in both profiles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ProfileDifference {
    pub function: u32,
    pub before: u32,
    pub after: u32,
    /// The increase of the function's share.
    pub change: i64,
    /// Changes up to this size are not significant.
    pub noise: i64,
}

impl ProfileDifference {
    pub(super) const fn is_noise(&self) -> bool {
        self.change.abs() <= self.noise
    }
}

/// Compares each function that has self time in either profile. The largest significant change comes first.
pub(super) fn compare(before: &CallTree, after: &CallTree) -> Vec<ProfileDifference> {
    let first = before.hotspots();
    let second = after.hotspots();
    let own = |spots: &[Hotspot], function| {
        let index = spots.binary_search_by_key(&function, |spot| spot.function);
        index.map_or(0, |index| spots[index].self_samples)
    };
    let functions = first.iter().chain(&second).map(|spot| spot.function);
    let mut functions: Vec<u32> = functions.collect();
    functions.sort_indirect();
    functions.dedup();
    let samples = (before.samples, after.samples);
    let differences = functions.into_iter().map(|function| {
        let counts = (own(&first, function), own(&second, function));
        difference(function, counts, samples)
    });
    let mut differences: Vec<_> = differences.filter(|it| it.before + it.after > 0).collect();
    differences.sort_indirect_by_key(|it| (it.is_noise(), -it.change.abs()));
    differences
}

fn difference(
    function: u32,
    (before, after): (u32, u32),
    samples: (u32, u32),
) -> ProfileDifference {
    let share = |count: u32, of: u32| i64::from(count) * SHARE_SCALE / i64::from(of.max(1));
    let count = before + after;
    let all = samples.0 + samples.1;
    // Pooled variance of the difference between the two shares, assuming that both profiles sampled the same workload.
    let of = u128::from(count) * u128::from(all - count) * Z_SQUARED * SHARE_SCALE.pow(2) as u128;
    let over = u128::from(all) * u128::from(samples.0) * u128::from(samples.1) * Z_SQUARED_SCALE;
    let noise = of
        .checked_div(over)
        .map_or(SHARE_SCALE as u128, u128::isqrt);
    ProfileDifference {
        function,
        before,
        after,
        change: share(after, samples.1) - share(before, samples.0),
        // A share cannot exceed 1.
        noise: noise.min(SHARE_SCALE as u128) as i64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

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
        assert_eq!(tree.nodes[1].self_samples as usize, PROFILE_NODES_MAX + 2);
    }

    /// Builds a call tree from random samples. `shares` gives the relative time spent in each function.
    fn drawn(prng: &mut Prng, shares: &[u64], samples: u32) -> CallTree {
        let mut tree = CallTree::default();
        for _ in 0..samples {
            let mut point = prng.below(shares.iter().sum());
            let function = shares.iter().position(|share| {
                let is_here = point < *share;
                point = point.saturating_sub(*share);
                is_here
            });
            tree.add(function.map(|it| it as u32 + 1).into_iter());
        }
        tree
    }

    #[test]
    fn two_profiles_of_the_same_work_do_not_differ() {
        let mut prng = Prng::new(7);
        let shares = [50, 20, 10, 5, 5, 5, 3, 1, 1];
        let mut significant = 0;
        for _ in 0..200 {
            let [first, second] = [2048, 700].map(|samples| drawn(&mut prng, &shares, samples));
            let differences = compare(&first, &second);
            significant += differences.iter().filter(|it| !it.is_noise()).count();
        }
        assert!(
            significant <= 10,
            "{significant} of 1800 chances were taken for more"
        );
    }

    #[test]
    fn the_function_that_slowed_down_comes_first() {
        let mut prng = Prng::new(7);
        let first = drawn(&mut prng, &[50, 40, 10], 2048);
        let second = drawn(&mut prng, &[50, 40, 30], 2048);
        let differences = compare(&first, &second);
        assert_eq!(differences[0].function, 3);
        assert!(differences[0].change > 100_000 && !differences[0].is_noise());
    }

    #[test]
    fn without_samples_nothing_is_significant() {
        let mut tree = CallTree::default();
        tree.add([1].into_iter());
        for (before, after) in [(&tree, &CallTree::default()), (&tree, &tree)] {
            assert!(
                compare(before, after)
                    .iter()
                    .all(ProfileDifference::is_noise)
            );
        }
    }
}
