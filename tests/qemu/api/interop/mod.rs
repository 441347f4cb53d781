//! Tests with real clients: Chromium and OpenSSH.

mod dashboard;
mod ssh;
