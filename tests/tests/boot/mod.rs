//! Boot paths, images, firmware tables and kernel failures.

mod failure;
mod flash;
mod fleets;
mod images;
mod tables;
