//! Tests of files, on disks in memory.

mod basics;
mod bench;
mod checker;
mod concurrency;
mod damage;
mod errors;
mod foreign;
mod fuzz;
mod model;
mod power;
mod stress;
mod transfers;
