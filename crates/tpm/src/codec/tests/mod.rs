//! Byte-exact tests of commands and responses.

mod goldens;
mod sessions;
