//! Tests of the write-ahead log.

mod bench;
mod damage;
mod flips;
mod healthy;
mod hostile;
mod reopening;
