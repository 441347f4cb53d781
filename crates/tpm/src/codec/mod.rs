//! Encodes TPM 2.0 commands and responses (TPM 2.0 Library, parts 2 and 3).
//!
//! `new_checked` validates the frame of a packet, `parse` converts it to a plain structure, and `emit` encodes one.
//! Both directions are implemented, because simulated TPMs parse commands and encode responses.

pub mod attest;
pub mod capability;
pub mod codes;
pub mod nv;
pub mod packet;
pub mod pcr;
pub mod seal;
pub mod session;
pub mod simple;

#[cfg(test)]
pub(crate) mod tests;
