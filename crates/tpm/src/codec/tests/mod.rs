//! Byte-exact tests of commands and responses.

pub(crate) mod goldens;
mod sessions;
