//! Boot paths, images, firmware tables and kernel failures.

mod acceleration;
mod caching;
mod clock;
mod early;
pub mod failure;
mod first_screen;
mod flash;
mod fleets;
mod interop;
mod safe;
mod tables;
mod unusual;
