//! The SSH server against OpenSSH.

mod ssh;
