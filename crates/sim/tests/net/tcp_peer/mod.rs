//! The kernel's TCP and smoltcp's on a wire that loses, repeats and reorders what they say.

mod alerts;
mod ends;
mod http;
mod lab;
mod stream;
mod transfer;
