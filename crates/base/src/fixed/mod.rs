//! Containers with a fixed capacity; a full one returns an error.

mod map;
mod outbox;
mod pool;
mod queue;
mod ring;
mod table;
mod text;
mod vec;

pub use map::Map;
pub use outbox::Outbox;
pub use pool::{Handle, Pool};
pub use queue::Queue;
pub use ring::Ring;
pub use table::Table;
pub use text::Text;
pub use vec::Vec;

/// The error returned when a container is at capacity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("full")]
pub struct Full;
