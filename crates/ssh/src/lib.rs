//! The server's side of SSH (RFC 4251 to 4254) and of SFTP, without I/O.
//!
//! This is a separate crate so that the generic cryptography is not recompiled with every kernel change. A `Connection`
//! does no public-key operations itself: it hands out `CryptoJob`, which another core can run.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod cipher;
mod connection;
mod error;
mod exchange;
mod keys;
pub mod sftp;
// A test client. The fuzzer also uses it, to get past the encryption.
#[cfg(not(target_os = "none"))]
#[path = "tests/client.rs"]
pub mod test_client;
#[cfg(test)]
mod tests;
mod wire;
mod work;

pub use connection::{
    CHANNELS_MAX, ChannelStream, Connection, Event, Program, PtySize, WINDOW_BYTES,
};
pub use error::SshError;
pub use keys::{Fingerprint, HostKey};
pub use work::{CryptoJob, CryptoResult};
