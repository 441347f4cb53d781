//! The protocol of Redis clients: RESP2, RESP3, and commands typed by hand.

mod inline;
mod reply;
mod request;

pub use reply::{ReplyMark, RespWriter};
pub use request::{RespError, RespParser, RespRequest};

/// Which kinds of replies a client understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    #[default]
    Resp2,
    /// With maps, sets, numbers and messages out of turn; a client asks for it with `HELLO 3`.
    Resp3,
}
