//! Attestation, checked with tpm2-tools.

mod attest;
mod verifier;
