//! Tests of the write-ahead log.

mod bench;
mod damage;
mod healthy;
mod hostile;
mod reopening;
