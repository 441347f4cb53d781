//! A session with a kernel over its serial line.

mod client;
mod framing;
mod line;
mod terminal;

pub use client::SessionError;
pub use client::{Answer, Session};
pub use line::SerialLine;
pub use terminal::{PROMPT, Terminal};
