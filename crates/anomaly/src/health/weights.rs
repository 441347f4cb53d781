//! Weights of the failure prediction models, written by `cargo xtask train`.
//!
//! A feature at its maximum adds its weight, divided by 100, to the log-odds of a failure.

use super::watch::FeatureWeights;

/// Weights fitted to 14592 samples, of which 2143 preceded a failure.
#[rustfmt::skip]
pub(super) const FILLING: FeatureWeights = [
    -1526, // bias: always
     -264, // level: close to its limit
      993, // pace: little room left at this pace
      547, // recent pace: still rising
      -92, // steady: rises without falling
      504, // gradual: rose in small steps
     -121, // speeding: not slowing down
      818, // record: higher than earlier peaks
];

/// Weights fitted to 7337 samples, of which 1316 preceded a failure.
#[rustfmt::skip]
pub(super) const DEGRADING: FeatureWeights = [
     -240, // bias: always
       -4, // level: close to its limit
      626, // pace: little room left at this pace
     -138, // recent pace: still rising
      117, // steady: rises without falling
     -340, // gradual: rose in small steps
       17, // speeding: not slowing down
       99, // record: higher than earlier peaks
];
