//! Reads the compiler and the Linux runtime that came with the running kernel.
//!
//! They are those of its update, or else those of the installation, whose digests are boot settings.

use super::limits::RAW_REQUEST_BYTES;
use super::{Lookup, Storage, run_raw_request};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;
use rayos_base::digest::Digest;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::heap::TryGrow;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest};
use rayos_boot::{BundleEntry, BundleIndex, BundledFile};
use rayos_fat::files::FileError;

#[derive(Default)]
pub(crate) struct Bundle {
    /// Set by `update`, which reads the boot state.
    pub source: BundleSource,
    /// By `BundledFile`: whether the last read found only copies with a wrong digest.
    pub is_damaged: [bool; BundledFile::ALL.len()],
}

#[derive(Default)]
pub(crate) enum BundleSource {
    #[default]
    Installation,
    /// It is not yet known whether the kernel is that of an update.
    Pending,
    Update(UpdateBundle),
    /// Why the update's files cannot be used. Those of the installation take their place.
    Refused(String),
}

/// The files of an update whose signature and index are verified.
pub(crate) struct UpdateBundle {
    pub slot: DiskRegion,
    pub kernel_bytes: u64,
    pub index: BundleIndex,
}

impl Bundle {
    /// Returns the running update's slot, and where it has the file.
    pub(crate) fn find_in_update(&self, file: BundledFile) -> Option<(DiskRegion, BundleEntry)> {
        let BundleSource::Update(update) = &self.source else {
            return None;
        };
        Some((update.slot, update.index.find(file, update.kernel_bytes)?))
    }

    pub(crate) fn is_intact(&self) -> bool {
        !matches!(self.source, BundleSource::Refused(_)) && !self.is_damaged.contains(&true)
    }

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if let BundleSource::Refused(why) = &self.source {
            let text = format_args!("the update's compiler and Linux runtime are not used: {why}");
            visit("update status", text);
        }
        for file in BundledFile::ALL {
            if self.is_damaged[file as usize] {
                let name = file.name();
                let text = format_args!("{name} is damaged; an update replaces it");
                visit("update status", text);
            }
        }
    }
}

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
