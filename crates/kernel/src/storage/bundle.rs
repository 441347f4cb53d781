//! Reads the compiler and the Linux runtime that came with the running kernel.
//!
//! They are those of its update, or else those of the installation, whose digests are boot settings.

use super::bundle_source::BundleSource;
use super::limits::RAW_REQUEST_BYTES;
use super::{Lookup, Storage, run_raw_request};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::heap::TryGrow;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest};
use rayos_boot::BundledFile;
use rayos_fat::files::FileError;

pub(crate) fn is_pending(cx: &KernelContext) -> bool {
    matches!(cx.get::<Storage>().bundle.source, BundleSource::Pending)
}

/// The digest that the file must have, or `None` if the node has no such file.
pub(crate) fn trusted_digest(cx: &KernelContext, file: BundledFile) -> Option<Digest> {
    if let Some((_, entry)) = cx.get::<Storage>().bundle.find_in_update(file) {
        return Some(entry.digest);
    }
    let config = &cx.boot_view().config;
    match file {
        BundledFile::Compiler => config.compiler,
        BundledFile::LinuxRuntime => config.linux_runtime,
    }
}

/// Whether the programs of containers are meant to run as machine code.
pub(crate) fn has_compiler(cx: &KernelContext) -> bool {
    trusted_digest(cx, BundledFile::Compiler).is_some()
        || cx.boot_view().config.compile_service.is_some()
}

/// Reads a range of bytes from an update's slot.
pub(crate) async fn read_slot(
    cx: &mut TaskContext,
    slot: DiskRegion,
    range: Range<u64>,
) -> Result<Vec<u8>, Failure> {
    let mut contents = Vec::new();
    contents
        .try_grow_exact((range.end - range.start) as usize)
        .or(Err(FileError::NoMemory))?;
    let aligned = range.start - range.start % SECTOR_BYTES as u64;
    for at in (aligned..range.end).step_by(RAW_REQUEST_BYTES) {
        let count = RAW_REQUEST_BYTES.min((range.end - at) as usize);
        let sectors = count.div_ceil(SECTOR_BYTES) as u64;
        let first = slot.absolute_sector(at / SECTOR_BYTES as u64, sectors);
        let first = first.ok_or("the update exceeds its slot")?;
        let request = IoRequest::for_kernel(
            IoOwner::Update,
            slot.disk,
            DiskOperation::Read,
            first,
            sectors,
        );
        let bytes = run_raw_request(cx, request, &[]).await??;
        contents.extend_from_slice(&bytes[range.start.saturating_sub(at) as usize..count]);
    }
    Ok(contents)
}
