//! Disk images: reads raw and qcow2 files, and builds cloud-init's seed.

mod format;
pub mod seed;

pub use format::{DiskImageError, HEADER_BYTES, IMAGE_BYTES_MAX, ImageExtent, ImageMap};
