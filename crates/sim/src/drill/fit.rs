//! Logistic regression by Newton's method, with a small ridge.

use rayos_kernel::foresight::health::trend::{FEATURES, Features, ONE, Weights};

const SIZE: usize = FEATURES + 1;
const ROUNDS: usize = 25;
/// Keeps weights finite where the examples can be separated.
const RIDGE: f64 = 0.05;

/// Each example says whether a failure followed.
pub fn fit(examples: &[(Features, bool)]) -> Weights {
    let mut weights = [0.0; SIZE];
    for _ in 0..ROUNDS {
        // The Hessian, with the gradient as its last column.
        let mut system = [[0.0; SIZE + 1]; SIZE];
        for (index, row) in system.iter_mut().enumerate() {
            (row[index], row[SIZE]) = (RIDGE, -RIDGE * weights[index]);
        }
        for (features, has_failed) in examples {
            let inputs: [f64; SIZE] = std::array::from_fn(|index| match index {
                0 => 1.0,
                _ => features[index - 1] as f64 / ONE as f64,
            });
            let logit: f64 = inputs.iter().zip(weights).map(|(x, w)| x * w).sum();
            let chance = 1.0 / (1.0 + (-logit).exp());
            for (row, input) in system.iter_mut().zip(inputs) {
                for (cell, other) in row.iter_mut().zip(inputs) {
                    *cell += chance * (1.0 - chance) * input * other;
                }
                row[SIZE] += (f64::from(*has_failed) - chance) * input;
            }
        }
        for (weight, step) in weights.iter_mut().zip(solve(system)) {
            *weight += step;
        }
    }
    weights.map(|weight| (weight * 100.0).round() as i64)
}

/// Gauss-Jordan; the matrix is positive definite, so it needs no pivoting.
fn solve(mut system: [[f64; SIZE + 1]; SIZE]) -> [f64; SIZE] {
    for index in 0..SIZE {
        let pivot = system[index].map(|cell| cell / system[index][index]);
        for row in &mut system {
            let factor = row[index];
            for (cell, own) in row.iter_mut().zip(pivot) {
                *cell -= factor * own;
            }
        }
        system[index] = pivot;
    }
    system.map(|row| row[SIZE])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_kernel::foresight::health::trend::confidence;

    #[test]
    fn the_kernels_confidence_is_the_share_of_examples_that_failed() {
        let (low, high) = ([0; FEATURES], [ONE; FEATURES]);
        let examples: Vec<_> = (0..1000)
            .flat_map(|index| [(low, index % 10 == 0), (high, index % 5 != 0)])
            .collect();
        let weights = fit(&examples);
        assert!((confidence(&weights, &low) - 1000).abs() < 100);
        assert!((confidence(&weights, &high) - 8000).abs() < 100);
    }
}
