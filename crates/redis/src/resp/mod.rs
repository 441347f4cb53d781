//! The protocol of Redis clients: RESP2, RESP3, and commands typed by hand.

mod inline;
mod reply;
mod request;

pub use reply::{Mark, Reply};
pub use request::{Parser, ProtocolError, Request};

/// Which kinds of replies a client understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Protocol {
    #[default]
    Resp2,
    /// With maps, sets, numbers and messages out of turn; a client asks for it with `HELLO 3`.
    Resp3,
}
