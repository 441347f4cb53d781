//! L5: who answers: groups of equal back ends, and the way to one of them.
//!
//! `balancer` passes connections on byte by byte, `gateway` HTTP requests one by one. Both share the back ends (`group`),
//! their checks, and the choosers (`algorithm`).

pub mod balancer;
pub mod gateway;
mod overview;
