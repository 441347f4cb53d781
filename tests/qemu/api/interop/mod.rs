//! Tests of the SSH server with the OpenSSH client.

mod ssh;
