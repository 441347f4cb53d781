//! TLS without I/O: rustls, its cryptography, and certificates.
//!
//! This is a separate crate so that the generic cryptography is not recompiled with every kernel change. Nothing here
//! waits for a lock: handshakes run on threads that the control loop preempts.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod acme;
mod authority;
mod batches;
mod cache;
mod certificate;
mod cmac;
mod config;
mod connection;
mod error;
mod possession;
mod provider;
pub mod quic;
mod record;
mod resources;
mod resumption;
#[cfg(test)]
mod tests;

pub use authority::{Authority, UserCertificate};
pub use batches::RecordBatches;
pub use certificate::{
    Certificate, TrustedRoots, certificate_expiry, certificate_names, certificates_pem,
};
pub use cmac::cmac;
pub use config::{Alpn, Config, Role, is_valid_server_name};
pub use connection::Connection;
pub use error::TlsError;
pub use provider::Provider;
pub use quic::message::peek_server_name;
pub use record::TlsBuffers;
pub use resources::{
    AcmeCertificate, AcmeDomain, AuthorityOrigin, AuthoritySecret, DnsProvider,
    ImportedCertificate, ImportedRoots,
};
