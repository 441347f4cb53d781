//! The server's side of SSH (RFC 4251 to 4254) and of SFTP, without I/O.
//!
//! It is a crate because the cryptography is generic code, which would otherwise be compiled again with every change
//! to the kernel. A `Connection` does no public-key arithmetic: it hands out `Work`, which another core can do.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod cipher;
mod connection;
mod error;
mod exchange;
mod keys;
pub mod sftp;
// Also for the fuzzer, which cannot get past the encryption without it.
#[cfg(not(target_os = "none"))]
#[path = "tests/client.rs"]
pub mod test_client;
#[cfg(test)]
mod tests;
mod wire;
mod work;

pub use connection::{CHANNELS_MAX, Connection, Event, Program, Size, Stream, WINDOW_BYTES};
pub use error::SshError;
pub use keys::{Fingerprint, HostKey};
pub use work::{Outcome, Work};
