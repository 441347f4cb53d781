//! The kernel's TCP against smoltcp's, with loss, duplication and reordering.

mod ends;
mod http;
mod lab;
mod stream;
mod transfer;
