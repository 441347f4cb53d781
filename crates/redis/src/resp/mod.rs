//! The Redis protocol: RESP2, RESP3 and inline commands.

mod client;
mod inline;
mod reply;
mod request;

pub(crate) use client::{RespReplies, head};
pub use client::{RespValue, encode_request};
pub use reply::RespWriter;
pub use request::{RespError, RespParser, RespRequest};

/// The protocol version that a client uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    #[default]
    Resp2 = 2,
    /// Adds maps, sets, doubles and push messages; selected with `HELLO 3`.
    Resp3 = 3,
}
