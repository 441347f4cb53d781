//! Compares two profiles: which functions take more or less time than before.
//!
//! Sampling is random, so even two profiles of the same work differ, by an amount that depends on the sample counts. A
//! difference is significant only at p < 0.001.

use super::tree::{CallTree, Hotspot};
use alloc::vec::Vec;

/// Fixed-point 1: all shares here are in millionths.
pub const SHARE_SCALE: i64 = 1_000_000;
/// 3.29 squared, as a fraction; 0.1 % of a normal distribution lies beyond 3.29 standard deviations.
const Z_SQUARED: u128 = 10_828;
const Z_SQUARED_SCALE: u128 = 1_000;

/// A function's self time in both profiles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProfileDifference {
    pub function: u32,
    pub before: u32,
    pub after: u32,
    /// The increase of the function's share.
    pub change: i64,
    /// Changes up to this size are not significant.
    pub noise: i64,
}

impl ProfileDifference {
    pub const fn is_noise(&self) -> bool {
        self.change.abs() <= self.noise
    }
}

/// All functions with self time in either profile, the largest significant change first.
pub fn compare(before: &CallTree, after: &CallTree) -> Vec<ProfileDifference> {
    let (first, second) = (before.hotspots(), after.hotspots());
    let own = |spots: &[Hotspot], function| {
        let index = spots.binary_search_by_key(&function, |spot| spot.function);
        index.map_or(0, |index| spots[index].self_samples)
    };
    let functions = first.iter().chain(&second).map(|spot| spot.function);
    let mut functions: Vec<u32> = functions.collect();
    functions.sort_unstable();
    functions.dedup();
    let samples = (before.samples, after.samples);
    let differences = functions.into_iter().map(|function| {
        let counts = (own(&first, function), own(&second, function));
        difference(function, counts, samples)
    });
    let mut differences: Vec<_> = differences.filter(|it| it.before + it.after > 0).collect();
    differences.sort_by_key(|it| (it.is_noise(), -it.change.abs()));
    differences
}

fn difference(
    function: u32,
    (before, after): (u32, u32),
    samples: (u32, u32),
) -> ProfileDifference {
    let share = |count: u32, of: u32| i64::from(count) * SHARE_SCALE / i64::from(of.max(1));
    let (count, all) = (before + after, samples.0 + samples.1);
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

    /// Draws samples of functions with the given time weights.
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
