//! What capabilities promise.

mod guarantees;
mod model;
mod random;
mod set;
