//! Tests of capabilities.

mod guarantees;
mod model;
mod random;
