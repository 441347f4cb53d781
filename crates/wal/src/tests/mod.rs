//! Tests of the write-ahead log.

mod bench;
mod damage;
mod flips;
mod hostile;
mod life;
mod reopening;
