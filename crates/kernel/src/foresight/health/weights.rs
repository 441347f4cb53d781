//! The parameters of the models; `cargo xtask train` writes this file.
//!
//! Each is what a feature at its highest adds to the log-odds of a failure, in hundredths.

use super::watch::Weights;

/// From 14592 samples, 2143 of them before a failure.
#[rustfmt::skip]
pub const FILLING: Weights = [
    -1526, // bias: always
     -264, // level: close to its limit
      993, // pace: little room left at this pace
      547, // recent pace: still rising
      -92, // steady: rises without falling
      504, // gradual: rose in small steps
     -121, // speeding: not slowing down
      818, // record: higher than earlier peaks
];

/// From 7337 samples, 1316 of them before a failure.
#[rustfmt::skip]
pub const DEGRADING: Weights = [
     -240, // bias: always
       -4, // level: close to its limit
      626, // pace: little room left at this pace
     -138, // recent pace: still rising
      117, // steady: rises without falling
     -340, // gradual: rose in small steps
       17, // speeding: not slowing down
       99, // record: higher than earlier peaks
];
