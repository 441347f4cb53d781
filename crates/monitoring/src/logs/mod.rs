//! The output of workloads, as streams of chunks.
//!
//! Each service has one stream on each node that has run it. Readers see only the chunk store: a [`LogSnapshot`] turns
//! what is buffered into chunks, and begins a new epoch. A follower reads the epochs between two snapshots, so it gets
//! each line once, whatever the clock does.

mod merge;
mod query;
mod reader;
mod record;
#[cfg(test)]
mod tests;
mod writer;

pub use merge::{LogMerge, LogPage};
pub use query::{LogQuery, LogSelector, stream_name};
pub use reader::{LogFrame, LogReader, ReadState};
pub use record::{LogLine, LogOrigin, RecordKind};
pub use writer::{LogHandle, LogRetention, LogSnapshot, LogWriters};
