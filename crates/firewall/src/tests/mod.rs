//! Tests of the firewall as a whole.

mod connections;
mod essentials;
mod first_match;
mod flows;
mod rig;
mod room;
mod speed;
mod words;
