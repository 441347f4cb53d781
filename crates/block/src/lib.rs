//! The block layer: disk queues and I/O schedulers.
//!
//! A caller submits an [`IoRequest`] with its buffer through [`SubmitIo`] and gets both back as an [`IoCompletion`]. It must
//! order its own overlapping requests: [`schedulers`] may reorder them. [`BlockQueues`] has a [`BlockQueue`] for each
//! disk, which merges, sends and retries requests.
//!
//! # Example
//!
//! Read a sector from `Rig`, the in-memory [`SubmitIo`] for tests:
//!
//! ```
//! use rayos_base::{disk::DiskOperation, tenant::Tenant, time::Instant};
//! use rayos_block::{IoMemory, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo, rig::RamDisks};
//!
//! let mut io = RamDisks::new(&[64]);
//! let request = IoRequest {
//!     disk: 0,
//!     tag: IoTag { owner: IoOwner::File, number: 1 },
//!     operation: DiskOperation::Read,
//!     sector: 8,
//!     sectors: 1,
//!     data: io.take_buffer(512),
//!     priority: IoPriority::DEFAULT,
//!     deadline: None,
//!     tenant: Tenant::KERNEL,
//! };
//! assert!(io.submit(Instant::ZERO, request).is_ok());
//! let done = io.complete_next().unwrap();
//! assert_eq!(done.request.data.unwrap().bytes(), [0; 512]);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod emulation;
pub mod image;
pub mod limits;
pub mod overwrite;
pub mod queue;
pub mod queues;
pub mod region;
mod request;
pub mod retry;
#[cfg(not(target_os = "none"))]
pub mod rig;
pub mod schedulers;
pub mod xts;

pub use queue::BlockQueue;
pub use queues::BlockQueues;
pub use request::IoPriority;
pub use request::{IoCompletion, IoError, IoOwner, IoRequest, IoTag};

use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskInfo;
use rayos_base::time::Instant;

/// The error message for a command whose disk has been unplugged.
pub const UNPLUGGED_MESSAGE: &str = "the disk was unplugged; see disk list";

/// Accepts disk requests.
pub trait SubmitIo {
    /// Returns the properties of a disk, or `None` if there is no such disk.
    fn facts(&self, disk: usize) -> Option<DiskInfo>;

    /// Returns the number of free slots in the disk's queue.
    fn space(&self, disk: usize) -> usize;

    /// Queues a request, or returns it with the error.
    fn submit(&mut self, now: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)>;
}

/// Allocates memory that disks can access by DMA.
pub trait IoMemory {
    /// Allocates a buffer with a static lifetime. Returns `None` if memory is exhausted.
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer>;

    /// Gives a buffer back so that it can be reused. The default implementation leaks it.
    fn release_buffer(&mut self, _: Buffer) {}
}
