//! Tests of files, on disks in memory.

mod basics;
mod bench;
mod checker;
mod concurrency;
mod damage;
mod errors;
mod foreign;
mod model;
mod power;
mod transfers;
