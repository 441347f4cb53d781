//! Tests of the firewall as a whole.

mod connections;
mod essentials;
mod eviction;
mod first_match;
mod flows;
mod parser;
mod rig;
mod speed;
