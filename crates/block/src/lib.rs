//! The block layer: queues and schedulers between machines and disks.
//!
//! A machine sends an `IoRequest` with its buffer and gets both back as an `IoDone`. It must
//! order its own overlapping requests itself: schedulers do not know what they mean.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod image;
pub mod overwrite;
mod priority;
pub mod queue;
pub mod queues;
pub mod region;
mod request;
pub mod retry;
#[cfg(not(target_os = "none"))]
pub mod rig;
pub mod schedulers;

pub use priority::IoPriority;
pub use queue::BlockQueue;
pub use queues::BlockQueues;
pub use request::{IoDone, IoError, IoOwner, IoRequest, IoTag};

use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskInfo;
use rayos_base::time::Instant;

/// Takes requests.
pub trait SubmitIo {
    /// The features of a disk; `None` if there is none of that index.
    fn facts(&self, disk: usize) -> Option<DiskInfo>;

    /// Free places in the disk's queue.
    fn space(&self, disk: usize) -> usize;

    /// Queues a request. If it is refused it comes back at once.
    fn submit(&mut self, now: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)>;
}

/// Memory that disks reach.
pub trait IoMemory {
    /// For ever; `None` when there is no more.
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer>;

    /// For the next who takes some, where that is kept; else it is lost.
    fn release_buffer(&mut self, _: Buffer) {}
}
